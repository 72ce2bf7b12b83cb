"""Long operations appear in `status`, and finish with no command, whichever node fails at whichever step."""

from __future__ import annotations

import pytest

from connserver.cluster.admin_api.status import UPGRADE_STEPS
from connserver.cluster.messages import OperationRecord
from connserver.config.shared import nodes_in
from connserver.protocol.ids import SPLIT_ERA
from gossip.alerts.registry import AFTER_S
from gossip.consensus.records import DamagedLog
from gossip.consensus.recovery import Recovery
from tests.unit.gossip.operations_mesh import NODES, OperationsMesh, idle_mesh, settings

HALVES = [0, 32_768]
VICTIMS = pytest.mark.parametrize("victims", [("n1",), NODES], ids=["coordinator", "all"])


def placement(mesh: OperationsMesh) -> list[set[str]]:
    return [{*group["replicas"]} for group in mesh.status()["groups"]]


def active_nodes(mesh: OperationsMesh) -> set[tuple[str, ...]]:
    return {nodes_in(host.disk.settings.in_force.text) for host in mesh.running}


@pytest.fixture
def soon_blocked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(AFTER_S, "operation-blocked", 1.0)


# --- split ---


@pytest.mark.slow(after=1)
@VICTIMS
@pytest.mark.parametrize("step", [1, 2, 3, 4])
def test_a_reserved_split_finishes_after_a_crash_at_any_step(step: int, victims: tuple[str, ...]) -> None:
    mesh = idle_mesh()
    mesh.reserved = HALVES
    mesh.until_step("split", step)
    assert mesh.operations()["split"]["subject"] == "group 0"
    mesh.crash(*victims)
    mesh.until(lambda: mesh.firsts and mesh.is_idle and not mesh.alerts("n1"))
    assert placement(mesh) == [{*NODES}] * 2


@pytest.mark.slow
@pytest.mark.ci
def test_a_split_cluster_spreads_its_primaries_when_it_starts_but_not_later() -> None:
    def primaries() -> list[str]:
        return [group["primary"] for group in mesh.status()["groups"]]

    mesh = idle_mesh()
    mesh.reserved = HALVES
    mesh.until(lambda: mesh.firsts and mesh.is_idle)
    assert primaries() == ["n1", "n1"]
    mesh.crash(*NODES)
    mesh.until(lambda: mesh.is_idle and len({*primaries()}) == 2)
    first, second = primaries()
    mesh.result(first, "failover", group=0, to=second)
    mesh.pass_time(4.0)
    assert primaries() == [second, second]


def test_a_split_whose_reservation_was_lost_in_a_failover_reserves_again() -> None:
    mesh = idle_mesh()
    mesh.reserved = HALVES
    mesh.until_step("split", 2)
    mesh.reserved = []
    mesh.until(lambda: mesh.firsts == HALVES and mesh.is_idle)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("step", [0, 3])
def test_a_split_finishes_if_a_node_is_lost_for_good(step: int) -> None:
    """At step 0 the new group has no log yet, whose first start would need the lost node."""
    mesh = idle_mesh()
    if not step:
        mesh.kill("n3")
    mesh.reserved = HALVES
    if step:
        mesh.until_step("split", step)
        mesh.kill("n3")
    else:
        mesh.until(lambda: "node n3 is dead" in mesh.operations().get("split", {}).get("problem", ""))
    mesh.until(lambda: mesh.states("n1")["n3"] == "dead")
    mesh.propose(settings("n1", "n2", "n4"))
    mesh.until(lambda: {"add", "replace"} <= mesh.operations().keys())
    mesh.start_machine("n4")
    mesh.until(lambda: mesh.firsts and mesh.is_idle)
    assert placement(mesh) == [{"n1", "n2", "n4"}] * 2


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("victim", ["n1", "n3"])
def test_a_split_finishes_on_a_node_whose_log_was_once_damaged(victim: str) -> None:
    mesh = idle_mesh()
    mesh.hosts[victim].disk.records.append(DamagedLog(""))
    mesh.crash(victim)
    mesh.until(lambda: len(mesh.running) == len(NODES) and mesh.is_idle)
    mesh.reserved = HALVES
    mesh.until(lambda: mesh.firsts == HALVES and mesh.is_idle)


def test_a_split_waits_until_every_live_replica_has_the_new_log(monkeypatch: pytest.MonkeyPatch) -> None:
    mesh, proceed = idle_mesh(), Recovery._proceed

    def join_except_on_n3(replica: Recovery) -> None:
        if replica.me != "n3" or replica.era < SPLIT_ERA:
            proceed(replica)

    with monkeypatch.context() as patch:
        patch.setattr(Recovery, "_proceed", join_except_on_n3)
        mesh.reserved = HALVES
        mesh.pass_time(4.0)
        assert not mesh.split_requests
        assert mesh.operations()["split"]["text"] == "waiting until n3 has the log of group 1"
    mesh.until(lambda: mesh.firsts and mesh.is_idle)


def test_waiting_workers_are_no_storage_problem_and_the_split_waits_for_the_archive() -> None:
    mesh = idle_mesh()
    mesh.reserved, mesh.storage = HALVES, "lagging"
    mesh.until_step("split", 3)
    mesh.pass_time(1.0)
    assert mesh.operations()["split"]["problem"] == "PostgreSQL is lagging" and not mesh.split_requests
    assert mesh.status()["storage"]["state"] == "lagging"
    assert "storage-down" not in [alert["name"] for alert in mesh.status()["alerts"]]
    mesh.storage = "ok"
    mesh.until(lambda: mesh.firsts and mesh.is_idle)


@pytest.mark.usefixtures("soon_blocked")
def test_a_blocked_port_holds_up_the_split_and_every_node_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    mesh, blocked = idle_mesh(), {"tcp://n2:9403": "a firewall blocks it"}
    monkeypatch.setattr(
        mesh.hosts["n1"].machine._operations, "_probe", lambda endpoint: blocked.get(endpoint, "")
    )
    mesh.reserved = HALVES
    mesh.until(lambda: mesh.alerts("n3"))
    assert mesh.alerts("n3") == ["The operation `split` (group 0) is blocked: a firewall blocks it."]
    assert mesh.operations("n3")["split"]["problem"] == "a firewall blocks it" and not mesh.split_requests
    blocked.clear()
    mesh.until(lambda: mesh.firsts and mesh.is_idle and not mesh.alerts("n3"))


@pytest.mark.slow
def test_a_split_that_fails_is_retried_at_growing_intervals() -> None:
    mesh = idle_mesh()
    mesh.reserved, mesh.split_error = HALVES, "a gateway has not confirmed"
    mesh.until(lambda: mesh.split_requests)
    mesh.pass_time(6.0)
    assert mesh.split_requests == 4 and mesh.operations("n2")["split"]["problem"] == mesh.split_error


# --- nodes and settings ---


@pytest.mark.slow(after=1)
@VICTIMS
@pytest.mark.parametrize(("kind", "step"), [("add", 1), ("apply", 2), ("move", 1), ("replace", 2)])
def test_a_replacement_finishes_after_a_crash_at_any_step(
    kind: str, step: int, victims: tuple[str, ...]
) -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, "n4", removing="n3"))
    assert mesh.operations()["replace"]["cancel"] == "cs-cluster node remove n3 --cancel"
    assert [mesh.operations()[kind]["cancel"] for kind in ("add", "apply")] == ["", ""], (
        "they would not undo it"
    )
    if kind != "add":
        mesh.start_machine("n4")
    mesh.until_step(kind, step)
    mesh.crash(*(name for name in victims if mesh.hosts[name].node))
    if kind == "add":
        mesh.until(lambda: mesh.hosts["n1"].node)
        mesh.start_machine("n4")
    mesh.until(lambda: active_nodes(mesh) == {("n1", "n2", "n4")} and mesh.is_idle and len(mesh.running) == 3)
    assert placement(mesh) == [{"n1", "n2", "n4"}]


def test_a_replaced_node_keeps_its_groups_until_its_successor_runs() -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, "n4", removing="n3"))
    mesh.until(lambda: mesh.operations().keys() == {"add", "replace"} and len(mesh.running) == 3)
    mesh.pass_time(1.0)
    assert placement(mesh) == [{*NODES}] and active_nodes(mesh) == {(*NODES, "n4")}
    assert mesh.operations()["replace"]["text"].endswith("once n4 runs")
    mesh.propose(settings(*NODES, "n4"))
    assert mesh.operations()["add"]["cancel"] == "cs-cluster node remove n4"


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("victim", ["n3", "n4"], ids=["old", "new"])
def test_a_replacement_finishes_after_a_crash_of_either_of_its_nodes(victim: str) -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, "n4", removing="n3"))
    mesh.start_machine("n4")
    mesh.until_step("move", 1)
    mesh.crash(victim)
    mesh.until(lambda: active_nodes(mesh) == {("n1", "n2", "n4")} and mesh.is_idle and len(mesh.running) == 3)
    assert placement(mesh) == [{"n1", "n2", "n4"}]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("kind", "step", "victims"),
    [("remove", 1, ("n1",)), ("move", 1, ("n3",)), ("move", 1, NODES), ("remove", 2, NODES)],
)
def test_a_removal_finishes_after_a_crash_at_any_step(kind: str, step: int, victims: tuple[str, ...]) -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, removing="n3"))
    mesh.until_step(kind, step)
    mesh.crash(*(name for name in victims if mesh.hosts[name].node))
    mesh.until(lambda: active_nodes(mesh) == {("n1", "n2")} and mesh.is_idle and len(mesh.running) == 2)
    assert placement(mesh) in ([{"n1"}], [{"n2"}])


@pytest.mark.slow
def test_a_removal_says_which_node_it_needs() -> None:
    mesh = OperationsMesh((*NODES, "n4"))
    assert placement(mesh) == [{*NODES}]
    mesh.kill("n4")
    mesh.until(lambda: mesh.states("n1")["n4"] == "dead")
    mesh.propose(settings(*NODES, "n4", removing="n3"))
    mesh.until(lambda: mesh.operations()["remove"]["problem"] == "node n4 is dead; start it, or replace it")
    mesh.start("n4")
    mesh.until(lambda: placement(mesh) == [{"n1", "n2", "n4"}] and mesh.is_idle)


def test_a_node_that_is_only_drained_stays_in_the_cluster() -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, draining="n3"))
    mesh.until(lambda: placement(mesh) == [{"n1"}] and mesh.is_idle)
    mesh.pass_time(2.0)
    assert active_nodes(mesh) == {NODES}


def test_a_cancelled_removal_brings_the_groups_back() -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, removing="n3"))
    mesh.until_step("move", 1)
    mesh.propose(settings(*NODES))
    mesh.pass_time(3.0)
    mesh.until(lambda: mesh.is_idle)
    assert active_nodes(mesh) == {NODES} and placement(mesh) == [{*NODES}]


@pytest.mark.slow(after=1)
@VICTIMS
@pytest.mark.parametrize("step", [1, 2, 3])
def test_new_settings_are_applied_after_a_crash_at_any_step(step: int, victims: tuple[str, ...]) -> None:
    mesh, text = idle_mesh(), settings(*NODES, burst=2)
    mesh.propose(text)
    mesh.until_step("apply", step)
    assert mesh.operations()["apply"]["cancel"] == "cs-cluster apply --undo"
    mesh.crash(*(name for name in victims if mesh.hosts[name].node))
    mesh.until(lambda: mesh.is_idle)
    assert [host.disk.settings.text for host in mesh.running] == [text] * 3
    assert not any(host.machine.settings.tracker.is_outdated for host in mesh.running)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("step", [1, 2, 3])
def test_new_settings_can_be_undone_at_any_step(step: int) -> None:
    mesh = idle_mesh()
    mesh.propose(settings(*NODES, burst=2))
    mesh.until_step("apply", step)
    mesh.propose(settings(*NODES))
    mesh.until(
        lambda: mesh.is_idle and all(host.disk.settings.text == settings(*NODES) for host in mesh.running)
    )
    assert not any(host.machine.settings.tracker.is_outdated for host in mesh.running)


def test_a_node_that_is_only_suspected_has_yet_to_restart() -> None:
    mesh = idle_mesh()
    mesh.kill("n3")
    mesh.until(lambda: mesh.states("n1")["n3"] == "suspect")
    mesh.propose(settings(*NODES, burst=2))
    mesh.until(lambda: "apply" in mesh.operations())
    assert mesh.states("n1")["n3"] == "suspect"
    assert mesh.operations()["apply"]["steps"] == 3


def test_the_steps_of_new_settings_count_only_the_nodes_that_run() -> None:
    mesh = idle_mesh()
    mesh.kill("n3")
    mesh.until(lambda: mesh.states("n1")["n3"] == "dead")
    mesh.propose(settings(*NODES, burst=2))
    mesh.pass_time(1.0)
    step = mesh.operations()["apply"]
    assert (step["step"], step["steps"], step["problem"]) == (
        1,
        2,
        "node n3 is dead; start it, or replace it",
    )


@pytest.mark.slow
def test_no_node_restarts_with_new_settings_while_another_is_upgraded() -> None:
    mesh = idle_mesh()
    mesh.tasks["n3"] = OperationRecord("upgrade", "n3", 2, UPGRADE_STEPS, "handing off")
    mesh.until(lambda: "upgrade" in mesh.operations())
    mesh.propose(settings(*NODES, burst=2))
    mesh.until(lambda: mesh.operations()["apply"]["problem"] == "node n3 is being upgraded")
    del mesh.tasks["n3"]
    mesh.until(lambda: mesh.is_idle)


# --- operations that other processes perform ---


@pytest.mark.usefixtures("soon_blocked")
def test_a_node_that_stays_down_in_its_upgrade_raises_an_alert() -> None:
    mesh = idle_mesh()
    mesh.tasks["n1"] = OperationRecord("upgrade", "n1", 2, 3, "restarting")
    mesh.until(lambda: "upgrade" in mesh.operations("n2"))
    mesh.perform("n1", mesh.hosts["n1"].machine.stopping(mesh.now))
    mesh.kill("n1")
    mesh.until(lambda: mesh.alerts("n3"))
    assert "`upgrade` (n1) is blocked: node n1 is stopped" in mesh.alerts("n3")[0]
    del mesh.tasks["n1"]
    mesh.hosts["n1"].version = "9.0"
    mesh.start("n1")
    mesh.until(lambda: not mesh.alerts("n3") and "9.0" in mesh.operations("n3")["upgrade"]["text"])
    assert mesh.operations("n3")["upgrade"]["text"].startswith("version 9.0 on n1; version ")


def test_an_erasure_is_shown_once_and_by_the_next_primary() -> None:
    mesh = idle_mesh()
    mesh.worker_operations = [OperationRecord("erase", "1 user in group 0", 2, 3, "deleting")]
    mesh.until(lambda: "erase" in mesh.operations("n2"))
    mesh.kill("n1")
    mesh.until(lambda: mesh.route("n2", 0).node != "n1" and "erase" in mesh.operations("n2"))
    assert len(mesh.status("n2")["operations"]) == 1
