"""A result can have any keys, and every caller reads them in the same way."""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, TypedDict

import pytest

from connserver import Context, HttpRequest, Object, Plugin, Ref, Reply, Result
from connserver.client.reading import REPLY_LIMITS
from connserver.cluster.feature_levels import OLDEST
from connserver.protocol.encodings import Encoding, decode, encode
from connserver.protocol.results import fields_for, result_of
from connserver.testing import TestWorld

KEYS = ["bob", "Zoë", "Big Al", "4711", "a@b.c", "", "id", "msg", "status", "error", "code", "result", "n"]

plugin = Plugin("game", "1")


@dataclass
class Order:
    id: int
    status: str


class Coupon(TypedDict):
    code: str
    result: dict[str, int]


@plugin.kind("board")
class Board(Object):
    pass


@plugin.background
def count(key: str) -> dict[str, int]:
    return {key: 7}


@plugin.internal
def scores(ctx: Context, me: Board, key: str) -> dict[str, int]:
    return count(key)


@plugin.internal
def typed(ctx: Context, me: Object, result: Result[dict[str, int]]) -> dict[str, int]:
    return result.value


@plugin.internal
def untyped(ctx: Context, me: Object, result: Result, key: str) -> dict[str, int]:
    return {key: result[key]}


@plugin.internal
def passed(ctx: Context, me: Object, result: Result) -> Result:
    return result


@plugin.method("game.scores")
def ask(ctx: Context, me: Object, key: str, way: str, board: str) -> Any:
    if way == "direct":
        return count(key)
    if way == "background":
        return ctx.background(count, key=key)
    then = {"call": None, "typed": typed, "untyped": untyped, "passed": passed}[way]
    return ctx.call(board, scores, key=key, then=then)


@plugin.http("GET", "/scores")
def route(ctx: Context, request: HttpRequest) -> dict[str, int]:
    return dict.fromkeys(KEYS, 7)


@plugin.method("game.order")
def order(ctx: Context, me: Object) -> Order:
    return Order(77, "open")


@plugin.method("game.coupon")
def coupon(ctx: Context, me: Object) -> Coupon:
    return {"code": "nested", "result": {"a": 1}}


@plugin.method("game.votes")
def votes(ctx: Context, me: Object, board: Ref[Board]) -> dict[Ref[Board], int]:
    return {board: 1}


@plugin.method("game.prices")
def prices(ctx: Context, me: Object) -> Mapping[int, int]:
    return MappingProxyType({1: 2})


@plugin.internal
def bags(ctx: Context, me: Object) -> dict[str, dict[str, int]]:
    return {"result": {}}


@plugin.internal
def owners(ctx: Context, me: Object, result: Result[dict[str, dict[str, int]]]) -> list[str]:
    return list(result.value)


@plugin.method("game.owners")
def ask_owners(ctx: Context, me: Object) -> Reply:
    return ctx.call(me, bags, then=owners)


@pytest.mark.parametrize("way", ["direct", "background", "call", "typed", "untyped", "passed"])
def test_a_client_reads_every_key_alike(way: str) -> None:
    world = TestWorld([plugin])
    ann = world.login("ann")
    board = world.create(Board, near=1 - ann.group)
    for key in KEYS:
        reply = ann.call("game.scores", key=key, way=way, board=board)
        assert reply[key] == 7
        assert key == "status" or reply.keys() == {"msg", "id", "status", key}


def test_routes_and_operators_get_the_map_itself() -> None:
    world = TestWorld([plugin])
    assert world.http("GET", "/scores").json() == dict.fromkeys(KEYS, 7)
    board = world.create(Board)
    for key in KEYS:
        assert world.call_object(board, "game.scores", key=key) == {key: 7}


def test_records_can_have_reserved_names() -> None:
    ann = TestWorld([plugin]).login("ann")
    assert ann.call("game.order").items() >= {"id": 77, "status": "open"}.items()
    assert result_of(ann.call("game.order")) == {"id": 77, "status": "open"}
    assert ann.call("game.coupon")["result"] == {"a": 1}


def test_keys_of_other_types_stay_in_result_as_the_generated_types_say() -> None:
    world = TestWorld([plugin])
    ann = world.login("ann")
    for board in (world.create(Board), "f" * 16):
        assert ann.call("game.votes", board=board)["result"] == {board: 1}
    assert ann.call("game.prices")["result"] == {"1": 2}


def test_the_only_key_can_be_result() -> None:
    assert TestWorld([plugin]).login("ann").call("game.owners")["result"] == ["result"]


def test_an_unfinished_upgrade_refuses_what_an_older_worker_would_misread() -> None:
    world = TestWorld([plugin])
    world._cluster.set_level(OLDEST)
    assert world.login("ann").call("game.order")["error"] == "plugin_error"


def test_only_a_result_that_cannot_be_fields_is_nested() -> None:
    assert fields_for({"ann": 1, "result": 2}) == {"ann": 1, "result": 2}
    assert fields_for({"ann": 1, "Zoë": 2}) == {"code": "nested", "result": {"ann": 1, "Zoë": 2}}


@pytest.mark.parametrize("encoding", Encoding)
def test_every_encoding_carries_a_nested_result(encoding: Encoding) -> None:
    result: Any = dict.fromkeys(KEYS, "x")
    data = encode(encoding, {"msg": "a.b", "status": 0, **fields_for(result)})
    assert result_of(decode(encoding, data, REPLY_LIMITS)) == result
