"""Real gossip processes with faulty disks: errors are reported, and no acknowledged entry is lost."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from connserver.cluster.codec import decode
from connserver.cluster.messages import AdminReply, AdminRequest, Committed, Role
from gossip.admin.replica_status import ABLE
from gossip.alerts.detection import BEHIND_ENTRIES
from gossip.consensus.records import Boot, GroupState
from gossip.placement.node_folder import NodeFolder
from gossip.wal.encoding import RECORD_HEADER_BYTES, read_segment, restore
from gossip.wal.files import MARKER, WalFiles
from gossip.wal.writer import STATUS_FAILED
from tests.integration.bad_disk import (
    BadDisks,
    all_replicas_normal,
    fill,
    flip,
    log_alerts,
    may_mount,
    path_in_namespace,
    records,
)
from tests.integration.gossip_cluster import DEADLINE_S, Cluster, Table, Worker, cluster
from tests.support.cluster import wait_for

pytestmark = pytest.mark.integration

G = 1
"""The group that most tests use."""
APPEND = 9
"""The kind of a record that holds an entry."""
ENTRIES = (APPEND, 10)
"""Also the kind that is written if the entry came as a repair."""


@pytest.fixture
def disks(monkeypatch: pytest.MonkeyPatch) -> Iterator[BadDisks]:
    """Three nodes that are not started yet."""
    with cluster() as created:
        yield BadDisks(created, monkeypatch)
        created.context.destroy(linger=0)  # also closes the sockets that a failed test left open


def begin(demo: Cluster, file: Path | None = None) -> None:
    """Start all nodes with a worker for each of the three groups, and wait until all groups are served."""
    demo.start(file=file)
    demo.attach_all()
    demo.status_when("n1", lambda status: all_replicas_normal(status) and len(status["groups"]) == 3)


def primary(demo: Cluster) -> Worker:
    """The worker with the group's grant, according to a running node."""
    asked = next(name for name in demo.names if demo.children[name].process.poll() is None)
    entry = demo.routes_when(asked, lambda table: served_by_newest(demo, table))[G]
    worker = demo.worker_of(entry.node, G)
    if worker.model.grant < entry.grant:
        worker.hear(Role, lambda role: role.grant >= entry.grant)
    return worker


def served_by_newest(demo: Cluster, table: Table) -> bool:
    """Whether the primary is the latest worker of a running node; the routing table can be older."""
    entry = table[G]
    alive = bool(entry.node) and demo.children[entry.node].process.poll() is None
    return entry.state == "ready" and alive and entry.endpoint == demo.worker_of(entry.node, G).endpoint


def write(demo: Cluster, *payloads: bytes) -> Worker:
    """Commit entries through the primary of the group; returns its worker."""
    worker = primary(demo)
    known = len(worker.model.entries)
    worker.submit(*payloads)
    assert worker.learn(known + len(payloads))[known:] == list(payloads)
    return worker


def others(demo: Cluster, *nodes: str) -> list[str]:
    return [name for name in demo.names if name not in nodes]


def back(demo: Cluster, node: str) -> Worker:
    """Restart a node with its workers, and return the worker of the given group."""
    demo.start(node)
    return demo.attach_all(node)[node, G]


def ended(demo: Cluster, node: str) -> str:
    """Wait until the process has ended because of its disk; returns the reason."""
    child = demo.children[node]
    assert child.process.wait(DEADLINE_S) == STATUS_FAILED
    return next(line for line in child.log.read_text().splitlines() if "cannot be written" in line)


def test_a_damaged_record_is_reported_and_its_group_recovers_from_both_peers(disks: BadDisks) -> None:
    demo = disks.cluster
    begin(demo)
    expected = [b"%d" % number * 8_000 for number in range(6)]
    for number, payload in enumerate(expected, start=1):
        # one by one, because a backup can write several entries at once, into one segment
        demo.worker_of(others(demo, write(demo, payload).node)[0], G).learn(number)
    for position, age in ((0, "old"), (-1, "newest")):
        expected.append(age.encode())
        worker = write(demo, expected[-1])
        node = others(demo, worker.node)[0]
        demo.worker_of(node, G).learn(len(expected))
        demo.kill_node(node)
        segments = disks.segments(node)
        assert len(segments) > 1
        rows = [row for segment in segments for row in records(segment)]  # a segment may have just begun
        hit = [row for row in rows if row.kind in ENTRIES and row.group == G][position]
        flip(hit.path, hit.at + RECORD_HEADER_BYTES + hit.body - 1)

        assert back(demo, node).learn(len(expected)) == expected
        damage_text = f"segment {int(hit.path.stem)}: damaged records of groups {G}"
        for asked in demo.names:
            demo.status_when(
                asked, partial(told, node, (damage_text, f"{disks.folder(node)}/damaged-", "check the disk"))
            )
            demo.status_when(asked, all_replicas_normal)
        wanted = ["lost" if group == G else "open" for group in (0, 1, 2)]
        assert phases_of(disks.segments(node)[0]) == wanted
        assert log_on_disk(disks, node) == expected


def told(node: str, words: tuple[str, ...], status: Any) -> bool:
    """Whether an alert about a node's log contains all these words. An alert from its previous run may still
    exist.
    """
    return any(all(word in text for word in words) for text in log_alerts(status, node))


def phases_of(path: Path) -> list[str]:
    """Group → how it recovered from a damaged log, according to the new log."""
    reading = read_segment(path.read_bytes(), int(path.stem), None, last=True)
    states = [record for record in reading.records if isinstance(record, GroupState)]
    return [state.phase for state in sorted(states[:3], key=lambda state: state.group)]


def log_on_disk(disks: BadDisks, node: str) -> list[bytes]:
    """The group's entries that a restart would read."""
    state = restore([(int(path.stem), path.read_bytes()) for path in disks.segments(node)])
    return [entry.payload for entry in state.node.groups[G].dense_entries() or []]  # type: ignore[index]


def move(demo: Cluster, worker: Worker, to: str) -> None:
    """Hand the group over from this worker's node."""
    wait_for("a ready successor", lambda: not demo.ask(worker.node, "failover", group=G, to=to).error, 10)
    worker.hear(Role, lambda role: role.grant == 0)
    for name in demo.names:
        demo.routes_when(name, lambda table: table[G].state == "ready" and table[G].node == to)


@pytest.mark.skipif(not may_mount(), reason="only root may mount a small disk")
def test_a_node_with_a_full_disk_hands_off_and_rejoins_when_space_is_freed(disks: BadDisks) -> None:
    demo = disks.cluster
    for name in demo.names:
        disks.use_tmpfs(name)
    begin(demo)
    worker = write(demo, b"before")
    node = worker.node
    log = path_in_namespace(demo.children[node], disks.folder(node))
    assert (log / "reserve").exists(), "the small disk is not under the log"
    ballast = fill(log)
    expected = [b"before", b"f" * 20_000]
    worker.submit(expected[1])
    assert worker.learn(2) == expected, "entries in flight use the reserved space"
    worker.hear(Role, lambda role: role.grant == 0)
    left = others(demo, node)
    demo.routes_when(left[0], lambda table: table[G].state == "ready" and table[G].node in left)
    for asked in demo.names:
        demo.status_when(asked, lambda status: any("no room" in text for text in log_alerts(status, node)))
    expected.append(b"elsewhere")
    first = write(demo, expected[-1])
    # a view change while the disk is full, in which the node must write its vote
    second = next(name for name in left if name != first.node)
    move(demo, first, second)
    missing = [b"and there"] * (BEHIND_ENTRIES + 1)
    expected += missing
    write(demo, *missing)
    behind = {"name": "copies-behind", "about": f"node:{node}"}
    demo.status_when(second, lambda status: any(behind.items() <= row.items() for row in status["alerts"]))
    assert demo.children[node].process.poll() is None

    ballast.unlink()
    assert worker.learn(len(expected)) == expected
    demo.status_when(left[0], lambda status: not log_alerts(status, node) and all_replicas_normal(status))
    move(demo, demo.worker_of(second, G), node)
    expected.append(b"here again")
    assert write(demo, expected[-1]).node == node
    assert (log / "reserve").stat().st_size == 4 << 20


def alert_has_reason(node: str, reason: str, status: Any) -> bool:
    """Whether an alert has the reason for which a process ended."""
    texts = [row["text"] for row in status["alerts"] if row["about"] == f"node:{node}"]
    return any(reason in text for text in texts)


def test_entries_that_cannot_be_written_are_not_acknowledged(disks: BadDisks) -> None:
    demo = disks.cluster
    begin(demo)
    expected = [b"start"]
    write(demo, *expected)
    for number, words in (
        (errno.EIO, "Input/output error"),
        (0, "Operation not permitted"),
    ):
        worker = primary(demo)
        node, away = others(demo, worker.node)
        segment = disks.segments(node)[-1]
        demo.kill_node(away)  # so that nothing commits without the node with the bad disk
        if number:
            disks.fail(node, number)
        elif not immutable(segment, on=True):
            pytest.skip("this file system has no immutable files")
        try:
            worker.submit(b"perhaps")  # it can be committed when the others are back, or not
            reason = ended(demo, node)
            assert words in reason and "Only what is on disk was acknowledged" in reason
            assert never_committed(worker)
            if not number:
                assert words in disks.refused(node) and "check that the disk is not" in disks.refused(node)
        finally:
            if not number:
                immutable(segment, on=False)
        if number:
            disks.heal(node)
        demo.kill_node(node)
        demo.start(node, away)
        demo.attach_all(node, away)
        worker.kill()  # it lost its grant in between, or did not
        demo.worker(worker.node, G)
        model = write(demo, words.encode()).model
        got = [model.entries[op] for op in sorted(model.entries)]
        assert [payload for payload in got if payload != b"perhaps"] == [*expected, words.encode()]
        expected.append(words.encode())
        for name in demo.names:
            assert demo.worker_of(name, G).learn(len(got)) == got
        demo.status_when(node, all_replicas_normal)


def immutable(path: Path, *, on: bool) -> bool:
    """Let the kernel refuse (or allow again) all writes to a file, also if it is open."""
    done = subprocess.run(["chattr", "+i" if on else "-i", str(path)], capture_output=True, check=False)
    return done.returncode == 0


def never_committed(worker: Worker) -> bool:
    """Check that the gossip process has confirmed no pending entry so far."""
    while payload := worker.receive(0):
        message: Any = decode(payload)
        if isinstance(message, Committed) and message.op > worker.model.applied:
            return False
        worker.take(message)
    return bool(worker.model.pending) or bool(worker.model.ended)


def test_a_log_of_another_node_or_cluster_is_refused_with_the_reason(disks: BadDisks) -> None:
    """The running nodes also show the reason, because the refused one can be on another host."""
    demo = disks.cluster
    begin(demo)
    expected = [b"one", b"two"]
    write(demo, *expected)
    for worker in (demo.worker_of("n1", G), demo.worker_of("n2", G)):
        worker.learn(2)
    demo.kill_node("n2")
    folder, own = disks.folder("n2"), demo.folder / "own"
    folder.rename(own)

    shutil.copytree(disks.folder("n1"), folder)
    before = {path.name: path.read_bytes() for path in folder.glob("*.wal")}
    message = disks.refused("n2")
    assert (
        "holds the log of node n1 of cluster demo" in message and "this is node n2 of cluster demo" in message
    )
    assert "--state-dir" in message and str(folder) in message
    words = "Node n2 cannot start. Its gossip process reported: " + sentence(message)
    for name in ("n1", "n3"):
        demo.status_when(name, partial(alert_has_reason, "n2", words))
    assert {path.name: path.read_bytes() for path in folder.glob("*.wal")} == before
    shutil.rmtree(folder)

    WalFiles.open(folder, Boot("boot", False, "other", "n2")).files.close(clean=True)
    restore_stale_folder(demo, "n2")
    message = disks.refused("n2")
    assert (
        "holds the log of node n2 of cluster other" in message
        and "this is node n2 of cluster demo" in message
    )
    demo.status_when("n1", partial(alert_has_reason, "n2", sentence(message)))
    assert (folder / MARKER).exists()
    shutil.rmtree(folder)

    folder.write_bytes(b"")
    assert "File exists" in disks.refused("n2")
    folder.unlink()

    own.rename(folder)
    holder = os.open(folder, os.O_RDONLY)
    fcntl.flock(holder, fcntl.LOCK_EX)
    assert "in use by another gossip process" in disks.refused("n2")
    os.close(holder)
    assert back(demo, "n2").learn(2) == expected
    status = demo.status_when("n2", all_replicas_normal)
    assert log_alerts(status, "n2") == [] and not alert_has_reason("n2", "cannot start", status)


def sentence(line: str) -> str:
    """The reason in the only line of a process that could not start."""
    return line.partition('reason="')[2].rpartition('"')[0]


def restore_stale_folder(demo: Cluster, node: str) -> None:
    """Replace a node's folder with a copy from before its last runs, which the other nodes remember."""
    folder = NodeFolder(demo.locations.node_dir(node))
    folder.keep_incarnation(1)
    folder.close()


def test_entries_of_an_older_era_are_dropped_when_a_node_joins_the_new_one(disks: BadDisks) -> None:
    demo = disks.cluster
    begin(demo)
    expected = [b"one", b"two"]
    old = write(demo, *expected)
    keeper, lost = others(demo, old.node)
    for name in (keeper, lost):
        demo.worker_of(name, G).learn(2)
        demo.kill_node(name)
    old.submit(b"never")
    demo.status_when(old.node, lambda status: head_of(status, old.node) == 3)
    demo.kill_node(old.node)
    assert log_on_disk(disks, old.node) == [*expected, b"never"]
    shutil.rmtree(disks.folder(lost))
    demo.start(keeper, lost)
    demo.status_when(
        keeper,
        lambda status: (
            [status_of(status, group, lost) for group in range(3)] == ["recovering"] * 3
            and all(status_of(status, group, keeper) in ABLE for group in range(3))
        ),
    )
    for group in range(3):
        assert recovered(demo, keeper, group) == 2
    new = next_era(demo, keeper, lost)
    new.submit(b"three")
    expected.append(b"three")
    assert new.learn(3) == expected

    demo.start(old.node)
    next_era(demo, old.node)
    assert demo.worker_of(old.node, G).learn(3) == expected
    demo.status_when(old.node, all_replicas_normal)
    assert log_on_disk(disks, old.node) == expected
    given_up = f"the log of group {G} in era 1, up to op 3, was replaced by the log of era 2"
    demo.status_when(old.node, lambda status: any(given_up in alert["text"] for alert in status["alerts"]))


def head_of(status: Any, node: str) -> int | None:
    (row,) = (row for row in status["groups"][G]["members"] if row["node"] == node)
    return row["head"]  # type: ignore[no-any-return]


def status_of(status: Any, group: int, node: str) -> str:
    (row,) = (row for row in status["groups"][group]["members"] if row["node"] == node)
    return str(row["status"])


def recovered(demo: Cluster, node: str, group: int) -> int:
    """Begin a new era with the log of one node; returns that node."""
    peer = demo.peer(node, b"cli:recover:%d" % group)

    def begun() -> int | None:
        """The new era; None while the node waits for the archive, which does not exist here, or has just
        started and still expects the primary."""
        peer.say(AdminRequest(1, "recover.begin", {"group": group, "node": node}))
        reply = peer.hear(AdminReply)
        assert not reply.error or "it is healthy" in reply.error
        return None if reply.error else reply.result.get("era")

    return wait_for("a new era", begun)


def next_era(demo: Cluster, *nodes: str) -> Worker:
    """Attach workers with an empty state of era 2 on these nodes; returns the one with the group's grant."""
    for name in nodes:
        for group in range(3):
            worker = Worker(demo, name, group)
            worker.model.era = 2
            worker.model.load()
            demo.workers.append(worker)
            worker.attach()
    return primary(demo)


@pytest.mark.parametrize("mode", ["power", "process"])
def test_a_power_failure_of_all_nodes_loses_nothing_with_durability_power(disks: BadDisks, mode: str) -> None:
    """The other mode does lose entries, which shows that the simulated power failure works."""
    demo = disks.cluster
    # a view change syncs the voters' logs in either mode, so a busy machine must not cause one
    file = demo.write("mode.toml", 3, f'durability = "{mode}"')
    begin(demo, file)
    expected = [b"%d" % number * 100 for number in range(20)]
    for first in range(0, 20, 4):
        write(demo, *expected[first : first + 4])
    for name in demo.names:
        demo.children[name].process.send_signal(signal.SIGSTOP)
    for name in demo.names:
        demo.kill_node(name)
    lost = [disks.lose_unsynced(name) for name in demo.names]
    if mode == "process":
        # one backup may have written nothing yet
        assert any(lost) and all(log_on_disk(disks, name) != expected for name in demo.names), lost
        return
    demo.start(file=file)
    demo.attach_all()
    for name in demo.names:
        assert demo.worker_of(name, G).learn(20) == expected
        assert log_alerts(demo.status_when(name, all_replicas_normal), name) == []
