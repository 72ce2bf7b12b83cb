"""Shared fields of user objects: all clients of the user have them, and nobody else."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Object, Plugin
from connserver.plugin import shared
from connserver.protocol.shared_changes import apply
from partition.testing import TestWorld
from partition.testing.client import Client


def world() -> TestWorld:
    plugin = Plugin("game", version="1")

    @plugin.kind("player")
    class Player(Object):
        gold: int = shared(5)
        bag: list[str] = shared([])
        secret: int = 0

    def take(ctx: Any, me: Player, what: str) -> dict[str, Any]:
        me.bag.append(what)
        me.gold -= 1
        me.secret += 1
        return {"gold": me.gold}

    def look(ctx: Any, me: Player) -> None:
        me.secret += 1

    def reset(ctx: Any, me: Player) -> None:
        ctx.objects.delete(me)

    for function in (take, look, reset):
        function.__annotations__["me"] = Player
        plugin.method(f"player.{function.__name__}")(function)
    return TestWorld([plugin])


def mirrored(client: Client, state: dict[str, Any]) -> dict[str, Any]:
    """The state of a client that applies what it has received since the last call."""
    for event in client.events():
        assert event["msg"] == "session.shared"
        if event.get("all"):
            state.clear()
        apply(state, event)
    return state


def test_all_clients_of_a_user_have_its_shared_fields() -> None:
    game = world()
    one, two, other = game.login("ann"), game.login("ann"), game.login("bob")
    states: list[dict[str, Any]] = [{}, {}, {}]
    for client, state in zip((one, two, other), states, strict=True):
        assert mirrored(client, state) == {"gold": 5, "bag": []}
    assert one.call("player.take", what="key")["gold"] == 4
    assert mirrored(one, states[0]) == mirrored(two, states[1]) == {"gold": 4, "bag": ["key"]}
    assert other.events() == []
    game.put(one, gold=100)  # an operator
    assert mirrored(one, states[0])["gold"] == mirrored(two, states[1])["gold"] == 100
    one.call("player.look")  # changes nothing that is shared
    assert one.events() == []
    game.drop(one)
    two.call("player.take", what="map")
    game.resume(one)
    assert mirrored(one, states[0]) == mirrored(two, states[1]) == {"gold": 99, "bag": ["key", "map"]}
    game.check()


def test_a_crash_after_any_commit_leaves_all_clients_current() -> None:
    game = world()
    client = game.login("ann")
    for gateway in (False, True):
        state = mirrored(client, {})
        for step in game.steps_of(lambda: client.call("player.take", what="key"), gateway=gateway):
            assert mirrored(client, dict(state)) == {
                name: value for name, value in game.fields(client).items() if name != "secret"
            }, step


@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_changing_plugins_without_shared_fields_sends_nothing() -> None:
    def version(schema: int) -> Plugin:
        plugin = Plugin("game", version=str(schema))

        @plugin.kind("player", schema=schema)
        class Player(Object):
            gold: int = 5

        @plugin.migrate("player", to=2)
        def add_nothing(fields: dict[str, Any]) -> dict[str, Any]:
            return fields

        def look(ctx: Any, me: Player) -> None:
            pass

        look.__annotations__["me"] = Player
        plugin.method("player.look")(look)
        if schema < 2:
            plugin.migrations.clear()
        return plugin

    game = TestWorld([version(1)])
    client = game.login("ann")
    game.use([version(2)])
    assert client.call("player.look")["status"] == 0
    game.advance(1)
    assert client.events() == []


def test_a_client_does_not_keep_the_fields_of_its_deleted_user_object() -> None:
    game = world()
    ann = game.login("ann")
    ann.call("player.take", what="key")
    state = mirrored(ann, {})
    assert state["bag"] == ["key"]
    assert ann.call("player.reset")["status"] == 0
    assert not mirrored(ann, state).get("bag")
