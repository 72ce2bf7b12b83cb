"""What a callback's context needs from outside its transaction: plugins, the log, sessions and rooms."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, Protocol, cast

from msgspec import Struct

from connserver.plugin.rooms import Member
from connserver.protocol.model import Message
from connserver.protocol.objects import Object, copied
from partition.callbacks.context_views import (
    Smoothing,
)
from partition.callbacks.effects import (
    Caller,
)
from partition.callbacks.plugin_table import PluginTable

OnLog = Callable[[str, str, str, dict[str, Any]], None]
"""(level, plugin, text, facts)."""


class People(Protocol):
    """Who is connected: the sessions and rooms of the dispatcher's group."""

    def is_online(self, user: int) -> bool:
        """Whether a client of this user is connected."""

    def members(self, room: str) -> list[Member]:
        """The members of a room that has an object, in the order of their names."""

    def member(self, room: str, user: int) -> Member | None:
        """A user as a member of such a room; None if it is none."""

    def spectators(self, room: str) -> list[Member]:
        """Those of such a room, in the order of their names."""

    def roles(self, user: int) -> frozenset[str]:
        """The roles that a user has in its sessions, and from operators."""

    def claims(self, session: int) -> Message:
        """What the login of a session says about its user."""

    def address(self, caller: Caller) -> str:
        """The IP address of the client that caused a callback, or ""."""

    def rewind(self, room: Object, smoothing: Smoothing, at: float, now: float) -> dict[str, Any]:
        """Copies of the entries of a room's fast field, as its clients drew them at a time."""


class Nobody:
    """The `People` of a dispatcher without a group."""

    def is_online(self, user: int) -> bool:
        """Always false."""
        return False

    def members(self, room: str) -> list[Member]:
        """None."""
        return []

    def member(self, room: str, user: int) -> Member | None:
        """None."""
        return None

    def spectators(self, room: str) -> list[Member]:
        """None."""
        return []

    def roles(self, user: int) -> frozenset[str]:
        """None."""
        return frozenset()

    def claims(self, session: int) -> Message:
        """Nothing."""
        return {}

    def address(self, caller: Caller) -> str:
        """Unknown."""
        return ""

    def rewind(self, room: Object, smoothing: Smoothing, at: float, now: float) -> dict[str, Any]:
        """The present entries, because nothing was published."""
        return cast("dict[str, Any]", copied(getattr(room, smoothing.field)))


class CallbackEnvironment(Struct, frozen=True):
    """What all calls of a dispatcher share."""

    plugins: PluginTable
    random: Random
    on_log: OnLog
    people: People
    level: int
