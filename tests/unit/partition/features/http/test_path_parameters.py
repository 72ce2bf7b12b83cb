"""Routes with parameters, such as `/players/{name}`."""

from __future__ import annotations

import re
from enum import Enum
from typing import Annotated, Any

import pytest

from connserver import Bounds, Context, HttpRequest, Object, Plugin, Refused
from connserver.cluster.feature_levels import KNOWN
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from partition.loading.assembly import assemble
from partition.versions.dry_load import needed_features


class Color(Enum):
    RED = "red"


class Player(Object):
    coins: int = 0


def game() -> Plugin:
    plugin = Plugin("game", "1")
    plugin.kind("player", user=True)(Player)

    @plugin.http("GET", "/players/{name}")
    def player(ctx: Context, request: HttpRequest, name: Annotated[str, Bounds(max_length=5)]) -> list[str]:
        return [name]

    @plugin.http("GET", "/players/me")
    def own(ctx: Context, request: HttpRequest) -> str:
        return "exact"

    @plugin.http("GET", "/orders/{id}/{color}")
    def order(ctx: Context, request: HttpRequest, color: Color, id: Annotated[int, Bounds(max=99)]) -> str:
        return f"{id!r} {color.name}"

    @plugin.http("GET", "/orders/{id}/price")
    def price(ctx: Context, request: HttpRequest, id: float) -> str:
        return f"price {id!r}"

    @plugin.http(
        "POST", "/players/{name}/{coins}", verify=lambda _: True, on=lambda sent: sent.path_params["name"]
    )
    def give(ctx: Context, me: Player, request: HttpRequest, name: str, coins: int) -> int:
        if coins < 0:
            raise Refused("negative")
        me.coins += coins
        return me.coins

    return plugin


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([game()])


@pytest.mark.parametrize(
    ("segment", "name"),
    [("Zo%C3%AB", "Zoë"), ("a%2Fb", "a/b"), ("%252F", "%2F"), ("a+b", "a+b"), ("007", "007"), ("{x}", "{x}")],
)
def test_a_value_is_decoded_once_and_cannot_be_overridden(world: TestWorld, segment: str, name: str) -> None:
    assert world.http("GET", f"/players/{segment}?name=bob", body={"name": "bob"}).json() == [name]


@pytest.mark.parametrize(
    ("target", "body"),
    [("/players/me", b"exact"), ("/orders/07/red", b"7 RED"), ("/orders/1.5/price", b"price 1.5")],
)
def test_the_most_specific_route_gets_typed_values(world: TestWorld, target: str, body: bytes) -> None:
    assert world.http("GET", target).body == body


@pytest.mark.parametrize(
    "target",
    [
        "/orders/x/red", "/orders/1.5/red", "/orders/true/red", "/orders/100/red", "/orders/7/blue",
        "/orders/nan/price", "/orders/%FF/red", "/players/annabel", "/players/%FF", "/players/%00",
        "/orders/-9007199254740992/red",
    ],
)  # fmt: skip
def test_a_wrong_value_is_the_senders_error(world: TestWorld, target: str) -> None:
    answer = world.http("GET", target)
    assert (answer.status, answer.json()["error"]) == (400, "bad_argument")


def test_digits_that_are_too_long_for_a_string_get_that_error(world: TestWorld) -> None:
    assert "at most 5" in world.http("GET", "/players/123456").json()["reason"]


def test_other_paths_and_methods_do_not_match(world: TestWorld) -> None:
    for target in ("/players", "/players/", "/players/ann/", "/players%2Fann"):
        assert world.http("GET", target).status == 404
    answer = world.http("PUT", "/players/me")
    assert (answer.status, answer.headers["allow"]) == (405, "GET")


def test_a_parameter_selects_the_object_and_binds_the_idempotency_key(world: TestWorld) -> None:
    world.login("ann")
    headers = {"Idempotency-Key": "monday"}
    assert [world.http("POST", "/players/ann/5", headers=headers).json() for _ in range(2)] == [5, 5]
    assert world.http("POST", "/players/ann/6", headers=headers).status == 409
    assert world.http("POST", "/players/bob/5").status == 404
    assert world.http("POST", "/players/%FF/5").status == 400


def test_a_failed_webhook_is_listed_without_the_names_in_its_path(world: TestWorld) -> None:
    world.login("ann")
    assert world.http("POST", "/players/ann/-1").status == 403
    assert "POST /players/{name}/{coins} " in str(world.discarded)


def test_parameters_wait_for_the_end_of_an_upgrade() -> None:
    assert needed_features(assemble([game()]))["game"][0] == KNOWN


def takes_name(ctx: Context, request: HttpRequest, name: str) -> None: ...
def takes_nothing(ctx: Context, request: HttpRequest) -> None: ...
def lacks_request(ctx: Context, me: Player, name: str) -> None: ...
def borrows(ctx: Context, request: HttpRequest, name: Player) -> None: ...


def load(*paths: Any, handler: Any = takes_name, **options: Any) -> TestWorld:
    plugin = Plugin("game", "1")
    plugin.kind("player", user=True)(Player)
    for path in paths:
        plugin.http("GET", path, **options)(handler)
    return TestWorld([plugin])


@pytest.mark.parametrize(
    "path",
    [
        "/a/:name", "/a/<name>", "/a/<int:id>", "/a/*", "/a/**", "/a/*name", "/a/[name]", "/a/$name",
        "/a/(.+)", r"/a/(\d+)", "^/a/(?P<name>[^/]+)$", re.compile("/a"), "/a/{name:path}", "/a/{name?}",
        "/a/{}", "/a/{name}.json", "/a/v{name}", "/a/${name}", "/{name}",
    ],
)  # fmt: skip
def test_other_spellings_are_refused_with_the_advice(path: Any) -> None:
    with pytest.raises(PluginLoadError, match=re.escape("'/players/{name}'")):
        load(path, handler=takes_nothing)


def test_a_colon_inside_a_segment_is_literal() -> None:
    assert load("/v1/players:find", handler=takes_nothing).http("GET", "/v1/players:find").status == 204


@pytest.mark.parametrize(
    ("path", "handler", "advice"),
    [
        ("/a/{name}", takes_nothing, "must be (ctx, request, name)"),
        ("/a/{nick}", takes_name, "must be (ctx, request, nick)"),
        ("/a/{name}", lacks_request, "(ctx, me, request, name)"),
        ("/a/{name}/{name}", takes_name, "name, name"),
        ("/a/{name}", borrows, "cannot borrow `name`"),
    ],
)
def test_the_handler_must_fit_the_path(path: str, handler: Any, advice: str) -> None:
    with pytest.raises(PluginLoadError, match=re.escape(advice)):
        load(path, handler=handler)


def test_a_route_with_a_key_refuses_parameters() -> None:
    with pytest.raises(PluginLoadError, match="`key` cannot have parameters"):
        load("/a/{name}", key=lambda request: 1, verify=lambda request: True)


def test_routes_without_an_evident_order_are_refused() -> None:
    load("/a/{name}/b", "/a/{name}/c", "/b/c/{name}")
    with pytest.raises(PluginLoadError, match=re.escape("at /a/{name}/b")):
        load("/a/{name}/b", "/a/c/{name}")
