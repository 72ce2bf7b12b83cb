"""Details of a replica: what survives an install or a new era, and what is sent at once."""

from __future__ import annotations

import pytest

from gossip.consensus.protocol import (
    ExitView,
    GetView,
    PrepareOk,
    Publish,
    RecoverResponse,
    Status,
    View,
)
from gossip.consensus.records import Lost, Opened
from gossip.consensus.repair import Transfer
from gossip.consensus.replica_state import ReplicaTiming
from gossip.wal.encoding import SEGMENT_HEADER_BYTES
from tests.simulation.directed import formed
from tests.simulation.stage import GROUP, NAMES, Stage
from tests.support.replica_messages import arrived, inject

# --- what must outlive the machine ---


def test_the_record_that_a_group_is_open_is_synced() -> None:
    """By the coordinator, too: it may serve from then on."""
    stage = Stage()
    stage.form()
    assert all(Opened in stage.synced[name] for name in NAMES)


def test_the_record_of_a_lost_log_is_synced_first() -> None:
    """The records that named the group are lost as well."""
    stage = formed()
    stage.crash("n3")
    stage.synced["n3"].clear()
    disk = bytearray(stage.disks["n3"])
    disk[SEGMENT_HEADER_BYTES + 5] ^= 1
    stage.disks["n3"] = bytes(disk)
    stage.restart("n3")
    assert stage.replica("n3").status is Status.RECOVERING and Lost in stage.synced["n3"]


# --- installs ---


def test_the_commit_does_not_fall_with_an_install() -> None:
    stage = formed()
    stage.submit("n1", "a", "b")
    stage.run(60)
    replica = stage.replica("n1")
    assert replica.commit == 2
    stage.isolate("n1")
    stage.leave_for("n1", 3)
    replica.install(3, replica.log.head, replica.log.head_view, [], jump=False)
    assert replica.commit == 2


def jumping() -> Stage:
    """n3 was away while the log was truncated, and is installing the log from a later base."""
    stage = formed()
    stage.isolate("n3")
    stage.submit("n1", *map(str, range(20)))
    stage.run(60)
    stage.sets["n1"].archived(GROUP, 18, stage.now)
    stage.run(60)
    stage.hold_disk("n3")
    stage.lines.clear()
    stage.heal()
    stage.run(60)
    assert stage.replica("n3").log.base == 14
    return stage


def test_entries_below_a_new_base_count_as_archived() -> None:
    """They need not be archived again."""
    replica = formed().replica("n3")
    replica.install(0, 14, 0, [], jump=True)
    assert (replica.log.base, replica.archived_op) == (14, 14)
    replica.check_invariants()


def test_nothing_is_acknowledged_during_an_install() -> None:
    """The old log is gone and the new one is not on disk."""
    stage = jumping()
    replica = stage.replica("n3")
    assert replica.durable_head == -1
    replica.ack_due = True
    replica.flush(stage.now)
    assert not stage.sets["n3"].outgoing.sent
    stage.write("n3")
    stage.run(60)
    assert stage.replica("n1").peers["n3"].match == 20


def test_a_finished_write_counts_while_another_is_in_progress() -> None:
    stage = formed()
    stage.hold_disk("n1")
    stage.submit("n1", "a")
    stage.submit("n1", "b")
    replica = stage.replica("n1")
    (first, head, _), (_, last, _) = replica.writing
    assert (head, last) == (1, 2)
    stage.sets["n1"].written(first, stage.now)
    assert replica.durable_head == 1


# --- views ---


@pytest.mark.parametrize(("node", "view"), [("n1", 3), ("n2", 1), ("n3", 2)])
def test_next_view_of_finds_the_next_view_of_each_node(node: str, view: int) -> None:
    assert formed().replica("n1").next_view_of(node) == view


def test_a_vote_of_the_primary_is_joined_at_once() -> None:
    """Without a suspicion or a tick of the backups."""
    stage = formed()
    stage.isolate("n3")
    inject(stage, "n1", "n2", ExitView(GROUP, 1, 0))
    assert stage.replica("n2").view == 1


def test_a_getview_from_a_higher_view_is_answered_with_getview() -> None:
    stage = formed()
    outline = stage.replica("n2").log.outline(0)
    inject(stage, "n2", "n3", GetView(GROUP, 1, 4, outline))
    assert arrived(stage, "n3", "n2", "GetView") == 1


def test_a_view_message_of_an_old_view_is_ignored() -> None:
    """n3 waits for view 4 and must not install the log of view 1."""
    stage = formed()
    stage.isolate("n3")
    stage.leave_for("n3", 4)
    replica = stage.replica("n3")
    stage.receive("n2", "n3", stage.sets["n2"].generation, (View(GROUP, 1, 1, 0, 0),))
    assert (replica.view, replica.status, replica.transfer) == (4, Status.VIEW_CHANGE, None)


def test_a_node_ignores_a_view_that_it_started_before_a_restart() -> None:
    """n1 would be primary of view 3, and has not begun it."""
    stage = formed()
    stage.receive("n2", "n1", stage.sets["n2"].generation, (View(GROUP, 1, 3, 0, 0),))
    replica = stage.replica("n1")
    assert (replica.view, replica.status) == (0, Status.NORMAL)


def test_the_silence_before_a_view_does_not_count_in_it() -> None:
    """Otherwise the time to fetch its log would count as silence."""
    stage = formed()
    stage.isolate("n3")
    stage.leave_for("n3", 1)
    stage.run(100)
    replica = stage.replica("n3")
    assert replica.primary_seen_at < stage.now - 0.09
    stage.receive("n2", "n3", stage.sets["n2"].generation, (View(GROUP, 1, 1, 0, 0),))
    assert replica.primary_seen_at == stage.now


def test_an_acknowledgement_cancels_a_vote() -> None:
    """n2 suspected and follows again; a later vote of n3 alone is no majority."""
    stage = formed()
    replica = stage.replica("n1")
    generation = stage.sets["n1"].generation
    stage.sets["n1"].mark(GROUP)  # no bundle is idle, so only the messages of n2 count
    stage.receive("n2", "n1", stage.sets["n2"].generation, (ExitView(GROUP, 1, 0),))
    assert replica.peers["n2"].vote_until > stage.now
    ack = PrepareOk(GROUP, 1, 0, replica.log.head, (generation, 0), True)
    assert ack != replica.peers["n2"].last_ok
    stage.receive("n2", "n1", stage.sets["n2"].generation, (ack,))
    stage.receive("n3", "n1", stage.sets["n3"].generation, (ExitView(GROUP, 1, 0),))
    assert replica.view == 0


# --- time ---


def test_a_late_loop_also_counts_for_idle_replicas() -> None:
    """They are not ticked, but must learn that this process was blocked."""
    stage = formed()
    replica, logs = stage.replica("n2"), stage.sets["n2"]
    stage.run(100)
    logs._idle.update_clocks()
    replica.idle_until = stage.now + 1
    before, due = replica.primary_seen_at, logs.due
    logs.tick(due + 0.03)
    late = 0.03 - ReplicaTiming().tick_ms / 1000
    assert before < replica.primary_seen_at == pytest.approx(min(due + 0.03, before + late))


def test_only_ticks_at_due_are_needed() -> None:
    """Heartbeats of an idle node; what waits for the time alone; nothing on a single node."""
    timing = ReplicaTiming()
    stage = formed("n1", "n2", "n3")
    stage.run(500)
    ticks, end = 0, stage.now + 1
    logs = stage.sets["n1"]
    while logs.due < end:
        logs.tick(logs.due)
        ticks += 1
        stage.now = logs.due
        for backup in ("n2", "n3"):
            stage.sets[backup].tick(stage.now)
        for name in stage.names:
            stage._perform(name)
        stage.deliver()
    assert ticks == pytest.approx(1000 / timing.heartbeat_ms, abs=1)
    assert stage.sets["n1"].resign(GROUP, None, stage.now) == ""
    assert stage.sets["n1"].due <= stage.now + timing.tick_ms / 1000
    alone = Stage(names=("n1",))
    alone.attach("n1")
    alone.run(500)
    assert alone.sets["n1"].due == float("inf")
    alone.submit("n1", "a")
    assert alone.sets["n1"].due < float("inf")


def test_ticks_in_between_send_no_heartbeats() -> None:
    stage = formed()
    logs, timing = stage.sets["n1"], ReplicaTiming()
    ticks = timing.suspicion_ms // timing.tick_ms - 2
    beats = 0
    for turn in range(1, ticks + 1):
        now = stage.now + turn * timing.tick_ms / 1000
        logs.tick(now)
        beats += sum(isinstance(effect, Publish) for effect in logs.flush(now))
    assert beats == ticks * timing.tick_ms // timing.heartbeat_ms


# --- eras ---


def test_the_end_of_an_era_resets_everything() -> None:
    """Transfers, votes and joins mean nothing in the next one."""
    replica = formed().replica("n3")
    replica.transfer = Transfer("n2", 0, 1)
    replica.resigned = replica.silent = True
    replica.end_era(2)
    assert (replica.era, replica.status) == (2, Status.BLANK)
    assert replica.transfer is None
    assert not replica.resigned and not replica.silent


def test_a_recovering_replica_learns_of_a_new_era() -> None:
    """No node holds its log yet, and that of the first era will not come back."""
    stage = formed()
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    stage.run(30)
    replica = stage.replica("n3")
    assert (replica.status, replica.era) == (Status.RECOVERING, 1)
    for name in ("n1", "n2"):
        stage.isolate(name)
    stage.run(200)
    recorded, generation = stage.sets["n3"].generation, stage.sets["n1"].generation
    answer = RecoverResponse(GROUP, 2, 3, replica.nonce, recorded, Status.FORMING, 0, NAMES)
    stage.receive("n1", "n3", generation, (answer,))
    assert (replica.status, replica.era) == (Status.BLANK, 2)
