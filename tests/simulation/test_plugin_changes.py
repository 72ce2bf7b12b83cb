"""The cluster's record of a plugin change, with the real commands and workers of the simulator."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from connserver.admin.backup.marks import Marked
from connserver.admin.nodes.groups import split_group
from connserver.admin.operations import Declined
from connserver.admin.plugins import rollout, survey
from connserver.admin.plugins.change import SeenDigests, TakenOver, read_plugin_set, running_plugins
from connserver.admin.plugins.claims import withdraw_if_unstarted
from connserver.admin.plugins.operations import check_reload, detach_plugin, reload_plugin, roll_back_plugin
from connserver.admin.plugins.rollback_target import AmbiguousRollback
from connserver.cluster.admin_api.status import GetStatus
from connserver.errors import ClusterError, StateChanged
from tests.simulation.pairs.cluster import Cluster, running_cluster
from tests.simulation.pairs.releases import GAME, game_folder
from tests.simulation.swarm.cluster.operator import TracedProgress


class Killed(BaseException):
    """Ends a command without letting it clean up."""


class Game:
    """Two groups that run version 1, after version 0."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.marks: list[str] = []

    def mark(self, admin, change, show) -> Marked:
        self.marks.append(f"{change.was} to {change.now}")
        return Marked(f"mark{len(self.marks)}")

    def reload(self, version: str, groups: str = "all", **options):
        return reload_plugin(self.cluster.new_admin(), GAME, game_folder(version), groups, **options)

    def lose_terminal(self, version: str, step: str) -> None:
        def show(text: str) -> None:
            if text.startswith(step):
                raise Killed

        with pytest.raises(Killed):
            self.reload(version, show=show)

    def roll_back(self, groups: str = "all", **options):
        return roll_back_plugin(self.cluster.new_admin(), GAME, groups, **options)

    def seen(self) -> SeenDigests:
        """What a dialog for a rollback shows."""
        rows = running_plugins(self.cluster.admin, [0, 1])
        rows = [row for row in rows if row.name == GAME]
        return {"running": [row.digest for row in rows], "target": rows[0].previous_digest}

    @property
    def versions(self) -> list[str]:
        return list(self.cluster.values(GAME).values())

    @property
    def open_changes(self) -> list[str]:
        self.cluster.scripts.sleep(0.1)  # simulated, for the workers' reports
        return [
            each.text for each in self.cluster.admin.call(GetStatus()).operations if each.kind == "plugin"
        ]


def simulated(scenario: Callable[[Game], None]):
    def test(monkeypatch: pytest.MonkeyPatch) -> None:
        with running_cluster(1, trace=False) as cluster:
            game = Game(cluster)
            monkeypatch.setattr(rollout, "mark_change", game.mark)
            monkeypatch.setattr(rollout, "confirm_mark", lambda admin, name: None)
            cluster.run(lambda: scenario(game))

    return test


@simulated
def test_a_canary_and_its_completion_are_one_change_with_one_mark(game):
    game.reload("2", "1")
    (shown,) = game.open_changes
    assert "has switched group 1, but not group 0. Its restore point is mark1" in shown
    assert Path(game_folder("2")).name in shown
    report = game.reload("2")
    assert (report.groups, report.same) == ([0], [1])
    assert game.marks == ["1 to 2"]
    assert not game.open_changes


@simulated
def test_a_repeated_command_keeps_the_mark_of_the_lost_one(game):
    game.lose_terminal("2", "switching group 1")
    game.reload("2")
    assert game.versions == ["2", "2"]
    assert game.marks == ["1 to 2"]


@simulated
def test_a_declined_or_interrupted_change_leaves_only_the_earlier_canary_open(game):
    game.reload("2", "1")
    canary = game.open_changes
    for ending in Declined, KeyboardInterrupt, ClusterError:
        with pytest.raises(ending):
            game.reload("0", approve=Mock(side_effect=ending))
        assert game.open_changes == canary
    game.roll_back()
    assert game.versions == ["1", "1"]


@simulated
def test_a_corrected_canary_rolls_back_to_what_all_groups_had_run(game):
    game.reload("0", "1")
    game.reload("2", "1", allow_harm=True)
    assert "from 1 (" in game.open_changes[0]
    assert "mark1" in game.open_changes[0]
    game.reload("2")
    assert game.marks == ["1 to 0", "0 to 2"]
    game.roll_back()
    assert game.versions == ["1", "1"]
    game.roll_back()
    assert game.versions == ["2", "2"]


@simulated
def test_the_group_of_a_corrected_canary_can_return_to_the_first_canary(game):
    game.reload("0", "1")
    game.reload("2", "1", allow_harm=True)
    game.roll_back("1")
    assert game.versions == ["1", "0"]


@simulated
def test_a_script_that_rolls_back_during_a_check_only_cancels_that_reload(game):
    def roll_back(risks) -> None:
        with pytest.raises(AmbiguousRollback, match=r"from 1 \(\w{8}\) to 2 .* cancelled .* too, with 0 \("):
            game.roll_back()

    with pytest.raises(TakenOver, match="cancelled this reload; nothing was changed"):
        game.reload("2", approve=roll_back)
    assert game.versions == ["1", "1"]
    assert not game.open_changes
    assert not game.marks


@simulated
def test_a_terminal_chooses_between_the_running_and_the_previous_version(game):
    for answer, version in enumerate("10"):
        game.lose_terminal("2", "checking")
        assert "has switched no group yet" in game.open_changes[0]
        choose = Mock(return_value=answer)
        game.roll_back(choose=choose)
        assert game.versions == [version, version]
        assert not game.open_changes
    running, previous = choose.call_args.args[1]
    assert running.endswith("which runs now")
    assert "in group 0, 1, which ran before the reload of " in previous


@simulated
def test_a_second_rollback_of_a_canary_has_two_candidates(game):
    game.reload("2", "1")
    game.roll_back()
    with pytest.raises(AmbiguousRollback, match=r"0 \(\w{8}\) in group 0.*; 2 \(\w{8}\) in group 1"):
        game.roll_back()
    game.roll_back(choose=lambda question, answers: 1)
    assert game.versions == ["1", "2"]


@simulated
def test_a_deployment_withdraws_a_lost_reload_before_it_rolls_back(game):
    game.lose_terminal("2", "checking")
    withdraw_if_unstarted(game.cluster.admin, GAME)
    game.roll_back()
    assert game.versions == ["0", "0"]


@simulated
def test_a_canary_that_splits_during_its_question_covers_both_halves_and_asks_once(game):
    def split(risks) -> None:
        split_group(game.cluster.admin, 1, approve=lambda plan: None, progress=TracedProgress())

    approve = Mock(side_effect=split)
    assert game.reload("2", "1", approve=approve).groups == [1, 2]
    assert game.versions == ["1", "2", "2"]
    assert approve.call_count == 1


@simulated
def test_a_reload_does_not_disturb_a_rollback_that_a_worker_is_checking(game):
    def busy(admin, group):
        return replace(read_plugin_set(admin, group), is_changing=True)

    def reload(risks) -> None:
        with patch.object(survey, "read_plugin_set", busy), pytest.raises(ClusterError, match="in progress"):
            game.reload("2")

    steps = []
    game.roll_back(approve=reload, show=steps.append)
    assert steps.count("checking the rollback in group 0") == 1
    assert game.versions == ["0", "0"]


@simulated
def test_a_mistyped_name_leaves_no_record(game):
    with pytest.raises(ClusterError, match="not attached"):
        detach_plugin(game.cluster.admin, "gmae")
    ((_, stored),) = game.cluster.world.judge.folded[0].of_kind("cs.plugins")
    assert {each["plugin"] for each in stored["changes"]} == {GAME}


@simulated
def test_a_change_is_refused_if_other_code_runs_than_its_operator_saw(game):
    seen = game.seen()
    game.reload("2")
    for change in (
        lambda: game.roll_back(based_on=seen | {"target": ""}),
        lambda: game.reload("0", based_on=seen),
        lambda: detach_plugin(game.cluster.new_admin(), GAME, based_on=seen | {"target": ""}),
    ):
        with pytest.raises(StateChanged, match=r"runs \S*2\S* \(\w{8}\) now; nothing was changed"):
            change()
    game.reload("1")
    with pytest.raises(StateChanged, match=r"would now switch to \S*2"):
        game.roll_back(based_on=seen)
    assert game.versions == ["1", "1"] and not game.open_changes
    game.roll_back(based_on=game.seen())
    assert game.versions == ["2", "2"]


@simulated
def test_a_canary_that_somebody_has_rolled_back_does_not_return(game):
    game.reload("2", "1")
    seen = game.seen() | {"target": ""}
    game.roll_back()
    with pytest.raises(StateChanged):
        game.roll_back(based_on=seen)
    assert game.versions == ["1", "1"]


@simulated
def test_a_reload_loads_only_the_code_that_was_checked(game):
    checked = check_reload(game.cluster.new_admin(), GAME, game_folder("2"))
    seen = game.seen() | {"target": checked.digest}
    with pytest.raises(StateChanged, match="would now switch to"):
        game.reload("0", based_on=seen)
    game.reload("2", based_on=seen)
    assert game.versions == ["2", "2"]


@simulated
def test_a_reload_between_the_comparison_and_the_claim_is_noticed(game):
    claim = survey.Survey.claim

    def claim_late(*arguments) -> None:
        with patch.object(survey.Survey, "claim", claim):
            if game.versions == ["1", "1"]:
                game.reload("2")
        claim(*arguments)

    with patch.object(survey.Survey, "claim", claim_late), pytest.raises(StateChanged):
        game.roll_back(based_on=game.seen())
    assert game.versions == ["2", "2"]


@simulated
def test_a_confirmed_change_that_plans_again_accepts_its_own_switches(game):
    def split_once(text: str) -> None:
        if text.startswith("switching group 1") and len(game.cluster.admin.groups) == 2:
            split_group(game.cluster.new_admin(), 1, approve=Mock(), progress=Mock())

    game.reload("2", based_on=game.seen() | {"target": ""}, show=split_once)
    assert game.versions == ["2", "2", "2"]


@simulated
def test_a_confirmed_rollback_takes_over_from_a_reload_that_has_not_started(game):
    seen = game.seen()
    game.lose_terminal("2", "switching group 0")
    game.roll_back(based_on=seen)
    assert game.versions == ["0", "0"] and not game.open_changes


@simulated
def test_equal_version_numbers_are_told_apart_by_their_digests(game):
    digest = game.seen()["running"][0][:8]
    assert game.reload("1", timeout_ms=500).versions.count(f"({digest})") == 2
    assert "(" not in game.reload("2").versions
