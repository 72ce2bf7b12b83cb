"""Ends the loans that a recovery has orphaned, by losing their `Borrow` or their `WriteBack`.

A lender cannot tell an orphan from a slow transaction, so `cs-cluster recover` recalls all loans:

1. Every group stores a *cutoff*. A transaction whose ticket is not later returns its loans and starts again
   with a new ticket, so no old ticket commits any more.
2. The command waits until the write-backs of those that had committed have arrived.
3. The old loans that remain are orphans, and are released without edits.

This is safe at any time, can be repeated, and does not depend on clocks.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf, nextafter
from typing import ClassVar, Final

from connserver.cluster.admin_api.recovery import GroupLoans, OrphanedLoan
from connserver.limits import ADMIN_ROWS
from connserver.protocol.ids import format_oid, object_id
from connserver.protocol.records import replace
from partition.features.core import Core
from partition.kernel.system_objects import StoredRecord
from partition.messages.decoding import read_operation
from partition.messages.operations import Address, Ticket, UndoTransaction, WriteBack
from partition.messages.world_operations import Handover

RECALL_LOCAL: Final = 0xC_0000


class StoredRecall(StoredRecord):
    """A group's `cutoff`. `forwarded` counts the old write-backs that it has sent after their entities."""

    KIND: ClassVar[str] = "cs.recall"

    cutoff: float = 0.0
    forwarded: int = 0


class Recall:
    """One group's part in a recall."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._oid = object_id(core.first_partition, RECALL_LOCAL)
        self._stored = core.objects.get(self._oid, StoredRecall) or StoredRecall()

    def covers(self, ticket: Ticket) -> bool:
        """Whether a transaction must not commit with this ticket."""
        return ticket[0] <= self._stored.cutoff

    def renewed(self, ticket: Ticket) -> Ticket:
        """Return the ticket with which a recalled transaction starts again."""
        return nextafter(self._stored.cutoff, inf), ticket[1]

    def note_forwarded(self, ticket: Ticket) -> None:
        """Count a hop of a write-back, which could otherwise evade a command that asks group by group."""
        if self.covers(ticket):
            self._store(replace(self._stored, forwarded=self._stored.forwarded + 1))

    def step(self, cutoff: float, *, release: bool) -> GroupLoans:
        """Raise the cutoff, and describe the group. With `release`, end a page of the old loans."""
        if cutoff > self._stored.cutoff:
            self._store(replace(self._stored, cutoff=cutoff))
        loans = self._core.loans
        released: list[OrphanedLoan] = []
        lent = {body: loan for body in loans.locks if (loan := loans.loan_of(body)) is not None}
        for body, loan in lent.items():
            if release and loan.ticket[0] <= cutoff and len(released) < ADMIN_ROWS:
                self._core.router.send_first(body, WriteBack(loan.ticket, Address(loan.oid, body)))
                released.append(OrphanedLoan(format_oid(loan.oid), loan.called, format_oid(loan.target)))
        in_flight = [started for started, _ in self._tickets_in_flight()]
        return GroupLoans(
            newest=max([0.0, *in_flight, *(loan.ticket[0] for loan in lent.values())]),
            in_flight=sum(started <= cutoff for started in in_flight),
            forwarded=self._stored.forwarded,
            released=released,
        )

    def _tickets_in_flight(self) -> Iterator[Ticket]:
        for _, _, body in self._core.outbox.unconfirmed():
            match read_operation(body):
                case WriteBack(ticket=ticket) | UndoTransaction(ticket=ticket, is_committed=True):
                    yield ticket
                case Handover(loan=loan) if loan is not None:
                    yield loan.ticket

    def _store(self, stored: StoredRecall) -> None:
        self._stored = stored
        self._core.objects.put(self._oid, stored)
