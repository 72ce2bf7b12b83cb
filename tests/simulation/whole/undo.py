"""An operator undoes the trade of `trade`, and a worker or its node is killed before one of the undo's
effects.
"""

from __future__ import annotations

from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

from connserver.admin.history.declarations import Declarations
from connserver.admin.undo.execution import reversal_of
from connserver.admin.undo.payments import Payments
from connserver.admin.undo.plan import Options, plan_undo
from connserver.cluster.admin_api.objects import DeclaredKind
from connserver.cluster.messages import AdminRequest
from connserver.protocol.ids import GroupId, named_id
from connserver.protocol.records import asdict
from partition.features.undo.undos import UndoRecord
from partition.kernel.handlers.causes import new_action
from partition.kernel.waiting.loans import StoredLoan
from tests.simulation.whole.failpoints import Failpoints
from tests.simulation.whole.trade import GOLD, THINGS, Kill, Trade

REQUEST_RETRY_S = 0.3
"""The operator repeats the request after this time, because its answer may be lost."""
UNTIL = 2e9


class UndoneTrade(Trade):
    """A trade without faults, followed by its undo, whose effects `failpoints` records."""

    def __init__(self, failpoints: Failpoints) -> None:
        self._undoing = failpoints
        super().__init__(Failpoints())

    def _after_trade(self) -> None:
        world, buyer = self.world, named_id("user", self.names["buyer"])
        changes = self.changes()
        bought = {change.action for change in changes if change.oid == buyer}
        archive = world.archive
        newest = {oid: image for group in archive.rows for oid, image in archive.newest(group).items()}
        plan = plan_undo(
            [change for change in changes if change.action in bought],
            SimpleNamespace(image=newest.get, timers_of=lambda _: [], changes=lambda _: []),
            Declarations({"player": DeclaredKind(schema=2, defaults={}, counters=["gold", "bag"])}),
            Options(),
            Payments(),
        )
        assert not plan.stays
        arguments = {
            "action": new_action(world.now, Random(1)).to_bytes(16, "big"),
            "until": UNTIL,
            "actions": [rows[0].action.bytes for rows in plan.undone],
            "reversals": [asdict(reversal_of(state)) for state in plan.objects],
        }
        group = GroupId(archive.groups.of(0))
        with self._undoing.watching():
            self._undoing.armed = True
            asked_at = 0.0

            def is_done() -> bool:
                nonlocal asked_at
                if world.now >= asked_at + REQUEST_RETRY_S:
                    asked_at = world.now
                    self._ask(group, arguments)
                return [
                    state["state"] for _, state in world.judge.folded[group].of_kind(UndoRecord.KIND)
                ] == ["done"]

            self._until(is_done)
            self._undoing.armed = False
        self._until(lambda: not world.judge.still_pending())
        assert not any([*state.of_kind(StoredLoan.KIND)] for state in world.judge.folded.values())
        players = {
            oid: fields for state in world.judge.folded.values() for oid, fields in state.of_kind("player")
        }
        buys, sells = (players[named_id("user", self.names[who])] for who in ("buyer", "seller"))
        assert (buys["gold"], sells["gold"]) == (GOLD, GOLD), (buys, sells)
        assert buys["bag"] == [] and sorted(sells["offers"]) == sorted(THINGS), (buys, sells)

    def _ask(self, group: GroupId, arguments: dict[str, Any]) -> None:
        """Ask the primary of a group, if it has one."""
        request = AdminRequest(1, "worker.undo", arguments)
        for node in self.world.whole_nodes:
            seat = node.seats.get(int(group))
            worker = seat.worker if seat is not None else None
            if seat and seat.process and seat.process.alive and worker and worker._active:
                seat.process.run(partial(worker._commands.execute, request))


def run_without_crash() -> Failpoints:
    """Run an undo without a crash, and return its effects."""
    failpoints = Failpoints()
    UndoneTrade(failpoints).run()
    return failpoints


def run_with_crash(number: int, kill: Kill) -> None:
    """Run an undo with a crash before the effect with this number, counted from 1."""
    trades: list[UndoneTrade] = []
    failpoints = Failpoints(number, lambda process: kill(trades[0], process))
    trades.append(UndoneTrade(failpoints))
    trades[0].run()
