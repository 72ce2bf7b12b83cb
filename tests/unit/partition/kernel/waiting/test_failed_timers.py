"""Timers that repeat, fail or borrow."""

import heapq
from unittest.mock import patch

import pytest

from connserver import Context, Object, Plugin, Refused
from connserver.admin.calls import abandon_job
from connserver.testing import TestWorld
from partition.kernel.crash_guard import NoCrashGuard
from partition.kernel.handlers.deadline import HandlerTimeout
from tests.support.operator import operator
from tests.unit.partition.features.transactions.market import login_in
from tests.unit.partition.kernel.waiting.failing_game import (
    FAULTS,
    RUNS,
    earn,
    earn_and_cancel,
    earn_options,
    plugin,
    running_game,
    tax,
)


@pytest.fixture
def game():
    yield from running_game()


def test_a_backlog_of_timers_drains_in_linear_time(game):
    game.do(lambda ctx, me: [ctx.timer(f"t{n}").set(earn, after_s=1) for n in range(200)])
    group = game.groups[0]
    group.set_time(game.world.now + 2)
    with patch.object(heapq, "heappop", wraps=heapq.heappop) as pop:
        for _ in range(200):
            group.timer_runs.run(NoCrashGuard(), has_time_left=lambda: False)  # one timer in each slice
    assert pop.call_count == 200
    assert game.gold_after(2) == 200


def test_a_burst_of_failing_timers_makes_way_for_other_timers(game):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: [ctx.timer(f"t{n}").set(earn, after_s=1) for n in range(200)])
    eve = login_in(game.world, 0, "eve")
    game.do(lambda ctx, me: ctx.timer("t").set(earn_and_cancel, after_s=1.01), eve)
    game.set_timer(earn_and_cancel, after_s=1.01)
    game.world.advance(1.1)
    assert game.world.fields(eve)["gold"] == 1
    assert RUNS["earn"] <= 30, "the circuit breaker puts the others off"
    assert game.gold_after(2) == 1
    assert len(game.parked) == 200


def test_a_repeating_timer_keeps_its_rhythm_and_skips_missed_runs(game):
    game.set_timer(earn, every_s=10)
    assert game.gold_after(9) == 0
    assert game.gold_after(12) == 2
    game.world.restart(104)  # from 21 s to 125 s
    assert game.gold_after(4) == 3, "one run stands for the ten that it has missed"
    assert game.gold_after(2) == 4, "the next one is at 130 s"


def test_a_repeating_timer_outlasts_a_refusal_and_an_exception(game):
    game.set_timer(earn, every_s=100, after_s=1)
    FAULTS["earn"] = Refused("no")
    assert game.gold_after(2) == 0
    assert not game.parked
    FAULTS["earn"] = KeyError
    assert game.gold_after(100) == 0
    assert [row.kind for row in game.parked] == ["timer"]
    FAULTS.clear()
    assert game.gold_after(200) == 2
    assert not game.parked


@pytest.mark.parametrize("is_restart", [False, True])
def test_a_parked_repeating_timer_keeps_its_rhythm(game, is_restart):
    FAULTS["earn"] = KeyError
    game.set_timer(earn, every_s=100)
    game.world.advance(195)
    if is_restart:
        game.world.restart(0)
    else:
        game.world.use([plugin])
    game.world.advance(1)  # either gives it an attempt, which fails too
    FAULTS.clear()
    assert game.gold_after(3) == 0
    assert game.gold_after(2) == 1, "it runs at 200 s"
    assert game.gold_after(98) == 1
    assert game.gold_after(2) == 2, "and at 300 s"


def test_a_repeating_timer_returns_from_a_clock_that_was_ahead(game):
    game.set_timer(earn, every_s=100)
    # This one was set for a distant time on purpose, and must stay there.
    game.do(lambda ctx, me: ctx.timer("far").set(earn, every_s=100, after_s=2e6, gold=1000))
    game.world.restart(1e6)
    assert game.gold_after(10) == 1
    game.world.restart(-1e6)  # back to 10 s
    assert game.gold_after(89) == 1
    assert game.gold_after(2) == 2
    assert game.gold_after(100) == 3


def test_a_small_correction_of_the_clock_repeats_no_run(game):
    game.set_timer(earn, every_s=100)
    game.world.advance(101)
    game.world.restart(-50)
    assert game.gold_after(148) == 1, "the clock has passed 100 s again"
    assert game.gold_after(2) == 2


def test_a_repeating_timer_can_cancel_itself(game):
    game.set_timer(earn_and_cancel, every_s=1)
    assert game.gold_after(5) == 1


@pytest.mark.parametrize("every_s", [0, -1, float("inf"), float("nan")])
def test_a_period_is_checked(game, every_s):
    reply = game.set_timer(earn, every_s=every_s)
    assert "every_s must be" in game.world.incidents[reply["incident"]]


def test_new_options_remain_arguments_of_methods_that_declare_them(game):
    game.set_timer(earn_options, after_s=1, every_s=2)
    game.do(lambda ctx, me: ctx.call(me, earn_options, missing_ok=5))
    assert game.gold_after(10) == 7


@pytest.mark.parametrize(
    ("change", "gold"),
    [
        pytest.param(lambda ctx, me: ctx.timer("t").cancel(), 0, id="cancelled"),
        pytest.param(lambda ctx, me: ctx.timer("t").set(earn, after_s=5, gold=7), 7, id="replaced"),
    ],
)
@pytest.mark.parametrize("fault", [KeyError, HandlerTimeout])
def test_a_failed_timer_can_be_cancelled_or_replaced(game, fault, change, gold):
    FAULTS["earn"] = fault
    game.set_timer(earn, after_s=1)
    game.world.advance(1.1)
    game.do_in_call(change)
    assert RUNS["earn"] == 1
    assert not game.parked
    game.deploy_fix()
    assert game.gold_after(10) == gold


def test_a_timer_can_be_cancelled_while_it_borrows(game):
    game.set_timer(tax, after_s=1, payer=game.bob.oid)
    with game.world.hold(1):
        game.world.advance(1.1)
        game.do_in_call(lambda ctx, me: ctx.timer("t").cancel())
    assert game.gold_after(5) == 0


@pytest.mark.parametrize("when", [{"after_s": 1}, {"every_s": 1}])
def test_a_timer_that_borrows_a_missing_object_ends_with_an_incident(game, when):
    game.do(lambda ctx, me: ctx.timer("t").set(tax, **when, payer=ctx.objects.user("nobody")))
    game.world.advance(2)
    game.world.restart(1)
    game.world.advance(2)
    (incident,) = game.world.incidents.values()
    assert "there is no player" in incident


def test_abandoning_a_repeating_timer_skips_one_run(game):
    FAULTS["earn"] = KeyError
    game.set_timer(earn, every_s=10)
    game.world.advance(11)
    abandon_job(operator(game.world), game.parked[0].call)
    game.deploy_fix()
    assert game.gold_after(8) == 0
    assert game.gold_after(2) == 1, "it runs at 20 s"


@pytest.mark.parametrize("is_timer", [False, True])
def test_work_that_borrows_the_wrong_kind_is_parked(is_timer):
    def version(has_typo):
        bank = Plugin("bank", "1")

        @bank.kind("player")
        class Customer(Object):
            gold: int = 0

        @bank.kind("guild")
        class Guild(Object):
            pass

        recipient_kind = Guild if has_typo else Customer

        @bank.internal
        def pay(ctx: Context, me: Customer, to: recipient_kind) -> None:
            to.gold += 1

        @bank.method("bank.start")
        def start(ctx: Context, me: Customer, to: str) -> None:
            if is_timer:
                ctx.timer("t").set(pay, after_s=0, to=to)
            else:
                ctx.call(me, pay, to=to)

        return [bank]

    world = TestWorld(version(has_typo=True), 2)
    ann, bob = login_in(world, 0, "ann"), login_in(world, 1, "bob")
    ann.call("bank.start", to=bob.oid)
    world.advance(1)
    (row,) = world.parked
    assert row.borrows
    assert row.object_name == ann.user
    world.use(version(has_typo=False), allow_harm=True)  # the check cannot tell the kind behind an ID
    world.advance(1)
    assert world.fields(bob)["gold"] == 1
    assert not world.parked
