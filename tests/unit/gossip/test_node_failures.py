"""What a gossip process refuses: other configurations, clusters and placements."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import (
    AdminReply,
    AdminRequest,
    Attach,
    Forward,
    ForwardReply,
    GatewayReport,
    GroupPosition,
    Heartbeat,
    Records,
    Sighting,
)
from connserver.protocol.ids import GroupId
from connserver.protocol.records import replace
from gossip.consensus.protocol import ExitView, SendTo
from gossip.consensus.records import Formed
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Encoder
from gossip.effects import Publish, SendPeer
from gossip.membership.node_records import empty_record
from gossip.placement.placement import compute
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh, heartbeat, serving

STAGING = compute("demo", "f" * 16, ("n1", "n2", "n3"), 4)
"""The placement of another cluster with the same name and the same cluster.toml."""
POSITION = GroupPosition(0, 1, 0, "normal", 0, 0, 0, 0, True, "")
ATTACH = Attach(0, 100, "ipc://x", 1, 1, 0, 0)


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes that serve."""
    mesh = serving()
    mesh.run(0.8)
    return mesh


def fresh() -> Mesh:
    """Three nodes that have not been started."""
    return Mesh()


# --- configuration -------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_node_with_another_database_is_refused_and_the_section_is_named() -> None:
    mesh = fresh()
    mesh.hosts["n3"].digest = "e" * 32
    mesh.hosts["n3"].sections |= {"storage": "other", "limits": "other"}
    mesh.start()
    mesh.run(2.0)
    for name in ("n1", "n2"):
        assert mesh.states(name)["n3"] == "refused"
        assert (
            "with a different cluster or database in its cluster.toml, and is refused: [storage] differs"
            in mesh.alerts(name)[0]
        )
    assert mesh.states("n3") == {"n1": "refused", "n2": "refused", "n3": "alive"}
    mesh.attach_all()
    mesh.run(60.0)
    assert not any(host.disk.placement for host in mesh.hosts.values())
    assert mesh.route_states("n1") == ["starting"] * 4, "a cluster begins with all three or not at all"
    for name in mesh.names:
        assert not any(worker.grant for worker in mesh.hosts[name].workers.values())


def test_a_changed_database_on_one_node_affects_only_that_node(mesh: Mesh) -> None:
    mesh.kill("n3")
    mesh.hosts["n3"].digest = "e" * 32
    mesh.start("n3")
    mesh.attach("n3", 2, 100)
    mesh.run(2.0)
    assert mesh.states("n1")["n3"] == "refused"
    assert mesh.route_states("n1") == ["ready"] * 4
    assert mesh.route("n1", 2).node != "n3"
    assert mesh.role("n3", b"worker:2:100").grant == 0
    committed = mesh.submit(mesh.route("n1", 2).node, 2, b"without n3")
    mesh.run(1.0)
    assert committed.entries == {1: b"without n3"}
    assert mesh.payloads("n3", 2) == [], "nothing of others counts there"


def test_nodes_with_other_lists_of_nodes_work_together(mesh: Mesh) -> None:
    """n4 is added, to the files of n3 and of itself first."""
    mesh.add_machine("n4", "n4")
    mesh.kill("n3")
    mesh.hosts["n3"].names = mesh.hosts["n4"].names = ("n1", "n2", "n3", "n4")
    mesh.start("n3", "n4")
    mesh.run(4.0)
    assert mesh.states("n1") == dict.fromkeys(("n1", "n2", "n3"), "alive")
    assert mesh.states("n3") == mesh.states("n4") | {"n4": "alive"}
    assert mesh.states("n3")["n4"] == "alive"
    assert not [text for text in mesh.alerts("n1") if "n4" in text]
    assert mesh.hosts["n4"].disk.placement == mesh.hosts["n1"].disk.placement
    assert mesh.route_states("n4") == ["ready"] * 4


def test_a_new_cluster_starts_only_with_equal_lists_of_nodes() -> None:
    mesh = fresh()
    mesh.hosts["n2"].names = ("n2", "n1", "n3")
    mesh.start()
    mesh.run(5.0)
    assert not any(host.disk.placement for host in mesh.hosts.values())
    assert any("The lists of n2 and n1 differ" in text for text in mesh.alerts("n1"))
    mesh.kill("n2")
    mesh.hosts["n2"].names = ()
    mesh.start("n2")
    mesh.run(1.0)
    assert len({host.disk.placement for host in mesh.hosts.values()}) == 1


@pytest.mark.slow
def test_no_view_ends_while_heartbeats_become_rare(mesh: Mesh) -> None:
    """A node that sends them rarely is no reason for suspicion to those that still expect them often."""
    beats = mesh.log_timing.heartbeat_ms, mesh.log_timing.suspicion_ms
    slow = ReplicaTiming(heartbeat_ms=1_000, suspicion_ms=3_000)
    for name in mesh.names:
        mesh.kill(name)
        mesh.run(2.0)
        mesh.log_timing = slow
        mesh.start(name)
        for group in range(4):
            mesh.attach(name, group, 100)
        mesh.run(1.0)
        views = [entry.view for entry in mesh.hosts["n1"].machine.admin_answers.routes.entries]
        mesh.run(20.0)
        assert views == [entry.view for entry in mesh.hosts["n1"].machine.admin_answers.routes.entries]
        now = {host.log.host.timing.heartbeat_ms for host in mesh.hosts.values()}
        assert now == {beats[0] if name != "n3" else 1_000}
        assert {host.log.host.timing.suspicion_ms for host in mesh.hosts.values()} == {3_000}


def test_a_corrected_file_is_accepted_after_a_restart() -> None:
    mesh = fresh()
    host = mesh.hosts["n3"]
    host.digest, right = "e" * 32, host.digest
    mesh.start()
    mesh.run(2.0)
    mesh.kill("n3")
    mesh.run(2.0)
    assert mesh.states("n1")["n3"] == "dead", "refused ends when it is silent"
    host.digest = right
    mesh.start("n3")
    mesh.run(3.0)
    assert mesh.states("n1")["n3"] == "alive"
    assert mesh.alerts("n1") == []


def test_another_cluster_at_the_address_of_a_node_is_ignored(mesh: Mesh) -> None:
    mesh.kill("n3")
    mesh.hosts["n3"].cluster = "shop"
    mesh.start("n3")
    mesh.run(0.5)
    assert "A gossip process of cluster 'shop' uses the address of node n3" in mesh.alerts("n1")[0]
    assert mesh.states("n1")["n3"] == "refused"


def test_a_node_with_a_wrong_name_is_ignored(mesh: Mesh) -> None:
    beat = heartbeat(mesh, "n3")
    host = mesh.hosts["n1"]
    mesh.perform(host.name, host.machine.receive_published("n2", beat, mesh.now))
    assert "at the address of node n2 has the name 'n3'" in mesh.alerts("n1")[0]
    mesh.run(2.0)
    assert mesh.states("n1")["n2"] == "alive", "the right one is still heard"


def test_direct_messages_of_a_refused_node_have_no_effect() -> None:
    mesh = fresh()
    mesh.start()
    mesh.run(1.0)
    mesh.kill("n3")
    mesh.hosts["n3"].digest = "e" * 32
    mesh.start("n3")
    mesh.run(1.0)
    mesh.attach("n1", 0, 100)
    host = mesh.hosts["n1"]
    before = host.log.host.status(GroupId(0))
    bundle = Encoder("n3").encode(SendTo("n1", (ExitView(GroupId(0), before.era, 8),)), 9)
    for _ in range(3):
        mesh._give(host, "log", "n3", bundle)
    assert host.log.host.status(GroupId(0)).view == before.view
    forged = replace(empty_record("n2", 9), refusal="forged")
    for message in (Records([forged]), Forward(1, 0, "object.get", {}), ForwardReply(1, None, "")):
        assert not [
            effect
            for effect in host.machine.receive_direct("n3", message, mesh.now)
            if isinstance(effect, SendPeer)
        ]
    assert host.machine.records.peers.records["n2"].refusal == ""
    assert not any(isinstance(row, AdminRequest) for row in mesh.got("n1", b"worker:0:100"))


# --- placement -----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_two_of_three_wait_for_the_third_and_then_place_the_groups() -> None:
    mesh = fresh()
    mesh.start("n1", "n2")
    mesh.attach_all()
    mesh.run(60.0)
    assert mesh.hosts["n1"].disk.placement is None
    assert mesh.role("n2", b"worker:1:20001").grant == 0
    assert mesh.route_states("n2") == ["starting"] * 4
    assert "once all its nodes are running; start n3" in mesh.alerts("n1")[-1]
    mesh.start("n3")
    mesh.run(3.0)
    assert mesh.hosts["n1"].disk.placement is not None
    assert len({host.disk.placement for host in mesh.hosts.values()}) == 1
    assert mesh.route_states("n3") == ["ready"] * 4, "the workers of the two wait and then begin"


@pytest.mark.slow
def test_a_node_with_the_log_of_another_cluster_cannot_end_an_era_here(mesh: Mesh) -> None:
    """`recover` in the other cluster has begun era 2 there, which would void the logs of this one."""
    mesh.submit(mesh.route("n1", 0).node, 0, b"kept")
    mesh.run(0.2)
    for name in mesh.names:
        mesh.kill(name)
    mesh.hosts["n3"].disk.placement = STAGING
    for group in range(mesh.groups):
        mesh.hosts["n3"].disk.records.append(Formed(GroupId(group), 2, 9, mesh.names, True, "n3"))
    mesh.start()
    mesh.run(3.0)
    mesh.attach_all()
    mesh.run(3.0)
    assert mesh.route_states("n1") == ["ready"] * 4
    assert mesh.payloads("n1", 0) == [b"kept"]
    assert {mesh.hosts["n1"].log.host.status(GroupId(group)).era for group in range(4)} == {1}


def test_a_node_with_a_lost_folder_gets_the_placement_and_a_higher_incarnation() -> None:
    mesh = fresh()
    odd = compute("demo", "0" * 16, ("n3", "n2", "n1"), 4)  # what the file would not give
    for host in mesh.hosts.values():
        host.disk.placement, host.disk.incarnation = odd, 6
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.run(0.2)
    mesh.submit(mesh.route("n1", 1).node, 1, b"kept")
    mesh.kill("n2")
    mesh.hosts["n2"].disk.lose()
    mesh.run(2.0)
    mesh.start("n2")
    mesh.attach("n2", 1, 100)
    mesh.run(1.0)
    assert mesh.hosts["n2"].disk.placement == odd
    assert mesh.hosts["n2"].disk.incarnation == 8
    assert mesh.states("n1")["n2"] == "alive"
    assert mesh.payloads("n2", 1) == [b"kept"], "its log came back from the others"
    assert mesh.worker("n2", 1).entries == {1: b"kept"}


def test_a_damaged_placement_file_is_restored_from_the_others(mesh: Mesh) -> None:
    host = mesh.hosts["n2"]
    placement = host.disk.placement
    mesh.kill("n2")
    host.disk.placement, host.disk.damaged = None, True
    mesh.start("n2")
    mesh.run(1.0)
    assert host.disk.placement == placement


def test_a_node_with_a_different_placement_serves_nothing_and_the_others_continue(mesh: Mesh) -> None:
    mesh.kill("n3")
    mesh.hosts["n3"].disk.placement = STAGING
    mesh.start("n3")
    mesh.attach("n3", 2, 100)
    mesh.run(0.8)
    assert mesh.role("n3", b"worker:2:100").grant == 0
    assert mesh.route_states("n1") == ["ready"] * 4
    assert mesh.route("n1", 2).node in ("n1", "n2")
    assert (
        "its placement differs from that of n1, n2"
        in mesh.hosts["n1"].machine.records.peers.records["n3"].refusal
    )
    assert any("n1 and n3 belong to different clusters" in text for text in mesh.alerts("n1"))
    assert any("Until then, n3 is not serving" in text for text in mesh.alerts("n1"))
    assert mesh.role("n1", b"worker:0:10000").grant
    mesh.kill("n2")
    mesh.run(2.0)
    reason = mesh.route("n1", 2).reason
    assert "node n2 is dead" in reason and "n3 is not serving: its placement differs" in reason


@pytest.mark.slow
def test_a_node_that_later_finds_a_different_placement_gives_no_grant(mesh: Mesh) -> None:
    for name in mesh.names:
        mesh.kill(name)
    mesh.hosts["n3"].disk.placement = STAGING
    mesh.start("n3")
    mesh.attach_all()  # nobody contradicts it yet, so its workers begin
    mesh.run(0.3)
    mesh.start("n1", "n2")
    mesh.run(3.0)
    assert "its placement differs" in mesh.hosts["n1"].machine.records.peers.records["n3"].refusal
    assert not any(worker.grant for worker in mesh.hosts["n3"].workers.values())
    mesh.attach_all()
    mesh.run(3.0)
    assert mesh.route_states("n1") == ["ready"] * 4
    assert not any(worker.grant for worker in mesh.hosts["n3"].workers.values())


def test_with_a_changed_number_of_groups_nothing_is_served(mesh: Mesh) -> None:
    for name in mesh.names:
        mesh.kill(name)
    mesh.groups = 8
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.run(0.5)
    assert mesh.route_states("n1") == ["starting"] * 8
    assert (
        "cluster.toml has partition_groups = 8, but this cluster was started with 4" in mesh.alerts("n1")[0]
    )
    assert mesh.role("n1", b"worker:0:10000").grant == 0


# --- incarnations --------------------------------------------------------------------------------------


def test_two_equal_reports_raise_the_incarnation_once(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    declared_dead = Sighting("n1", 1, 1, "dead", False)
    beat = replace(heartbeat(mesh, "n2"), sightings=[declared_dead, declared_dead])
    mesh.perform(host.name, host.machine.receive_published("n2", beat, mesh.now))
    assert host.disk.incarnation == 2
    host.machine.stopping(mesh.now)
    beat = replace(beat, number=beat.number + 1, sightings=[replace(declared_dead, incarnation=2)])
    mesh.perform(host.name, host.machine.receive_published("n2", beat, mesh.now))
    assert host.disk.incarnation == 2


def test_a_refutation_is_sent_at_once(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    mesh.run(0.1)
    beat = replace(heartbeat(mesh, "n2"), sightings=[Sighting("n1", 1, 1, "dead", False)])
    effects = host.machine.receive_published("n2", beat, mesh.now)
    said = [effect.message for effect in effects if isinstance(effect, Publish)]
    assert 2 in [message.incarnation for message in said if isinstance(message, Heartbeat)]


@pytest.mark.slow
def test_a_paused_node_does_not_forget_its_gateways(mesh: Mesh) -> None:
    mesh.local("n1", b"gateway:gw-n1-0:ab", GatewayReport("gw-n1-0", 70, "127.0.0.1:9000", 12, 3.5))
    mesh.hosts["n1"].paused = True
    mesh.run(20.0)
    mesh.wake("n1")
    assert [row["clients"] for row in mesh.result("n1", "status")["gateways"]] == [12]


# --- administration through the mesh -----------------------------------------------------------------------


def replies(mesh: Mesh) -> list[AdminReply]:
    """All replies of n1 to administrators."""
    return [row for rows in mesh.hosts["n1"].inbox.values() for row in rows if isinstance(row, AdminReply)]


def test_a_request_goes_through_the_primarys_node_and_back(mesh: Mesh) -> None:
    assert mesh.ask("n1", "object.get", oid="5000000000000001") is None
    (request,) = [row for row in mesh.got("n2", b"worker:1:20001") if isinstance(row, AdminRequest)]
    assert request.arguments == {"oid": "5000000000000001"}
    mesh.local("n2", b"worker:1:20001", AdminReply(request.number, {"x": 1}, ""))
    assert replies(mesh) == [AdminReply(7, {"x": 1}, "")]


def test_another_worker_cannot_answer_for_it(mesh: Mesh) -> None:
    mesh.ask("n1", "object.get", oid="0000000000000001")
    (request,) = [row for row in mesh.got("n1", b"worker:0:10000") if isinstance(row, AdminRequest)]
    mesh.local("n1", b"worker:1:10001", AdminReply(request.number, {"forged": 1}, ""))
    assert replies(mesh) == []


def test_a_request_that_cannot_be_sent_fails_at_once(mesh: Mesh) -> None:
    machine = mesh.hosts["n1"].machine
    effects = machine.receive_local(
        b"cli:9", AdminRequest(3, "object.get", {"oid": "5000000000000001"}), mesh.now
    )
    (forward,) = [effect for effect in effects if isinstance(effect, SendPeer)]
    mesh.perform("n1", machine.not_sent(forward.message, mesh.now))
    (reply,) = mesh.got("n1", b"cli:9")
    assert "cannot be reached" in reply.error and "nothing was changed" in reply.error


def test_a_request_to_a_crashed_worker_fails(mesh: Mesh) -> None:
    mesh.ask("n1", "object.get", oid="0000000000000001")
    mesh.crash_worker("n1", 10000)
    (reply,) = replies(mesh)
    assert "exited before it answered" in reply.error


def test_a_second_worker_process_is_an_alert_and_one_in_the_wrong_place_stays_idle() -> None:
    mesh = Mesh(("n1", "n2", "n3", "n4"))
    mesh.start()
    mesh.run(1.0)
    mesh.attach("n4", 0, 500)
    mesh.attach("n1", 0, 100)
    mesh.attach("n1", 0, 200)
    mesh.run(0.5)
    assert any(
        "(pid 200) is waiting because the first (pid 100) is still running" in text
        for text in mesh.alerts("n2")
    )
    assert mesh.role("n4", b"worker:0:500").grant == 0


# --- last words -----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_other_nodes_show_why_a_gossip_process_exited(mesh: Mesh) -> None:
    words = "the log in /x cannot be written: Input/output error. Look at the disk"
    mesh.perform("n3", mesh.hosts["n3"].node.announce_exit(words, mesh.now))
    mesh.deliver()
    mesh.kill("n3")
    mesh.run(3.0)
    for name in ("n1", "n2"):
        (told,) = (text for text in mesh.alerts(name) if "Node n3 is dead" in text)
        assert words in told
    mesh.start("n3")
    mesh.run(3.0)
    mesh.kill("n3")
    mesh.run(3.0)
    assert not any(words in text for text in mesh.alerts("n1")), "that was said by an earlier life"


def test_a_failure_message_that_is_too_long_is_refused(mesh: Mesh) -> None:
    host = mesh.hosts["n1"]
    said = replace(heartbeat(mesh, "n3"), failure="x" * 1_001)
    mesh.perform("n1", host.node.receive_published("n3", said, mesh.now))
    assert any("an oversized failure message" in text for text in mesh.alerts("n1"))
