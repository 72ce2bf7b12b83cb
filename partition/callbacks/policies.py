"""What each kind of handler may do, and what becomes of it when it cannot finish.

`partition.kernel.executor` applies these policies, and the table in docs/reference/handlers.md is generated
from those that name their `handlers`.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace


class WhenBlocked(Enum):
    """What happens if a handler needs a lent object, or data that has yet to arrive from another group."""

    WAIT = "Waits"
    HOLD = "Waits, or gets `busy`"
    DEFER = "Deferred"
    SKIP = "Skipped"


class OnFailure(Enum):
    """What happens if a handler raises an exception, exceeds its time limit or no longer exists."""

    REPLY = "The caller gets the error"
    DROP = "Dropped"
    REPEAT = "Repeated until it succeeds"
    """By its caller, which derives the work from stored state."""
    RETRY = "Retried, then the caller gets the error"
    PARK = "Retried, then parked"


class Policy(Struct, frozen=True, eq=False):
    """The rules for one kind of handler.

    * `stale_reads`: it sees lent objects as they were before the loan, unless it has a durable result.
    * `can_restart`: it can run again as a transaction, which changing tiles needs.
    * `can_borrow`: its parameters can be annotated with kinds.
    * `from_client`: a client has chosen its arguments, so unknown ones are refused.
    * `is_resent`: its request is repeated if the worker crashes before it has replied.
    * `is_stored`: the log records that it has run, so its transient changes are saved with it.
    * `is_begun`: it continues accepted work, and may use the memory reserve.
    * `is_direct`: its caller has prepared `me`, whose attribute is called without a wrapper.
    """

    when_blocked: WhenBlocked
    on_failure: OnFailure
    handlers: str = ""
    stale_reads: bool = False
    can_restart: bool = False
    can_borrow: bool = False
    from_client: bool = False
    is_resent: bool = False
    is_stored: bool = False
    is_begun: bool = False
    is_direct: bool = False

    @property
    def retries(self) -> bool:
        """Whether a timeout is retried."""
        return self.on_failure in (OnFailure.RETRY, OnFailure.PARK)


# --- requests, whose sender can repeat them ---

_REQUEST = Policy(WhenBlocked.HOLD, OnFailure.REPLY, from_client=True)
USER_METHOD: Final = replace(
    _REQUEST, handlers="A user's method", can_restart=True, can_borrow=True, is_resent=True
)
AVATAR_METHOD: Final = replace(
    _REQUEST, handlers="An avatar's method", can_restart=True, can_borrow=True, is_stored=True
)
FAST_AVATAR_METHOD: Final = replace(AVATAR_METHOD, handlers="", stale_reads=True)
ROOM_METHOD: Final = replace(_REQUEST, handlers="A room's method", can_borrow=True)
ROOM_JOIN: Final = replace(_REQUEST, handlers="A room's `on_create`, `on_join` and `on_watch`")
AVATAR_JOIN: Final = Policy(
    WhenBlocked.HOLD, OnFailure.REPLY, "An avatar's `on_spawn` and `on_join`", is_stored=True
)
AVATAR_RETURN: Final = Policy(WhenBlocked.WAIT, OnFailure.RETRY, is_stored=True)
HTTP_CHOICE: Final = replace(_REQUEST)
HTTP_ROUTE: Final = replace(_REQUEST, handlers="An HTTP route", is_resent=True)
LOGIN: Final = replace(_REQUEST, handlers="A login handler", stale_reads=True, is_resent=True, is_stored=True)
CHECK: Final = Policy(WhenBlocked.HOLD, OnFailure.REPLY, "A guard, `admit`", stale_reads=True, is_stored=True)

# --- stored work, which nobody would repeat ---

_STORED = Policy(WhenBlocked.WAIT, OnFailure.PARK, can_restart=True, is_stored=True, is_begun=True)
TIMER: Final = replace(_STORED, handlers="A timer", can_borrow=True)
CALL: Final = replace(_STORED, handlers="A `ctx.call` that nobody awaits", can_borrow=True)
AWAITED_CALL: Final = replace(
    CALL, handlers="A `ctx.call` with `then`, or whose `Reply` is returned", on_failure=OnFailure.RETRY
)
EACH: Final = replace(_STORED, handlers="`ctx.each` without `then`")
AWAITED_EACH: Final = replace(_STORED, handlers="`ctx.each` with `then`", on_failure=OnFailure.RETRY)
THEN: Final = replace(_STORED, handlers="The `then` of a call, a join or a durable job")
THEN_IN_MEMORY: Final = replace(
    _STORED, handlers="The `then` of a thread, or one with sensitive arguments", can_restart=False
)
AWAITED_THEN_IN_MEMORY: Final = replace(
    THEN_IN_MEMORY, handlers="The same, if its `Reply` is returned", on_failure=OnFailure.RETRY
)
RESENT_THEN: Final = replace(AWAITED_THEN_IN_MEMORY, handlers="", is_resent=True)
BOT_MESSAGE: Final = replace(_STORED, handlers="A bot's handler for messages")
HOOK: Final = Policy(
    WhenBlocked.WAIT,
    OnFailure.PARK,
    "A plugin's `on_join`, `on_leave` and other hooks on users; an avatar's `on_leave`",
    is_stored=True,
)
AVATAR_LEAVE: Final = replace(HOOK, handlers="", on_failure=OnFailure.REPLY)
"""The first attempt, for which the avatar stays in its zone. After a failure, it continues as a HOOK."""
ROOM_HOOK: Final = replace(HOOK, handlers="A room's other hooks, such as `on_leave` and `on_end`")
ON_DELETE: Final = replace(HOOK, handlers="`on_delete`", stale_reads=True)
ERASURE: Final = replace(ON_DELETE, handlers="`on_delete` in an erasure", on_failure=OnFailure.REPEAT)
SETUP: Final = Policy(
    WhenBlocked.SKIP, OnFailure.REPEAT, "`on_spawn` at a spawn point, `WorldState.on_start`", is_stored=True
)

# --- real-time work, which would be outdated by the time of a retry ---

PERIODIC_TASK: Final = Policy(
    WhenBlocked.WAIT, OnFailure.DROP, "A periodic task, a room's tick", stale_reads=True
)
PROFILE: Final = replace(PERIODIC_TASK, handlers="A profile handler, for a room", is_stored=True)
CHANGED_PROFILE: Final = replace(
    PROFILE, handlers="A profile handler, for `@plugin.on_profile`", on_failure=OnFailure.PARK
)
"""Builds the profile for `on_profile`, whose copies nothing else would update."""
ROOM_INPUT: Final = Policy(WhenBlocked.SKIP, OnFailure.DROP, "A room's input", stale_reads=True)
_ENTITY = Policy(WhenBlocked.DEFER, OnFailure.DROP, stale_reads=True, can_restart=True, is_direct=True)
AVATAR_INPUT: Final = replace(_ENTITY, handlers="An avatar's input")
ENTITY_MESSAGE: Final = replace(_ENTITY, handlers="An entity's message, a projectile's hit", is_begun=True)
ROUTE_HOOK: Final = replace(_ENTITY, handlers="Area handlers, `on_arrive`")
THINK: Final = replace(_ENTITY, handlers="`think`", when_blocked=WhenBlocked.WAIT)
WALL_HIT: Final = replace(_ENTITY, when_blocked=WhenBlocked.SKIP, stale_reads=False, is_begun=True)

# --- the server's own ---

ONCE: Final = replace(CALL, handlers="", on_failure=OnFailure.REPLY)
"""Real-time work or an operator's call that has become a stored call, because it had to wait."""
DELAYED_REQUEST: Final = replace(ONCE, from_client=True, is_begun=False)
"""A client's method that has become a stored call."""
COMMAND: Final = replace(ONCE, when_blocked=WhenBlocked.SKIP)
"""An operator's call, which `waiting_commands` repeats while the operator waits."""
BEST_EFFORT: Final = Policy(WhenBlocked.SKIP, OnFailure.DROP, is_stored=True)
