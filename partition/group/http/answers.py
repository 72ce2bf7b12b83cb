"""The answers to HTTP requests, stored for requests that come again.

Payment providers repeat and reorder what they send, so the answer to a request with a key is kept for days.
Invariant: it is in the log entry that holds what the request has changed. It is stored in the partition of
the object that answered, at an id that is a hash of the key, so that nothing has to be read when a worker
starts.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from math import inf
from typing import ClassVar, Final, NamedTuple

from connserver.protocol.ids import FIRST_NAMED_LOCAL, object_id, partition_of
from connserver.protocol.model import pack
from connserver.protocol.records import replace
from partition.callbacks.key_scopes import STORED_ANSWER
from partition.group.faults.crash_guard import CrashGuard
from partition.group.http.progress import Progress
from partition.group.sessions.pending_requests import PendingRequest
from partition.group.sessions.reply_cache import RequestSource
from partition.group.system_objects import StoredRecord, SystemObjects
from partition.group.turn import TurnBuilder
from partition.objects.erased_user import ErasedUser
from partition.objects.store import Store

SLOT_IDS: Final = 8
"""Ids that the hash of a key selects: the first free one is taken. Named objects are in this half, too."""
SCAN_PAGE: Final = 1_024
"""Answers that are looked through at once, to delete old ones."""
SCAN_PAUSE_S: Final = 1.0
SCAN_INTERVAL_S: Final = 3_600.0
"""Pauses until the next ones are looked through, and until all are again."""
EMPTY_ANSWER: Final = pack({"msg": "http", "status": 0})


class StoredAnswer(StoredRecord):
    """The answer to a request; without `body` it is in progress. `key`: the rest of the hash. `content`: that
    of the PendingRequest.

    `progress`: what an unfinished request with a key has committed. If there is a `body` too, the request has
    failed and its next attempt resumes it. That body is only for earlier releases, which ignore `progress`
    and would otherwise wait for ever.
    """

    KIND: ClassVar[str] = STORED_ANSWER

    key: int
    until: float
    body: bytes | None = None
    content: int = 0
    progress: Progress | None = None

    def is_expired(self, now: float) -> bool:
        """Whether its key is as new. Never while an operator can still retry the request's parked call."""
        return self.until <= now and not (self.progress is not None and self.progress.parked)


class AnswerSlot(NamedTuple):
    """Where the answer to a request is: the first of its PLACES, and what tells it from others there."""

    first: int
    key: int


def slot_of(partition: int, name: str) -> AnswerSlot:
    """The place of the request with this key, in the partition that answers it."""
    digest = int.from_bytes(blake2b(name.encode(), digest_size=16, person=b"connserver").digest(), "big")
    local = digest >> 64 & (FIRST_NAMED_LOCAL - SLOT_IDS) | FIRST_NAMED_LOCAL
    return AnswerSlot(object_id(partition, local), digest & (1 << 63) - 1)


def slot_of_request(request: PendingRequest) -> AnswerSlot:
    """The place that a pending request carries."""
    assert isinstance(request.key, int)
    return AnswerSlot(request.session, request.key)


class HttpAnswers:
    """The stored answers of a group, and who waits for those that are in progress."""

    def __init__(self, objects: SystemObjects, store: Store, turn: TurnBuilder) -> None:
        self._objects = objects
        self._store = store
        self._turn = turn
        self._waiting: dict[AnswerSlot, list[RequestSource]] = {}
        """Requests in progress, with those that came later with the same key."""
        self._contents: dict[AnswerSlot, int] = {}
        """What was sent with those that have begun here."""
        self._after = 0
        self._due = inf

    def load(self) -> None:
        """Let the answers expire that are stored already."""
        if self._store.partitions(StoredAnswer.KIND):
            self._due = self._turn.now + SCAN_INTERVAL_S

    def find(self, slot: AnswerSlot) -> StoredAnswer | None:
        """The stored answer, which may be in progress."""
        match = self._lookup(slot)
        return match[1] if match is not None and not match[1].is_expired(self._turn.now) else None

    def _lookup(self, slot: AnswerSlot) -> tuple[int, StoredAnswer] | None:
        for oid in range(slot.first, slot.first + SLOT_IDS):
            stored = self._objects.get(oid, StoredAnswer)
            if stored is not None and stored.key == slot.key:
                return oid, stored
        return None

    def conflicts(self, slot: AnswerSlot, content: int) -> bool:
        """Whether the request with this key was sent with something else than this `content`."""
        stored = self.find(slot)
        present = self._contents.get(slot, 0) if stored is None else stored.content
        return 0 not in (present, content) and present != content

    def join_pending(self, slot: AnswerSlot, source: RequestSource) -> bool:
        """Whether a request with this key is in progress. Then its answer goes to this source, too."""
        stored = self.find(slot)
        if slot not in self._waiting and (stored is None or stored.body is not None):
            return False
        sources = self._waiting.setdefault(slot, [])
        if source not in sources:
            sources.append(source)
        return True

    def begin(self, request: PendingRequest) -> None:
        """A request is in progress: its answer comes in a later entry."""
        slot = slot_of_request(request)
        self._waiting.setdefault(slot, [])
        self._contents[slot] = request.content

    def end(self, request: PendingRequest) -> list[RequestSource]:
        """A request has its answer; returns where to send it."""
        slot = slot_of_request(request)
        self._contents.pop(slot, None)
        return list(dict.fromkeys((request.source, *self._waiting.pop(slot, ()))))

    def forget(self, request: PendingRequest) -> None:
        """Delete what is stored about a request, so that its key is as new."""
        match = self._lookup(slot_of_request(request))
        if match is not None:
            self._objects.delete(match[0], StoredAnswer.KIND)

    def write(self, request: PendingRequest, body: bytes | None, progress: Progress | None = None) -> None:
        """Store the state of a request; see `StoredAnswer`."""
        slot = slot_of_request(request)
        until = self._turn.now + request.kept_s
        self._put(slot, StoredAnswer(slot.key, until, body, request.content, progress))
        self._due = min(self._due, until)

    def mark(self, slot: AnswerSlot, *, until: float) -> None:
        """Store only a time, at a place that no request has. Every release deletes it when it has expired."""
        self._put(slot, StoredAnswer(slot.key, until))

    def size(self, slot: AnswerSlot) -> int:
        """The bytes that are stored for a request."""
        match = self._lookup(slot)
        return self._store.size_of(match[0]) if match is not None else 0

    def _put(self, slot: AnswerSlot, record: StoredAnswer) -> None:
        match = self._lookup(slot)
        ids = range(slot.first, slot.first + SLOT_IDS)
        oid = (
            match[0]
            if match is not None
            else next((candidate for candidate in ids if candidate not in self._store), 0)
        )
        if not oid:  # somebody has searched for keys with the same hash
            stored = ((self._objects.get(candidate, StoredAnswer), candidate) for candidate in ids)
            _, oid = min((answer.until, candidate) for answer, candidate in stored if answer is not None)
        self._objects.put(oid, record)
        self._due = min(self._due, self._turn.now + SCAN_INTERVAL_S)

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
        """Delete answers that were kept for long enough."""
        now = self._turn.now
        if now < self._due:
            return
        images = self._store.page(StoredAnswer.KIND, self._after, SCAN_PAGE)
        for image in images:
            stored = self._objects.get(image.oid, StoredAnswer)
            if stored is None or stored.is_expired(now):
                self._objects.delete(image.oid, StoredAnswer.KIND)
        is_last = len(images) < SCAN_PAGE
        self._after = 0 if is_last else images[-1].oid
        is_empty = is_last and not self._store.partitions(StoredAnswer.KIND)
        self._due = inf if is_empty else now + (SCAN_INTERVAL_S if is_last else SCAN_PAUSE_S)

    def next_due(self) -> float:
        """When to look through the next answers; infinity if there are none."""
        return self._due
