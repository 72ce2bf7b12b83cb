"""Remembers the work that can no longer run, until an operator has compensated for it.

Besides the cases in docs/reference/handlers.md, that is:

* A user's `on_delete`, if the handler no longer exists or a new user has the name. That of an avatar stays
  parked until the new user joins its world.
* A transaction's change of an object that was damaged or recovered during the loan.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, ClassVar

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.errors import ClientError
from connserver.limits import DISCARDED_PER_METHOD
from connserver.protocol.records import replace
from partition.kernel.handlers.dispatch import BaseDispatcher
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.waiting.shown_arguments import format_arguments
from partition.kernel.waiting.work import Failure
from partition.messages.operations import Refusal


class Discarded(StoredRecord):
    """Work of this `kind` that was given up `at` a Unix time.

    `omitted`: how many records of its method it has displaced, including those that they had displaced.
    `origin`: the `player_tag` of its cause, which even a timer has.
    """

    KIND: ClassVar[str] = "cs.discarded"

    kind: str
    failure: Failure
    reason: str
    at: float
    shown_arguments: str = ""
    omitted: int = 0
    origin: int = 0

    @property
    def source(self) -> int:
        """Whose share of the list it uses."""
        return self.failure.user or self.origin or self.failure.target


def reason_of_loss(error: ClientError | Refusal) -> str:
    """Say why work is listed whose error nobody has received."""
    if error.error == "not_found":
        return "an object that it needs is gone"
    if error.error == "refused":
        return f"it refused with {error.code!r:.80}"
    return f"it ended with `{error.error}`, and nothing awaited it"


class DiscardedWork:
    """The discarded work of a group, which is stored in its first partition."""

    def __init__(self, objects: SystemObjects, dispatcher: BaseDispatcher, partition: int) -> None:
        self._objects = objects
        self._dispatcher = dispatcher
        self._partition = partition
        self._by_method: dict[str, dict[int, int]] = {}
        """The `source` of each record, the oldest first."""

    def __len__(self) -> int:
        return sum(map(len, self._by_method.values()))

    def load(self) -> None:
        """Index the records."""
        for oid, record in self._objects.all(Discarded):
            self._by_method.setdefault(record.failure.method, {})[oid] = record.source

    def add(
        self, failure: Failure, reason: str, arguments: Mapping[str, Any], kind: str = "call", origin: int = 0
    ) -> None:
        """List work, without reporting an incident."""
        shown = format_arguments(self._dispatcher.plugins, failure.method, arguments)
        now = self._objects.turn.now
        record = Discarded(
            kind=kind, failure=failure, reason=reason, at=now, shown_arguments=shown, origin=origin
        )
        oid = self._objects.allocate(self._partition)
        sources = self._by_method.setdefault(failure.method, {})
        sources[oid] = record.source
        if len(sources) > DISCARDED_PER_METHOD:
            record = replace(record, omitted=self._displace(sources))
        self._objects.put(oid, record)

    def _displace(self, sources: dict[int, int]) -> int:
        """Delete one of these records, and return how many losses it stood for."""
        ((flooder, _),) = Counter(sources.values()).most_common(1)  # a flood must not displace other players
        oldest = next(oid for oid, source in sources.items() if source == flooder)
        record = self._objects.get(oldest, Discarded)
        self.dismiss(oldest)
        return 1 if record is None else 1 + record.omitted

    def __contains__(self, oid: int) -> bool:
        return any(oid in sources for sources in self._by_method.values())

    def dismiss(self, oid: int) -> None:
        """Delete a record."""
        self._objects.delete(oid, Discarded.KIND)
        for sources in self._by_method.values():
            sources.pop(oid, None)

    def erase(self, user: int) -> None:
        """Remove a user's name. The records stay, because another player may be owed something."""
        for sources in self._by_method.values():
            for oid in [oid for oid, source in sources.items() if source == user]:
                if (record := self._objects.get(oid, Discarded)) is not None:
                    failure = replace(record.failure, user=0, name="")
                    self._objects.put(oid, replace(record, failure=failure, origin=0))
                sources[oid] = 0

    def describe(self, above: int = -1) -> Iterator[ParkedCall]:
        """Yield the records with higher IDs than `above`, in order."""
        for oid in sorted(oid for oid in chain(*self._by_method.values()) if oid > above):
            if (record := self._objects.get(oid, Discarded)) is not None:
                yield replace(
                    record.failure.describe(oid, record.kind),
                    object_name=self._dispatcher.shown_name(record.failure.target),
                    discarded=record.reason,
                    discarded_at=record.at,
                    arguments=record.shown_arguments,
                    omitted=record.omitted,
                )
