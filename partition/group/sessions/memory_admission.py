"""Refuses the client requests that would make the server itself use up a worker's memory reserve.

A transaction checks the objects that it writes. Replies and the events of `room.send` are stored outside
transactions, so they are checked here, before the request runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from partition.group.sessions.reply_cache import CACHE_BYTES
from partition.group.sessions.session import Session
from partition.objects.memory import MemoryLimitReached

if TYPE_CHECKING:
    from partition.group.group import Group

USER_REPLY_BYTES: Final = 4 * CACHE_BYTES
"""The limit on a user's cached replies, across all sessions, while memory is short."""
ALWAYS_ALLOWED: Final = frozenset({"logout", "ping", "room.leave"})


def memory_refusal(group: Group, session: Session, msg: str, size: int) -> MemoryLimitReached | None:
    """Why a request of `size` bytes cannot run now, or None."""
    memory, stored = group.dispatcher.memory, group.store.size
    if memory is None or memory.has_room(stored) or msg in ALWAYS_ALLOWED:
        return None
    try:
        if sum(other.replies.size for other in group.sessions.of_user(session.user)) > USER_REPLY_BYTES:
            memory.require_room(stored, "more replies to this user")
        if msg == "room.send":
            memory.check(size, size, stored, begun=False)
    except MemoryLimitReached as error:
        return error
    return None
