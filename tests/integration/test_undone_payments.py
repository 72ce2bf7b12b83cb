"""The undo of a payment against restores, for each way to write a shop."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch
from uuid import UUID

import pytest

from connserver import Context, Counted, HttpRequest, Object, Plugin
from connserver.admin.calls import abandon_job, retry_call
from connserver.admin.ledger import list_entries
from connserver.admin.undo.plan import Options
from connserver.cluster.feature_levels import OLDEST
from connserver.errors import ClusterError
from connserver.protocol.ids import parse_oid
from connserver.protocol.records import replace
from partition.features.ledger.entries import UNDO_LOST, UNDONE, entries_in
from tests.support.recorded import RecordedCluster
from tests.support.undo import Undos, moment, operated
from tests.unit.partition.features.ledger import shops

STYLES = [style for style in shops.STYLES if style not in ("store", "stored order")]
"""An undo keeps a store's purchases, and a stored order is parked by any restore to before its checkout."""


class Refund:
    """Ann has bought a purse, and so has Bob, whose payment no undo touches."""

    def __init__(self, provider: shops.Provider, undos: Undos) -> None:
        self.provider = provider
        self.world = provider.world
        self.undos = undos
        self.unpaid = self.world.backup()
        self.since = moment(self.world)
        self.order = provider.sell("ann", "purse")
        provider.sell("bob", "purse")
        self.paid = self.world.backup()

    def undo(self) -> UUID:
        options = Options(include_payments=True, counters=frozenset({"events"}))
        plan = self.undos.plan(self.order.receiver, self.since, options)
        assert not plan.stays
        return self._execute(plan)

    def revert(self, undo: UUID) -> UUID:
        return self._execute(self.undos.plan_action(undo))

    def _execute(self, plan: Any) -> UUID:
        undo = self.undos.execute(plan)
        self.order.is_refunded = not self.order.is_refunded
        self.world.advance(1)
        self.provider.assert_books_balance()
        return undo

    def restore(self, backup: object) -> None:
        with patch.object(RecordedCluster, "store_entry"):  # a real restore begins a new history
            self.provider.restore(backup)

    def problems(self) -> list[str]:
        return [entry.problem for entry in list_entries(self.undos.admin).entries if entry.problem]


@pytest.fixture(params=STYLES)
def refund(postgres: str, request: pytest.FixtureRequest) -> Iterator[Refund]:
    plugins = [shops.shop(request.param, 1)]
    with operated(postgres, plugins, secrets={"PAY": shops.SECRET}) as (world, undos):
        with patch.object(shops, "TestWorld", return_value=world):
            provider = shops.Provider(request.param)
        provider.counts_attempts = False
        yield Refund(provider, undos)


def test_an_undone_payment_is_delivered_again_only_by_its_id(refund: Refund) -> None:
    provider = refund.provider
    refund.undo()
    assert refund.problems() == [UNDONE]
    undone = refund.world.backup()
    for is_removed in (False, True, False):
        refund.restore(refund.unpaid)
        provider.retry(allow_harm=True)
        (row,) = refund.world.parked
        assert UNDONE in row.reason
        if is_removed:
            abandon_job(refund.undos.admin, row.call)
        provider.notify(refund.order, "paid")
        assert not provider.missing_gold()
    refund.restore(undone)
    provider.assert_books_balance()

    refund.restore(refund.unpaid)
    retry_call(refund.undos.admin, refund.world.parked[0].call)
    refund.order.is_refunded = False
    for backup in (refund.paid, refund.unpaid):
        refund.world.advance(1)
        provider.assert_books_balance()
        refund.restore(backup)
    provider.assert_books_balance()
    assert not refund.problems()


def test_a_resend_leaves_a_payment_undone(refund: Refund) -> None:
    undo = refund.undo()
    refund.provider.notify(refund.order, "paid")
    refund.provider.assert_books_balance()
    assert refund.problems() == [UNDONE]
    refund.revert(undo)


def test_a_restore_to_between_a_payment_and_its_undo_lists_it(refund: Refund) -> None:
    refund.undo()
    undone = refund.world.backup()
    for _ in range(2):
        refund.restore(refund.paid)
        (row,) = refund.world.parked
        assert "take them by hand" in row.reason and "gold +100" in row.reason
        with pytest.raises(ClusterError, match="still parked"):
            retry_call(refund.undos.admin, row.call)
        assert refund.provider.missing_gold() == {refund.order.receiver: -100}
        abandon_job(refund.undos.admin, row.call)
        assert refund.problems() == [UNDONE] and not refund.world.parked
    refund.restore(undone)
    refund.provider.assert_books_balance()


def test_an_undo_that_is_undone(refund: Refund) -> None:
    undo = refund.undo()
    undone = refund.world.backup()
    refund.revert(undo)
    assert not refund.problems()
    refund.restore(undone)
    (row,) = refund.world.parked
    assert "credit them by hand" in row.reason
    for backup in (refund.paid, refund.unpaid):
        refund.restore(backup)
        refund.provider.assert_books_balance()


@pytest.mark.parametrize("refund", ["direct", "several steps"], indirect=True)
def test_an_entry_without_actions_is_found_by_its_time(refund: Refund) -> None:
    for group in refund.world._cluster.groups:
        with group.event(refund.world.now):
            for oid, entry in entries_in(list(group.store)):
                group.core.ledger.put(oid, replace(entry, actions=()))
    refund.revert(refund.revert(refund.undo()))
    assert refund.problems() == [UNDONE]


@pytest.mark.parametrize("refund", ["direct"], indirect=True)
def test_a_payment_is_not_undone_during_an_upgrade(refund: Refund) -> None:
    for group in refund.world._cluster.groups:
        group.dispatcher.level = OLDEST
    with pytest.raises(ClusterError, match="upgrade --finish"):
        refund.undo()
    refund.provider.assert_books_balance()


# --- the handlers in which a game can record an order again ---

plugin = Plugin("game", "1")


@plugin.kind("player", user=True)
class Player(Object):
    gold: Counted[int] = 0
    orders: set[str] = set()


@plugin.internal(payment=True)
def credit(ctx: Context, me: Player, order: str) -> None:
    if order not in me.orders:
        me.orders.add(order)
        me.gold += 100
        ctx.record("payment", order, credit, me, order=order)


@plugin.method("shop.claim", payment=True)
def claim(ctx: Context, me: Player, orders: list[str]) -> None:
    for order in orders:
        credit(ctx, me, order)


@plugin.method("shop.visit")
def visit(ctx: Context, me: Player) -> None:
    credit(ctx, me, "first")


@plugin.method("shop.give", payment=True)
def give(ctx: Context, me: Player, to: Player) -> None:
    credit(ctx, to, "first")


@plugin.http("POST", "/pay", on="ann", verify=lambda _: True, key=lambda _: "event")
def pay(ctx: Context, me: Player, request: HttpRequest) -> None:
    credit(ctx, me, "first")


@pytest.mark.parametrize(
    ("how", "gold"),
    [("alone", 0), ("webhook", 0), ("with a new order", 200), ("no payment", 100), ("borrowed", 100)],
)
def test_an_undone_order_is_refused_or_else_listed(postgres: str, how: str, gold: int) -> None:
    with operated(postgres, [plugin]) as (world, undos):
        ann = world.login("ann")
        since = moment(world)
        ann.call("shop.claim", orders=["first"])
        world.advance(1)
        undos.execute(undos.plan("ann", since, Options(include_payments=True)))
        world.advance(1)
        match how:
            case "alone":
                assert ann.call("shop.claim", orders=["first"]).get("code") == "undone"
            case "webhook":
                world.http("POST", "/pay", body={})
            case "with a new order":
                ann.call("shop.claim", orders=["first", "second"])
            case "no payment":
                ann.call("shop.visit")
            case "borrowed":
                store = world._cluster.store(parse_oid(ann.oid))
                others = (world.login(f"cashier{number}") for number in range(20))
                cashier = next(each for each in others if parse_oid(each.oid) not in store)
                cashier.call("shop.give", to=ann.oid)
        world.advance(1)
        assert world.fields(ann)["gold"] == gold
        problems = [entry.problem for entry in list_entries(undos.admin).entries]
        assert (UNDO_LOST if gold else UNDONE) in problems
        assert any(UNDO_LOST in row.reason for row in world.parked) == bool(gold)
