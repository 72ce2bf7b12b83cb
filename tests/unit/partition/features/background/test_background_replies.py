"""`return ctx.background(…)`: the client waits for a thread, and its request runs again if that is lost."""

from __future__ import annotations

import pytest

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.cluster.messages import RequestKind
from partition.testing import TestWorld

plugin = Plugin("game", "1.0")
runs: list[int] = []


@plugin.kind("player")
class Player(Object):
    score: int = 0


@plugin.background
def square(number: int) -> int:
    runs.append(number)
    if number > 100:
        raise Refused("game.large", "too large")
    return number * number


@plugin.background
def unsendable() -> object:
    return object()


@plugin.method("game.square")
def plain(ctx: Context, me: Player, number: int) -> Reply:
    return ctx.background(square, number=number)


@plugin.method("game.broken")
def broken(ctx: Context, me: Player) -> Reply:
    return ctx.background(unsendable)


@plugin.method("game.give")
def give(ctx: Context, me: Player, number: int) -> Reply:
    return ctx.background(square, then=send, number=number)


@plugin.internal
def send(ctx: Context, me: Player, result: Result, number: int) -> Reply:
    me.score -= number
    return ctx.call(ctx.objects.user("bob"), take, points=number)


@plugin.internal
def take(ctx: Context, me: Player, points: int) -> int:
    me.score += points
    return me.score


@plugin.method("game.add")
def add(ctx: Context, me: Player, number: int) -> None:
    me.score += number


@plugin.method("game.greedy")
def greedy(ctx: Context, me: Player) -> Reply:
    me.score += 1
    return ctx.background(square, number=1)


@plugin.method("game.loud")
def loud(ctx: Context, me: Player) -> Reply:
    ctx.tell(me, "game.thinking")
    return ctx.background(square, number=1)


@plugin.method("game.far")
def far(ctx: Context, me: Player, to: Ref[Player]) -> Reply:
    return ctx.call(to, wait)


@plugin.internal
def wait(ctx: Context, me: Player) -> Reply:
    return ctx.background(square, number=1)


@pytest.fixture
def world() -> TestWorld:
    runs.clear()
    return TestWorld([plugin])


def test_the_client_gets_what_the_function_returns(world: TestWorld) -> None:
    ann = world.login("ann")
    assert ann.call("game.square", number=4)["result"] == 16
    assert ann.call("game.square", number=101)["code"] == "game.large"
    assert ann.call("game.broken")["error"] == "plugin_error"
    assert "cannot be sent" in next(iter(world.incidents.values()))


def test_then_runs_once_whatever_crashes(world: TestWorld) -> None:
    bob = world.login("bob")
    ann = world.login("ann", apart_from=bob)
    steps = []
    for step in world.steps_of(lambda: ann.call("game.give", number=5)):
        assert (world.fields(ann)["score"], world.fields(bob)["score"]) == (-5, 5), step
        steps.append(step.name)
    assert steps[:2] == ["game.send", "game.take"], "waiting for the thread stores nothing"
    world.check()


@pytest.mark.parametrize("others", [0, 200], ids=["soon", "after many other requests"])
def test_a_request_whose_thread_was_lost_runs_again(world: TestWorld, others: int) -> None:
    """The worker crashes at another commit, while the request of ann waits."""
    ann = world.login("ann")
    waiting = world._cluster.background.pending
    world._cluster.background.pending = []
    ann.unanswered[999] = {"msg": "game.square", "id": 999, "number": 3}
    world._cluster.gateway.send(ann, RequestKind.CALL, 1000, ann.unanswered[999], "game.square")
    world._cluster.background.pending = waiting
    for number in range(others):
        ann.call("game.add", number=number)
    assert runs == []
    world._cluster._crash(ann.group, [])
    world._cluster.settle()
    assert ann.replies.pop(999)["result"] == 9 and runs == [3]


@pytest.mark.parametrize("method", ["greedy", "loud"])
def test_what_would_happen_twice_is_refused(world: TestWorld, method: str) -> None:
    ann = world.login("ann")
    assert ann.call(f"game.{method}")["error"] == "plugin_error"
    assert "do the rest in `then`" in next(iter(world.incidents.values()))
    assert world.fields(ann)["score"] == 0 and runs == []


def test_a_called_method_can_wait(world: TestWorld) -> None:
    ann = world.login("ann")
    assert ann.call("game.far", to=ann)["result"] == 1
