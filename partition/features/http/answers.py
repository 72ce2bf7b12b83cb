"""Stores the answers to HTTP requests, so that retries are idempotent.

An answer is stored in the partition of the object that answered, at an id derived from a hash of the key, so
a starting worker has no index to load. A webhook with a key is here only until it has succeeded; see
`webhooks`.

Invariant: an answer is in the same log entry as the changes that its request made.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import ClassVar, Final

from connserver.protocol.ids import object_id, partition_of
from connserver.protocol.model import pack
from connserver.protocol.records import replace
from partition.features.http.progress import Progress
from partition.features.ledger.entries import SLOT_IDS, Slot
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.messages.pending_requests import PendingRequest, RequestSource
from partition.objects.erased_user import ErasedUser
from partition.objects.schema.kinds import STORED_ANSWER
from partition.objects.store import Store

SCAN_PAGE: Final = 1_024
"""The number of answers that are examined at once for expiry or erasure."""
SCAN_PAUSE_S: Final = 1.0
"""The pause between two pages of an expiry scan."""
SCAN_INTERVAL_S: Final = 3_600.0
"""The pause between two complete expiry scans."""
EMPTY_ANSWER: Final = pack({"msg": "http", "status": 0})


class StoredAnswer(StoredRecord):
    """The answer to a request. Without a `body`, the request is still in progress.

    `key` is the rest of the hash, and `content` is copied from the `PendingRequest`.

    `progress` is what an unfinished request with a key has committed. If there is also a `body`, the request
    has failed and its next attempt resumes it. That body is never sent again; it only marks the attempt
    as ended.
    """

    KIND: ClassVar[str] = STORED_ANSWER

    key: int
    until: float
    body: bytes | None = None
    content: int = 0
    progress: Progress | None = None

    def is_expired(self, now: float) -> bool:
        """Whether the key may be reused. Never true while an operator can retry the request's parked call."""
        return self.until <= now and not (self.progress is not None and self.progress.parked)


def slot_of_request(request: PendingRequest) -> Slot:
    """Return the slot that a pending request carries."""
    assert isinstance(request.key, int)
    return Slot(request.session, request.key)


class HttpAnswers:
    """The stored answers of a group, and the senders waiting for those in progress."""

    def __init__(self, objects: SystemObjects, store: Store, turn: TurnBuilder) -> None:
        self._objects = objects
        self._store = store
        self._turn = turn
        self._waiting: dict[Slot, list[RequestSource]] = {}
        """For each request in progress, the duplicates that wait for its answer."""
        self._contents: dict[Slot, int] = {}
        """The content hash of each request in progress that started on this worker."""
        self._after = 0
        """The ID after which the expiry scan continues, or 0 between scans."""
        self._due = inf

    def load(self) -> None:
        """Schedule the expiry of stored answers."""
        if self._store.partitions(StoredAnswer.KIND):
            self._due = self._turn.now + SCAN_INTERVAL_S

    def find(self, slot: Slot) -> StoredAnswer | None:
        """The stored answer, which may be in progress."""
        match = self._lookup(slot)
        if match is None:
            return None
        _, stored = match
        return None if stored.is_expired(self._turn.now) else stored

    def is_answered(self, slot: Slot) -> bool:
        """Whether a request has a final answer."""
        stored = self.find(slot)
        return stored is not None and stored.body is not None and stored.progress is None

    def _lookup(self, slot: Slot) -> tuple[int, StoredAnswer] | None:
        """Return the ID and record of a slot's answer, even if it has expired."""
        for oid in range(slot.first, slot.first + SLOT_IDS):
            stored = self._objects.get(oid, StoredAnswer)
            if stored is not None and stored.key == slot.key:
                return oid, stored
        return None

    def conflicts(self, slot: Slot, content: int) -> bool:
        """Whether this key was already used for a request with different content."""
        stored = self.find(slot)
        present = self._contents.get(slot, 0) if stored is None else stored.content
        # A hash of 0 means that the key is new, or may be reused with any content.
        return 0 not in (present, content) and present != content

    def join_pending(self, slot: Slot, source: RequestSource) -> bool:
        """If a request with this key is in progress, add `source` to its recipients and return True."""
        stored = self.find(slot)
        is_stored_as_pending = stored is not None and stored.body is None  # possibly by the former primary
        if slot not in self._waiting and not is_stored_as_pending:
            return False
        sources = self._waiting.setdefault(slot, [])
        if source not in sources:
            sources.append(source)
        return True

    def begin(self, request: PendingRequest) -> None:
        """Mark a request as in progress. Its answer follows in a later entry."""
        slot = slot_of_request(request)
        self._waiting.setdefault(slot, [])
        self._contents[slot] = request.content

    def end(self, request: PendingRequest) -> list[RequestSource]:
        """Mark a request as answered, and return the recipients of the answer."""
        slot = slot_of_request(request)
        self._contents.pop(slot, None)
        return list(dict.fromkeys((request.source, *self._waiting.pop(slot, ()))))

    def forget(self, request: PendingRequest) -> None:
        """Delete a request's stored state, so that its key can be reused."""
        match = self._lookup(slot_of_request(request))
        if match is not None:
            self._objects.delete(match[0], StoredAnswer.KIND)

    def write(self, request: PendingRequest, body: bytes | None, progress: Progress | None = None) -> None:
        """Store the state of a request; see `StoredAnswer`."""
        slot = slot_of_request(request)
        until = self._turn.now + request.kept_s
        self._put(
            slot,
            StoredAnswer(key=slot.key, until=until, body=body, content=request.content, progress=progress),
        )
        self._due = min(self._due, until)

    def mark(self, slot: Slot, *, until: float) -> None:
        """Store a bare expiry time in a slot that no request uses. Every release deletes it once it
        expires.
        """
        self._put(slot, StoredAnswer(slot.key, until))

    def size(self, slot: Slot) -> int:
        """The bytes that are stored for a request."""
        match = self._lookup(slot)
        return self._store.size_of(match[0]) if match is not None else 0

    def _put(self, slot: Slot, record: StoredAnswer) -> None:
        match = self._lookup(slot)
        oid = match[0] if match is not None else self._id_for_new_answer(slot)
        self._objects.put(oid, record)
        self._due = min(self._due, self._turn.now + SCAN_INTERVAL_S)

    def _id_for_new_answer(self, slot: Slot) -> int:
        ids = range(slot.first, slot.first + SLOT_IDS)
        for oid in ids:
            if oid not in self._store:
                return oid
        # Only deliberate hash collisions fill a slot. Evict the answer that expires first.
        stored = ((self._objects.get(oid, StoredAnswer), oid) for oid in ids)
        _, evicted = min((answer.until, oid) for answer, oid in stored if answer is not None)
        return evicted

    def erase(self, user: ErasedUser) -> None:
        """Empty the answers in a user's partition that name the user. Their keys stay used."""
        partition = partition_of(user.user)
        after: int = object_id(partition, 0)
        while images := self._store.page(StoredAnswer.KIND, after, SCAN_PAGE):
            for image in images:
                if partition_of(image.oid) != partition:
                    return
                stored = self._objects.get(image.oid, StoredAnswer)
                if stored is not None and stored.progress is None and user.is_named_in(stored.body or b""):
                    self._objects.put(image.oid, replace(stored, body=EMPTY_ANSWER))
            after = images[-1].oid

    # --- timed work ---

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Delete expired answers."""
        now = self._turn.now
        if now < self._due:
            return
        images = self._store.page(StoredAnswer.KIND, self._after, SCAN_PAGE)
        for image in images:
            stored = self._objects.get(image.oid, StoredAnswer)
            if stored is None or stored.is_expired(now):
                self._objects.delete(image.oid, StoredAnswer.KIND)
        if len(images) == SCAN_PAGE:
            self._after = images[-1].oid
            self._due = now + SCAN_PAUSE_S
        else:
            self._after = 0
            self._due = now + SCAN_INTERVAL_S if self._store.partitions(StoredAnswer.KIND) else inf

    def next_due(self) -> float:
        """Return when to scan the next page, or infinity if there are no answers."""
        return self._due
