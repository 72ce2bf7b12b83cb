"""A method or a `then` that returns a `Reply` passes on the final result."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, Refused, Reply, Result, RoomObject, method
from connserver.plugin.http import HttpRequest, HttpResponse
from connserver.world import Avatar, TileMap, World
from partition.testing.client import Client
from tests.support.assembled import assembled_world
from tests.support.unreviewed import unreviewed

PASSWORD = "correct horse"

plugin = Plugin("game", "1.0")


@plugin.kind("player")
class Player(Object):
    """A link of a chain. It pays one gold to `next`; the last one does what `end` says."""

    gold: int = 10
    next: str = ""
    end: str = "accept"
    then: str = "refund"


@plugin.method("game.give")
def give(ctx: Context, me: Player) -> Reply:
    me.gold -= 1
    if not me.then:
        return ctx.call(me.next, receive)
    return ctx.call(me.next, receive, then=settle)


@plugin.internal
def receive(ctx: Context, me: Player) -> Any:
    if me.next:
        me.gold += 2
        return give(ctx, me)
    match me.end:
        case "refuse":
            raise Refused("full")
        case "think":
            return ctx.background(measure, then=measured, password=PASSWORD)
        case "join":
            return ctx.room("table:1").join(me)
        case "respond":
            return HttpResponse("made", status=201)
    me.gold += 1
    return {"by": me.named}


@plugin.background
def measure(password: str) -> int:
    return len(password)


@plugin.internal
def measured(ctx: Context, me: Player, result: Result) -> Result:
    me.gold += result.ok
    return result


@plugin.internal
def settle(ctx: Context, me: Player, result: Result) -> Result | Reply:
    assert me.then != "fail"
    if me.then == "think":
        return ctx.background(measure, password=PASSWORD)
    if not result.ok:
        me.gold = 10
    return result


@plugin.http("POST", "/pay", on=lambda request: "ann", verify=lambda _: True, key=lambda request: "order")
def pay(ctx: Context, me: Player, request: HttpRequest) -> Reply:
    return ctx.call(me.next, receive)


@plugin.room("table")
class Table(RoomObject):
    @unreviewed
    def on_join(self, ctx: Context, player: Member, slowly: bool = False) -> Any:
        return ctx.background(measure, password=PASSWORD) if slowly else None

    @method("table.think")
    def think(self, ctx: Context, player: Member) -> Reply:
        return ctx.background(measure, password=PASSWORD)

    @method("table.ask")
    def ask(self, ctx: Context, player: Member, to: str) -> Reply:
        return ctx.call(self, self.relay, to=to)

    def relay(self, ctx: Context, to: str) -> Reply:
        return ctx.call(to, receive)


land = World(plugin, "land", TileMap.empty(512, 512))


@land.avatar("hero")
class Hero(Avatar):
    answers: int = 0

    @method("land.ask")
    def ask(self, ctx: Context, to: str = "") -> Reply:
        return ctx.call(self, self.relay, to=to)

    def relay(self, ctx: Context, to: str) -> Reply:
        return ctx.call(to, receive, then=self.answered) if to else self.think_hard(ctx)

    @method("land.think")
    def think_hard(self, ctx: Context) -> Reply:
        return ctx.background(measure, password=PASSWORD)

    def answered(self, ctx: Context, result: Result) -> Result:
        self.answers += 1
        return result


class Chain:
    """Four players, each in another group than the one before if there are several groups."""

    def __init__(self, end: str = "accept", groups: int = 2) -> None:
        world = self.world = assembled_world([plugin], groups)
        self.players: list[Client] = [world.login("ann")]
        for name in ("bob", "cat", "dan"):
            self.players.append(world.login(name, apart_from=self.players[-1] if groups > 1 else None))
            world.put(self.players[-2], next=self.players[-1].oid)
        self.ann, self.bob, self.cat, self.dan = self.players
        world.put(self.dan, end=end)
        self.reply: dict[str, Any] = {}

    def give(self) -> dict[str, Any]:
        self.reply = self.ann.call("game.give")
        return self.reply

    @property
    def gold(self) -> list[int]:
        return [self.world.fields(player)["gold"] for player in self.players]

    def check(self) -> None:
        self.world.check()
        assert not self.world.schemas("cs.call"), "a continuation is left"

    def retry_parked(self) -> None:
        for group in self.world._cluster.groups:
            for parked in group.retries.describe():
                group.retry_call(int(parked.call, 16))
        self.world._cluster.settle()


PAID, UNPAID = [9, 11, 11, 11], [10, 10, 10, 10]


@pytest.mark.parametrize("groups", [1, 2])
@pytest.mark.parametrize(("end", "code", "gold"), [("accept", None, PAID), ("refuse", "full", UNPAID)])
def test_the_result_arrives_despite_a_crash(groups: int, end: str, code: str | None, gold: list[int]) -> None:
    chain = Chain(end, groups)
    for step in chain.world.steps_of(chain.give):
        assert (chain.reply.get("code"), chain.gold) == (code, gold), step
        assert code or chain.reply["by"] == chain.dan.user
        chain.check()


@pytest.mark.parametrize("groups", [1, 2])
def test_a_lost_thread_fails_the_call(groups: int) -> None:
    chain, seen = Chain("think", groups), set()
    for _ in chain.world.steps_of(chain.give):
        seen.add((chain.reply.get("code") or chain.reply["result"], *chain.gold))
        chain.check()
    assert seen == {(len(PASSWORD), *PAID), ("interrupted", *UNPAID)}


def test_the_arguments_of_a_background_function_are_not_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    chain, entries = Chain("think"), []
    commit = chain.world._cluster._commit
    monkeypatch.setattr(
        chain.world._cluster, "_commit", lambda group, turn: (entries.append(turn.entry), commit(group, turn))
    )
    chain.give()
    assert "is_held" in repr(entries) and PASSWORD not in repr(entries)


@pytest.mark.parametrize("link", [0, 1])
def test_a_then_waits_for_a_thread_without_repeating_its_call(link: int) -> None:
    chain, seen = Chain(), set()
    chain.world.put(chain.players[link], then="think")
    for step in chain.world.steps_of(chain.give):
        seen.add(chain.reply.get("code") or chain.reply["result"])
        assert chain.gold[1:] == PAID[1:], step
        chain.check()
    assert seen == {len(PASSWORD), "interrupted"}


def test_the_result_of_a_join_is_passed_on() -> None:
    assert Chain("join").give()["room"] == "table:1"


def test_a_room_passes_results_on() -> None:
    chain, replies = Chain(), []
    for player in (chain.ann, chain.bob):
        room = player.join("table:1")
        assert player.call("table.ask", room=room, to=chain.cat.oid)["by"] == chain.dan.user
    for _ in chain.world.steps_of(
        lambda: replies.extend(player.call("table.think", room=room) for player in (chain.ann, chain.bob))
    ):
        chain.check()
    assert {reply.get("code") or reply["result"] for reply in replies} == {len(PASSWORD), "interrupted"}


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("groups", [1, 2])
def test_results_follow_an_entity_to_another_zone(groups: int) -> None:
    chain = Chain("think", groups)
    world, view = chain.world, chain.ann.world("land")
    world.place(view, at=(20, 20))
    for method_name, fields in [("land.ask", {"to": chain.dan.oid}), ("land.ask", {}), ("land.think", {})]:
        with world.hold(chain.ann.group):
            reply = chain.ann.start(method_name, room="land", **fields)
            world.place(view, at=(490, 490))
        assert reply()["result"] == len(PASSWORD)
        world.place(view, at=(20, 20))
    assert world.fields(view)["answers"] == 1
    chain.check()


def test_a_split_does_not_strand_a_call() -> None:
    chain = Chain("think", groups=1)
    with chain.world.hold():
        reply = chain.ann.start("game.give")
        chain.world._cluster.split(0)
    assert (reply()["code"], chain.gold) == ("interrupted", UNPAID)
    chain.check()


def test_a_hook_that_tries_to_wait_admits_nobody() -> None:
    chain = Chain()
    chain.bob.join("table:1")
    assert chain.ann.call("room.join", room="table:1", slowly=True)["error"] == "plugin_error"
    assert "cannot wait" in str(chain.world.incidents)


def test_callers_do_not_refund_while_a_then_is_parked() -> None:
    chain = Chain()
    chain.world.put(chain.cat, then="fail")
    assert chain.give()["incident"] in chain.world.incidents
    assert chain.gold == PAID


def test_the_retry_of_a_parked_then_continues_its_callers() -> None:
    chain = Chain("refuse")
    chain.world.put(chain.cat, then="fail")
    chain.give()
    chain.world.restart(1)
    chain.world.put(chain.cat, then="refund")
    chain.retry_parked()
    assert chain.gold == UNPAID and not chain.world.schemas("cs.call")


def test_an_http_response_is_passed_on() -> None:
    assert Chain("respond").world.http("POST", "/pay").status == 201


@pytest.mark.parametrize(("then", "gold"), [("refund", [11, 11, 11]), ("", [11, 11, 10])])
def test_a_webhook_repeats_a_failed_call_only_if_it_was_compensated(then: str, gold: list[int]) -> None:
    chain = Chain("refuse")
    for player in (chain.bob, chain.cat):
        chain.world.put(player, then=then)
    assert chain.world.http("POST", "/pay").status >= 400
    chain.world.put(chain.dan, end="accept")
    assert (chain.world.http("POST", "/pay").status == 200) == bool(then)
    assert chain.gold[1:] == gold
