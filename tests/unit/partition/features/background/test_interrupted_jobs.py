"""A crash loses a job that is not durable, but its `then` still runs, or is listed."""

from __future__ import annotations

import pytest

from connserver import Context, Object, Plugin, Refused, Reply, Result, sensitive
from connserver.admin.calls import retry_call
from partition.testing import TestWorld
from tests.support.operator import operator

plugin = Plugin("game", "1.0")
QUESTION = "will it rain"
TOKEN = "a secret token"


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 100
    answers: list[str] = []


@plugin.background
def consult(question: str, **others: object) -> str:
    if question == "why":
        raise Refused("no_answer")
    return "yes"


@plugin.method("oracle.wonder")
def wonder(ctx: Context, me: Player, is_free: bool) -> None:
    ctx.background(consult, question="why", refusal_ok=is_free)


@plugin.method("oracle.ask")
def ask(ctx: Context, me: Player, item: str) -> None:
    me.gold -= 50
    ctx.background(consult, then=answered, question=QUESTION, item=item, token=sensitive(TOKEN))


@plugin.internal
def answered(ctx: Context, me: Player, result: Result, item: str) -> None:
    me.answers.append(f"{item}: {result.value if result.ok else result.code}")
    if not result.ok:
        me.gold += 50


@plugin.method("oracle.whisper")
def whisper(ctx: Context, me: Player) -> None:
    me.gold -= 50
    ctx.background(consult, then=answered, question=QUESTION, item=sensitive(TOKEN))


@plugin.method("oracle.await")
def pay_and_wait(ctx: Context, me: Player) -> Reply:
    me.gold -= 50
    return ctx.call(me, wait)


@plugin.internal
def wait(ctx: Context, me: Player) -> Reply:
    return ctx.background(consult, then=answered, question=QUESTION, item=TOKEN)


@pytest.fixture
def world():
    return TestWorld([plugin])


def test_a_then_runs_exactly_once_wherever_the_worker_crashes(world):
    ann, seen = world.login("ann"), set()
    for _ in world.steps_of(lambda: ann.call("oracle.ask", item="sword")):
        world.restart(1)
        seen.add((world.fields(ann)["gold"], *world.fields(ann)["answers"]))
        world.check()
    assert seen == {(50, "sword: yes"), (100, "sword: interrupted")}


@pytest.mark.parametrize("name", ["oracle.whisper", "oracle.await"])
def test_a_then_whose_arguments_cannot_be_stored_is_listed(world, name):
    ann, seen = world.login("ann"), set()
    for _ in world.steps_of(lambda: ann.call(name)):
        listed = [(each.method, each.user) for each in world.discarded]
        seen.add((*world.fields(ann)["answers"], *listed))
    assert seen == {(f"{TOKEN}: yes",), (("game.answered", "ann"),)}


def test_a_parked_then_does_not_refund_a_job_that_has_run(world):
    ann = world.login("ann")
    with world.faults(errors=1.0, only=["game.answered"]):
        ann.call("oracle.ask", item="sword")
        world.restart(1)
    world.use([plugin])
    world.advance(5)
    (row,) = world.parked
    assert world.fields(ann)["gold"] == 50 and "lost the result" in row.reason
    retry_call(operator(world), row.call)
    assert (world.fields(ann)["gold"], world.parked) == (100, [])


def test_a_parked_then_gets_its_result_once_it_is_fixed(world):
    ann = world.login("ann")
    with world.faults(errors=1.0, only=["game.answered"]):
        ann.call("oracle.ask", item="sword")
    world.restart(1)
    assert world.fields(ann)["answers"] == ["sword: yes"]
    world.check()


def test_only_the_arguments_of_the_then_are_stored(world, monkeypatch):
    ann, entries = world.login("ann"), []
    commit = world._cluster._commit
    monkeypatch.setattr(
        world._cluster, "_commit", lambda group, turn: (entries.append(turn.entry), commit(group, turn))
    )
    ann.call("oracle.ask", item="sword")
    assert "is_held" in repr(entries)
    assert QUESTION not in repr(entries) and TOKEN not in repr(entries)


def test_a_split_ends_a_job_once():
    world = TestWorld([plugin], groups=1)
    players = [world.login(f"player{number}") for number in range(8)]
    with world.hold():
        for player in players:
            player.start("oracle.ask", item="sword")
        world._cluster.split(0)
    assert all(len(world.fields(player)["answers"]) == 1 for player in players)
    world.check()


def test_a_refusal_that_nothing_awaits_is_listed_unless_it_is_expected(world):
    ann = world.login("ann")
    for is_free in (True, False):
        ann.call("oracle.wonder", is_free=is_free)
    (row,) = world.discarded
    assert (row.method, row.user) == ("game.consult", "ann") and "no_answer" in row.discarded
