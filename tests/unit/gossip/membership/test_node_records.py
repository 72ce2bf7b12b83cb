"""This node's own record, and the records of the others."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.cluster.messages import GatewayReport, GroupPosition, NodeRecord, RecordVersion
from connserver.limits import GOSSIP_RECORD_MS, GOSSIP_RETRY_MS
from connserver.protocol.records import replace
from gossip.membership.node_records import OwnRecord, PeerRecords, empty_record
from tests.unit.gossip.mesh import Mesh

SECOND = GOSSIP_RECORD_MS / 1000


def with_gateway(clients: int, name: str = "gw") -> NodeRecord:
    gateway = GatewayReport(name, 1, "127.0.0.1:9000", clients, 0.0)
    return replace(empty_record("n1", 1), gateways=[gateway])


@pytest.fixture
def own() -> OwnRecord:
    """A record with one gateway, updated at time 10."""
    own = OwnRecord("n1", 1, 0.0)
    assert own.update(with_gateway(5), 10.0)
    return own


def test_what_routes_and_alerts_depend_on_is_urgent(own: OwnRecord) -> None:
    assert own.update(with_gateway(5, "other"), 10.0)
    assert own.update(replace(with_gateway(5, "other"), refusal="no"), 10.0)
    assert own.update(replace(with_gateway(5, "other"), incarnation=2), 10.0)
    assert own.record.version == 5


def test_changed_numbers_are_deferred(own: OwnRecord) -> None:
    assert not own.update(with_gateway(6), 10.0 + SECOND - 0.1)
    assert own.deferred and own.record.gateways[0].clients == 5
    assert not own.update(with_gateway(6), 10.0 + SECOND)
    assert not own.deferred and own.record.gateways[0].clients == 6
    assert own.record.version == 3


POSITION = GroupPosition(3, 1, 0, "normal", 10, 9, 0, 5, True, "")


@pytest.mark.parametrize(
    "changed",
    [
        {"era": 2},
        {"view": 1},
        {"status": "view_change"},
        {"ready": False},
        {"problem": "its disk is mixed up"},
    ],
)
def test_the_state_of_a_replica_is_urgent(own: OwnRecord, changed: dict[str, Any]) -> None:
    assert own.update(replace(with_gateway(5), positions=[POSITION]), 10.0)
    assert own.update(replace(with_gateway(5), positions=[replace(POSITION, **changed)]), 10.0)


def test_the_record_of_a_node_counts_while_a_group_moves_to_it() -> None:
    book = PeerRecords(["n1"])
    assert book.receive(replace(empty_record("n1", 1), positions=[replace(POSITION, status="following")]))


@pytest.mark.parametrize("position", ["head", "commit", "base", "archived"])
def test_the_positions_of_a_replica_are_deferred(own: OwnRecord, position: str) -> None:
    assert own.update(replace(with_gateway(5), positions=[POSITION]), 10.0)
    changed: dict[str, Any] = {position: 99}
    later = replace(with_gateway(5), positions=[replace(POSITION, **changed)])
    assert not own.update(later, 10.0)
    assert own.deferred and own.record.positions == [POSITION]
    assert not own.update(later, 10.0 + SECOND)
    assert own.record.positions == later.positions


def test_an_equal_record_is_not_a_new_version(own: OwnRecord) -> None:
    assert not own.update(with_gateway(5), 99.0)
    assert (own.record.version, own.deferred) == (2, False)


def test_deferred_numbers_are_published_without_another_report() -> None:
    mesh = Mesh()
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.report("n2", b"worker:1:20001", 1, 1)
    mesh.run(2.0)
    mesh.crash_worker("n2", 20002)
    mesh.report("n2", b"worker:1:20001", 99, 7)
    mesh.now += 0.2
    mesh.crash_worker("n3", 30000)  # another node's change settles this one before its second is over
    mesh.run(2.5)
    rows = mesh.hosts["n1"].machine.records.peers.records["n2"].workers
    assert [row.commit for row in rows if row.group == 1] == [99]


def test_a_newer_record_is_requested_until_it_arrives() -> None:
    book = PeerRecords(("n2", "n3"))
    newer = [RecordVersion("n2", 1, 3), RecordVersion("nx", 1, 1), RecordVersion("n1", 1, 1)]
    assert book.to_request("n2", newer, 0.0) == ["n2"]
    assert book.to_request("n2", newer, 0.1) == []
    later = GOSSIP_RETRY_MS / 1000
    assert book.to_request("n2", newer, later) == [], "another node is asked first"
    assert book.to_request("n3", newer, later) == ["n2"]
    assert book.to_request("n3", newer, 3 * later) == ["n2"], "there is no other"
    assert book.receive(replace(empty_record("n2", 1), version=3))
    assert book.to_request("n2", newer, 9.0) == []
    assert book.to_request("n2", [RecordVersion("n2", 1, 4)], 9.0) == ["n2"], (
        "requested at once, because it is another one"
    )
    assert book.to_request("n2", [RecordVersion("n2", 2, 1)], 99.0) == ["n2"]


def test_the_greatest_incarnation_and_version_wins_in_any_order() -> None:
    book = PeerRecords(("n2",))
    newest = replace(empty_record("n2", 2), version=1, refusal="new")
    assert book.receive(newest)
    assert not book.receive(replace(empty_record("n2", 1), version=9))
    assert not book.receive(newest)
    assert book.records["n2"] is newest
    assert book.versions() == [RecordVersion("n2", 2, 1)]
