"""The last replies and direct events of one session, stored for its client.

Invariant: a request's changes and its reply are in the same log entry, so a repeated request gets the stored
reply and never runs twice.

When there is no room for another reply, the oldest one goes, but not that of a request which the client says
is *open*: it has no answer yet, and will send the request again after a lost connection.

A session has one block of 256 ids: the session at offset 0, replies at 1-128, events at 129-255. Replies and
events are read when they are first needed, so that a failover does not wait for those of all sessions.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Set

from connserver.limits import KEPT_REPLIES, LARGEST_INTEGER
from partition.group.event_log import EventLog
from partition.group.system_objects import Fields, SystemObjects

REPLY = "cs.session.reply"
EVENT = "cs.session.event"
BLOCK = 256
MAX_DIRECT_EVENTS = BLOCK - 1 - KEPT_REPLIES
SMALL_REPLY_BYTES = 512
CACHE_BYTES = 64 << 10
"""A larger reply to a request that changed nothing is kept only while all replies fit in this. Repeating such
a request runs it again, as after a failover."""

RequestSource = tuple[int, int, int]
"""(gateway boot, connection, sequence): where a request came from; the same however often it is sent."""

RequestKey = int | RequestSource
"""What identifies a request within its session: the client's integer id, or without one the source."""

BELOW_ALL_IDS = -LARGEST_INTEGER - 1
"""Smaller than every integer id."""


class ReplyCache:
    """The replies to a session's last requests by request key; None while a request is in progress.

    `session`: the id of the session; `is_new`: nothing is stored yet, so nothing has to be read.
    """

    __slots__ = ("_count", "_first", "_floor", "_objects", "_open", "_replies", "_slots", "_unread")

    def __init__(self, objects: SystemObjects, session: int, *, is_new: bool) -> None:
        self._objects = objects
        self._first = session + 1
        self._unread = not is_new
        self._replies: OrderedDict[RequestKey, bytes | None] = OrderedDict()
        self._slots: dict[RequestKey, int] = {}
        """For each reply that is in the log: its number among all that were written there."""
        self._count = 0
        self._floor = BELOW_ALL_IDS
        """The greatest client id whose reply was dropped."""
        self._open: frozenset[int] = frozenset()
        """What the client still waited for when it said so last."""

    def _read(self) -> None:
        self._unread = False
        stored = self._objects.read_block(self._first, KEPT_REPLIES, REPLY)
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

    def is_expired(self, key: RequestKey) -> bool:
        """Whether this id is older than the stored replies, so that it is unknown whether it has run."""
        return isinstance(key, int) and key not in self and key <= self._floor

    def set_pending_ids(self, ids: frozenset[int]) -> None:
        """The client waits for the replies to these requests, and has those of all earlier ones."""
        if self._unread:
            self._read()
        self._open = ids

    def keep(self, key: RequestKey, reply: bytes | None, *, durable: bool) -> None:
        """Store a reply (None: the request is in progress).

        It is written to the log if `durable` is set or if the log has the request as in progress.
        """
        if self._unread:
            self._read()
        is_optional = not durable and reply is not None and len(reply) > SMALL_REPLY_BYTES
        if is_optional and key not in self._slots and self.size + len(reply or b"") > CACHE_BYTES:
            self._replies.pop(key, None)
            return
        self._replies[key] = reply
        moved = self._drop_oldest(key) if len(self._replies) > KEPT_REPLIES else ()
        if durable or key in self._slots:
            self._write(key, reply)
        for other in moved:
            self._write(other, self._replies[other])

    def forget(self, key: RequestKey) -> None:
        """The request was not executed and can come again, with the same id."""
        if self._unread:
            self._read()
        self._replies.pop(key, None)
        count = self._slots.pop(key, None)
        if count is not None:
            self._objects.delete(self._first + count % KEPT_REPLIES, REPLY)

    def _drop_oldest(self, newest: RequestKey) -> list[RequestKey]:
        """Drop the oldest reply that the client has.

        Requests in progress are kept, or they would run again if repeated. Those that are older than the
        dropped reply move to the end, and so do replies that the client lacks. What of them is in the log is
        returned and must be written again. If the client lacks all replies, the oldest is dropped, and if all
        requests are in progress, the oldest of them.
        """
        replies, moved = self._replies, list[RequestKey]()

        def oldest_besides(spared: Set[RequestKey]) -> RequestKey | None:
            return next(
                (key for key, body in replies.items() if body is not None and key not in spared), None
            )

        done = oldest_besides({newest, *self._open})
        if done is None:
            done = oldest_besides({newest})
        while True:
            oldest, body = replies.popitem(last=False)
            is_stored = self._slots.pop(oldest, None) is not None
            if oldest == done or done is None:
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
        self._objects.write(self._first + count % KEPT_REPLIES, REPLY, fields)

    def delete(self) -> None:
        """Delete the stored replies."""
        if self._unread or self._count >= KEPT_REPLIES:
            self._objects.delete_block(self._first, KEPT_REPLIES, REPLY)
        elif self._count:
            self._objects.delete_block(self._first + 1, self._count, REPLY)

    def check_invariants(self) -> None:
        """There are at most KEPT_REPLIES, and each that is in the log is in memory, too."""
        assert len(self._replies) <= KEPT_REPLIES and self._slots.keys() <= self._replies.keys()


def direct_events(objects: SystemObjects, session: int, *, is_new: bool) -> EventLog:
    """The event log of a session's direct events."""
    first = session + 1 + KEPT_REPLIES
    return EventLog(objects, EVENT, first, MAX_DIRECT_EVENTS, number="n", is_new=is_new)
