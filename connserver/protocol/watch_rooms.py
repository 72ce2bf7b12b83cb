"""The names of *watch rooms*, whose spectators receive the shared fields of an ordinary object.

A client joins `cs.watch:village:oak`, and enters `cs.watch:village:oak:ID`. Client libraries expect such a
suffix from matchmaking. It lets every process find the room, which is in the partition of its object, without
knowing the plugins. A client that knows the ID joins `cs.watch:ID`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from connserver.errors import ClientError
from connserver.limits import ROOM_NAME_CHARS
from connserver.protocol.ids import ObjectId, format_oid, local_of, named_id, object_id, partition_of

WATCH_PREFIX: Final = "cs.watch:"
MAX_TARGET_CHARS: Final = ROOM_NAME_CHARS - len(f"{WATCH_PREFIX}:{format_oid(0)}")

_is_id: Final = re.compile("[0-9a-f]{16}").fullmatch


def is_watch_room(name: str) -> bool:
    """Whether this name is reserved for watching."""
    return name.startswith(WATCH_PREFIX)


def watched_id(room: str) -> int:
    """Return the ID of the object that a room shows, or 0 if it is no watch room."""
    suffix = room.rpartition(":")[2]
    return int(suffix, 16) if is_watch_room(room) and _is_id(suffix) else 0


def room_id(name: str) -> ObjectId:
    """Return the ID of any room, which decides its group."""
    oid = named_id("room", name)
    if not name.startswith(WATCH_PREFIX):
        return oid
    return object_id(partition_of(watched_id(name)), local_of(oid))


def resolve_watch_room(requested: str, aliases: Mapping[str, str]) -> str:
    """Return the watch room that a client's join enters. Raises ClientError if the name is malformed.

    `aliases` has the kinds whose IDs derive from another name. Nothing is looked up, so the result does not
    reveal what exists.
    """
    target = requested.removeprefix(WATCH_PREFIX)
    if _is_id(target):
        return requested
    former_target, _, suffix = target.rpartition(":")
    if suffix == _id_of(former_target, aliases):
        return requested  # a library rejoins by the full name after a new login
    kind, _, name = target.partition(":")
    if not (kind and name) or len(target) > MAX_TARGET_CHARS:
        raise ClientError(
            "bad_argument",
            f"cannot watch {target[:40]!r}: use an object's ID of 16 lower-case hex digits, or KIND:NAME "
            f"with at most {MAX_TARGET_CHARS} characters",
        )
    return f"{requested}:{_id_of(target, aliases)}"


def _id_of(target: str, aliases: Mapping[str, str]) -> str:
    kind, _, name = target.partition(":")
    return format_oid(named_id(aliases.get(kind, kind), name))
