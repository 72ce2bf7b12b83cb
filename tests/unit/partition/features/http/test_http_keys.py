"""The scope of idempotency keys, moved routes, and webhooks for objects that do not exist."""

import warnings
from typing import Any

import pytest

from connserver import Context, HttpRequest, Object, Plugin, Ref, Reply
from connserver.errors import PluginLoadError
from partition.testing import TestWorld
from tests.support.social_game import social_game


def shop(routes: dict[str, str]) -> Plugin:
    """A game with a payment route for each `METHOD /path`, with the given `key_scope`."""
    plugin = Plugin("shop", "1.0")

    @plugin.kind("player")
    class Player(Object):
        gold: int = 0

    @plugin.kind("guild")
    class Guild(Object): ...

    def pay(ctx: Context, me: Player, request: HttpRequest) -> Reply | None:
        if guild := request.json().get("guild"):
            return ctx.call(ctx.objects.named(Guild, guild), touch)
        me.gold += 5
        return None

    for route, scope in routes.items():
        method, path = route.split()
        plugin.http(
            method,
            path,
            on=lambda r: r.json()["to"],
            verify=lambda _: True,
            key=lambda r: r.json()["id"],
            key_scope=scope,
        )(pay)

    @plugin.method("shop.visit")
    def visit(ctx: Context, me: Player, whom: Ref[Object]) -> Reply:
        return ctx.call(whom, touch)

    @plugin.internal
    def touch(ctx: Context, me: Object) -> None: ...

    return plugin


def pay(world: TestWorld, route: str, key: str = "p1", to: str = "ann", **more: str) -> Any:
    method, path = route.split()
    return world.http(method, path, body={"id": key, "to": to, **more})


@pytest.mark.parametrize(("route", "scope"), [("POST /v2/pay", "/pay"), ("PUT /pay", "POST /pay")])
def test_a_moved_route_is_refused_until_it_keeps_its_keys(route: str, scope: str) -> None:
    world = TestWorld([shop({"POST /pay": ""})])
    ann = world.login("ann")
    pay(world, "POST /pay")
    with pytest.raises(PluginLoadError, match='has moved, add key_scope="POST /pay"'):
        world.use([shop({route: ""})])
    world.use([shop({route: scope})])
    assert [pay(world, route, key).status for key in ("p1", "p2")] == [204, 204]
    with pytest.raises(PluginLoadError, match="would count twice"):
        world.use([shop({route: ""})])
    world.use([shop({"POST /pay": "", route: scope})])
    assert pay(world, "POST /pay", "p2").status == 204
    assert world.fields(ann)["gold"] == 10


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_route_cannot_move_in_two_steps_but_can_return(is_detached: bool) -> None:
    world = TestWorld([shop({"POST /pay": ""})])
    ann = world.login("ann")
    pay(world, "POST /pay")
    with warnings.catch_warnings(action="ignore"):
        world.use([] if is_detached else [shop({})])
    with pytest.raises(PluginLoadError, match='add key_scope="POST /pay"'):
        world.use([shop({"POST /new": ""})])
    world.use([shop({"POST /pay": ""})])
    assert pay(world, "POST /pay").status == 204 and world.fields(ann)["gold"] == 5


def test_a_route_beside_another_must_say_whether_it_shares_its_keys() -> None:
    world = TestWorld([shop({"POST /pay": ""})])
    ann = world.login("ann")
    pay(world, "POST /pay")
    with pytest.raises(PluginLoadError, match='same events, add key_scope="POST /pay"'):
        world.use([shop({"POST /pay": "", "POST /v2/pay": ""})])
    world.use([shop({"POST /pay": "", "POST /v2/pay": "/pay"})])
    assert pay(world, "POST /v2/pay").status == 204
    assert world.fields(ann)["gold"] == 5


@pytest.mark.parametrize("is_added", [False, True])
def test_a_game_with_two_routes_keeps_reloading(is_added: bool) -> None:
    both = {"POST /pay": "", "POST /bonus": ""}
    world = TestWorld([shop({"POST /pay": ""} if is_added else both)])
    ann = world.login("ann")
    pay(world, "POST /pay")
    world.use([shop(both)], allow_harm=is_added)
    world.use([shop({"POST /pay": ""})])
    world.use([shop(both)])
    pay(world, "POST /bonus")
    assert world.fields(ann)["gold"] == 10


def test_routes_can_be_added_removed_and_replaced() -> None:
    world = TestWorld([shop({"POST /draft": ""})])
    world.use([shop({"POST /pay": ""})])  # no response is stored yet
    ann = world.login("ann")
    pay(world, "POST /pay")
    world.use([shop({"POST /pay": "", "POST /other": "/other"})])
    world.use([shop({"POST /pay": ""})])
    world.use([shop({"POST /other": "/other"})])
    pay(world, "POST /other")
    assert world.fields(ann)["gold"] == 10


@pytest.mark.parametrize("scope", ["pay", "SEND /pay", "/a b"])
def test_a_scope_must_name_a_route(scope: str) -> None:
    with pytest.raises(PluginLoadError, match="`key_scope` must name a route"):
        shop({"POST /pay": scope})


def test_an_invalid_character_in_a_key_is_named() -> None:
    answer = pay(TestWorld([shop({"POST /pay": ""})]), "POST /pay", "p\0")
    assert (answer.status, answer.json()["reason"]) == (400, "the idempotency key must not contain U+0000")


def test_a_payment_for_a_missing_object_is_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    logged: list[dict[str, str]] = []
    monkeypatch.setattr(
        "connserver.telemetry.RateLimited.warning", lambda self, event, /, **facts: logged.append(facts)
    )
    world = TestWorld([shop({"POST /pay": ""})])
    answer = pay(world, "POST /pay")
    assert (answer.status, answer.json()["reason"]) == (404, "there is no user 'ann'")
    ann = world.login("ann")
    assert pay(world, "POST /pay").status == 204 and world.fields(ann)["gold"] == 5
    assert pay(world, "POST /pay", "p2", guild="owls").status == 404
    assert logged == [
        {"route": "POST /pay", "key": "p1", "name": "ann", "reason": "there is no user 'ann'"},
        {"route": "POST /pay", "key": "p2", "name": "ann", "reason": "there is no guild 'owls'"},
    ]
    world.check()


@pytest.mark.parametrize(
    ("method", "argument"), [("blocks.add", "name"), ("chat.report", "name"), ("profile.get", "user")]
)
def test_calls_name_the_missing_player(method: str, argument: str) -> None:
    reply = TestWorld([social_game()]).login("ann").call(method, **{argument: "nobody"})
    assert (reply["error"], reply["reason"]) == ("not_found", "there is no user 'nobody'")


def test_an_overlong_name_is_not_repeated() -> None:
    reply = TestWorld([shop({})]).login("ann").call("shop.visit", whom="user:" + "x" * 5_000)
    assert reply["error"] == "not_found" and "xx" not in str(reply["reason"])
