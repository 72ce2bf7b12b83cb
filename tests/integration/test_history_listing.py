"""What `user history` and `object history` list."""

from types import SimpleNamespace
from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.admin.changes import object_history, user_history
from connserver.admin.history import reading
from connserver.protocol.ids import format_oid, named_id
from tests.support.operator import WorldAdmin
from tests.support.recorded import DAYS, recorded_world

pytestmark = pytest.mark.integration


def new_game() -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        gold: int = 0

    @plugin.kind("field")
    class Field(Object):
        crops: int = 0

    @plugin.method("game.earn")
    def earn(ctx: Context, me: Player) -> None:
        me.gold += 1
        wait(ctx, me)

    @plugin.method("game.wait")
    def wait(ctx: Context, me: Player) -> None:
        ctx.timer("idle").set(grow, after_s=1_000)

    @plugin.method("game.sow")
    def sow(ctx: Context, me: Player) -> None:
        ctx.timer("grow").set(grow, after_s=5)

    @plugin.internal
    def grow(ctx: Context, me: Player) -> None:
        ctx.objects.create(Field, near=me, crops=1)

    return plugin


class Archived(WorldAdmin):
    def answer(self, command: str, arguments: dict[str, Any]) -> Any:
        if command == "worker.position":
            return {"op": self._cluster.ops[arguments["group"]]}
        return super().answer(command, arguments)

    def __exit__(self, *error: object) -> None:
        pass


@pytest.fixture
def world(postgres, monkeypatch):
    settings = SimpleNamespace(storage=SimpleNamespace(history_days=DAYS))
    monkeypatch.setattr(reading, "active_config", lambda config: settings)
    monkeypatch.setattr(reading, "external_dsn", lambda config: postgres)
    with recorded_world(postgres, [new_game()]) as world:
        yield world


def test_timers_are_not_listed_and_do_not_use_up_the_limit(world):
    ann = world.login("ann")
    for method in ["game.earn"] * 2 + ["game.wait"] * 6:
        world.advance(1)
        assert ann.call(method)["status"] == 0
    history = user_history(Archived(world), "ann", limit=2)
    assert [row.what for row in history.changes] == ["gold 0 → 1", "gold 1 → 2"]
    assert history.more
    assert not user_history(Archived(world), "ann", limit=3).more


def test_what_a_timer_has_changed_is_listed(world):
    world.login("ann").call("game.sow")
    world.advance(6)
    assert [row.kind for row in user_history(Archived(world), "ann").changes] == ["player", "field"]


def test_an_operators_edit_is_listed_at_once_and_differs_from_a_player_named_operator(world):
    player = world.login("operator")
    player.call("game.earn")
    oid = format_oid(named_id("user", "operator"))
    before = object_history(Archived(world), oid).changes
    world.advance(1)
    world.put(player, gold=50)
    for history in (object_history(Archived(world), oid), user_history(Archived(world), "operator")):
        assert history.changes[:-1] == before
        assert [(row.by, row.is_operator) for row in history.changes[-2:]] == [
            ("operator", False),
            ("operator", True),
        ]
