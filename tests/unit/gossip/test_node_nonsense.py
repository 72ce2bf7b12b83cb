"""Malformed messages, and messages from the wrong process, are refused."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import (
    AdminReply,
    Archived,
    Attach,
    Drained,
    GatewayReport,
    GetBarrier,
    GetRecords,
    GroupPosition,
    Introduction,
    ProcessTable,
    Records,
    Role,
    Sighting,
    StreamAck,
    Submit,
    WorkerCrash,
    WorkerReport,
)
from connserver.errors import WireError
from connserver.limits import INCARNATION_LIMIT, RECORD_ROWS
from connserver.protocol.ids import MAX_GROUPS
from connserver.protocol.records import replace
from gossip.effects import SendPeer
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh, heartbeat, serving

POSITION = GroupPosition(0, 1, 0, "normal", 0, 0, 0, 0, True, "")
ATTACH = Attach(0, 100, "ipc://x", 1, 1, 0, 0)


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes that serve."""
    mesh = serving()
    mesh.run(0.8)
    return mesh


# --- nonsense ------------------------------------------------------------------------------------------


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "wrong",
    [
        {"incarnation": 0},
        {"incarnation": INCARNATION_LIMIT},
        {"number": 0},
        {"number": 1 << 63},
        {"sightings": [Sighting("n3", 1, 1, "undead", False)]},
        {"sightings": [Sighting("n3", -1, 1, "alive", False)]},
        {"sightings": [Sighting("n3", 1, 1 << 63, "alive", False)]},
        {"sightings": [Sighting("n3", 1, 1, "alive", False)] * (RECORD_ROWS + 1)},
    ],
)
def test_impossible_heartbeats_are_ignored(mesh: Mesh, wrong: dict[str, Any]) -> None:
    host = mesh.hosts["n1"]
    before = host.machine.membership.sightings(mesh.names)
    host.machine.receive_published("n2", replace(heartbeat(mesh, "n2"), **wrong), mesh.now)
    host.machine.check_invariants()
    assert host.machine.membership.sightings(mesh.names) == before
    assert mesh.states("n1")["n2"] == "refused"


def test_sightings_of_unknown_nodes_are_ignored(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    beat = replace(heartbeat(mesh, "n2"), sightings=[Sighting("nx", 5, 5, "dead", True)])
    mesh.perform(host.name, host.machine.receive_published("n2", beat, mesh.now))
    assert mesh.states("n1") == dict.fromkeys(mesh.names, "alive")


def refusal(mesh: Mesh, **wrong: Any) -> str:
    """Why n1 refuses a record that n2 sends of itself with these fields."""
    host = mesh.hosts["n1"]
    known = host.machine.records.peers.records["n2"]
    host.notes.clear()
    data = encode(Records([replace(known, **{"version": known.version + 1, **wrong})]))
    try:
        mesh.perform(host.name, host.machine.receive_direct("n2", decode(data), mesh.now))
    except WireError as error:
        return str(error)
    assert host.machine.records.peers.records["n2"] == known
    return str(host.notes[-1].facts["reason"])


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        ({"node": "n1"}, "not another node"),
        ({"node": "nx"}, "not another node"),
        ({"incarnation": 0}, "out of range"),
        ({"version": 1 << 63}, "Expected `int`"),
        ({"positions": [POSITION] * (RECORD_ROWS + 1)}, "length <= 2048"),
        ({"positions": [POSITION] * 2}, "two replicas of one group"),
        ({"refusal": "x" * 3000}, "length <= 2000"),
        ({"storage": dict.fromkeys(map(str, range(70)))}, "length <= 64"),
        ({"gateways": [GatewayReport("g", 1, "", -1, 0.0)]}, "Expected `int` >= 0"),
        ({"gateways": [GatewayReport("g", 1, "", 1, float("nan"))]}, "Expected `float` >= 0"),
        ({"crashes": [WorkerCrash(MAX_GROUPS, (1, 2, 3), 4)]}, "outside 0..1023"),
        ({"crashes": [WorkerCrash(0, (1, 2, -3), 4)]}, "Expected `int` >= 0"),
    ],
)
def test_impossible_records_are_refused(mesh: Mesh, wrong: dict[str, Any], words: str) -> None:
    assert words in refusal(mesh, **wrong)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        ({"state": "asleep"}, "a worker in an unknown state"),
        ({"grant": -1}, "Expected `int` >= 0"),
        ({"endpoint": "x" * 3000}, "length <= 2000"),
        ({"plugins": [{"name": b"x"}]}, "got `bytes`"),
        ({"group": 1}, "two workers of one group"),
        ({"group": MAX_GROUPS}, "outside 0..1023"),
        ({"groups": [0, 0]}, "groups cannot begin"),
    ],
)
def test_impossible_workers_are_refused(mesh: Mesh, wrong: dict[str, Any], words: str) -> None:
    first, *others = mesh.hosts["n1"].machine.records.peers.records["n2"].workers
    assert words in refusal(mesh, workers=[replace(first, **wrong), *others])


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        ({"group": MAX_GROUPS}, "outside 0..1023"),
        ({"era": -1}, "Expected `int` >= 0"),
        ({"status": "asleep"}, "unknown state"),
    ],
)
def test_impossible_positions_are_refused(mesh: Mesh, wrong: dict[str, Any], words: str) -> None:
    assert words in refusal(mesh, positions=[replace(POSITION, **wrong)])


def test_groups_that_only_another_node_knows_break_nothing(mesh: Mesh) -> None:
    """A record can arrive before the one that says that a group was split."""
    first, *others = mesh.hosts["n1"].machine.records.peers.records["n2"].workers
    unknown = {
        "workers": [replace(first, group=9, state="serving"), *others],
        "positions": [replace(POSITION, group=9, nodes=["n1", "n2", "n3"])],
        "crashes": [WorkerCrash(9, (1, 2, 3), 4)],
    }
    before = mesh.hosts["n1"].machine.records.peers.records["n2"]
    record = replace(before, version=before.version + 1, **unknown)
    mesh.perform("n1", mesh.hosts["n1"].machine.receive_direct("n2", Records([record]), mesh.now))
    assert mesh.hosts["n1"].machine.records.peers.records["n2"] == record
    assert mesh.route_states("n1") == ["ready"] * 4
    for command in ("status", "routes", "plugin.list"):
        assert mesh.result("n1", command) is not None
    mesh.run(1.0)
    assert mesh.route_states("n1") == ["ready"] * 4


def test_an_older_record_changes_nothing(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    known = host.machine.records.peers.records["n2"]
    older = replace(known, version=known.version - 1, refusal="old")
    mesh.perform(host.name, host.machine.receive_direct("n2", Records([older]), mesh.now))
    assert host.machine.records.peers.records["n2"] is known


def test_misplaced_messages_are_logged(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    host.notes.clear()
    stray = StreamAck(1, 1)
    mesh.perform(host.name, host.machine.receive_published("n2", stray, mesh.now))
    mesh.perform(host.name, host.machine.receive_direct("n2", stray, mesh.now))
    mesh.local("n1", b"cli:1", stray)
    assert [note.event for note in host.notes] == ["peer.refused", "peer.refused", "local.refused"]


def test_known_records_are_sent_on_request(mesh: Mesh) -> None:
    effects = mesh.hosts["n1"].machine.receive_direct("n2", GetRecords(["n3", "n3", "nx", "n1"]), mesh.now)
    sent = [effect.message.records[0].node for effect in effects if isinstance(effect, SendPeer)]
    assert sent == ["n3", "n1"]


def test_an_introduction_with_a_wrong_name_is_ignored(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    host.machine.receive_direct("n2", Introduction("shop", "n2", 1, {"x": "y"}, "0" * 16, [["n9"]]), mesh.now)
    host.machine.receive_direct("n2", Introduction("demo", "n3", 1, {"x": "y"}, "0" * 16, [["n9"]]), mesh.now)
    assert host.machine.peering._sections.get("n2", {}).get("x") is None
    assert mesh.route_states("n1") == ["ready"] * 4


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("identity", "message"),
    [
        (b"worker:0:101", ATTACH),
        (b"worker:1:100", ATTACH),
        (b"worker:1024:100", replace(ATTACH, group=MAX_GROUPS)),
        (b"worker:0:1", replace(ATTACH, pid=1)),
        (b"gateway:x:1", ATTACH),
        (b"worker:0:100", replace(ATTACH, endpoint="http://x")),
        (b"worker:0:100", replace(ATTACH, endpoint="ipc://" + "x" * 300)),
        (b"worker:0:100", Submit(0, 1, 1, [b"x"])),
        (b"worker:1:10000", Submit(0, 1, 1, [b"x"])),
        (b"worker:0:10000", Submit(9, 1, 1, [b"x"])),
        (b"worker:1:10000", Archived(0, 1)),
        (b"cli:1", GetBarrier(0, 1, 1)),
        (b"gateway:a:1", Drained(0, 1)),
        (b"worker:0:100", WorkerReport(0, 0, 0, "ok", "")),
        (b"gateway:a:1", GatewayReport("b", 1, "", 0, 0.0)),
        (b"gateway:b:1", ProcessTable("h", [], {})),
        (b"cli:1", AdminReply(1, None, "")),
        (b"worker:0:100", AdminReply(1, None, "")),
        (b"worker:x:100", AdminReply(1, None, "")),
        (b"\xff\xfe", Role(0, 1, "primary", 1, 0, True, 0, 0, 1)),
    ],
)
def test_local_messages_from_a_wrong_identity_are_only_logged(
    mesh: Mesh, identity: bytes, message: Any
) -> None:
    host = mesh.hosts["n1"]
    host.notes.clear()
    before = host.log.workers.records()
    mesh.local("n1", identity, message)
    assert [note.event for note in host.notes] == ["local.refused"]
    assert host.log.workers.records() == before
