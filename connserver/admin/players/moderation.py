"""Operations of moderators: bans, mutes and reports.

They call the `Chat` and `Moderation` parts in the plugins of the running cluster. If several plugins have
such a part, each of them records the penalty.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import islice
from math import inf
from typing import Final, Generic, Literal, TypeAlias, TypedDict, TypeVar

from msgspec import UNSET, UnsetType, field

from connserver.admin.client import Admin
from connserver.admin.methods import call_method, call_named, find_parts, parse_reply, part_name
from connserver.admin.operations import Effect, Limit, Name, Seconds, Text, operation, stamped
from connserver.admin.players.part_kinds import read_player_objects
from connserver.admin.players.users import login_name_of
from connserver.admin.roles import MODERATOR, VIEWER
from connserver.admin.times import iso_time
from connserver.cluster.admin_api.base import AdminRecord, GameFields, GameValue
from connserver.errors import (
    OUTCOME_UNKNOWN,
    ClusterError,
    FeatureOff,
    NotFound,
    OutcomeUnknown,
    Retryable,
    StateChanged,
)
from connserver.protocol.ids import format_oid, named_id, parse_oid
from connserver.protocol.names import (
    CONDUCT,
    DISMISS,
    FIND_REMNANT,
    JUDGE,
    JUDGE_REMNANT,
    LIST_REPORTS,
    TOMBSTONE,
)
from connserver.util.quantities import counted

CASES_PER_CALL: Final = 100

TimeT = TypeVar("TimeT", float, str)
"""Parts send Unix times, and operations return ISO 8601 strings."""


class Penalty(AdminRecord, Generic[TimeT]):
    """A ban or mute that was set or lifted. `until` is None if it is permanent."""

    user: str
    penalty: str
    until: TimeT | None
    because: str
    by: str
    had: bool
    """Whether the user had this penalty before."""


class ActivePenalty(TypedDict):
    """A ban or mute as `user.show` gives it."""

    until: str | None
    because: str
    by: str


SeenPenalty: TypeAlias = ActivePenalty | UnsetType | None
"""The active penalty that an operator saw, or None if there was none. Only that one may be shortened."""


class ShortensPenalty(ClusterError):
    """A penalty was not set, because it would shorten the `active` one."""

    def __init__(self, situation: str, active: ActivePenalty) -> None:
        super().__init__(f"{situation}; to shorten that, lift it first")
        self.situation = situation
        self.active = active


class Report(AdminRecord, Generic[TimeT]):
    """One player's report. `said` holds the last lines that the reported user had written."""

    by: str
    because: str
    at: TimeT
    said: list[str]


class Case(AdminRecord, Generic[TimeT]):
    """A reported user. `count` is the number of reporters, and `said` the lines that the reports quote."""

    name: str
    count: int
    reports: list[Report[TimeT]]
    said: list[str] = field(default_factory=list)


class Cases(AdminRecord):
    """Reported users, most recent first, and whether there are more."""

    reports: list[Case[str]]
    more: bool


class Dismissal(AdminRecord):
    """`dismissed` is false if there were no reports against the user."""

    user: str
    dismissed: bool


class _CasePage(AdminRecord):
    reports: list[Case[float]]
    next: int


# --- penalties ---


@operation("user.ban", MODERATOR, Effect.DISRUPTS)
def ban_user(
    admin: Admin,
    user: Name,
    for_s: Seconds | None = None,
    because: Text = "",
    based_on: SeenPenalty = UNSET,
    *,
    by: str = "",
) -> Penalty[str]:
    """End a user's sessions and reject new logins, permanently if `for_s` is None."""
    return set_penalty(admin, user, "ban", for_s=for_s, because=because, by=by, based_on=based_on)


@operation("user.unban", MODERATOR, Effect.CHANGES)
def unban_user(admin: Admin, user: Name, based_on: SeenPenalty = UNSET, *, by: str = "") -> Penalty[str]:
    """Lift a ban."""
    return set_penalty(admin, user, "ban", for_s=0, by=by, based_on=based_on)


@operation("user.mute", MODERATOR, Effect.DISRUPTS)
def mute_user(
    admin: Admin,
    user: Name,
    for_s: Seconds | None = None,
    because: Text = "",
    based_on: SeenPenalty = UNSET,
    *,
    by: str = "",
) -> Penalty[str]:
    """Keep a user from chatting, permanently if `for_s` is None."""
    return set_penalty(admin, user, "mute", for_s=for_s, because=because, by=by, based_on=based_on)


@operation("user.unmute", MODERATOR, Effect.CHANGES)
def unmute_user(admin: Admin, user: Name, based_on: SeenPenalty = UNSET, *, by: str = "") -> Penalty[str]:
    """Lift a mute."""
    return set_penalty(admin, user, "mute", for_s=0, by=by, based_on=based_on)


def set_penalty(
    admin: Admin,
    user: str,
    penalty: Literal["ban", "mute"],
    *,
    for_s: float | None = None,
    because: str = "",
    by: str = "",
    based_on: SeenPenalty = UNSET,
) -> Penalty[str]:
    """Set a penalty for `for_s` seconds; None is permanent, and 0 lifts it. `by` defaults to the operator."""
    name = login_name_of(admin, user)
    # Each part checks too, but one of several could refuse after another has acted, and 0.9.0's do not check.
    stored = _read_penalties(admin, name, penalty)
    _check_penalties(name, penalty, [each for each in stored.values() if each], for_s, based_on)
    order = {
        "penalty": penalty,
        "for_s": for_s,
        "because": because,
        "by": by or admin.operator.name or "operator",
    }
    orders = {
        part: order if based_on is UNSET else order | {"based_on": {penalty: each}}
        for part, each in stored.items()
    }
    try:
        replies = _set_in_all_parts(admin, name, orders)
    except NotFound:
        raise NotFound(f"no user has logged in as {name} yet; check the name") from None
    results = [parse_reply(reply, Penalty[float]) for reply in replies]
    last = results[-1]
    had = any(result.had for result in results)
    until = None if last.until is None else iso_time(last.until)
    return Penalty(last.user, last.penalty, until, last.because, last.by, had)


@stamped
def _read_penalties(admin: Admin, user: str, penalty: str) -> dict[str, GameFields | None]:
    """Return the penalty that each part has stored, which may have expired."""
    kinds = {part: f"{part_name(part)}-{CONDUCT}" for part in _moderating_parts(admin, user)}
    conducts = read_player_objects(admin, [user], list(kinds.values()))
    stored = {conduct.kind: conduct.fields.get(penalty) for conduct in conducts}
    return {part: stored.get(kind) for part, kind in kinds.items()}


def _check_penalties(
    user: str, penalty: str, stored: list[GameFields], for_s: float | None, based_on: SeenPenalty
) -> None:
    """Raise StateChanged or ShortensPenalty. If the parts have different penalties, the longest counts."""
    now = time.time()
    end = max((each["until"] or inf for each in stored), default=now)
    if end <= now:
        if based_on:
            raise StateChanged(f"nothing was changed, because {user} has no {penalty} now")
        return
    until = None if end == inf else iso_time(end)
    longest = [
        ActivePenalty(until=until, because=each["because"], by=each["by"])
        for each in stored
        if (each["until"] or inf) == end
    ]
    active = longest[0]
    duration = f"until {until}" if until else "without an end"
    situation = f"{user} has a {penalty} {duration}, by {active['by']} ({active['because'] or 'no reason'})"
    if based_on is not UNSET and based_on not in longest:
        raise StateChanged(f"nothing was changed, because {situation}")
    if based_on is UNSET and for_s and now + for_s < end:
        raise ShortensPenalty(situation, active)


def _set_in_all_parts(admin: Admin, user: str, orders: dict[str, GameFields]) -> list[GameValue]:
    first, *others = orders
    replies = [_set_in_part(admin, first, user, orders[first])]
    for part in others:
        try:
            replies.append(_set_in_part(admin, part, user, orders[part]))
        except (Retryable, StateChanged) as error:  # which would claim that nothing was changed
            raise OutcomeUnknown(
                f"{first} has recorded the decision about {user}, but {part} has not ({error}), so "
                f"{OUTCOME_UNKNOWN}; repeat the command"
            ) from None
    return replies


def _set_in_part(admin: Admin, part: str, user: str, order: GameFields) -> GameValue:
    try:
        return call_named(admin, "user", user, f"{part}.{JUDGE}", order)
    except NotFound:
        # An erased user who had a penalty or an open case has left a remnant, to which a tombstone points.
        kind = f"{part_name(part)}-{TOMBSTONE}"
        name = format_oid(named_id("user", user))
        if part not in find_parts(admin, admin.group_of(kind, name), FIND_REMNANT):
            raise  # the tombstone's group does not run this part
        remnant = parse_oid(call_named(admin, kind, name, f"{part}.{FIND_REMNANT}", {})["result"])
        return call_method(admin, remnant, f"{part}.{JUDGE_REMNANT}", {"name": user, "order": order})


# --- reports ---


@operation("user.reports", VIEWER, Effect.READS)
def list_reports(admin: Admin, limit: Limit = 50) -> Cases:
    """List the reported users."""
    cases = admin.read(lambda: list(islice(_read_cases(admin), limit + 1)))
    return Cases(cases[:limit], more=len(cases) > limit)


@operation("user.dismiss", MODERATOR, Effect.CHANGES)
def dismiss_reports(admin: Admin, user: Name, based_on: int | None = None) -> Dismissal:
    """Remove a user from the list of reported users, without a penalty. `based_on`: the case's `count`."""
    name = login_name_of(admin, user)
    if based_on is not None:  # as for penalties, the check of each part is not enough
        count = max((case.count for case in _read_cases(admin) if case.name == name), default=0)
        if count > based_on:
            raise StateChanged(f"nothing was dismissed, because {name} has {counted(count, 'report')} now")
    fields = {"player": name, "based_on": based_on}
    replies = [_call_queue(admin, part, DISMISS, fields) for part in _moderating_parts(admin)]
    return Dismissal(name, any(reply["result"] for reply in replies))


def _read_cases(admin: Admin) -> Iterator[Case[str]]:
    for part in _moderating_parts(admin):
        after = 0
        while True:
            reply = _call_queue(admin, part, LIST_REPORTS, {"after": after, "count": CASES_PER_CALL})
            page = parse_reply(reply, _CasePage)
            for case in page.reports:
                reports = [
                    Report(each.by, each.because, iso_time(each.at), each.said) for each in case.reports
                ]
                yield Case(case.name, case.count, reports, case.said)
            after = page.next
            if not after:
                break


def _call_queue(admin: Admin, part: str, method: str, fields: GameFields) -> GameValue:
    """Call the object that collects the reports of a part."""
    name = part_name(part)
    return call_named(admin, f"{name}-desk", name, f"{part}.{method}", fields)


def _moderating_parts(admin: Admin, user: str = "") -> list[str]:
    parts = find_parts(admin, admin.group_of("user", user), JUDGE)
    if not parts:
        raise FeatureOff(
            "no plugin of this cluster moderates players: add `Chat` or `Moderation` of connserver.parts to "
            "one, as docs/chat.md shows"
        )
    return parts
