"""Failed calls, the limits on them, and what operators can do. `test_rules` has the policies."""

from unittest.mock import Mock

import pytest

from connserver import sensitive
from connserver.admin.calls import abandon_discarded, abandon_job, list_parked_calls, retry_call
from connserver.errors import ClusterError, NotFound
from connserver.protocol.records import replace
from partition.kernel.calls import Continuation
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.kernel.waiting import backlog
from tests.support.operator import operator
from tests.unit.partition.features.transactions.market import login_in
from tests.unit.partition.kernel.waiting.failing_game import (
    FAULTS,
    LONG_NOTE,
    RUNS,
    Player,
    consume,
    consume_result,
    do_nothing,
    earn,
    plan,
    running_game,
    tax,
    thank,
    think,
)


@pytest.fixture
def game():
    yield from running_game()


# --- calls ---


@pytest.mark.parametrize("borrows", [False, True])
def test_a_call_can_tolerate_a_missing_target(game, borrows):
    def call_nobody(ctx, me):
        nobody = ctx.objects.user("nobody")
        if borrows:
            return ctx.call(nobody, tax, missing_ok=True, payer=game.bob.oid)
        return ctx.call(nobody, earn, missing_ok=True)

    game.do(call_nobody)
    awaited_reply = game.start(call_nobody)
    assert awaited_reply()["status"] == 0
    assert not game.world.incidents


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
    ids=["call", "timer", "then", "then of a thread"],
)
def test_a_failed_attempt_cannot_change_the_arguments_of_the_next(game, start):
    FAULTS["consume"] = KeyError
    game.do(start)
    assert game.gold_after(1) == 0
    assert game.parked
    game.deploy_fix()
    assert game.gold_after(1) == 4


def test_endless_loops_are_retried_once_a_second_and_delay_no_other_method(game):
    FAULTS["earn"] = FAULTS["tax"] = HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(me, earn) for _ in range(50)])
    game.do(lambda ctx, me: ctx.call(game.ann.oid, tax, payer=me), game.bob)
    del FAULTS["tax"]
    assert game.gold_after(1) == 1, "the retry of `tax` has not waited for `earn`"
    game.world.advance(9)
    assert RUNS["earn"] <= 5 + 10, "five attempts of the first call, and then one in each second"
    FAULTS.clear()
    assert [row.waiting for row in game.parked] == [49]
    game.deploy_fix()
    assert game.gold_after(1) == 1 + 50


def test_a_player_with_a_backlog_is_refused_and_loses_nothing(game):
    def flood(ctx, me):
        ctx.call(me, earn, note=LONG_NOTE)

    FAULTS["earn"] = KeyError
    codes = [game.do(flood).get("code") for _ in range(8)]
    assert codes == [None] * 6 + ["backlog"] * 2
    eve = login_in(game.world, 0, "eve")
    assert game.do(flood, eve)["status"] == 0, "other players are not refused"
    assert game.do(lambda ctx, me: ctx.call(me, do_nothing))["status"] == 0, "nor are other methods"
    game.deploy_fix()
    assert game.gold_after(1) == 6
    assert game.do(flood)["status"] == 0


def test_a_backlog_refuses_neither_a_join_nor_another_failing_method(game):
    FAULTS["earn"] = FAULTS["tax"] = KeyError
    for number in range(20):
        game.ann.call("room.leave", room=game.ann.join(f"inn:{number}"))
    for _ in range(2):
        assert game.do(lambda ctx, me: ctx.call(me, tax, payer=game.bob.oid))["status"] == 0
    game.deploy_fix()
    assert game.gold_after(1) == 20 + 2


def test_one_method_does_not_use_up_the_allowance_of_another(game, monkeypatch):
    monkeypatch.setattr(backlog, "PARKED_BYTES_PER_USER", 5_000)
    eve = login_in(game.world, 0, "eve")
    FAULTS["earn"] = KeyError
    FAULTS["tax"] = HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(eve.oid, earn) for _ in range(20)])
    game.do(lambda ctx, me: ctx.call(me, tax, payer=game.bob.oid))
    del FAULTS["tax"]
    assert game.gold_after(1) == 1
    assert 1 + game.parked[0].waiting + len(game.world.discarded) == 20


@pytest.mark.parametrize(("client_waits", "runs"), [(True, 2), (False, 5)])
def test_a_call_that_computes_too_long_is_retried_once_while_a_client_waits(game, client_waits, runs):
    def call_bob(ctx, me):
        reply = ctx.call(game.bob.oid, earn, then=thank)
        return reply if client_waits else None

    FAULTS["earn"] = HandlerTimeout(was_cpu_bound=True)
    game.start(call_bob)
    assert game.gold_after(10) == 10, "`thank` has received the error"
    assert RUNS["earn"] == runs


def test_a_backlog_in_another_group_refuses_the_player_too(game):
    def flood(ctx, me):
        ctx.call(game.ann.oid, earn, note=LONG_NOTE)

    FAULTS["earn"] = KeyError
    codes = [game.do(flood, game.bob).get("code") for _ in range(9)]
    assert codes == [None] * 7 + ["backlog"] * 2, "the seventh failure tells Bob's group"
    game.deploy_fix()
    assert game.gold_after(1) == 7
    assert game.do(flood, game.bob)["status"] == 0


def test_one_players_timeouts_do_not_put_off_the_calls_of_another(game):
    FAULTS["earn"] = HandlerTimeout
    game.do(lambda ctx, me: [ctx.call(me, earn) for _ in range(50)])
    FAULTS.clear()
    game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, gold=100), game.bob)
    assert game.world.fields(game.ann)["gold"] == 100
    assert game.gold_after(1) == 100 + 50


def test_a_flood_from_another_group_is_bounded_and_spares_other_players(game, monkeypatch):
    monkeypatch.setattr(backlog, "PARKED_BYTES", 100_000)
    FAULTS["earn"] = KeyError
    for _ in range(5):
        game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, note=LONG_NOTE), game.bob)
    game.do(lambda ctx, me: ctx.call(me, earn, gold=100))
    assert len(game.incidents_with("too much work")) == 3, "only two of Bob's five calls are kept"
    game.deploy_fix()
    assert game.gold_after(1) == 100 + 2


@pytest.mark.parametrize(("is_abandoned", "gold"), [(False, 1), (True, 0)])
def test_an_erasure_waits_for_the_users_parked_calls_in_other_groups(game, is_abandoned, gold):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, note="private"), game.bob)
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    game.world.restart(1)
    game.world.advance(2)
    (erasure,) = game.groups[1].session_services.erasures.describe("")
    assert "game.earn has failed" in erasure.problem
    assert len(game.world.all(Player)) == 2
    if is_abandoned:
        abandon_job(operator(game.world), game.parked[0].call)
    else:
        game.deploy_fix()
    assert game.gold_after(5) == gold
    assert len(game.world.all(Player)) == 1


def test_an_erasure_does_not_wait_for_work_on_the_user_object(game):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: ctx.call(me, earn), game.bob)
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    assert not game.parked
    assert len(game.world.all(Player)) == 1


def test_parked_work_does_not_borrow_the_successor_of_an_erased_user(game):
    FAULTS["tax"] = KeyError
    game.do(lambda ctx, me: ctx.call(me, tax, payer=game.bob.oid))
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    assert login_in(game.world, 1, "bob").oid == game.bob.oid
    game.deploy_fix()
    assert game.gold_after(1) == 0


# --- operators ---

WORK = {
    "timer": lambda ctx, me: ctx.timer("t").set(earn, after_s=0, gold=10),
    "call": lambda ctx, me: ctx.call(me, earn, gold=10),
    "then": lambda ctx, me: ctx.call(me, do_nothing, then=thank),
    "then of a thread": lambda ctx, me: ctx.background(think, then=thank),
}
"""Scripts whose work earns 10 gold. A name begins with the kind under which that work is listed."""


@pytest.mark.parametrize("kind", WORK)
@pytest.mark.parametrize(("command", "gold"), [(retry_call, 10), (abandon_job, 0)])
def test_an_operator_retries_or_abandons_parked_work(game, kind, command, gold):
    FAULTS["earn"] = FAULTS["thank"] = KeyError
    game.do(WORK[kind])
    game.world.advance(1)
    (row,) = game.parked
    assert (row.kind, row.object) == (kind.split()[0], game.ann.oid)
    assert row.incident in game.world.incidents
    with pytest.raises(ClusterError, match="failed again"):
        retry_call(operator(game.world), row.call)
    FAULTS.clear()
    command(operator(game.world), row.call)
    assert game.gold_after(0.1) == gold
    game.world.restart(1)
    assert game.gold_after(1) == gold
    assert not game.parked


def test_a_parked_then_of_a_thread_outlasts_a_restart(game):
    FAULTS["thank"] = KeyError
    game.do(WORK["then of a thread"])
    game.world.restart(1)
    assert (len(game.parked), game.world.discarded) == (1, [])


def test_what_an_earlier_release_has_parked_waits_for_the_operator(game):
    FAULTS["thank"] = KeyError
    game.do(WORK["then"])
    objects = game.groups[0].system_objects
    ((oid, record),) = objects.all(Continuation)
    objects.put(oid, replace(record, parked=replace(record.parked, failure=None)))
    game.world.advance(1)
    game.world.restart(1)
    game.deploy_fix()
    assert game.gold_after(1) == 0
    retry_call(operator(game.world), game.parked[0].call)
    assert game.gold_after(1) == 10


# --- discarded work ---


def test_discarded_work_stays_listed_until_an_operator_removes_it(game):
    FAULTS["earn"] = KeyError
    game.do(lambda ctx, me: ctx.call(game.bob.oid, earn, gold=7, note="private", item="axe"))
    game.do(lambda ctx, me: ctx.erase_user(me), game.bob)
    game.world.restart(1)
    game.deploy_fix()
    admin = operator(game.world)
    (row,) = list_parked_calls(admin).discarded
    assert row.user == game.ann.user
    assert row.object == game.bob.oid
    assert row.arguments == "gold=7, note=(hidden), item=axe"
    assert not game.parked
    assert game.groups[1].executor.unresolved == 1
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
    for client in [game.bob] + [game.ann] * 5:
        # A failed call with a sensitive argument is discarded at once.
        game.do(lambda ctx, me: ctx.call(game.ann.oid, earn, gold=sensitive(1234)), client)
    rows = game.world.discarded
    assert [row.user for row in rows] == [game.bob.user, game.ann.user, game.ann.user]
    assert [row.arguments for row in rows] == ["", "", ""]
    assert abandon_discarded(operator(game.world), progress=Mock()).abandoned == 3
    assert not game.world.discarded
