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

PLACES: Final = 8
"""Ids that the hash of a key selects: the first free one is taken. Named objects are in this half, too."""
LOOKED_THROUGH: Final = 1_024
"""Answers that are looked through at once, to delete old ones."""
NEXT_S: Final = 1.0
EXPIRY_S: Final = 3_600.0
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


class Place(NamedTuple):
    """Where the answer to a request is: the first of its PLACES, and what tells it from others there."""

    first: int
    key: int


def place_of(partition: int, name: str) -> Place:
    """The place of the request with this key, in the partition that answers it."""
    digest = int.from_bytes(blake2b(name.encode(), digest_size=16, person=b"connserver").digest(), "big")
    local = digest >> 64 & (FIRST_NAMED_LOCAL - PLACES) | FIRST_NAMED_LOCAL
    return Place(object_id(partition, local), digest & (1 << 63) - 1)


def place_of_request(request: PendingRequest) -> Place:
    """The place that a pending request carries."""
    assert isinstance(request.key, int)
    return Place(request.session, request.key)


class HttpAnswers:
    """The stored answers of a group, and who waits for those that are in progress."""

    def __init__(self, objects: SystemObjects, store: Store, turn: TurnBuilder) -> None:
        self._objects = objects
        self._store = store
        self._turn = turn
        self._waiting: dict[Place, list[RequestSource]] = {}
        """Requests in progress, with those that came later with the same key."""
        self._contents: dict[Place, int] = {}
        """What was sent with those that have begun here."""
        self._after = 0
        self._due = inf

    def load(self) -> None:
        """Let the answers expire that are stored already."""
        if self._store.partitions(StoredAnswer.KIND):
            self._due = self._turn.now + EXPIRY_S

    def find(self, place: Place) -> StoredAnswer | None:
        """The stored answer, which may be in progress."""
        found = self._at(place)
        return found[1] if found is not None and not found[1].is_expired(self._turn.now) else None

    def _at(self, place: Place) -> tuple[int, StoredAnswer] | None:
        for oid in range(place.first, place.first + PLACES):
            stored = self._objects.get(oid, StoredAnswer)
            if stored is not None and stored.key == place.key:
                return oid, stored
        return None

    def is_other(self, place: Place, content: int) -> bool:
        """Whether the request with this key was sent with something else than this `content`."""
        stored = self.find(place)
        present = self._contents.get(place, 0) if stored is None else stored.content
        return 0 not in (present, content) and present != content

    def waits(self, place: Place, source: RequestSource) -> bool:
        """Whether a request with this key is in progress. Then its answer goes to this source, too."""
        stored = self.find(place)
        if place not in self._waiting and (stored is None or stored.body is not None):
            return False
        sources = self._waiting.setdefault(place, [])
        if source not in sources:
            sources.append(source)
        return True

    def begin(self, request: PendingRequest) -> None:
        """A request is in progress: its answer comes in a later entry."""
        place = place_of_request(request)
        self._waiting.setdefault(place, [])
        self._contents[place] = request.content

    def end(self, request: PendingRequest) -> list[RequestSource]:
        """A request has its answer; returns where to send it."""
        place = place_of_request(request)
        self._contents.pop(place, None)
        return list(dict.fromkeys((request.source, *self._waiting.pop(place, ()))))

    def forget(self, request: PendingRequest) -> None:
        """Delete what is stored about a request, so that its key is as new."""
        found = self._at(place_of_request(request))
        if found is not None:
            self._objects.delete(found[0], StoredAnswer.KIND)

    def write(self, request: PendingRequest, body: bytes | None, progress: Progress | None = None) -> None:
        """Store the state of a request; see `StoredAnswer`."""
        place = place_of_request(request)
        until = self._turn.now + request.kept_s
        self._put(place, StoredAnswer(place.key, until, body, request.content, progress))
        self._due = min(self._due, until)

    def mark(self, place: Place, *, until: float) -> None:
        """Store only a time, at a place that no request has. Every release deletes it when it has expired."""
        self._put(place, StoredAnswer(place.key, until))

    def size(self, place: Place) -> int:
        """The bytes that are stored for a request."""
        found = self._at(place)
        return self._store.size_of(found[0]) if found is not None else 0

    def _put(self, place: Place, record: StoredAnswer) -> None:
        found = self._at(place)
        ids = range(place.first, place.first + PLACES)
        oid = found[0] if found is not None else next((one for one in ids if one not in self._store), 0)
        if not oid:  # somebody has searched for keys with the same hash
            stored = ((self._objects.get(one, StoredAnswer), one) for one in ids)
            _, oid = min((answer.until, one) for answer, one in stored if answer is not None)
        self._objects.put(oid, record)
        self._due = min(self._due, self._turn.now + EXPIRY_S)

    def erase(self, user: ErasedUser) -> None:
        """Empty the answers in a user's partition that name the user. Their keys stay used."""
        partition = partition_of(user.user)
        after: int = object_id(partition, 0)
        while images := self._store.page(StoredAnswer.KIND, after, LOOKED_THROUGH):
            for image in images:
                if partition_of(image.oid) != partition:
                    return
                stored = self._objects.get(image.oid, StoredAnswer)
                if stored is not None and stored.progress is None and user.is_named_in(stored.body or b""):
                    self._objects.put(image.oid, replace(stored, body=EMPTY_ANSWER))
            after = images[-1].oid

    # --- timed work ---

    def run(self, guard: CrashGuard, has_time: Callable[[], bool]) -> None:
        """Delete answers that were kept for long enough."""
        now = self._turn.now
        if now < self._due:
            return
        found = self._store.page(StoredAnswer.KIND, self._after, LOOKED_THROUGH)
        for image in found:
            stored = self._objects.get(image.oid, StoredAnswer)
            if stored is None or stored.is_expired(now):
                self._objects.delete(image.oid, StoredAnswer.KIND)
        is_last = len(found) < LOOKED_THROUGH
        self._after = 0 if is_last else found[-1].oid
        is_empty = is_last and not self._store.partitions(StoredAnswer.KIND)
        self._due = inf if is_empty else now + (EXPIRY_S if is_last else NEXT_S)

    def next_due(self) -> float:
        """When to look through the next answers; infinity if there are none."""
        return self._due
