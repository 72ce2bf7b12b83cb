"""Known bugs with which the archive would not hold a consistent snapshot of the world."""

from __future__ import annotations

from typing import Any

from connserver.cluster.messages import OutboxBatch
from connserver.protocol.records import replace
from partition.archive.machine import ArchiveMachine
from partition.kernel.rounds import Rounds
from partition.objects.rounds import ROUND
from partition.serving.inbound_streams import InboundStreams
from partition.serving.primary import Primary
from tests.simulation.mutation_table import Patch, mutation
from tests.simulation.whole.mutations import WHOLE, forgetting


@mutation("parcels_without_round", "a call does not bring its receiver into the sender's round", WHOLE)
def _() -> list[Patch]:
    original = InboundStreams.receive

    def receive(self: Any, *arguments: Any) -> Any:
        work = original(self, *arguments)
        if work is None or not isinstance(work[1], OutboxBatch):
            return work
        return work[0], replace(work[1], round=0)

    return [(InboundStreams, "receive", receive)]


@mutation("confirmations_without_round", "a confirmation does not bring its receiver into a round", WHOLE)
def _() -> list[Patch]:
    done, cursor = Primary.outbox_acked, Primary.cursor_received
    return [
        (Primary, "outbox_acked", lambda self, target, upto, round_=0: done(self, target, upto)),
        (
            Primary,
            "cursor_received",
            lambda self, target, upto, _=0, groups=(): cursor(self, target, upto, 0, groups),
        ),
    ]


@mutation("rounds_archived_together", "images of two rounds are written as those of the later one", WHOLE)
def _() -> list[Patch]:
    original = ArchiveMachine.add

    def add(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        self._ended.clear()

    return [(ArchiveMachine, "add", add)]


@mutation("round_not_logged", "a group that enters a round does not store it", WHOLE)
def _() -> list[Patch]:
    return forgetting(Rounds, "enter", ROUND)
