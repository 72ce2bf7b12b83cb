"""The five families of handlers, and the policy with which each kind of handler runs.

A family says what becomes of a handler that cannot finish. A policy departs from its family only through
`_exception`, which takes the reason. `partition.kernel.executor` applies the policies, and the tables in
docs/reference/handlers.md are generated from this module.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final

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
    """How a handler runs. The first four rules are those of its `family`, unless it has a `reason`.

    * `stale_reads`: it sees lent objects as they were before the loan, unless it has a durable result.
    * `follows_timers`: the due timers of its object run first.
    * `handlers`: what the manual calls the handlers of a family or of an exception.

    The rest describes the caller, and does not decide whether work survives:

    * `can_restart`: the handler can run again as a transaction, which changing tiles needs.
    * `from_client`: a client has chosen its arguments, so unknown ones are refused.
    * `is_resent`: its request is repeated if the worker crashes before it has replied.
    * `is_stored`: the log records that it has run, so its transient changes are saved with it.
    * `is_begun`: it continues accepted work, and may use the memory reserve.
    * `is_direct`: its caller has prepared `me`, whose attribute is called without a wrapper.
    * `admits`: it lets a player in, so a backlog of the player's failed work does not refuse it.
    """

    family: str
    when_blocked: WhenBlocked
    on_failure: OnFailure
    stale_reads: bool = False
    follows_timers: bool = False
    handlers: str = ""
    reason: str = ""
    can_restart: bool = False
    from_client: bool = False
    is_resent: bool = False
    is_stored: bool = False
    is_begun: bool = False
    is_direct: bool = False
    admits: bool = False

    @property
    def retries(self) -> bool:
        """Whether a timeout is retried."""
        return self.on_failure in (OnFailure.RETRY, OnFailure.PARK)


def _exception(policy: Policy, handlers: str, reason: str, **rules: Any) -> Policy:
    return replace(policy, handlers=handlers, reason=reason, **rules)


# --- requests, whose sender can repeat them ---

REQUEST: Final = Policy(
    "Request",
    WhenBlocked.HOLD,
    OnFailure.REPLY,
    handlers="Methods of users, rooms and avatars; HTTP routes; the hooks of a join: a room's `on_create`, "
    "`on_join` and `on_watch`, and an avatar's `on_spawn` and `on_join`",
    from_client=True,
    follows_timers=True,
)
USER_METHOD: Final = replace(REQUEST, can_restart=True, is_resent=True)
AVATAR_METHOD: Final = replace(REQUEST, can_restart=True, is_stored=True)
HTTP_ROUTE: Final = replace(REQUEST, is_resent=True)
ROOM_JOIN: Final = _exception(
    replace(REQUEST, admits=True),
    "The hooks of a join",
    "Matchmaking must not wait for one room.",
    follows_timers=False,
)
AVATAR_JOIN: Final = replace(ROOM_JOIN, from_client=False, is_stored=True)
FAST_AVATAR_METHOD: Final = _exception(
    AVATAR_METHOD,
    "An avatar's `fast` method, called as a request",
    "It sees the same as when it is sent as an input.",
    follows_timers=False,
    stale_reads=True,
)

# --- checks, which refuse unless they succeed ---

CHECK: Final = Policy(
    "Check",
    WhenBlocked.HOLD,
    OnFailure.REPLY,
    stale_reads=True,
    handlers="Gates, guards, `login`, `admit`",
    is_stored=True,
    admits=True,
)
LOGIN: Final = replace(CHECK, from_client=True, is_resent=True)
SHOW: Final = _exception(
    replace(CHECK, is_stored=False),
    "A search's `show`",
    "It has no connection that could hold it, so its search fails.",
    when_blocked=WhenBlocked.SKIP,
)
WATCH: Final = _exception(
    replace(CHECK, is_stored=False),
    "An ordinary kind's `on_watch`",
    "It runs before each update of its watchers, who wait while it is tried again.",
    when_blocked=WhenBlocked.SKIP,
)

# --- stored work, which nobody would repeat ---

STORED: Final = Policy(
    "Stored",
    WhenBlocked.WAIT,
    OnFailure.PARK,
    handlers="Timers; `ctx.call` if nothing awaits it; `ctx.each`; `then`; a bot's messages; all other "
    "hooks, such as `on_leave`, `on_end` and `on_arrive`",
    is_stored=True,
)
CALL: Final = replace(STORED, can_restart=True, is_begun=True)
TIMER: Final = replace(CALL)
"""Like a `then`, and unlike a call, a timer is parked while its object's kind is undeclared."""
THEN_IN_MEMORY: Final = replace(STORED, is_begun=True)
COPYING_HOOK: Final = _exception(
    STORED,
    "`on_delete`; a profile handler that runs for `@plugin.on_profile`",
    "They mostly read, and need not wait for that.",
    stale_reads=True,
)
ARRIVAL: Final = _exception(
    replace(STORED, can_restart=True, is_stored=False, is_direct=True),
    "`on_arrive`",
    "A lent entity keeps walking.",
    stale_reads=True,
)
ERASURE: Final = _exception(
    COPYING_HOOK,
    "`on_delete` in an erasure",
    "An erasure must not end while personal data remains.",
    on_failure=OnFailure.REPEAT,
)
SETUP: Final = _exception(
    STORED,
    "`on_spawn` at a spawn point, a state's `on_start`",
    "The server sees what is missing, and needs no stored call.",
    when_blocked=WhenBlocked.SKIP,
    on_failure=OnFailure.REPEAT,
)
ROUND_START: Final = _exception(
    STORED,
    "The `on_start` of `Rounds`",
    "The host gets the error, and a later attempt could find other players.",
    on_failure=OnFailure.REPLY,
)

# --- awaited work, whose caller can handle a failure ---

AWAITED: Final = Policy(
    "Awaited",
    WhenBlocked.WAIT,
    OnFailure.RETRY,
    handlers="`ctx.call` with `then`; a call, or the `then` of a thread, whose `Reply` is returned",
    is_stored=True,
)
AWAITED_CALL: Final = replace(AWAITED, can_restart=True, is_begun=True)
AWAITED_THEN_IN_MEMORY: Final = replace(AWAITED, is_begun=True)
RESENT_THEN: Final = replace(AWAITED_THEN_IN_MEMORY, is_resent=True)

# --- real-time work, which would be outdated by the time of a retry ---

REAL_TIME: Final = Policy(
    "Real-time",
    WhenBlocked.WAIT,
    OnFailure.DROP,
    stale_reads=True,
    handlers="Periodic tasks, ticks and `think`; inputs; entities' messages, hits and area handlers; a "
    "profile handler that runs for a room",
)
PROFILE: Final = replace(REAL_TIME, is_stored=True)
THINK: Final = replace(REAL_TIME, can_restart=True, is_direct=True)
ROOM_INPUT: Final = _exception(
    REAL_TIME,
    "A room's input",
    "It would hold up the other members' inputs of its tick.",
    when_blocked=WhenBlocked.SKIP,
)
ENTITY_EVENT: Final = _exception(
    THINK,
    "An avatar's input; an entity's message, hit or area handler",
    "Any number can arrive during a loan, so their queue has a limit.",
    when_blocked=WhenBlocked.DEFER,
)
ENTITY_MESSAGE: Final = replace(ENTITY_EVENT, is_begun=True)
WALL_HIT: Final = _exception(
    ENTITY_MESSAGE,
    "A projectile's hit on a wall",
    "It has no entity at which it could wait.",
    when_blocked=WhenBlocked.SKIP,
    stale_reads=False,
)

FAMILIES: Final = REQUEST, CHECK, STORED, AWAITED, REAL_TIME

# --- stages of the handlers above, which games cannot tell from them ---

ONCE: Final = _exception(
    CALL,
    "",
    "Real-time work or an operator's call has become a stored call only because it had to wait.",
    on_failure=OnFailure.REPLY,
)
DELAYED_REQUEST: Final = replace(ONCE, from_client=True, is_begun=False)
COMMAND: Final = _exception(
    ONCE, "", "`waiting_commands` repeats an operator's call itself.", when_blocked=WhenBlocked.SKIP
)
AVATAR_LEAVE: Final = _exception(
    STORED,
    "",
    "The avatar stays in its zone for the first attempt. After a failure, the hook follows it as a call.",
    on_failure=OnFailure.REPLY,
)
BEST_EFFORT: Final = _exception(
    STORED,
    "",
    "The retry of a failed room hook includes its fallback.",
    when_blocked=WhenBlocked.SKIP,
    on_failure=OnFailure.DROP,
)
