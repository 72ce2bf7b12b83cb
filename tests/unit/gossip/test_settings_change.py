"""A cluster takes over changed settings, one node after the other."""

from __future__ import annotations

from random import Random
from unittest.mock import Mock

import pytest

from gossip.settings.rollout import RestartPhase, Rollout
from tests.unit.gossip.settings_mesh import NEW, OLD, OTHER, SettingsMesh, file, settled

pytestmark = pytest.mark.slow

NAMES = ("n1", "n2", "n3")


def propose(mesh: SettingsMesh, name: str, text: str) -> int:
    """An operator changes the settings at this node."""
    number = mesh.result(name, "settings")["number"]
    found = mesh.result(name, "settings.propose", text=text, number=number)["number"]
    assert isinstance(found, int)
    return found


def test_the_nodes_restart_one_by_one_and_get_their_groups_back() -> None:
    mesh = settled()
    before = [mesh.route("n1", group).node for group in range(mesh.groups)]
    assert propose(mesh, "n2", NEW) == 2
    mesh.pass_time(20.0)
    assert mesh.restarted == [*NAMES] and {*mesh.running.values()} == {NEW}
    assert [mesh.route("n1", group).node for group in range(mesh.groups)] == before
    assert mesh.alerts("n1") == []


@pytest.mark.parametrize("moved", NAMES)
def test_a_node_gets_another_port_without_a_cut_link_or_a_failover(moved: str) -> None:
    """Gateways would send their clients away for a cut, even after `apply` has ended."""
    mesh, text = settled(), file(2, moved=(moved,))
    propose(mesh, "n1", text)
    for _ in range(200):
        mesh.pass_time(0.1)
        assert not any(host.node.admin_answers.cluster.cuts for host in mesh.hosts.values() if host.node)
    assert mesh.restarted == [*NAMES] and {*mesh.running.values()} == {text}
    assert not [note for host in mesh.hosts.values() for note in host.notes if note.event == "node.dead"]


@pytest.mark.parametrize("stop_s", [0.3, 4.0])
def test_nodes_find_each_other_if_all_ports_change(stop_s: float) -> None:
    mesh, text = settled(), file(2, moved=NAMES)
    mesh.stop_s = stop_s
    propose(mesh, "n1", text)
    mesh.pass_time(60.0)
    assert {*mesh.running.values()} == {text} and mesh.route_states("n1") == ["ready"] * mesh.groups
    assert mesh.alerts("n1") == []


def test_of_two_changes_at_once_one_wins_everywhere() -> None:
    mesh = settled()
    mesh.cuts = {("n1", "n3"), ("n3", "n1"), ("n2", "n3"), ("n3", "n2")}
    numbers = propose(mesh, "n1", NEW), propose(mesh, "n3", OTHER)
    assert numbers == (2, 2)
    mesh.cuts.clear()
    mesh.pass_time(40.0)
    assert {*mesh.running.values()} in ({NEW}, {OTHER})
    assert len({host.disk.settings.in_force for host in mesh.hosts.values()}) == 1


def test_a_second_command_must_look_at_the_first_change() -> None:
    mesh = settled()
    propose(mesh, "n1", NEW)
    assert "changed by another command" in mesh.error("n1", "settings.propose", text=OTHER, number=1)
    assert "not valid cluster settings" in mesh.error("n1", "settings.propose", text="{}", number=2)


def test_edited_files_count_once_all_nodes_were_restarted_with_them() -> None:
    mesh = settled()
    for name in NAMES:
        assert {*mesh.running.values()} == {OLD}
        mesh.files[name] = NEW
        mesh.down(name)
        mesh.pass_time(6.0)
        if name != "n3":
            (text,) = mesh.alerts("n2")
            assert "has changes that have not been applied: limits.burst: 1 → 2" in text
            assert f"copy it to {'n2 and n3' if name == 'n1' else 'n3'} and restart them" in text
    mesh.pass_time(20.0)
    assert {*mesh.running.values()} == {NEW} and sorted(mesh.restarted) == [*NAMES]
    assert mesh.alerts("n1") == []


def test_an_older_file_changes_nothing() -> None:
    """`apply` has changed the settings at n1, and the others still have the file from before."""
    mesh = settled()
    propose(mesh, "n1", NEW)
    mesh.pass_time(20.0)
    mesh.down("n1", 1_000.0)
    mesh.pass_time(2.0)
    for name in ("n2", "n3"):
        mesh.down(name)
        mesh.pass_time(5.0)
    assert mesh.running["n2"] == mesh.running["n3"] == NEW and mesh.numbers() == {2}


def test_a_stale_file_reverts_nothing_even_if_all_nodes_restart_with_it() -> None:
    """`apply` has changed the settings at n1, and configuration management then restores the old file."""
    mesh = settled()
    mesh.files["n1"] = NEW
    mesh.hosts["n1"].machine.settings.tracker.read_file(NEW)
    propose(mesh, "n1", NEW)
    mesh.pass_time(20.0)
    mesh.files["n1"] = OLD
    for name in NAMES:
        mesh.down(name)
        mesh.pass_time(6.0)
    assert {*mesh.running.values()} == {NEW} and mesh.numbers() == {2}
    (alert,) = mesh.alerts("n2")
    assert "The cluster.toml of n1 has changes that have not been applied: limits.burst: 2 → 1" in alert


def test_an_edit_of_stale_files_changes_only_what_was_edited() -> None:
    mesh = settled()
    propose(mesh, "n1", NEW)
    mesh.pass_time(20.0)
    for name in NAMES:
        mesh.files[name] = file(1, moved=("n3",))
        mesh.down(name)
        mesh.pass_time(6.0)
    mesh.pass_time(20.0)
    assert {*mesh.running.values()} == {file(2, moved=("n3",))} and mesh.alerts("n1") == []


def test_a_node_that_fails_with_new_settings_halts_the_rollout_and_restarts_first_next_time() -> None:
    mesh = settled()
    mesh.broken = NEW
    propose(mesh, "n3", NEW)
    mesh.pass_time(40.0)
    assert mesh.restarted == ["n1"] and mesh.running == {"n1": NEW, "n2": OLD, "n3": OLD}
    assert mesh.route_states("n2") == ["ready"] * mesh.groups
    (text,) = (text for text in mesh.alerts("n3") if "new settings" in text)
    assert (
        "The new settings have not been applied on n2 and n3, because node n1 is restarting" in text
        and "--undo" in text
    )
    propose(mesh, "n3", mesh.result("n3", "settings")["former"])
    mesh.pass_time(20.0)
    assert mesh.restarted == ["n1", "n1"] and {*mesh.running.values()} == {OLD}
    assert mesh.alerts("n1") == []


def test_a_node_that_cannot_start_with_new_settings_reverts_and_halts_the_rollout() -> None:
    mesh = settled()
    mesh.unusable = NEW
    propose(mesh, "n3", NEW)
    mesh.pass_time(30.0)
    assert mesh.restarted == ["n1"] and {*mesh.running.values()} == {OLD}
    (text,) = (text for text in mesh.alerts("n3") if "new settings" in text)
    assert "because node n1 could not start with them" in text
    propose(mesh, "n3", OTHER)
    mesh.pass_time(20.0)
    assert {*mesh.running.values()} == {OTHER} and mesh.alerts("n1") == []


@pytest.mark.parametrize(
    "workers",
    [
        [("n2", 0), ("n3", 1)],
        [("n1", 0), ("n2", 0), ("n2", 1), ("n3", 1)],
        [("n1", 1), ("n2", 0), ("n3", 0)],
        [("n2", 0), ("n3", 0)],
    ],
)
def test_a_correction_does_not_wait_for_workers_that_keep_crashing(workers: list[tuple[str, int]]) -> None:
    mesh = settled()
    for name, group in workers:
        mesh.keep_crashing(name, group)
    mesh.pass_time(5.0)
    propose(mesh, "n1", NEW)
    mesh.pass_time(15.0)
    assert {*mesh.running.values()} == {NEW}
    assert mesh.route_states("n1") == ["ready"] * mesh.groups
    affected = {name for name, _ in workers}
    assert {*mesh.restarted[: len(affected)]} == affected


def test_an_unserved_group_does_not_block_the_rollout() -> None:
    mesh = SettingsMesh()
    mesh.lame = {1}
    mesh.up()
    mesh.pass_time(5.0)
    assert mesh.route_states("n1") == ["ready", "starting"]
    propose(mesh, "n1", NEW)
    mesh.pass_time(20.0)
    assert mesh.restarted == [*NAMES] and {*mesh.running.values()} == {NEW}


def test_nothing_restarts_while_another_node_is_away() -> None:
    mesh = settled()
    mesh.down("n3", 30.0)
    mesh.pass_time(3.0)
    propose(mesh, "n1", NEW)
    mesh.pass_time(20.0)
    assert mesh.restarted == [] and mesh.hosts["n1"].machine.settings.rollout.phase is RestartPhase.NONE
    mesh.pass_time(30.0)
    assert sorted(mesh.restarted) == [*NAMES]


def test_a_node_with_an_empty_folder_gets_the_settings_of_the_others() -> None:
    mesh = settled()
    propose(mesh, "n1", NEW)
    mesh.pass_time(20.0)
    mesh.kill("n2")
    mesh.hosts["n2"].disk = type(mesh.hosts["n2"].disk)()
    mesh.down("n2")
    mesh.pass_time(20.0)
    assert mesh.running["n2"] == NEW and mesh.numbers() == {2}


def test_a_restarted_node_does_not_ask_for_a_group_that_its_worker_is_loading() -> None:
    """Until it hears from the others, it cannot tell that from a group that no node can serve."""
    position, rollout = Mock(group=0, ready=False), Rollout("n1", [0])
    cluster = Mock(states={"n1": "alive"}, processes=[Mock(node="n1", role="worker")])
    cluster.current.return_value.positions = [position]
    cluster.alive = {"n1": cluster.current.return_value}
    cluster.placement.groups_of.return_value = frozenset([0])
    routes = [Mock(group=0, node="n2", replicas=NAMES)]
    for is_ready, requested in ((False, []), (True, [0])):
        position.ready = is_ready
        rollout._return(cluster, routes, 0.0)
        assert rollout.to_move(routes, 0.0) == requested


def test_one_node_restarts_alone() -> None:
    mesh = settled(("n1",))
    propose(mesh, "n1", file(2, ("n1",)))
    mesh.pass_time(5.0)
    assert mesh.running == {"n1": file(2, ("n1",))} and mesh.restarted == ["n1"]


@pytest.mark.parametrize("seed", range(4))
def test_settings_converge_under_faults_and_no_two_nodes_restart_at_once(seed: int) -> None:
    """Files change, nodes restart, links are cut, and operators change the settings, in any order."""
    dice, mesh = Random(seed), settled()
    for _ in range(25):
        name, text = dice.choice(NAMES), dice.choice((OLD, NEW, OTHER))
        match dice.choice(("edit", "edit", "crash", "cut", "heal", "propose", "propose twice")):
            case "edit":
                mesh.files[name] = text
                mesh.down(name, dice.choice((0.3, 3.0)))
            case "crash":
                mesh.down(name)
            case "cut":
                other = dice.choice([each for each in NAMES if each != name])
                mesh.cuts |= {(name, other), (other, name)}
            case "heal":
                mesh.cuts.clear()
            case what:
                running = [each for each in NAMES if mesh.hosts[each].node is not None]
                for each in running[: 1 + (what == "propose twice")]:
                    propose(mesh, each, dice.choice((OLD, NEW, OTHER)))
        mesh.pass_time(dice.choice((0.1, 0.5, 2.0, 6.0)))
    mesh.cuts.clear()
    mesh.pass_time(30.0)
    (found,) = {host.disk.settings.in_force for host in mesh.hosts.values()}
    assert {*mesh.running.values()} == {found.text}
    assert mesh.route_states("n1") == ["ready"] * mesh.groups


def test_a_removed_node_knows_it_and_one_that_is_not_named_yet_does_not() -> None:
    mesh = settled()
    propose(mesh, "n1", file(1, ("n1", "n2")))
    mesh.pass_time(20.0)
    assert [mesh.hosts[name].disk.settings.is_removed for name in NAMES] == [False, False, True]
    assert mesh.asked_to_stop == {"n3"}
    propose(mesh, "n1", file(1))
    mesh.pass_time(20.0)
    assert not mesh.hosts["n3"].disk.settings.is_removed, "it was added again"


def test_a_lost_node_is_not_waited_for_when_it_is_replaced() -> None:
    mesh = settled()
    mesh.kill("n2")
    mesh.pass_time(3.0)
    propose(mesh, "n1", file(1, ("n1", "n3", "n4")))
    mesh.pass_time(30.0)
    assert sorted(mesh.restarted) == ["n1", "n3"]
