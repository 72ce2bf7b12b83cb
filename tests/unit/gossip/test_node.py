"""Three gossip processes: they connect, place the groups, serve them, and replace what fails."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import GetRoutes, ProcessRecord, ProcessTable, Role, Routes
from connserver.protocol.records import asdict
from gossip.publisher import ROUTES_REPEAT_S
from gossip.update_schedule import GRANTS_S
from gossip.workers.replication import GroupsChanged
from gossip.workers.worker_processes import Urgency
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh, serving


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes that have been running for a second, with all their workers attached."""
    mesh = serving()
    mesh.run(0.2)
    return mesh


def ranks(mesh: Mesh, name: str, group: int) -> list[tuple[int, int, int]]:
    """What a node has published of a group with a grant, in order. Its views are looked at here."""
    entries = [entry for routes in mesh.hosts[name].routes for entry in routes.entries if entry.node]
    mine = [(entry.era, entry.view, entry.grant) for entry in entries if entry.group == group]
    views = [rank[:2] for rank in mine]
    assert views == sorted(views), (name, group)
    return [rank for rank in mine if rank[2]]


# --- all is well ----------------------------------------------------------------------------------------


def test_three_nodes_connect_place_the_groups_and_serve(mesh: Mesh) -> None:
    for name in mesh.names:
        assert mesh.states(name) == {"n1": "alive", "n2": "alive", "n3": "alive"}
        assert mesh.route_states(name) == ["ready"] * 4
        assert mesh.alerts(name) == []
    assert len({host.disk.placement.digest for host in mesh.hosts.values() if host.disk.placement}) == 1


def test_all_compute_the_same_table(mesh: Mesh) -> None:
    tables = [mesh.hosts[name].machine.admin_answers.routes.entries for name in mesh.names]
    assert tables[0] == tables[1] == tables[2]
    assert [entry.node for entry in tables[0]] == ["n1", "n2", "n3", "n1"]
    assert [entry.endpoint for entry in tables[0]][1] == "ipc:///run/w-n2-1-20001"


def test_only_the_primary_has_a_grant_and_the_routes_show_it(mesh: Mesh) -> None:
    for group, primary in enumerate(("n1", "n2", "n3", "n1")):
        for name in mesh.names:
            role = mesh.role(name, mesh.worker(name, group).identity)
            assert (role.role, bool(role.grant)) == (
                ("primary", True) if name == primary else ("backup", False)
            )
            assert role.attached and (role.era, role.view) == (1, 0)
            if name == primary:
                assert mesh.route("n3", group).grant == role.grant == mesh.worker(name, group).grant


def test_a_group_is_ready_only_when_its_worker_serves() -> None:
    mesh = Mesh()
    mesh.start()
    mesh.run(1.0)
    assert mesh.route_states("n1") == ["starting"] * 4
    assert "has not attached yet" in mesh.route("n1", 1).reason
    mesh.attach("n2", 1, 100, loaded=False)
    mesh.run(0.3)
    assert "w-n2-1 is loading the objects of group 1" in mesh.route("n1", 1).reason
    worker = mesh.worker("n2", 1)
    mesh.local("n2", worker.identity, worker.load())
    mesh.run(0.1)
    assert mesh.route_states("n1") == ["starting", "ready", "starting", "starting"]
    assert mesh.route("n1", 1).grant == worker.grant


def test_roles_are_repeated_as_a_heartbeat_also_to_one_that_waits(mesh: Mesh) -> None:
    mesh.attach("n1", 0, 200)
    before = [len(mesh.got("n1", name)) for name in (b"worker:0:10000", b"worker:0:200")]
    mesh.run(1.0)
    after = [len(mesh.got("n1", name)) for name in (b"worker:0:10000", b"worker:0:200")]
    assert [new - old for new, old in zip(after, before, strict=True)] == [2, 2]


@pytest.mark.slow
def test_an_idle_cluster_changes_nothing(mesh: Mesh) -> None:
    mesh.run(2.0)
    versions = [mesh.hosts[name].machine.admin_answers.routes.version for name in mesh.names]
    records = mesh.hosts["n1"].machine.records.peers.versions()
    written = [len(host.disk.records) for host in mesh.hosts.values()]
    mesh.run(30.0)
    assert [mesh.hosts[name].machine.admin_answers.routes.version for name in mesh.names] == versions
    assert mesh.hosts["n1"].machine.records.peers.versions() == records
    assert [len(host.disk.records) for host in mesh.hosts.values()] == written


@pytest.mark.slow
def test_routes_are_published_regularly_also_without_change(mesh: Mesh) -> None:
    before = len(mesh.hosts["n1"].routes)
    mesh.run(5 * ROUTES_REPEAT_S)
    assert len(mesh.hosts["n1"].routes) - before == 5


def test_a_change_reaches_all_nodes_without_waiting_for_a_heartbeat(mesh: Mesh) -> None:
    mesh.kill("n3")
    mesh.kill("n1")
    mesh.run(2.0)
    mesh.start("n1")
    mesh.run(3.0)  # group 1: its other replicas have no worker
    assert mesh.route("n1", 1).state == "ready"
    mesh.now += 0.05
    mesh.crash_worker("n2", 20001)
    for name in ("n1", "n2"):
        assert mesh.route(name, 1).state == "starting"


def test_get_routes_returns_the_routing_table(mesh: Mesh) -> None:
    mesh.local("n3", b"gateway:gw-n3-0:ab", GetRoutes("gw-n3-0"))
    (answer,) = mesh.got("n3", b"gateway:gw-n3-0:ab")
    assert isinstance(answer, Routes)
    assert [entry.state for entry in answer.entries] == ["ready"] * 4


def test_a_single_node_serves_at_once_and_again_after_a_restart() -> None:
    mesh = Mesh(("n1",))
    mesh.start()
    mesh.run(0.2)
    mesh.attach_all()
    mesh.run(0.1)
    assert mesh.route_states("n1") == ["ready"] * 4
    assert all(entry.replicas == ["n1"] for entry in mesh.hosts["n1"].machine.admin_answers.routes.entries)
    mesh.submit("n1", 2, b"alone")
    mesh.kill("n1")
    mesh.start("n1")
    mesh.attach_all()
    mesh.run(0.5)
    assert mesh.route_states("n1") == ["ready"] * 4
    assert mesh.worker("n1", 2).entries == {1: b"alone"}


# --- a node is gone ---------------------------------------------------------------------------------------


def test_another_replica_takes_over_long_before_the_node_is_declared_dead(mesh: Mesh) -> None:
    old = mesh.route("n1", 1)
    mesh.submit("n2", 1, b"one", b"two")
    mesh.kill("n2")
    mesh.run(0.3)
    for name in ("n1", "n3"):
        assert mesh.states(name)["n2"] == "alive"
        assert mesh.route_states(name) == ["ready"] * 4
        entry = mesh.route(name, 1)
        assert (entry.node, entry.view) == ("n3", 1)
        assert entry.grant == mesh.worker("n3", 1).grant != old.grant
    assert mesh.worker("n3", 1).entries == {1: b"one", 2: b"two"}
    mesh.submit("n3", 1, b"three")
    mesh.run(0.1)
    assert mesh.worker("n1", 1).entries == {1: b"one", 2: b"two", 3: b"three"}


def test_a_dead_node_is_noticed_within_two_seconds_and_nothing_is_missing(mesh: Mesh) -> None:
    mesh.kill("n2")
    mesh.run(1.7)
    for name in ("n1", "n3"):
        assert mesh.states(name)["n2"] == "dead"
        assert mesh.route_states(name) == ["ready"] * 4
        (alert,) = mesh.alerts(name)
        assert alert.startswith("Node n2 is dead")


def test_without_a_majority_the_reason_names_the_dead_nodes(mesh: Mesh) -> None:
    mesh.kill("n2")
    mesh.kill("n3")
    mesh.run(2.0)
    assert mesh.route_states("n1") == ["unavailable"] * 4
    reason = mesh.route("n1", 1).reason
    assert "needs 2 of its nodes" in reason and "n2 is dead" in reason and "n3 is dead" in reason
    assert any("Group 1 is not served" in text for text in mesh.alerts("n1"))
    worker = mesh.submit("n1", 0, b"nobody agrees")
    mesh.run(5.0)
    assert worker.entries == {}, "committed without a majority"


def test_a_group_without_a_worker_names_the_missing_one(mesh: Mesh) -> None:
    for name, pid in (("n1", 10001), ("n3", 30001)):
        mesh.crash_worker(name, pid)
    mesh.kill("n2")
    mesh.run(2.0)
    entry = mesh.route("n1", 1)
    assert entry.state == "starting" and entry.node in ("n1", "n3")
    assert f"w-{entry.node}-1 has not attached yet" in entry.reason or "is not attached" in entry.reason


def test_a_restarted_node_catches_up_and_can_take_over(mesh: Mesh) -> None:
    mesh.kill("n2")
    mesh.run(2.0)
    mesh.submit("n3", 1, b"missed")
    mesh.start("n2")
    mesh.run(0.5)
    assert mesh.states("n1")["n2"] == "alive"
    assert mesh.route_states("n1") == ["ready"] * 4
    mesh.attach("n2", 1, 999)
    mesh.run(0.3)
    assert mesh.route("n1", 1).node == "n3", "who serves well is not disturbed"
    assert mesh.worker("n2", 1).entries == {1: b"missed"}
    mesh.kill("n3")
    mesh.kill("n1")
    mesh.start("n1")
    mesh.run(3.0)
    entry = mesh.route("n2", 1)
    assert (entry.state, entry.node) == ("ready", "n2") and entry.endpoint.endswith("-999")


@pytest.mark.slow
def test_routes_never_show_an_older_primary(mesh: Mesh) -> None:
    mesh.kill("n2")
    mesh.run(2.0)
    mesh.start("n2")
    mesh.run(1.0)
    mesh.attach("n2", 1, 999)
    mesh.run(1.0)
    mesh.crash_worker("n3", 30001)
    mesh.run(ROUTES_REPEAT_S)
    mesh.attach("n3", 1, 1000)
    mesh.kill_gossip("n2")
    mesh.start("n2")
    mesh.run(1.0)
    mesh.hosts["n3"].paused = True
    mesh.run(3.0)
    mesh.wake("n3")
    mesh.run(1.0)
    for name in ("n1", "n3"):
        for group in range(4):
            found = ranks(mesh, name, group)
            assert found == sorted(found), (name, group)
        assert len(set(ranks(mesh, name, 1))) >= 3


def test_a_paused_primary_is_replaced_and_refutes_its_death(mesh: Mesh) -> None:
    mesh.hosts["n2"].paused = True
    mesh.run(0.8)
    assert mesh.states("n1")["n2"] == "suspect"
    assert mesh.route_states("n1") == ["ready"] * 4
    assert mesh.route("n1", 1).node == "n3"
    mesh.run(1.2)
    assert mesh.states("n1")["n2"] == "dead"
    mesh.wake("n2")
    mesh.run(0.3)
    for name in mesh.names:
        assert mesh.states(name) == {"n1": "alive", "n2": "alive", "n3": "alive"}
        assert mesh.route_states(name) == ["ready"] * 4
        assert mesh.route(name, 1).node == "n3"
    assert mesh.hosts["n2"].disk.incarnation == 2
    assert mesh.hosts["n2"].machine.membership.incarnation == 2
    assert mesh.role("n2", b"worker:1:20001").grant == 0


def test_a_short_pause_costs_no_incarnation(mesh: Mesh) -> None:
    mesh.hosts["n2"].paused = True
    mesh.run(0.9)
    mesh.wake("n2")
    mesh.run(0.2)
    assert mesh.states("n1")["n2"] == "alive"
    assert mesh.hosts["n2"].disk.incarnation == 1


def test_a_node_that_was_paused_suspects_no_other(mesh: Mesh) -> None:
    mesh.hosts["n2"].paused = True
    mesh.hosts["n2"].waiting.clear()
    mesh.run(1.2)
    mesh.hosts["n2"].waiting.clear()  # nothing was queued: all it has is its own clock
    mesh.wake("n2")
    assert mesh.states("n2") == {"n1": "alive", "n2": "alive", "n3": "alive"}


def test_a_graceful_shutdown_is_known_at_once(mesh: Mesh) -> None:
    mesh.perform("n3", mesh.hosts["n3"].machine.stopping(mesh.now))
    mesh.kill("n3")
    assert mesh.states("n1")["n3"] == "stopped"
    entry = mesh.route("n1", 2)
    assert entry.state == "starting"
    assert "n3 was stopped" in entry.reason and "another replica of group 2 takes over" in entry.reason
    mesh.run(0.3)
    assert mesh.route_states("n1") == ["ready"] * 4
    mesh.run(5.0)
    assert mesh.states("n2")["n3"] == "stopped"


# --- links that are cut ---------------------------------------------------------------------------------


@pytest.mark.slow
def test_with_one_broken_link_all_nodes_are_alive_and_all_groups_served(mesh: Mesh) -> None:
    mesh.cuts = {("n2", "n1"), ("n1", "n2")}
    mesh.run(10.0)
    for name in mesh.names:
        assert mesh.states(name) == {"n1": "alive", "n2": "alive", "n3": "alive"}
        assert mesh.route_states(name) == ["ready"] * 4
    assert "n2" in mesh.hosts["n1"].reconnects


def test_records_arrive_around_a_broken_link(mesh: Mesh) -> None:
    mesh.cuts = {("n2", "n1"), ("n1", "n2")}
    mesh.run(1.0)
    mesh.report("n2", b"worker:2:20002", 7, 7, storage="down")
    mesh.run(0.5)
    rows = mesh.hosts["n1"].machine.records.peers.records["n2"].workers
    assert [row.storage for row in rows if row.group == 2] == ["down"]


@pytest.mark.slow
def test_with_a_link_broken_in_one_direction_all_nodes_are_alive(mesh: Mesh) -> None:
    mesh.cuts = {("n2", "n1")}
    mesh.run(10.0)
    assert {mesh.hosts[name].disk.incarnation for name in mesh.names} == {1}
    assert mesh.states("n1")["n2"] == "alive"
    assert mesh.route_states("n3") == ["ready"] * 4


def test_the_minority_of_a_network_partition_serves_nothing_until_it_heals(mesh: Mesh) -> None:
    mesh.cuts = {("n3", "n1"), ("n3", "n2"), ("n1", "n3"), ("n2", "n3")}
    cut_off = mesh.submit("n3", 2, b"lost")
    mesh.run(3.0)
    assert mesh.states("n3") == {"n1": "unreachable", "n2": "unreachable", "n3": "alive"}
    (alert,) = mesh.alerts("n3")
    assert alert.startswith("Node n3 is isolated") and "start" not in alert
    assert mesh.states("n1") == {"n1": "alive", "n2": "alive", "n3": "dead"}
    assert mesh.route_states("n1") == mesh.route_states("n2") == ["ready"] * 4
    assert mesh.route_states("n3") == ["unavailable"] * 4
    mesh.submit(mesh.route("n1", 2).node, 2, b"kept")
    mesh.cuts = set()
    mesh.run(1.0)
    for name in mesh.names:
        assert mesh.states(name) == {"n1": "alive", "n2": "alive", "n3": "alive"}
        assert mesh.route_states(name) == ["ready"] * 4
        assert mesh.payloads(name, 2) == [b"kept"]
    assert cut_off.ended == "it executed what may not have been committed"


def test_the_sockets_to_silent_peers_are_replaced_repeatedly() -> None:
    mesh = serving(groups=1)
    mesh.kill("n2")
    mesh.run(10.0)
    assert 2 <= mesh.hosts["n1"].reconnects.count("n2") <= 4
    assert "n3" not in mesh.hosts["n1"].reconnects


# --- workers --------------------------------------------------------------------------------------------


def test_the_group_of_a_crashed_worker_is_served_by_another_node(mesh: Mesh) -> None:
    before = mesh.route("n3", 1)
    mesh.crash_worker("n2", 20001)
    mesh.run(0.15)
    for name in mesh.names:
        entry = mesh.route(name, 1)
        assert (entry.state, entry.node, entry.view) == ("ready", "n3", 1)
        assert entry.grant == mesh.worker("n3", 1).grant != before.grant


def test_a_second_process_takes_over_only_after_the_first_has_exited(mesh: Mesh) -> None:
    for name, pid in (("n1", 10001), ("n3", 30001)):
        mesh.crash_worker(name, pid)
    mesh.run(0.1)
    mesh.attach("n2", 1, 999)
    mesh.run(1.0)
    assert mesh.role("n2", b"worker:1:999").grant == 0
    assert mesh.route("n1", 1).endpoint.endswith("-20001")
    old = mesh.route("n1", 1)
    mesh.crash_worker("n2", 20001)
    mesh.run(0.2)
    new = mesh.route("n1", 1)
    assert (new.state, new.node) == ("ready", "n2") and new.endpoint.endswith("-999")
    assert new.grant == mesh.role("n2", b"worker:1:999").grant > old.grant
    assert new.view == old.view, "nobody else could take over"


def test_an_unknown_worker_gets_no_role(mesh: Mesh) -> None:
    assert not [row for row in mesh.got("n1", b"worker:9:9") if isinstance(row, Role)]


def test_the_supervisor_reports_why_a_worker_is_missing(mesh: Mesh) -> None:
    for name, pid in (("n1", 10001), ("n3", 30001)):
        mesh.crash_worker(name, pid)
    reason = "crashed 5 times in a minute; the last: exit status 1"
    row = ProcessRecord("n2", "worker", "w-n2-1", 0, "failed", 4, "", reason)
    mesh.local("n2", b"supervisor:1", ProcessTable("host", [row], {"state": "ok", "error": ""}))
    mesh.run(0.3)
    entry = mesh.route("n1", 1)
    assert entry.state == "unavailable" and reason in entry.reason
    assert asdict(row) == mesh.result("n3", "status", verbose=True)["processes"][0]
    assert any("w-n2-1 on n2 is down" in text for text in mesh.alerts("n3"))


def test_a_full_disk_of_the_log_files_is_an_alert(mesh: Mesh) -> None:
    row = ProcessRecord("n2", "supervisor", "supervisor", 1, "ready", 0, "", "the disk of /log is full")
    mesh.local("n2", b"supervisor:1", ProcessTable("host", [row], {"state": "ok", "error": ""}))
    mesh.run(0.3)
    assert mesh.alerts("n1") == ["Node n2 is losing log lines: the disk of /log is full."]


def test_a_supervisor_that_falls_silent_is_an_alert() -> None:
    mesh = serving(groups=1)
    mesh.local("n2", b"supervisor:1", ProcessTable("host", [], {"state": "ok"}))
    mesh.run(4.0)
    assert mesh.alerts("n2") == []
    mesh.run(2.5)
    assert "supervisor of node n2 is not responding" in mesh.alerts("n1")[0]


def test_the_first_of_many_grants_is_published_at_once_and_the_others_together() -> None:
    mesh = Mesh(groups=12)
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.run(1.1)
    node = mesh.hosts["n1"].machine
    groups = [entry.group for entry in node.admin_answers.routes.entries if entry.node == "n1"]
    assert len(groups) == 4
    before, told = node.admin_answers.routes.version, []
    workers = mesh.hosts["n1"].log.workers
    change = GroupsChanged(Urgency.GRANT, node.positions, (), ())
    for number, group in enumerate(groups):
        workers.set_grant(workers.attached[group], 10**9 + number)
        node.groups_changed(change, mesh.now + number * GRANTS_S[0] / 10)
        told.append(node.admin_answers.routes.version - before)
    assert told == [1, 1, 1, 1]
    assert node.due <= mesh.now + 2 * GRANTS_S[0]
    node.wake(node.due)
    assert node.admin_answers.routes.version - before == 2
    assert [mesh.route("n1", group).grant - 10**9 for group in groups] == [0, 1, 2, 3]
