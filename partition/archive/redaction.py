"""Removes an erased user from a former state of a shared object, and keeps the rest of that state. Pure.

The game's schema is unknown, so the user's share is recognized by its shape. Each name becomes a pseudonym,
and the strings and bytes that belong to it become `REDACTED`. Those are:

* the value of a map entry whose key is the name;
* the other members of a nested record that has the name as a member;
* the items at the name's position in lists of the same length, which may be parallel lists.

Numbers stay, so that `undo` can still reverse what other players did to a guild's treasury.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgpack

from connserver.cluster.messages import Image
from connserver.plugin.rooms import member_key
from connserver.protocol.ids import format_oid
from partition.archive.former_states import BLANK
from partition.objects.erased_user import ErasedUser

REDACTED: Final = "(erased)"
"""Replaces a string of an erased user, and the user's name in the rows of their actions."""
MARK: Final = b"(erased"
"""Begins `REDACTED` and every pseudonym."""


def blanked(state: Image) -> Image:
    """The state with none of its data."""
    return Image(state.oid, state.kind, state.schema, BLANK)


class StateRewriter:
    """Rewrites the former states of one object, which it must be given newest first.

    References count as names only for the users in `cleaned_for`, whose erasure has changed the object.
    `current`: the object as it is now.
    """

    def __init__(
        self,
        users: Collection[ErasedUser],
        cleaned_for: Collection[ErasedUser],
        current: Image | None,
        *,
        is_reversible: bool,
    ) -> None:
        self._is_reversible = is_reversible
        self._marks = {mark for user in users for mark in user.marks()}
        self._marks |= {format_oid(user.user).encode() for user in cleaned_for}
        self._pseudonyms = {
            name: f"(erased {user.action[-4:].hex()})"  # distinct, because they can be keys of one map
            for user in users
            for name in (user.name, member_key(user.name, user.user), format_oid(user.user))
        }
        # Cutting a name out of the past while the object still has it would look like a change to `undo`.
        self._retained_marks: set[bytes] = set()
        if current is not None and is_reversible:
            self._retained_marks = self._marks_in(current.data)

    def _marks_in(self, data: bytes | None) -> set[bytes]:
        return {mark for mark in self._marks if mark in (data or b"")}

    def rewrite(self, state: Image, was_replaced_by_erasure: bool) -> Image | None:
        """Return what replaces a state, or None if it can stay."""
        data = state.data or b""
        marks = self._marks_in(state.data)
        self._retained_marks &= marks
        if marks == self._retained_marks:
            if MARK in data:  # an interrupted purge has been here, and older states may remain
                return state
            return blanked(state) if was_replaced_by_erasure else None
        if not self._is_reversible:
            return blanked(state)
        redacted = redact(data, self._pseudonyms)
        if redacted is None or self._marks_in(redacted):
            return blanked(state)
        return Image(state.oid, state.kind, state.schema, redacted)


def redact(data: bytes, pseudonyms: Mapping[str, str]) -> bytes | None:
    """Return packed fields without these names, or None if a field is a name: the object is the user's."""
    fields = msgpack.unpackb(data, strict_map_key=False)
    if not isinstance(fields, dict) or any(_is_name(value, pseudonyms) for value in fields.values()):
        return None
    packed: bytes = msgpack.packb(_redact_members(fields, pseudonyms))
    return packed


def _is_name(value: Any, pseudonyms: Mapping[str, str]) -> bool:
    return isinstance(value, str) and value in pseudonyms


def _redact(value: Any, pseudonyms: Mapping[str, str]) -> Any:
    if isinstance(value, dict):
        if any(_is_name(member, pseudonyms) for member in value.values()):
            return _erase(value, pseudonyms)
        return _redact_members(value, pseudonyms)
    if isinstance(value, list):
        return [_redact_item(item, pseudonyms) for item in value]
    if isinstance(value, str):
        return pseudonyms.get(value, value)
    return value


def _redact_item(item: Any, pseudonyms: Mapping[str, str]) -> Any:
    # A list inside a list may be a record by position, such as [name, text].
    if isinstance(item, list) and any(_is_name(member, pseudonyms) for member in item):
        return _erase(item, pseudonyms)
    return _redact(item, pseudonyms)


def _redact_members(members: dict[Any, Any], pseudonyms: Mapping[str, str]) -> dict[Any, Any]:
    positions = {
        (len(items), index)
        for items in members.values()
        if isinstance(items, list)
        for index, item in enumerate(items)
        if _is_name(item, pseudonyms)
    }
    result = {}
    for key, value in members.items():
        if _is_name(key, pseudonyms):
            result[pseudonyms[key]] = _erase(value, pseudonyms)
            continue
        result[key] = redacted = _redact(value, pseudonyms)
        for length, index in positions:
            if isinstance(value, list) and len(value) == length:
                redacted[index] = _erase(value[index], pseudonyms)
    return result


def _erase(value: Any, pseudonyms: Mapping[str, str]) -> Any:
    if isinstance(value, dict):
        return {pseudonyms.get(key, key): _erase(member, pseudonyms) for key, member in value.items()}
    if isinstance(value, list):
        return [_erase(item, pseudonyms) for item in value]
    if isinstance(value, str):
        return pseudonyms.get(value, REDACTED)
    return b"" if isinstance(value, bytes) else value
