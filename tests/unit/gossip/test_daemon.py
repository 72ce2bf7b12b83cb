"""The daemon: malformed messages, messages above the limits, and a start that fails."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
import zmq

from connserver.cluster.codec import decode, encode
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import AdminReply, ForwardReply, GetRecords
from connserver.config import Locations, load_cluster
from connserver.config.schema import ReplicationConfig
from connserver.errors import ClusterError
from connserver.limits import GOSSIP_MESSAGE_BYTES
from connserver.protocol.ids import GroupId
from connserver.runtime.process import ProcessOptions
from connserver.runtime.timers import CoalescedTimers
from connserver.system import boot_id
from connserver.system.event_loop import new_standard_loop
from connserver.transport import sockets
from gossip import daemon
from gossip.consensus.records import Boot, Formed, NodeGeneration, Opened
from gossip.placement.node_folder import PLACEMENT_FILE, NodeFolder
from gossip.placement.placement import compute
from gossip.wal.files import MARKER, WalFiles
from gossip.workers.log_shell import LOG_FOLDER, LogShell
from tests.support.ports import free_ports


def test_a_message_is_read() -> None:
    assert daemon._read(encode(GetRecords(["n1"])), "n2") == GetRecords(["n1"])


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\x02\x91\x01",
        b"\x01\xc1",
        b"\x01\x92\x29\x81\x91\x01\x02",
        b"\x01" + b"\x91" * 5000,
        encode(GetRecords(["n1"]))[:-1],
    ],
)
def test_malformed_bytes_are_not_decoded(payload: bytes) -> None:
    assert daemon._read(payload, "n2") is None


def test_a_message_above_the_limit_is_not_decoded() -> None:
    large = encode(AdminReply(1, b"x" * GOSSIP_MESSAGE_BYTES, ""))
    assert daemon._read(large, "n2") is None
    assert daemon._read(large, "local", 2 * GOSSIP_MESSAGE_BYTES) is not None


def test_an_answer_too_large_for_a_peer_becomes_an_error() -> None:
    small = ForwardReply(7, [1, 2], "")
    assert decode(daemon._for_peer(small)) == small
    reply = decode(daemon._for_peer(ForwardReply(7, b"x" * GOSSIP_MESSAGE_BYTES, "")))
    assert (reply.number, reply.result) == (7, None)
    assert "ask for fewer rows" in reply.error


@pytest.fixture
def taken(tmp_path: Path) -> Iterator[ProcessOptions]:
    """A node that has a log, and whose address is used by another process."""
    port = free_ports(3)[0]
    with socket.create_server(("127.0.0.1", port)):
        nodes = [f'[[nodes]]\nname = "n{i}"\nhost = "127.0.0.{i}"\ngossip_port = {port}\n' for i in (1, 2, 3)]
        file = tmp_path / "cluster.toml"
        file.write_text(
            f'[cluster]\nname = "demo"\npartition_groups = 1\ninsecure_network = true\n{"".join(nodes)}'
            '[storage]\ndsn = "postgresql://nobody@127.0.0.1:1/none"\n'
        )
        config = load_cluster(file, environ={"HOME": str(tmp_path), "CS_STATE_DIR": str(tmp_path)})
        locations = Locations(config)
        log = locations.node_dir("n1") / LOG_FOLDER
        files = WalFiles.open(log, Boot(boot_id(), False, "demo", "n1")).files
        group = GroupId(0)
        files.append((NodeGeneration(1), Formed(group, 1, 0, ("n1", "n2", "n3"), False, "n1")), sync=True)
        files.append((Opened(group),), sync=True)
        files.close(clean=True)
        folder = NodeFolder(locations.node_dir("n1"))
        folder.keep_placement(compute("demo", "a" * 16, ("n1", "n2", "n3"), 1))
        folder.close()
        yield ProcessOptions(role="gossip", node="n1", name="g-n1", config=config, locations=locations)


@pytest.mark.parametrize("last_words", ["in use", "the disk is gone"])
def test_a_node_whose_address_is_used_closes_everything(taken: ProcessOptions, last_words: str) -> None:
    """An open socket would block the exit of the process, whatever else fails."""
    loop = new_standard_loop()
    context = sockets.context()
    folder = NodeFolder(taken.locations.node_dir("n1"))
    made: list[sockets.Socket] = []
    make, close = sockets._create_socket, LogShell.close

    def remember(ctx: sockets.Context, kind: int) -> sockets.Socket:
        made.append(make(ctx, kind))
        return made[-1]

    def close_logs(logs: LogShell, **how: bool) -> None:
        close(logs, **how)
        if last_words != "in use":
            raise OSError(last_words)

    try:
        with (
            patch.object(sockets, "_create_socket", remember),
            patch.object(LogShell, "close", close_logs),
            pytest.raises((zmq.ZMQError, OSError), match=last_words),
        ):
            daemon.Daemon(loop, context, folder, taken)
        assert made and all(each.closed for each in made)
        assert (folder.path / LOG_FOLDER / MARKER).exists(), (
            "nothing was lost, and the next start believes it"
        )
    finally:
        context.destroy()
        folder.close()
        loop.close()


def test_logs_without_a_placement_may_be_those_of_another_cluster(taken: ProcessOptions) -> None:
    loop = new_standard_loop()
    context = sockets.context()
    folder = NodeFolder(taken.locations.node_dir("n1"))
    (folder.path / PLACEMENT_FILE).unlink()
    try:
        with pytest.raises(ClusterError, match="no `placement` file that identifies their cluster"):
            daemon.Daemon(loop, context, folder, taken)
    finally:
        context.destroy()
        folder.close()
        loop.close()


def test_closed_logs_do_nothing_more(tmp_path: Path) -> None:
    """The loop runs on for a turn, when the files and sockets are closed already."""
    loop, owner = new_standard_loop(), Mock()
    loop.set_exception_handler(owner.exception)
    logs = LogShell(
        loop, "demo", "n1", 1, 1, KNOWN, tmp_path, Mock(), ReplicationConfig(), owner, CoalescedTimers(loop)
    )
    logs.place("a" * 16, {0: ("n1", "n2", "n3")}, KNOWN, {}, {})
    logs.close(clean=False)
    owner.reset_mock()
    loop.run_until_complete(asyncio.sleep(0))
    loop.close()
    assert not owner.mock_calls
