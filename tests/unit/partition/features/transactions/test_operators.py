"""What operators see and can do while transactions wait."""

import pytest

from connserver.admin.recovery.loans import release_orphaned_loans
from connserver.cluster.admin_api.recovery import OrphanedLoan
from connserver.cluster.messages.nodes import WaitRecord
from connserver.errors import ClusterError, OutcomeUnknown, Retryable, StateChanged
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import format_oid, named_id
from partition.features.transactions.waits import describe_waits
from partition.loading.assembly import assemble
from partition.serving.commands.operator_requests import operate
from partition.serving.commands.waiting_commands import WaitingCommand
from tests.support.operator import operator
from tests.support.verdicts import verdict_of
from tests.unit.partition.features.transactions import market
from tests.unit.partition.features.transactions.market import check, lent, login_in, name_in, start


def command(world, verb, oid, **arguments):
    """Start a command, and return it with the list that receives its reply."""
    cluster, replies = world._cluster, []
    group, commit = cluster.groups[world.group_of(oid)], cluster._commit
    cluster._commit = lambda number, turn: replies.extend(turn.replies) or commit(number, turn)
    waiting = WaitingCommand(group, 1, lambda: operate(group, verb, {"oid": oid, **arguments}, world.now))
    waiting.run()
    cluster.settle()
    return waiting, replies


def collect(world, payer):
    name = name_in(world, 0, "vault")
    oid = format_oid(named_id("vault", name))
    return command(world, "worker.call", oid, method="market.collect", name=name, fields={"payer": payer.oid})


def gold(world, *players):
    return [world.fields(player)["gold"] for player in players]


def test_a_write_waits_even_if_it_matches_the_former_values():
    world, ann, bob = start()
    with lent(world, ann, bob):
        _, replies = command(world, "object.put", bob.oid, kind="player", fields={"gold": 10})
        assert not replies
    assert (replies[0].error, gold(world, bob)) == ("", [10])


def test_a_confirmed_write_is_compared_with_what_the_transaction_returns():
    world, ann, bob = start()
    with lent(world, ann, bob):
        _, replies = command(
            world, "object.put", bob.oid, kind="player", fields={"gold": 11}, based_on={"gold": 10}
        )
    assert (replies[0].code, gold(world, bob)) == (StateChanged.code, [9])


def test_a_deletion_waits():
    world, ann, bob = start()
    vault = bob.call("market.deposit", vault=name_in(world, bob.group, "vault"))["vault"]
    with lent(world, ann, vault):
        _, replies = command(world, "object.delete", vault)
    assert not replies[0].error and not world.all("vault")


def test_a_call_runs_ahead_of_a_flood():
    world, ann, bob = start()
    eve = login_in(world, bob.group, "eve")
    with world.hold():
        for _ in range(8):
            eve.call("market.deposit", vault=name_in(world, ann.group, "vault"), payer=bob, awaited=False)
        command(world, "worker.call", bob.oid, method="market.note", fields={"text": "operator"})
    assert (world.fields(bob)["log"], gold(world, bob)) == (["operator with 9"], [2])


def test_a_command_that_has_given_up_never_runs():
    world, ann, bob = start()
    with lent(world, ann, bob):
        waiting, replies = command(world, "object.put", bob.oid, kind="player", fields={"gold": 0})
        assert waiting.give_up().code == Retryable.code
    assert (replies, gold(world, bob)) == ([], [9])


@pytest.mark.parametrize("groups", [1, 2])
def test_a_borrowing_call_reports_its_result_or_refusal(groups):
    world, _, bob = start(groups)
    world.put(bob, gold=1)
    assert collect(world, bob)[1][0].result["gold"] == 1
    assert "poor" in collect(world, bob)[1][0].error
    check(world)


def test_a_borrowing_call_in_flight_has_an_unknown_outcome_and_the_next_fails():
    world, _, bob = start()
    with world.hold(bob.group):
        assert collect(world, bob)[0].give_up().code == OutcomeUnknown.code
        world.advance(STALLED_LOAN_S + 0.1)
        assert "not responding" in collect(world, bob)[1][0].error
    assert gold(world, bob) == [9]


def test_a_returned_transaction_that_nobody_awaits_outlasts_an_outage():
    world, ann, bob = start()
    group = world._cluster.groups[ann.group]
    group.outbox.unserved_s = {bob.group: 60.0}.get
    with world.hold(bob.group):
        ann.call("market.bill", vault=name_in(world, bob.group, "vault"))
        group.outbox.unserved_s = {}.get
    world.advance(1)
    assert gold(world, ann) == [9]


@pytest.mark.parametrize(("unserved_s", "code"), [(0.1, None), (60.0, "busy")])
def test_nothing_is_lent_towards_a_group_without_a_primary(unserved_s, code):
    world, ann, bob = start()
    group, unserved = world._cluster.groups[ann.group], {bob.group: unserved_s}
    group.outbox.unserved_s = unserved.get
    with world.hold(bob.group):
        reply = ann.start("market.deposit", vault=name_in(world, bob.group, "vault"))
        world.advance(1)
        assert not group.store.lent
    unserved.clear()
    world.advance(1)
    assert reply().get("code") == code
    check(world)


def test_status_and_reload_checks_know_what_waits():
    world, ann, bob = start()
    group, eve = world._cluster.groups[bob.group], login_in(world, bob.group, "eve")
    market.SCRIPTS["plain"] = lambda ctx, me: ctx.call(bob.oid, market.note, text="") and None
    with lent(world, ann, bob):
        eve.call("market.plain")
        assert describe_waits(group.core) == []
        world.advance(3.5)
        assert describe_waits(group.core) == [
            WaitRecord("lent", bob.oid, "player", "market.run", ann.group, 3, 1)
        ]
        assert not verdict_of(group.store, group.plugins, group.plugins).findings
        impacts = verdict_of(group.store, group.plugins, assemble([])).findings
        assert [(str(impact).split()[1], impact.noun) for impact in impacts] == [
            ("market.note", "pending call"),
            ("market.run", "cross-group call"),
            ("market.run", "loan"),
        ]
    assert describe_waits(group.core) == []


def test_a_loan_whose_transaction_was_lost_is_released():
    world, ann, bob = start()
    with world.hold(ann.group):
        ann.start("market.take", other=bob)
        outbox = world._cluster.groups[ann.group].outbox
        outbox.skip_forgotten(bob.group, outbox.cursor(bob.group) + 2)
    waiter = bob.start("market.gold")
    assert list(release_orphaned_loans(operator(world))) == [OrphanedLoan(bob.oid, "market.take", ann.oid)]
    assert waiter()["result"] == 10
    assert bob.call("market.take", other=ann)["result"] == 11
    check(world)


def test_a_slow_transaction_starts_again_after_its_loan_was_released():
    world, ann, bob = start()
    with world.hold(ann.group):
        reply = ann.start("market.take", other=bob)
        assert len(list(release_orphaned_loans(operator(world)))) == 1
        world.put(bob, gold=100)
        world.restart(0)
    assert (reply()["status"], gold(world, ann, bob)) == (0, [11, 99])
    check(world)


def test_a_loan_is_not_released_while_its_write_back_is_in_flight(monkeypatch):
    monkeypatch.setattr("connserver.admin.recovery.loans.RECALL_TIMEOUT_S", 1)
    world, ann, bob = start()
    with world.hold(bob.group):
        bob.start("market.deposit", vault=name_in(world, ann.group, "vault"))
        with pytest.raises(ClusterError, match="not delivered"):
            list(release_orphaned_loans(operator(world)))
    assert gold(world, bob) == [9]
    check(world)
