"""The chunks in a transaction. They differ from other objects in that no argument names them, they may not be
stored yet, and the handler reads them through their replicas.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from connserver.cluster.messages import Image
from connserver.limits import HANDLER_CHUNKS
from connserver.protocol.model import pack
from connserver.protocol.records import replace
from connserver.world.stored_chunk import chunk_kind
from partition.features.core import Core
from partition.features.transactions.lending import Edits
from partition.features.worlds.terrain.replicas import ChunkData, Replicas
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import Borrow
from partition.messages.reruns import Chunks, Rerun
from partition.objects.stored_form import read_fields
from partition.objects.tracking.edits import edited_image


class ChunkLoans:
    """Prepares the chunks that transactions borrow."""

    def __init__(self, core: Core, replicas: Replicas) -> None:
        self._dispatcher = core.dispatcher
        self._outcomes = core.outcomes
        self._router = core.router
        self._replicas = replicas

    def create_missing(self, borrow: Borrow) -> None:
        """Store the unchanged chunks of this group that a transaction wants, so that they can be lent."""
        for oid, name in borrow.chunks.items():
            if self._router.is_local(oid) and oid not in self._dispatcher.store:
                image = Image(
                    oid,
                    chunk_kind(name.world),
                    1,
                    pack({**name.fields, "ground": b"", "changes": b"", "blockers": b""}),
                )
                self._dispatcher.store.put(image)
                outcome = self._dispatcher.record_cause(Outcome(images=[image]), SYSTEM_CALLER, "world.chunk")
                self._outcomes.apply(outcome, SYSTEM_CALLER)

    @contextmanager
    def attempt(self, borrow: Borrow) -> Iterator[None]:
        """Prepare a run of the handler. Each gets the same random numbers, and so picks the same tiles."""
        self.show(borrow, {})
        random = self._dispatcher.random
        state = random.getstate()
        random.seed(borrow.ticket[1])
        yield
        random.setstate(state)

    def show(self, borrow: Borrow, edits: Mapping[int, Edits]) -> None:
        """Replace the replicas of borrowed chunks with their copies, after any edits."""
        for copy in borrow.copies:
            if copy.oid in borrow.chunks and not self._router.is_local(copy.oid):
                fields = read_fields(edited_image(copy.image, edits.get(copy.oid) or {}))
                data = ChunkData(fields["ground"], fields["changes"], fields["blockers"])
                self._replicas.update(copy.oid, data, 0.0 if edits else None)  # own edits are news at once


def with_chunks(borrow: Borrow, needed: Chunks) -> Borrow:
    """Add chunks to a transaction. It keeps the former ones, in case the handler alternates between them."""
    chunks = borrow.chunks | needed
    if len(chunks) > HANDLER_CHUNKS:
        chunks = needed
    rerun = borrow.rerun or Rerun({}, may_fail=False)
    return replace(borrow, rerun=replace(rerun, chunks=chunks))
