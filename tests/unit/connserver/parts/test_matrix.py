"""Runs every part's scenario (see `scenarios`) under the same failures, reloads and erasures."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import pytest

from connserver.admin.calls import list_parked_calls
from connserver.admin.history.change import Change
from connserver.admin.history.declarations import Declarations
from connserver.admin.undo.execution import reversal_of
from connserver.admin.undo.payments import Payments
from connserver.admin.undo.plan import Options, plan_undo
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.records import asdict
from partition.objects.schema.kinds import SYSTEM
from partition.testing import TestWorld
from tests.support.late_handlers import release_parked
from tests.support.operator import operator
from tests.unit.connserver.parts.scenarios import ANN, REFUSED, SCENARIOS, Scenario


@pytest.fixture(params=SCENARIOS, ids=lambda cls: cls.__name__)
def scenario(request: pytest.FixtureRequest) -> Any:
    return request.param()


def assert_outcome(scenario: Scenario, disturbance: str, *, incidents: int = 0) -> None:
    assert scenario.finish() == scenario.outcomes.get(disturbance, scenario.outcomes["undisturbed"])
    world = scenario.world
    assert sum("a planned failure" in text for text in world.incidents.values()) == incidents
    assert len(world.incidents) == incidents, world.incidents
    release_parked(world)
    assert not list_parked_calls(operator(world)).calls


def images(world: TestWorld) -> dict[int, Image]:
    return {image.oid: image for group in world._cluster.groups for image in group.store.images()}


def test_undisturbed(scenario: Scenario) -> None:
    assert_outcome(scenario, "undisturbed")


def test_the_callback_fails_once(scenario: Scenario) -> None:
    scenario.planned_failures = 1
    assert_outcome(scenario, "failure", incidents=1)


@pytest.mark.slow(after=3)
@pytest.mark.parametrize(
    ("cls", "options", "outcome"),
    [
        pytest.param(cls, options, outcome, id=f"{cls.__name__}-{'-'.join(options)}")
        for cls in SCENARIOS
        for options, outcome in cls.changes
    ],
)
def test_an_option_changes_in_a_reload(cls: type[Scenario], options: dict[str, Any], outcome: Any) -> None:
    scenario = cls()
    if outcome == REFUSED:
        with pytest.raises(PluginLoadError, match=f"`{next(iter(options))}`"):
            scenario.world.use([scenario.plugin(**options)])
        scenario.world.use([scenario.plugin()])
        assert_outcome(scenario, "undisturbed")
    else:
        scenario.world.use([scenario.plugin(**options)], delete_data=True)
        assert scenario.finish() == outcome
        scenario.world.check()


def test_a_player_is_erased(scenario: Scenario) -> None:
    scenario.ann.call("game.erase")
    scenario.world.advance(5)
    for image in images(scenario.world).values():
        if not image.kind.startswith(SYSTEM) or image.kind == "cs.timer":
            assert ANN.encode() not in (image.data or b"") and b"Annabel" not in (image.data or b""), image
    assert_outcome(scenario, "erased")


def test_a_player_is_renamed(scenario: Scenario) -> None:
    scenario.world.advance(5)
    assert scenario.ann.call("profile.set", name="Anastasia")["status"] == 0
    assert_outcome(scenario, "renamed")


def test_a_player_is_away_for_a_few_seconds(scenario: Scenario) -> None:
    scenario.world.drop(scenario.ann)
    scenario.world.advance(4)
    scenario.world.resume(scenario.ann)
    assert_outcome(scenario, "away")


class Action:
    """The history of one call, which is all that an undo of that call needs."""

    def __init__(self, scenario: Scenario, method: str, **fields: Any) -> None:
        before = images(scenario.world)
        scenario.ann.call(method, **fields)
        self._after = images(scenario.world)
        cause = UUID(int=1), 0, datetime.fromtimestamp(scenario.world.now, UTC), ANN, method
        self.rows = [
            Change(oid, (1, 0), *cause, before.get(oid), image)
            for oid, image in self._after.items()
            if not image.kind.startswith(SYSTEM) and before.get(oid) != image
        ]

    def image(self, oid: int) -> Image | None:
        return self._after.get(oid)

    def changes(self, oid: int) -> Iterator[Change]:
        return (row for row in self.rows if row.oid == oid)

    def timers_of(self, oid: int) -> list[int]:
        return []


def test_undo_reverses_the_gold_and_leaves_the_part_consistent(scenario: Scenario) -> None:
    gold, admin = scenario.gold(scenario.ann), operator(scenario.world)
    cheat = Action(scenario, "game.play", points=1000)
    assert scenario.gold(scenario.ann) != gold
    plan = plan_undo(cheat.rows, cheat, Declarations.read(admin), Options(), Payments())
    assert [undoing.image.kind for undoing in plan.objects] == ["player"]
    reversals = [asdict(reversal_of(undoing)) for undoing in plan.objects]
    request = {"action": bytes(16), "until": 2e9, "actions": [], "reversals": reversals}
    admin.answer("worker.undo", {"group": 0, **request})
    assert scenario.gold(scenario.ann) == gold
    assert_outcome(scenario, "undone")


@pytest.mark.slow(after=1)
def test_a_worker_crashes_at_every_step(scenario: Scenario) -> None:
    outcomes: list[Any] = []
    steps = list(scenario.world.steps_of(lambda: outcomes.append(scenario.finish())))
    assert steps and outcomes == [scenario.outcomes["undisturbed"]] * (len(steps) + 1)
    scenario.world.check()
