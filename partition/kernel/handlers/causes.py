"""Records why objects change, for the history: each callback or command, with the objects' previous images.

All callbacks that follow from one request, timer or command form one *action*. Its ID travels with their
caller, including to other groups. The ID starts with a timestamp, so that history rows are stored in order.

The ID of a *payment* is a version 8 UUID instead of version 7. That mark reaches other groups and the history
without a field of its own. Payments have an ID whether or not a history is kept.

An action of *staff* is marked in the same way, by the variant of its UUID. It begins with an operator, a
method that requires a role, an HTTP request or a `ctx.each`: the ways to correct or compensate players.

Invariant: the history has every change to a plugin's object exactly once, or reports a gap. Causes share a
log entry and a PostgreSQL transaction with their changes.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from connserver.cluster.messages import Cause, Image, Patch
from connserver.protocol.records import replace
from partition.messages.callers import Caller
from partition.objects.patches import make_patch, make_short_patch
from partition.objects.store import Store

PATCHED_BYTES: Final = 128
LARGE_BYTES: Final = 1_024
"""Previous images are stored as a simple patch from PATCHED_BYTES, and as a multi-part patch from this
size.
"""
CAUSE_BYTES: Final = 512
CHANGE_BYTES: Final = 96
"""Sizes of a cause and of a changed object in it, besides the data (upper estimates)."""
_VERSION: Final = 7 << 76 | 2 << 62
_RANDOM: Final = ~(0xF << 76 | 3 << 62)
"""The bits of a UUID that RFC 9562 leaves to version 7, besides the time."""
_NEXT_VERSION: Final = 1 << 76
"""Adding this turns version 7 into version 8."""
_SILENT: Final = 1 << 75
_STAFF: Final = 1 << 62


def new_action(now: float, random: Random) -> int:
    """The id of an action that begins now (Unix seconds): a UUID of version 7."""
    return int(now * 1000) << 80 | random.getrandbits(80) & _RANDOM | _VERSION


def new_payment(now: float, random: Random, *, is_silent: bool = False) -> bytes:
    """Return the ID of a new payment."""
    number = (new_action(now, random) + _NEXT_VERSION) & ~_SILENT
    if is_silent:
        number |= _SILENT
    return number.to_bytes(16, "big")


def is_silent(payment: bytes) -> bool:
    """Whether a payment triggers no `on_payment` handlers: it is a refund, a timer, or such a handler."""
    return bool(int.from_bytes(payment, "big") & _SILENT)


def is_payment(action: bytes) -> bool:
    """Whether the action with this id is a payment. An empty id is not."""
    return bool(action) and action[6] >> 4 == 8


def is_by_staff(action: int) -> bool:
    """Whether the action with this ID has the mark of staff."""
    return bool(action & _STAFF)


class Causes:
    """The causes of the changes in the current turn.

    `random` generates action IDs and must not be shared. `clock()` returns the turn's time in Unix seconds.
    """

    def __init__(self, store: Store, random: Random, clock: Callable[[], float]) -> None:
        self._store = store
        self._random = random
        self._clock = clock
        self._last = 0
        self._causes: list[Cause] = []
        self.size = 0
        """An upper estimate of the causes' size in bytes."""
        store.previous_images = {}

    def add(self, caller: Caller, called: str, *, is_staff: bool = False) -> Caller:
        """Attribute all changes since the previous call to this cause. Return the caller for its effects."""
        now = self._clock()
        action = caller.action
        if not action:
            is_staff = is_staff or caller.is_operator or caller.http
            action = self._begin_action(now, _STAFF if is_staff else 0)
        previous_images, self._store.previous_images = self._store.previous_images, {}
        if previous_images:
            whole, patches = self._differences(previous_images)
            if whole or patches:
                user = caller.user or caller.source
                cause = Cause(
                    action=action,
                    depth=caller.depth,
                    at=now,
                    user=user,
                    name=caller.name,
                    called=called,
                    former=whole,
                    patches=patches,
                )
                self._causes.append(cause)
                self.size += CAUSE_BYTES + sum(CHANGE_BYTES + len(change.data or b"") for change in whole)
                self.size += sum(CHANGE_BYTES + sum(map(len, change.insert)) for change in patches)
        return replace(caller, action=action, depth=caller.depth + 1)

    def _begin_action(self, now: float, mark: int) -> bytes:
        """A new id, which apart from its mark is greater than those before."""
        self._last = max(self._last + 1, new_action(now, self._random))
        return (self._last | mark).to_bytes(16, "big")

    def take(self, max_bytes: int) -> list[Cause]:
        """Remove and return this turn's causes. If they exceed `max_bytes`, the history gets a gap
        instead.
        """
        causes = self._causes
        size = self.size
        self._causes = []
        self.size = 0
        return causes if size <= max_bytes else []

    def _differences(self, previous_images: dict[int, Image | None]) -> tuple[list[Image], list[Patch]]:
        whole, patches = [], []
        for oid, previous in previous_images.items():
            current = self._store.image(oid)
            if previous is None:
                if current is not None:
                    whole.append(Image(oid, current.kind, current.schema, None))
                continue
            patch = None
            if current is not None and previous.data is not None and len(previous.data) >= PATCHED_BYTES:
                is_large = len(previous.data) >= LARGE_BYTES
                patch = make_patch(current, previous) if is_large else make_short_patch(current, previous)
            if patch is None:
                whole.append(previous)
            else:
                patches.append(patch)
        return whole, patches
