"""A trade by `ctx.call` and `then` between two groups, with a crash before each of its effects.

A run without faults shows which effects a trade has. Then there is one run for each effect, in which the
worker, or its whole node, is killed right before it. In all runs no coin and no item is lost or doubled, and
nothing stays pending.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any
from uuid import UUID

import msgpack

from connserver.admin.history.change import Change
from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid, named_id
from gossip.consensus.replica_state import ReplicaTiming
from partition.objects.patches import apply_patch
from partition.objects.schema.kinds import NAME, SYSTEM
from tests.simulation.whole.bots import Bot, Fields
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.failpoints import Failpoints
from tests.simulation.whole.processes import Process
from tests.simulation.whole.world import WholeNode, WholeWorld

SAMPLE = Path(__file__).resolve().parents[2] / "support" / "chained_trade"
SEED = 4
GOLD = 100
PRICE = 30
THINGS = ("sword", "shield")
DONE_S = 20.0
"""Virtual seconds within which the trade must be over, despite the crash."""
AFTER_S = 0.25
"""How long after its reply a trade is still acknowledging and deleting its outbox messages."""

NOT_OF_A_TRADE = {
    "primary.receive: streams.outputs": "the log takes nothing for a long time, and clients are refused",
    "primary._end_loop_turn: streams.outputs": "fast fields while a commit is late, as in the swarm",
    "split.learn: _outbox.send": "the other group was split",
    "call_routing.send_after_commit: _outbox.send": "a method with `after_commit`",
    "call_routing._move_local_to_outbox: _outbox.send": "local operations that outlast their turn",
    "call_routing.deliver_local: _outbox.send": "more than four mebibytes in one turn",
    "primary.receive_own_outbox: _intake.outbox_messages": "over a thousand local calls in one turn",
}
"""Failpoints that a trade does not reach, and what reaches them."""


class Trader(Bot):
    """A user who sends a script of requests, one at a time."""

    def __init__(
        self, world: WholeWorld, user: str, script: list[Fields], rooms: tuple[str, ...] = ()
    ) -> None:
        self.script = list(script)
        super().__init__(world, user, [], list(rooms), len(script))

    def _next_request(self) -> Fields:
        return self.script.pop(0)

    def ask(self, message: Fields) -> None:
        """Append a request to the script."""
        self.script.append(message)
        self.left += 1
        self._work()


class TradeWorld(WholeWorld):
    """A world without read leases, so that barriers are among the effects."""

    def draw_timing(self, rng: Random) -> ReplicaTiming:
        return replace(super().draw_timing(rng), read_leases=False)


class Trade:
    """One run of the trade."""

    def __init__(self, failpoints: Failpoints) -> None:
        self.failpoints = failpoints
        self.world = TradeWorld(SEED, plugins=(SAMPLE,))
        self.world.settings.window_s = 120
        self.world.settings.history_days = 1
        buyer, seller = (self.world.settings.names("user", group, 1)[0] for group in (0, 1))
        self.names = {"buyer": buyer, "seller": seller}
        for group, name, bag in ((0, buyer, []), (1, seller, list(THINGS))):
            fields = {"zone": "z0", "gold": GOLD, "bag": bag, "offers": {}, NAME: name}
            image = Image(named_id("user", name), "player", 2, msgpack.packb(fields))
            self.world.archive.objects[image.oid] = image
            self.world.judge.folded[group].state[image.oid] = image
            self.world.judge.folded[group].archived[image.oid] = image

        self._before = dict(self.world.archive.objects)
        self.took_s = 0.0
        """From the request to the answer, in virtual seconds."""

    def run(self) -> None:
        """Run from bootstrap to the end of the trade. Raise Violation or AssertionError if a check fails."""
        world = self.world
        with simulated_environment(world), self.failpoints.watching():
            for node in world.nodes.values():
                world.boot(node)
            world.run_until(0.4)
            offers = [{"msg": "trade.offer", "thing": thing, "price": PRICE} for thing in THINGS]
            seller = Trader(world, self.names["seller"], offers)
            buyer = Trader(world, self.names["buyer"], [{"msg": "world.inventory"}])
            self._until(lambda: seller.done and buyer.done)
            world.run_until(world.now + 0.1)
            oid = format_oid(named_id("user", self.names["seller"]))
            self.failpoints.armed = True
            for thing, price in ((THINGS[0], PRICE), (THINGS[1], PRICE + 1)):  # the second is refused
                buyer.ask({"msg": "trade.buy", "seller": oid, "thing": thing, "price": price})
            self._until(lambda: buyer.done)
            self.took_s = max(request.answered_at - request.at for request in buyer.asked[-2:])
            buyer.ask({"msg": "world.inventory"})
            self._until(lambda: seller.done and buyer.done)
            world.run_until(world.now + AFTER_S)
            self.failpoints.armed = False
            self._until(lambda: not world.judge.still_pending())
            world.until_equal(DONE_S)
            self._check(buyer)
            self._check_history()
            self._after_trade()
            world.end()

    def _after_trade(self) -> None:
        """Let a subclass continue the run after the trade."""

    def _until(self, done: Callable[[], bool]) -> None:
        end = self.world.now + DONE_S
        while not done():
            assert self.world.now < end, f"not over: {self.world.judge.still_pending() or 'no answer'}"
            self.world.run_until(self.world.now + 0.05)

    def _check(self, buyer: Trader) -> None:
        statuses = [request.reply["status"] for request in buyer.asked[-3:] if request.reply is not None]
        assert statuses == [0, 1, 0], [request.reply for request in buyer.asked]
        players: dict[int, dict[str, Any]] = {
            oid: fields
            for folded in self.world.judge.folded.values()
            for oid, fields in folded.of_kind("player")
        }
        buys, sells = (players[named_id("user", self.names[who])] for who in ("buyer", "seller"))
        assert (buys["gold"], sells["gold"]) == (GOLD - PRICE, GOLD + PRICE), (buys, sells)
        things = [*buys["bag"], *sells["bag"], *buys["offers"], *sells["offers"]]
        assert sorted(things) == sorted(THINGS) and buys["bag"] == [THINGS[0]], (buys, sells)

    @staticmethod
    def _players(objects: dict[int, Image]) -> dict[int, Image]:
        return {oid: image for oid, image in objects.items() if not image.kind.startswith(SYSTEM)}

    def changes(self) -> list[Change]:
        """Wait until everything is archived, and return each action in the history with its changes in order.

        Each change must appear once: reverting all of them must restore the initial state.
        """
        archive, folded = self.world.archive, self.world.judge.folded
        self._until(
            lambda: all(
                self._players(archive.newest(int(group))) == self._players(one.state)
                for group, one in folded.items()
            )
        )
        actions = []
        for group, history in archive.history.items():
            state: dict[int, Image | None] = {**self._players(archive.newest(group))}
            for op, causes in reversed(history):
                assert causes is not None, "the history has a gap"
                for number, cause in reversed([*enumerate(causes)]):
                    undone = [apply_patch(state.get(patch.oid), patch) for patch in cause.patches]
                    for image in (*cause.former, *undone):
                        before, after = image if image.data is not None else None, state.get(image.oid)
                        state[image.oid] = before
                        action, at = UUID(bytes=cause.action), datetime.fromtimestamp(cause.at, UTC)
                        who = action, cause.depth, at, cause.name, cause.called
                        actions.append(Change(image.oid, (op, number), *who, before, after))
            first = {oid: image for oid, image in state.items() if image is not None}
            assert first == {oid: self._before[oid] for oid in first}, (first, self._before)
        return sorted(actions, key=lambda change: (change.action, change.depth, change.position))

    def _check_history(self) -> None:
        actions: dict[UUID, list[str]] = {}
        for change in self.changes():
            actions.setdefault(change.action, []).append(change.called)
        bought = ["trade.buy", "world.hand_over", "world.settle"]
        called = [bought, ["trade.buy", "world.settle"], *[["trade.offer"]] * 2, ["world.on_join"]]
        assert sorted(actions.values()) == called, "clocks differ, so the order of the actions may, too"


Kill = Callable[["Trade", Process], None]


def kill_worker(trade: Trade, process: Process) -> None:
    """Kill the worker whose effect is next."""
    node = process.node
    assert isinstance(node, WholeNode)
    seat = next(seat for seat in node.seats.values() if seat.process is process)
    seat.replace("killed")


def kill_node(trade: Trade, process: Process) -> None:
    """Kill the whole machine."""
    trade.world.kill(process.node, "node")


LEAVES = ("_log.submit", "duplex.send", "_duplex.send", "primary.committed", "backup.deliver")
"""The externally visible effects. Between two of them a process changes only its memory, so all crashes there
are equivalent.
"""


def apart(hits: list[tuple[str, str]]) -> list[int]:
    """Return the numbers, from 1, of the effects before which a crash makes a difference, and of the first
    effect of every other failpoint.
    """
    seen: set[tuple[str, str]] = set()
    numbers = []
    for number, hit in enumerate(hits, start=1):
        if hit[1].rpartition(" ")[2] in LEAVES or hit not in seen:
            numbers.append(number)
        seen.add(hit)
    return numbers


def run_without_crash() -> Trade:
    """Run a trade without a crash. Its failpoints record its effects."""
    trade = Trade(Failpoints())
    trade.run()
    return trade


def run_with_crash(number: int, kill: Kill) -> Failpoints:
    """Run a trade with a crash before the effect with this number, counted from 1."""
    trades: list[Trade] = []
    failpoints = Failpoints(number, lambda process: kill(trades[0], process))
    trade = Trade(failpoints)
    trades.append(trade)
    trade.run()
    return failpoints
