"""Customers' signed webhooks and purchases. Through all restores, each is credited once or listed."""

from __future__ import annotations

import hmac
import json
import re
from contextlib import suppress
from dataclasses import dataclass, field

from connserver.admin import calls, ledger
from connserver.admin.calls import GroupCall
from connserver.errors import ClusterError
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.access import Access
from tests.simulation.swarm.features.backups import Backups
from tests.simulation.swarm.features.payments import Payments, Post, has_verdict
from tests.simulation.swarm.restores.customers import Customer
from tests.simulation.swarm.restores.facts import Attempt, acknowledge
from tests.simulation.swarm.stored import Fields, Stored

SIGNING_KEY = b"the provider's key"


@dataclass
class Order:
    """`key` is its number or receipt. `body` is empty for a purchase. `tickets` are stamped by its steps."""

    key: str
    customer: Customer | None
    placed_at: float
    tickets: list[str]
    body: Fields = field(default_factory=dict)
    arrival: Attempt = field(default_factory=Attempt)

    @property
    def may_be_erased(self) -> bool:
        return self.customer is not None and self.customer.may_be_erased_after(self.placed_at)

    def is_in(self, row: GroupCall) -> bool:
        return re.search(rf"[ ']{self.key}[',]", row.arguments) is not None


class SignedPost(Post):
    """Its provider gives up after the game's first verdict, so that no retry hides a loss."""

    def __init__(self, world, order: Order) -> None:
        self._order = order
        self._has_verdict = False
        signature = hmac.digest(SIGNING_KEY, json.dumps(order.body).encode(), "sha256").hex()
        super().__init__(world, "/order", order.body, f"Signature: {signature}")

    @property
    def is_done(self) -> bool:
        return self._has_verdict

    def _receive(self, data: bytes) -> None:
        super()._receive(data)
        if has_verdict(data):
            self._has_verdict = True
            acknowledge(self._world, self._order.arrival)


class Orders(Feature):
    def __init__(self, run) -> None:
        super().__init__(run)
        self._orders: list[Order] = []
        self._posts: list[SignedPost] = []

    def inherit(self, former: Orders) -> None:
        self._orders = former._orders

    @action(8)
    def webhook(self, turn: Turn) -> None:
        """One of its steps may be refused for a while, or until the next life."""
        customer = turn.pick([*self.run.feature(Access).customers, None])
        steps = turn.pick((["paid"], ["paid", "booked", "thanked"]))
        body = {
            "key": turn.key,
            "user": customer.name if customer else turn.pick(("nobody", "")),
            "steps": steps,
            "refused_step": turn.pick(steps),
            "refused_until": self.world.unix_time + turn.pick((-60, -60, 0.5, 30)),
        }
        if self.run.is_last:
            body["refused_until"] = min(body["refused_until"], self.world.unix_time + 0.5)
        tickets = [f"{turn.key}.{step}" for step in steps]
        self._orders.append(Order(turn.key, customer, self.world.unix_time, tickets, body))
        self._posts.append(SignedPost(self.world, self._orders[-1]))

    @action(6)
    def resend(self, turn: Turn) -> None:
        if webhooks := [order for order in self._orders if order.body]:
            self._posts.append(SignedPost(self.world, turn.pick(webhooks)))

    @action(3, blocks=True)
    def purchase(self, turn: Turn) -> None:
        access = self.run.feature(Access)
        customer = turn.pick(access.customers)
        with access.visit(customer) as visit:
            receipt = self.run.feature(Payments).store.buy("gold")
            order = Order(receipt, customer, self.world.unix_time, [f"{receipt}.delivered"])
            self._orders.append(order)
            visit.call("shop.redeem", store="google", receipt=receipt)
            acknowledge(self.world, order.arrival)

    @action(1)
    def refund(self, turn: Turn) -> None:
        if receipts := [order.key for order in self._orders if not order.body]:
            self.run.feature(Payments).store.refund(turn.pick(receipts))

    @action(2, blocks=True)
    def retry(self, turn: Turn) -> None:
        if rows := self._listed():
            calls.retry_call(self.admin, turn.pick(rows).call)

    @action(3, blocks=True)
    def assign(self, turn: Turn) -> None:
        rows = self._listed()
        if rows and not turn.player.is_erasable:
            ledger.assign_payment(self.admin, turn.pick(rows).call, turn.player.name)
            self.world.coverage["payments_assigned"] += 1

    def _listed(self) -> list[GroupCall]:
        rows = calls.list_parked_calls(self.admin).calls
        return [row for row in rows if any(order.is_in(row) for order in self._orders)]

    def repair(self) -> None:
        """In the end, support gives away what no retry can deliver."""
        if not (self._orders and self.run.is_last):
            return
        for row in self._listed():
            with suppress(ClusterError):
                ledger.assign_payment(self.admin, row.call, self.run.players[0].name)

    def check_settled(self, stored: Stored) -> None:
        """`Books` checks that nothing is credited twice."""
        if not self._orders:
            return
        for post in self._posts:
            require(post.is_done, "a webhook gets no verdict", post.body, post.statuses)
        listed = self._listed()
        left_out = self.run.feature(Backups).left_out
        for order in self._orders:
            if not order.arrival.is_certain or order.may_be_erased or order.key in left_out:
                continue
            rows = [row for row in listed if order.is_in(row)]
            if not self._is_credited(order, stored):
                require(rows, "a payment is neither credited nor listed", order.key, order.body)
                require(not self.run.is_last, "a listed payment cannot be credited", rows)
            elif order.body:
                require(not rows, "a credited payment is listed", rows)

    def _is_credited(self, order: Order, stored: Stored) -> bool:
        if order.body:
            return all(stored.tickets[ticket] for ticket in order.tickets)
        kept = stored.tickets[f"{order.key}.delivered"] - stored.tickets[f"{order.key}.revoked"]
        return kept == 1 - self.run.feature(Payments).store.transactions[order.key].refunded
