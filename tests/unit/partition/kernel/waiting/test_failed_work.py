"""The life of timers and failed work: repeats, limits, operators and costs. `test_rules` has the policies."""

import heapq
from collections import Counter
from typing import Any, Literal
from unittest.mock import Mock, patch

import pytest

from connserver import Context, Member, Object, Plugin, Refused, Reply, Result, RoomObject, sensitive
from connserver.admin.calls import abandon_discarded, abandon_job, list_parked_calls, retry_call
from connserver.errors import ClusterError, NotFound
from connserver.protocol.records import replace
from connserver.testing import TestWorld
from partition.kernel.calls import Continuation
from partition.kernel.crash_guard import NoCrashGuard
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.kernel.turn import TurnBuilder
from partition.kernel.waiting import backlog
from partition.kernel.waiting.postponed import Postponed
from partition.kernel.waiting.work import Repeat
from tests.support.assembled import assembled_world
from tests.support.operator import operator
from tests.unit.partition.features.transactions.market import login_in

plugin, SCRIPT, FAULTS, RUNS = Plugin("game", "1"), [], {}, Counter()


def attempt(name):
    RUNS[name] += 1
    if name in FAULTS:
        raise FAULTS[name]


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.method("game.run")
def run(ctx: Context, me: Player) -> Reply | None:
    return SCRIPT[-1](ctx, me)


@plugin.internal
def earn(ctx: Context, me: Player, gold: int = 1, note: str = "", item: Literal["axe", ""] = "") -> None:
    me.gold += gold
    attempt("earn")


@plugin.internal
def tax(ctx: Context, me: Player, payer: Player) -> None:
    me.gold, payer.gold = me.gold + 1, payer.gold - 1
    attempt("tax")


@plugin.internal
def thank(ctx: Context, me: Player, result: Result) -> None:
    me.gold += 10
    attempt("thank")


@plugin.background
def think() -> dict[str, list[int]]:
    return {"move": [1, 2]}


@plugin.internal
def plan(ctx: Context, me: Player) -> dict[str, list[int]]:
    return {"move": [1, 2]}


@plugin.internal
def consume(ctx: Context, me: Player, typed: dict[str, list[int]], untyped: Any) -> None:
    me.gold += typed["move"].pop() + untyped["move"].pop()
    attempt("consume")


@plugin.internal
def consume_result(ctx: Context, me: Player, result: Result) -> None:
    me.gold += 2 * result.value["move"].pop()
    result.value["move"].append(object())
    attempt("consume")


@plugin.internal
def last_round(ctx: Context, me: Player) -> None:
    me.gold += 1
    ctx.timer("t").cancel()


@plugin.internal
def released(ctx: Context, me: Player, every_s: int = 0, missing_ok: int = 0) -> None:
    me.gold += every_s + missing_ok


@plugin.room("table", members=(1, 1), late=False)
class Table(RoomObject):
    seats: int = 0

    def on_join(self, ctx: Context, member: Member) -> None:
        self.seats += 1

    def on_leave(self, ctx: Context, member: Member) -> None:
        self.seats -= 1
        ctx.call(member.user, earn)
        attempt("on_leave")


@plugin.every(hz=1, kind=Table)
def serve(ctx: Context) -> None:
    attempt("serve")


@plugin.room("inn", members=(1, 2), late=True)
class Inn(RoomObject):
    def on_join(self, ctx: Context, member: Member) -> None:
        ctx.call(member.user, earn, note="x" * 50_000)


@plugin.room("match", members=(1, 2), late=True)
class Match(RoomObject):
    def on_join(self, ctx: Context, member: Member, payer: str) -> None:
        ctx.timer("prize").set(self.pay, after_s=1, winner=member.user, payer=payer)
        ctx.timer("bonus").set(self.pay, after_s=3, winner=member.user, payer=payer)

    def pay(self, ctx: Context, winner: Player, payer: Player) -> None:
        winner.gold += 1
        attempt("pay")

    def on_leave(self, ctx: Context, member: Member) -> None:
        attempt("on_leave")

    def on_end(self, ctx: Context) -> None:
        attempt("on_end")


CALLED = []


@plugin.internal
def run_called(ctx: Context, me: Player) -> None:
    CALLED[0](ctx, me)


class Game:
    def __init__(self):
        self.world = assembled_world([plugin], 2)
        self.ann, self.bob = login_in(self.world, 0, "ann"), login_in(self.world, 1, "bob")
        self.groups = self.world._cluster.groups

    def do(self, script, client=None):
        SCRIPT[:] = [lambda ctx, me: script(ctx, me) and None]
        return (client or self.ann).call("game.run")

    def do_in_call(self, script):
        """Run a script on Ann in a call that nothing awaits, which does not wait for her timers."""
        CALLED[:] = [script]
        self.do(lambda ctx, me: ctx.call(self.ann.oid, run_called), login_in(self.world, 0, "eve"))

    def set(self, callback, **options):
        return self.do(lambda ctx, me: ctx.timer("t").set(callback, **options))

    def gold_after(self, seconds):
        self.world.advance(seconds)
        return self.world.fields(self.ann)["gold"]

    def deploy(self):
        FAULTS.clear()
        self.world.use([plugin])

    @property
    def parked(self):
        return list_parked_calls(operator(self.world)).calls


@pytest.fixture
def game():
    FAULTS.clear()
    RUNS.clear()
    game = Game()
    yield game
    game.world.incidents.clear()
    game.world.check()


# --- timers ---


def test_a_backlog_of_timers_drains_in_linear_time(game):
    game.do(lambda ctx, me: [ctx.timer(f"t{n}").set(earn, after_s=1) for n in range(200)])
    group = game.groups[0]
    group.set_time(game.world.now + 2)
    with patch.object(heapq, "heappop", wraps=heapq.heappop) as pop:
        for _ in range(200):
            group.timer_runs.run(NoCrashGuard(), lambda: False)
    assert pop.call_count == game.gold_after(2) == 200


def test_a_burst_of_failing_timers_makes_way_for_other_timers(game):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: [ctx.timer(f"t{n}").set(earn, after_s=1) for n in range(200)])
    eve = login_in(game.world, 0, "eve")
    game.do(lambda ctx, me: ctx.timer("t").set(last_round, after_s=1.01), eve)
    game.set(last_round, after_s=1.01)
    game.world.advance(1.1)
    assert game.world.fields(eve)["gold"] == 1 and RUNS["earn"] <= 30
    assert game.gold_after(2) == 1
    assert len(game.parked) == 200


def test_a_repeating_timer_keeps_its_rhythm_and_skips_missed_runs(game):
    game.set(earn, every_s=10)
    assert [game.gold_after(9), game.gold_after(12)] == [0, 2]
    game.world.restart(104)
    assert [game.gold_after(4), game.gold_after(2)] == [3, 4]


def test_a_repeating_timer_outlasts_a_refusal_and_an_exception(game):
    game.set(earn, every_s=100, after_s=1)
    FAULTS["earn"] = Refused("no")
    assert game.gold_after(2) == 0 and not game.parked
    FAULTS["earn"] = KeyError
    assert game.gold_after(100) == 0 and [row.kind for row in game.parked] == ["timer"]
    FAULTS.clear()
    assert game.gold_after(200) == 2 and not game.parked


@pytest.mark.parametrize("is_restart", [False, True])
def test_a_parked_repeating_timer_keeps_its_rhythm(game, is_restart):
    FAULTS["earn"] = KeyError
    game.set(earn, every_s=100)
    game.world.advance(195)
    game.world.restart(0) if is_restart else game.world.use([plugin])
    game.world.advance(1)
    FAULTS.clear()
    assert [game.gold_after(seconds) for seconds in (3, 2, 98, 2)] == [0, 1, 1, 2]


def test_a_repeating_timer_returns_from_a_clock_that_was_ahead(game):
    game.set(earn, every_s=100)
    game.do(lambda ctx, me: ctx.timer("far").set(earn, every_s=100, after_s=2e6, gold=1000))
    game.world.restart(1e6)
    assert game.gold_after(10) == 1
    game.world.restart(-1e6)
    assert [game.gold_after(seconds) for seconds in (89, 2, 100)] == [1, 2, 3]


def test_a_small_correction_of_the_clock_repeats_no_run(game):
    game.set(earn, every_s=100)
    game.world.advance(101)
    game.world.restart(-50)
    assert [game.gold_after(148), game.gold_after(2)] == [1, 2]


def test_a_repeating_timer_can_cancel_itself(game):
    game.set(last_round, every_s=1)
    assert game.gold_after(5) == 1


@pytest.mark.parametrize("every_s", [0, -1, float("inf"), float("nan")])
def test_a_period_is_checked(game, every_s):
    assert "every_s must be" in game.world.incidents[game.set(earn, every_s=every_s)["incident"]]


def test_new_options_remain_arguments_of_methods_that_declare_them(game):
    game.set(released, after_s=1, every_s=2)
    game.do(lambda ctx, me: ctx.call(me, released, missing_ok=5))
    assert game.gold_after(10) == 7


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("fault", [KeyError, HandlerTimeout])
def test_a_failed_timer_can_be_cancelled_or_replaced(game, fault, is_replaced):
    FAULTS["earn"] = fault
    game.set(earn, after_s=1)
    game.world.advance(1.1)
    game.do_in_call(
        lambda ctx, me: (
            ctx.timer("t").set(earn, after_s=5, gold=7) if is_replaced else ctx.timer("t").cancel()
        )
    )
    assert RUNS["earn"] == 1 and not game.parked
    game.deploy()
    assert game.gold_after(10) == 7 * is_replaced


def test_a_timer_can_be_cancelled_while_it_borrows(game):
    game.set(tax, after_s=1, payer=game.bob.oid)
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
    assert ["there is no player" in text for text in game.world.incidents.values()] == [True]


def test_abandoning_a_repeating_timer_skips_one_run(game):
    FAULTS["earn"] = KeyError
    game.set(earn, every_s=10)
    game.world.advance(11)
    abandon_job(operator(game.world), game.parked[0].call)
    game.deploy()
    assert [game.gold_after(8), game.gold_after(2)] == [0, 1]


@pytest.mark.parametrize("is_timer", [False, True])
def test_work_that_borrows_the_wrong_kind_is_parked(is_timer):
    def version(has_typo):
        bank = Plugin("bank", "1")
        user = bank.kind("player")(type("User", (Object,), {"__annotations__": {"gold": int}, "gold": 0}))
        guild = bank.kind("guild")(type("Guild", (Object,), {}))

        @bank.internal
        def pay(ctx: Context, me: user, to: guild if has_typo else user) -> None:
            to.gold += 1

        @bank.method("bank.start")
        def start(ctx: Context, me: user, to: str) -> None:
            ctx.timer("t").set(pay, after_s=0, to=to) if is_timer else ctx.call(me, pay, to=to)

        return [bank]

    world = TestWorld(version(has_typo=True), 2)
    ann, bob = login_in(world, 0, "ann"), login_in(world, 1, "bob")
    ann.call("bank.start", to=bob.oid)
    world.advance(1)
    assert [(row.borrows, row.object_name[:3]) for row in world.parked] == [(True, "ann")]
    world.use(version(has_typo=False), allow_harm=True)  # the check cannot tell the kind behind an ID
    world.advance(1)
    assert world.fields(bob)["gold"] == 1 and not world.parked


# --- calls ---


@pytest.mark.parametrize("borrows", [False, True])
def test_a_call_can_tolerate_a_missing_target(game, borrows):
    callee, arguments = (tax, {"payer": game.bob.oid}) if borrows else (earn, {})

    def call(ctx, me):
        return ctx.call(ctx.objects.user("nobody"), callee, missing_ok=True, **arguments)

    game.do(call)
    SCRIPT[:] = [call]
    assert game.ann.call("game.run")["status"] == 0 and not game.world.incidents


@pytest.mark.parametrize(
    "start",
    [
        lambda ctx, me: ctx.call(me, consume, typed={"move": [1, 2]}, untyped={"move": [1, 2]}),
        lambda ctx, me: ctx.timer("t").set(
            consume, after_s=0, typed={"move": [1, 2]}, untyped={"move": [1, 2]}
        ),
        lambda ctx, me: ctx.call(me, plan, then=consume_result),
        lambda ctx, me: ctx.background(think, then=consume_result),
    ],
)
def test_a_failed_attempt_cannot_change_the_arguments_of_the_next(game, start):
    FAULTS["consume"] = KeyError
    game.do(start)
    assert game.gold_after(1) == 0 and game.parked
    game.deploy()
    assert game.gold_after(1) == 4


def test_endless_loops_are_retried_once_a_second_and_delay_no_other_method(game):
    FAULTS["earn"] = FAULTS["tax"] = HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(me, earn) for _ in range(50)])
    game.do(lambda ctx, me: ctx.call(game.ann.oid, tax, payer=me), game.bob)
    del FAULTS["tax"]
    assert game.gold_after(1) == 1
    game.world.advance(9)
    assert RUNS["earn"] <= 5 + 10
    FAULTS.clear()
    assert (game.gold_after(3), len(game.parked)) == (50, 1)


def test_a_player_with_a_backlog_is_refused_and_loses_nothing(game):
    def flood(ctx, me):
        ctx.call(me, earn, note="x" * 50_000)

    FAULTS["earn"] = KeyError
    assert [game.do(flood).get("code") for _ in range(8)] == [None] * 6 + ["backlog"] * 2
    assert game.do(flood, login_in(game.world, 0, "eve"))["status"] == 0
    assert game.do(lambda ctx, me: ctx.call(me, released))["status"] == 0
    game.deploy()
    assert game.gold_after(1) == 6 and game.do(flood)["status"] == 0


def test_a_backlog_refuses_neither_a_join_nor_another_failing_method(game):
    FAULTS["earn"] = FAULTS["tax"] = KeyError
    for number in range(20):
        game.ann.call("room.leave", room=game.ann.join(f"inn:{number}"))
    for _ in range(2):
        assert game.do(lambda ctx, me: ctx.call(me, tax, payer=game.bob.oid))["status"] == 0
    game.deploy()
    assert game.gold_after(1) == 22


def test_one_method_does_not_use_up_the_allowance_of_another(game, monkeypatch):
    monkeypatch.setattr(backlog, "PARKED_BYTES_PER_USER", 5_000)
    FAULTS["earn"], FAULTS["tax"] = KeyError, HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(me, earn) for _ in range(20)])
    game.do(lambda ctx, me: ctx.call(me, tax, payer=game.bob.oid))
    del FAULTS["tax"]
    assert game.gold_after(1) == 1 and len(game.parked) + len(game.world.discarded) == 20


@pytest.mark.parametrize(("is_returned", "runs"), [(True, 2), (False, 5)])
def test_a_call_that_computes_too_long_is_retried_once_while_a_client_waits(game, is_returned, runs):
    FAULTS["earn"] = HandlerTimeout(was_cpu_bound=True)
    SCRIPT[:] = [lambda ctx, me: (None, ctx.call(game.bob.oid, earn, then=thank))[is_returned]]
    game.ann.start("game.run")
    assert (game.gold_after(10), RUNS["earn"]) == (10, runs)


def test_a_backlog_in_another_group_refuses_the_player_too(game):
    def flood(ctx, me):
        ctx.call(game.ann.oid, earn, note="x" * 50_000)

    FAULTS["earn"] = KeyError
    assert [game.do(flood, game.bob).get("code") for _ in range(9)] == [None] * 7 + ["backlog"] * 2
    game.deploy()
    assert game.gold_after(1) == 7 and game.do(flood, game.bob)["status"] == 0


def test_one_players_timeouts_do_not_put_off_the_calls_of_another(game):
    FAULTS["earn"] = HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(me, earn) for _ in range(50)])
    FAULTS.clear()
    game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, gold=100), game.bob)
    assert [game.world.fields(game.ann)["gold"], game.gold_after(1)] == [100, 150]


def test_a_flood_from_another_group_is_bounded_and_spares_other_players(game, monkeypatch):
    monkeypatch.setattr(backlog, "PARKED_BYTES", 100_000)
    FAULTS["earn"] = KeyError
    for _ in range(5):
        game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, note="x" * 50_000), game.bob)
    game.do(lambda ctx, me: ctx.call(me, earn, gold=100))
    assert sum("too much work" in text for text in game.world.incidents.values()) == 3
    game.deploy()
    assert game.gold_after(1) == 102


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_an_erasure_waits_for_the_users_parked_calls_in_other_groups(game, is_abandoned):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, note="private"), game.bob)
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    game.world.restart(1)
    game.world.advance(2)
    (erasure,) = game.world._cluster.groups[1].session_services.erasures.describe("")
    assert "game.earn has failed" in erasure.problem and len(game.world.all(Player)) == 2
    abandon_job(operator(game.world), game.parked[0].call) if is_abandoned else game.deploy()
    assert game.gold_after(5) == (not is_abandoned) and len(game.world.all(Player)) == 1


def test_an_erasure_does_not_wait_for_work_on_the_user_object(game):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: ctx.call(me, earn), game.bob)
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    assert not game.parked and len(game.world.all(Player)) == 1


def test_parked_work_does_not_borrow_the_successor_of_an_erased_user(game):
    FAULTS["tax"] = KeyError
    game.do(lambda ctx, me: ctx.call(me, tax, payer=game.bob.oid))
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    assert login_in(game.world, 1, "bob").oid == game.bob.oid
    game.deploy()
    assert game.gold_after(1) == 0


# --- operators ---

WORK = {
    "timer": lambda ctx, me: ctx.timer("t").set(earn, after_s=0, gold=10),
    "call": lambda ctx, me: ctx.call(me, earn, gold=10),
    "then": lambda ctx, me: ctx.call(me, released, then=thank),
    "then of a thread": lambda ctx, me: ctx.background(think, then=thank),
}


@pytest.mark.parametrize("kind", WORK)
@pytest.mark.parametrize(("command", "gold"), [(retry_call, 10), (abandon_job, 0)])
def test_an_operator_retries_or_abandons_parked_work(game, kind, command, gold):
    FAULTS["earn"] = FAULTS["thank"] = KeyError
    game.do(WORK[kind])
    game.world.advance(1)
    (row,) = game.parked
    assert (row.kind, row.object) == (kind.split()[0], game.ann.oid) and row.incident in game.world.incidents
    with pytest.raises(ClusterError, match="failed again"):
        retry_call(operator(game.world), row.call)
    FAULTS.clear()
    command(operator(game.world), row.call)
    assert game.gold_after(0.1) == gold
    game.world.restart(1)
    assert game.gold_after(1) == gold and not game.parked


def test_the_loss_of_a_parked_then_in_memory_is_reported(game):
    FAULTS["thank"] = KeyError
    game.do(WORK["then of a thread"])
    game.world.restart(1)
    assert any("is lost" in text for text in game.world.incidents.values())
    assert len(game.world.discarded) == 1


def test_what_an_earlier_release_has_parked_waits_for_the_operator(game):
    FAULTS["thank"] = KeyError
    game.do(WORK["then"])
    objects = game.groups[0].system_objects
    ((oid, record),) = objects.all(Continuation)
    objects.put(oid, replace(record, parked=replace(record.parked, failure=None)))
    game.world.advance(1)
    game.world.restart(1)
    game.deploy()
    assert game.gold_after(1) == 0
    retry_call(operator(game.world), game.parked[0].call)
    assert game.gold_after(1) == 10


# --- discarded work ---


def test_discarded_work_stays_listed_until_an_operator_removes_it(game):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: ctx.call(game.bob.oid, earn, gold=7, note="private", item="axe"))
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    game.world.restart(1)
    game.deploy()
    admin = operator(game.world)
    (row,) = list_parked_calls(admin).discarded
    assert (row.user[:3], row.object, row.arguments) == (
        "ann",
        game.bob.oid,
        "gold=7, note=(hidden), item=axe",
    )
    assert not game.parked and game.world._cluster.groups[1].executor.unresolved == 1
    with pytest.raises(NotFound, match="compensate"):
        retry_call(admin, row.call)
    game.do(lambda ctx, me: ctx.erase_user(me))
    assert [each.user for each in game.world.discarded] == [""]
    abandon_job(admin, row.call)
    game.world.restart(1)
    assert not game.world.discarded


def test_a_call_that_was_queued_when_its_object_was_deleted_is_listed(game):
    FAULTS["earn"] = HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(game.bob.oid, earn, gold=gold) for gold in (1, 2)])
    game.do(lambda ctx, me: ctx.objects.delete(me), game.bob)
    game.world.advance(1)
    assert [row.arguments for row in game.world.discarded] == ["gold=1", "gold=2"]


def test_the_list_is_bounded_at_the_expense_of_whoever_floods_it(game, monkeypatch):
    monkeypatch.setattr("partition.kernel.waiting.discarded.DISCARDED_PER_METHOD", 3)
    FAULTS["earn"] = KeyError
    for client in (game.bob, *[game.ann] * 5):
        game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, gold=sensitive(1234)), client)
    assert [(row.user[:3], row.arguments) for row in game.world.discarded] == [
        ("bob", ""),
        *[("ann", "")] * 2,
    ]
    assert (
        abandon_discarded(operator(game.world), progress=Mock()).abandoned == 3 and not game.world.discarded
    )


# --- rooms ---


@pytest.mark.parametrize("is_fixed", [False, True])
def test_a_failed_on_leave_never_runs_after_its_member_is_back(game, is_fixed):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    if is_fixed:
        FAULTS.clear()
    game.ann.join("table:1")
    assert game.gold_after(0.1) == is_fixed
    game.deploy()
    assert game.gold_after(1) == is_fixed and not game.parked
    assert [row.method for row in game.world.discarded] == ["table.on_leave"] * (not is_fixed)


def test_a_parked_hook_does_not_block_the_name_of_its_room(game):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    game.bob.join("table:1")
    assert [table["seats"] for table in game.world.all(Table).values()] == [1]
    assert any("needs the name" in text for text in game.world.incidents.values())


def test_a_parked_hook_keeps_no_task_of_the_plugin_running(game):
    FAULTS["on_leave"] = KeyError
    room = game.ann.join("table:1")
    game.world.advance(3)
    game.ann.call("room.leave", room=room)
    served = RUNS["serve"]
    game.world.advance(3)
    assert RUNS["serve"] == served > 0 and game.parked


def leave_failed_match(game):
    FAULTS["pay"] = KeyError
    room = game.ann.join("match:1", payer=game.bob.oid)
    game.world.advance(1.1)
    game.ann.call("room.leave", room=room)


def test_a_room_outlasts_its_failed_timer_but_no_other(game):
    leave_failed_match(game)
    game.world.restart(1)
    assert (game.gold_after(5), len(game.parked), RUNS["on_end"]) == (0, 1, 0)
    game.deploy()
    assert (game.gold_after(5), RUNS["on_end"]) == (1, 1) and not game.world.all(Match)


def test_a_room_outlasts_a_timer_that_is_borrowing(game):
    room = game.ann.join("match:1", payer=game.bob.oid)
    (home,) = [group for group in game.groups if group.rooms.get(room)]
    with game.world.hold(1 - home.group):
        game.world.advance(1.1)
        home.close_room(room, game.world.now)
        game.world.advance(3)
    assert game.gold_after(3) == 1 and not game.world.all(Match)


@pytest.mark.parametrize(("is_closed", "gold"), [(False, 1), (True, 0)])
def test_a_room_that_is_left_outlasts_a_timer_behind_a_backlog(game, is_closed, gold):
    room = game.ann.join("match:1", payer=game.bob.oid)
    with patch("partition.kernel.timers.Timers.next_due", float("inf")):
        game.world.advance(2)
        game.do(lambda ctx, me: ctx.room(room).close()) if is_closed else game.ann.call(
            "room.leave", room=room
        )
    assert game.gold_after(5) == gold and not game.world.all(Match)


def test_matchmaking_avoids_a_room_that_only_awaits_its_parked_hook(game):
    FAULTS["on_leave"] = KeyError
    room = game.ann.join("match", payer=game.bob.oid)
    game.ann.call("room.leave", room=room)
    assert game.bob.join("match", payer=game.ann.oid) != room


def test_a_parked_timer_does_not_block_the_name_of_its_room(game):
    leave_failed_match(game)
    game.bob.join("match:1", payer=game.ann.oid)
    assert RUNS["on_end"] == 1 and any("needs the name" in text for text in game.world.incidents.values())


def test_only_so_many_rooms_wait(game, monkeypatch):
    monkeypatch.setattr("partition.features.rooms.overdue_work.UNFINISHED_ROOMS", 0)
    leave_failed_match(game)
    assert RUNS["on_end"] == 1 and any("was deleted" in text for text in game.world.incidents.values())


def test_closing_a_room_discards_its_parked_timer(game):
    FAULTS["pay"] = KeyError
    room = game.ann.join("match:1", payer=game.bob.oid)
    game.world.advance(1.1)
    game.do(lambda ctx, me: ctx.room(room).close())
    assert RUNS["on_end"] == 1 and any("was closed" in text for text in game.world.incidents.values())


# --- postponed work ---


def test_postponed_work_costs_one_attempt_per_round_and_keeps_its_order():
    turn, attempts, done = TurnBuilder(), [], []
    postponed = Postponed(turn)

    def work(number):
        attempts.append(number)
        if turn.world_time < 10:
            postponed.add("canary", Repeat(number, work, (number,)))
        else:
            done.append(number)

    for number in range(3000):
        work(number)
    while postponed.due <= 12:
        turn.world_time = max(turn.world_time, postponed.due)
        postponed.resume_next(NoCrashGuard())
    assert done == list(range(3000)) and len(attempts) == 2 * 3000 + 19
