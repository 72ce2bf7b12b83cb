"""`ctx.address`: known for sessions, logins and HTTP requests, also after a failover, and never stored."""

from __future__ import annotations

import pytest

from connserver import Context, HttpRequest, Object, Plugin, Refused, Result
from partition.kernel.turn import Turn
from partition.testing import TestWorld

HOME, SCHOOL, BLOCKED = "203.0.113.7", "2001:db8:1:2::/64", "198.51.100.9"

plugin = Plugin("where", "1")


@plugin.kind("player")
class Player(Object):
    visits: int = 0


@plugin.admit
def refuse_blocked(ctx: Context, user: str) -> None:
    if ctx.address == BLOCKED:
        raise Refused("not from there")


@plugin.method("where.am_i")
def am_i(ctx: Context, me: Player) -> str:
    me.visits += 1
    return ctx.address


@plugin.internal
def visited(ctx: Context, me: Player) -> str:
    me.visits += 1
    return ctx.address


@plugin.internal
def came_back(ctx: Context, me: Player, result: Result) -> list[object]:
    return [result.value, ctx.address == HOME]


@plugin.method("where.visit")
def visit(ctx: Context, me: Player, name: str) -> object:
    return ctx.call(ctx.objects.user(name), visited, then=came_back)


@plugin.background
def rest() -> None:
    pass


@plugin.method("where.rest")
def begin_rest(ctx: Context, me: Player) -> object:
    return ctx.background(rest, then=came_back)


@plugin.http("GET", "/where")
def where(ctx: Context, request: HttpRequest) -> dict[str, str]:
    return {"address": ctx.address}


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([plugin])


def test_address_follows_the_client_through_failover_and_resume(world: TestWorld) -> None:
    ann = world.login("ann", address=HOME)
    assert ann.call("where.am_i")["result"] == HOME
    world.crash_after(1)
    ann.call("where.am_i")
    assert world.crashed
    assert ann.call("where.am_i")["result"] == HOME
    world.drop(ann)
    ann.address = SCHOOL
    world.resume(ann)
    assert ann.call("where.am_i")["result"] == SCHOOL


def test_other_partitions_do_not_see_the_address_and_it_is_never_stored(
    world: TestWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries: list[str] = []
    commit = world._cluster._commit

    def record(number: int, turn: Turn) -> None:
        entries.append(repr(turn.entry))
        commit(number, turn)

    monkeypatch.setattr(world._cluster, "_commit", record)
    ann = world.login("ann", address=HOME)
    bob = world.login("bob", apart_from=ann, address=SCHOOL)
    assert ann.call("where.visit", name=bob.user)["result"] == [{"result": ""}, True]
    logged = "".join(entries)
    assert "cs.call" in logged
    assert HOME not in logged and SCHOOL not in logged


def test_http_requests_and_logins_have_an_address(world: TestWorld) -> None:
    assert HOME.encode() in world.http("GET", "/where", address=HOME).body
    assert b"true" in world.http("POST", "/call/where.rest", user="ann", address=HOME).body
    assert world.http("POST", "/call/where.am_i", user="ann", address=BLOCKED).status == 401
    with pytest.raises(Exception, match="not from there"):
        world.login("ann", address=BLOCKED)
