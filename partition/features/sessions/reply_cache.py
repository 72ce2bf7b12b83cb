"""A session's most recent replies and direct events, stored for duplicate requests and resumes.

Invariant: a request's changes and its reply are in the same log entry, so a duplicate gets the cached reply
and never runs twice.

When the cache is full, the oldest reply is evicted. Requests that the client reports as pending (`open` in
`hello`) are spared, because it will resend them after a disconnect.

A session owns a block of 256 ids: the session at offset 0, replies at 1-128 and events at 129-255. Replies
and events are loaded lazily, so that a failover does not have to read them for every session.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence, Set

from connserver.limits import LARGEST_INTEGER, MAX_CACHED_REPLIES
from partition.kernel.event_log import EventLog
from partition.kernel.system_objects import Fields, SystemObjects
from partition.messages.pending_requests import RequestKey, RequestSource

REPLY = "cs.session.reply"
EVENT = "cs.session.event"
BLOCK = 256
MAX_DIRECT_EVENTS = BLOCK - 1 - MAX_CACHED_REPLIES
SMALL_REPLY_BYTES = 512
CACHE_BYTES = 64 << 10
"""A reply larger than SMALL_REPLY_BYTES to a read-only request is cached only while all replies fit in this
size. Otherwise a duplicate runs again, as it would after a failover.
"""

BELOW_ALL_IDS = -LARGEST_INTEGER - 1
"""Smaller than every integer id."""


class ReplyCache:
    """The replies to a session's recent requests, by request key. A request in progress maps to None.

    `session` is the session's id. `is_new` means that nothing is stored yet, so there is nothing to load.
    """

    __slots__ = ("_count", "_first", "_floor", "_objects", "_open", "_replies", "_slots", "_unread")

    def __init__(self, objects: SystemObjects, session: int, *, is_new: bool) -> None:
        self._objects = objects
        self._first = session + 1
        """The first id of the ring of stored replies."""
        self._unread = not is_new
        """Whether `_read` has yet to load the stored replies."""
        self._replies: OrderedDict[RequestKey, bytes | None] = OrderedDict()
        self._slots: dict[RequestKey, int] = {}
        """The write sequence number of each logged reply, which determines its object id."""
        self._count = 0
        """The last write sequence number. They begin at 1, so `_first` is unused until the ring wraps."""
        self._floor = BELOW_ALL_IDS
        """The highest client id whose reply was evicted."""
        self._open: frozenset[int] = frozenset()
        """The ids that the client last reported as pending."""

    def _read(self) -> None:
        self._unread = False
        stored = self._objects.read_block(self._first, MAX_CACHED_REPLIES, REPLY)
        for fields in sorted(stored, key=lambda record: record["count"]):
            key: RequestKey = fields["key"] if isinstance(fields["key"], int) else tuple(fields["key"])
            self._replies[key] = fields["body"]
            self._slots[key] = self._count = fields["count"]
            self._floor = max(self._floor, fields["floor"])
            self._open = frozenset(fields.get("open", ()))

    def __len__(self) -> int:
        if self._unread:
            self._read()
        return len(self._replies)

    def __contains__(self, key: RequestKey) -> bool:
        """Whether this request has run or is in progress."""
        if self._unread:
            self._read()
        return key in self._replies

    def __getitem__(self, key: RequestKey) -> bytes | None:
        """The stored reply; None while the request is in progress."""
        if self._unread:
            self._read()
        return self._replies[key]

    @property
    def size(self) -> int:
        """The bytes of all replies."""
        if self._unread:
            self._read()
        return sum(map(len, filter(None, self._replies.values())))

    def find(self, key: RequestKey, source: RequestSource) -> RequestKey | None:
        """Return the key under which a request is cached, which after `allow_retry` is its source."""
        if self._unread:
            self._read()
        if key in self._replies:
            return key
        if source in self._replies:
            return source
        return None

    def is_expired(self, key: RequestKey) -> bool:
        """Whether this id is older than the cached replies, so that it is unknown whether it has run."""
        return isinstance(key, int) and key not in self and key <= self._floor

    def set_pending_ids(self, ids: frozenset[int]) -> None:
        """Record the requests that the client is waiting for. It has the replies to all other earlier
        ones.
        """
        if self._unread:
            self._read()
        self._open = ids

    def keep(self, key: RequestKey, reply: bytes | None, *, durable: bool) -> None:
        """Cache a reply, or None for a request in progress.

        The reply is also logged if `durable` is set, or if the request is already logged as in progress.
        """
        if self._unread:
            self._read()
        if not durable and reply is not None and len(reply) > SMALL_REPLY_BYTES:  # see CACHE_BYTES
            is_logged = key in self._slots
            if not is_logged and self.size + len(reply) > CACHE_BYTES:
                self._replies.pop(key, None)
                return
        self._replies[key] = reply
        moved: Sequence[RequestKey] = ()
        if len(self._replies) > MAX_CACHED_REPLIES:
            moved = self._drop_oldest(key)
        if durable or key in self._slots:
            self._write(key, reply)
        for other in moved:
            self._write(other, self._replies[other])

    def allow_retry(self, key: RequestKey, source: RequestSource, reply: bytes) -> None:
        """Free the id of a request that was not executed, so that the client can send it again.

        If it was logged as in progress, its reply stays under its source. After a failover, the gateway's
        retransmission can cross that reply, and must not run what the client believes to have failed.
        """
        if self._unread:
            self._read()
        if key not in self._slots:
            self._replies.pop(key, None)
            return
        # It keeps its slot and its place, because slots are reused in the order of eviction.
        self._slots[source] = self._slots.pop(key)
        entries = self._replies.items()
        self._replies = OrderedDict((source, reply) if entry[0] == key else entry for entry in entries)
        self._write(source, reply)

    def _drop_oldest(self, newest: RequestKey) -> list[RequestKey]:
        """Evict the oldest reply that the client has received, and return the logged keys that must be
        rewritten.

        Requests in progress are spared, or a duplicate would run again, and so are replies that the client
        lacks. Spared entries older than the evicted one move to the end. If the client lacks every reply, the
        oldest reply is evicted; if every request is in progress, the oldest request is.
        """
        replies = self._replies
        moved: list[RequestKey] = []

        def oldest_besides(spared: Set[RequestKey]) -> RequestKey | None:
            return next(
                (key for key, body in replies.items() if body is not None and key not in spared), None
            )

        evicted = oldest_besides({newest, *self._open})
        if evicted is None:
            evicted = oldest_besides({newest})
        while True:
            oldest, body = replies.popitem(last=False)
            is_stored = self._slots.pop(oldest, None) is not None
            if oldest == evicted or evicted is None:
                break
            replies[oldest] = body
            if is_stored:
                moved.append(oldest)
        if isinstance(oldest, int):
            self._floor = max(self._floor, oldest)
        return moved

    def _write(self, key: RequestKey, reply: bytes | None) -> None:
        count = self._slots.get(key)
        if count is None:
            self._count += 1
            count = self._slots[key] = self._count
        fields: Fields = {"key": key, "body": reply, "count": count, "floor": self._floor}
        if self._open:
            fields["open"] = [*self._open]
        self._objects.write(self._first + count % MAX_CACHED_REPLIES, REPLY, fields)

    def delete(self) -> None:
        """Delete the stored replies."""
        if self._unread or self._count >= MAX_CACHED_REPLIES:
            self._objects.delete_block(self._first, MAX_CACHED_REPLIES, REPLY)
        elif self._count:
            self._objects.delete_block(self._first + 1, self._count, REPLY)

    def check_invariants(self) -> None:
        """Assert that the cache is within its limit, and that every logged reply is also in memory."""
        assert len(self._replies) <= MAX_CACHED_REPLIES and self._slots.keys() <= self._replies.keys()


def direct_events(objects: SystemObjects, session: int, *, is_new: bool) -> EventLog:
    """The event log of a session's direct events."""
    first = session + 1 + MAX_CACHED_REPLIES
    return EventLog(objects, EVENT, first, MAX_DIRECT_EVENTS, number="n", is_new=is_new)
