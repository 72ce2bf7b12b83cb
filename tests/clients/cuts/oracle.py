"""Compares what a library has told the player with what really happened."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import combinations, pairwise, takewhile
from typing import NamedTuple

from connserver.limits import ROOM_HISTORY
from tests.clients.cuts.friend import FAREWELL
from tests.clients.cuts.plan import PLACES, ROOMS
from tests.clients.cuts.player import Command, Gap, Player, View
from tests.clients.cuts.truth import Membership, Truth

KNOWN_LIMIT = "a resume has fitted two memberships"
"""A resume names only a room and a `seq`, so the server has to guess. Wrong guesses are only counted."""


class Fault(NamedTuple):
    rule: str
    evidence: object

    @property
    def is_known_limit(self) -> bool:
        return self.rule.endswith(KNOWN_LIMIT)


def find_faults(player: Player, truth: Truth, history: int) -> Iterator[Fault]:
    """Yield what is wrong, provided that nothing is in flight any more."""
    for report in player.late_reports:
        yield Fault("a report follows the end of its call or view", report)
    for command in player.commands:
        yield from _check_command(command, player, truth)
    yield from _check_user(player, truth)
    for place in PLACES:
        for rule, evidence in _check_place(place, player, truth, history):
            yield Fault(f"{place}: {rule}", evidence)


def find_kept_seats(page: Player, truth: Truth, ticket: str) -> Iterator[Fault]:
    """The joins with this ticket follow a leave or logout, so each must have begun a membership."""
    for join in page.commands:
        if join.tag == ticket and all(each.ticket != ticket for each in truth.memberships(join.place)):
            yield Fault(f"{join.place}: a page that is gone keeps the seat", join)


def _check_command(command: Command, player: Player, truth: Truth) -> Iterator[Fault]:
    allowed = {"", "session_expired"} if player.expiries else {""}
    if command.place and command.verb in ("call", "leave"):
        allowed |= {"forbidden", "not_found"}  # the membership has ended meanwhile
    if command.verb == "watch" and any(isinstance(version, str) for version in truth.village):
        allowed.add("refused")
    if command.verb == "world" and truth.world_removals:
        allowed |= {"forbidden", "refused"}
    if command.verb == "join" and _may_have_crossed_an_end(command, truth):
        allowed.add("refused")
    if command.error not in allowed:
        yield Fault(f"{command.verb} fails with {command.error}", command)
    if len(command.request_ids) > 1 and not (command.met_leave or player.expiries):
        yield Fault("a join has hung until the library repeated it", command)
    if command.verb != "call":
        return
    runs = truth.runs_of(command.tag)
    if runs not in {"": [1], "session_expired": [0, 1]}.get(command.error, [0]):
        yield Fault(f"a call that ends with {command.error or 'success'} has run {runs} times", command)
    if not command.error and command.place != "plain" and command.result != {"tag": command.tag}:
        yield Fault("a call has a wrong result", command)


def _may_have_crossed_an_end(join: Command, truth: Truth) -> bool:
    """A member's second join is refused if the membership ends meanwhile. The join that began it is not."""
    if join.place == "plain":
        return any(tag.startswith(FAREWELL) for tag in truth.plain_events)
    tickets = [each.ticket for each in truth.memberships(join.place) if each.reason in ("removed", "closed")]
    return bool(tickets) and (join.tag not in tickets or join.met_leave or join.met_expiry)


def _check_user(player: Player, truth: Truth) -> Iterator[Fault]:
    view = player.views[0]
    tags = [tag for record in truth.of_kind("user") for tag in record["calls"]]
    if view.reason:
        yield Fault("the client has ended", view)
    if view.state != {"tags": tags}:
        yield Fault("the user's state differs", (view, tags))
    positions = [index for index, tag in enumerate(tags) if tag in view.events]
    holes = sum(later > earlier + 1 for earlier, later in pairwise([-1, *positions, len(tags)]))
    # Each new login tells the player that the end of the expired session's events is lost.
    if view.events != [tags[index] for index in positions] or holes > player.expiries:
        yield Fault("direct events differ", (view, tags))


def _check_place(place: str, player: Player, truth: Truth, history: int) -> Iterator[Fault]:
    views = player.views_of(place)
    for view in views:
        if view.is_given_up or view.state is None or (place == "world" and view.reason):
            continue
        if view.reason == "lost":
            continue  # in Python, a later join revives it with its listeners
        entries = dict.fromkeys(view.state, True) if place == "world" else view.state.get("slots", {})
        if view.entries != entries:
            yield Fault("listeners disagree with the state", view)
    if place in ROOMS:
        memberships = [
            replace(each, base_seq=player.base_seqs.get(each.room, 0)) for each in truth.memberships(place)
        ]
        if player.expiries:
            views = [_with_unseen_expiry(view, memberships) for view in views]
        faults = list(_check_rooms(views, memberships, history))
        if faults and any(
            _is_spliced(view, memberships, history, player.resumed_at[place]) for view in views
        ):
            faults = [Fault(KNOWN_LIMIT, faults)]
        yield from faults
    elif place == "plain":
        yield from _check_plain_room(player, truth, history)
    elif place == "watch":
        for view in views:
            yield from _check_watch(view, truth)
    else:
        yield from _check_world(views, player.name, truth)


# --- rooms with state ---


def _check_rooms(views: list[View], memberships: list[Membership], history: int) -> Iterator[Fault]:
    """Each view shows one membership. If one of its joins has begun a membership, it is that one."""
    unseen = list(memberships)
    for view in views:
        tickets = [join.tag for join in view.joins if not join.met_leave]
        begun = [membership for membership in memberships if membership.ticket in tickets]
        if view.met_expiry:
            begun = []  # the library has repeated a join, and continues the view with the new membership
        if len(begun) > 1:
            yield Fault("a join has run twice, or one view spans two memberships", (view, begun))
            continue
        candidates = [*begun, *_readmissions(begun[0], memberships)] if begun else unseen
        verdicts = [(list(_compare(view, each, history)), each) for each in candidates]
        if not verdicts:
            yield Fault("a view has no membership", view)
            continue
        rules, membership = min(verdicts, key=lambda verdict: len(verdict[0]))
        yield from (Fault(rule, (view, membership)) for rule in rules)
        if membership in unseen and not view.is_given_up:
            unseen.remove(membership)
    for membership in unseen:
        if membership.ticket and not membership.reason:
            yield Fault("the player holds a seat without a view", membership)


def _with_unseen_expiry(view: View, memberships: list[Membership]) -> View:
    """A library keeps a room to which the game has added the player, so it can predate its first join."""
    welcomes = [[f"{each.room}:{each.first}"] for each in memberships if each.reason and not each.ticket]
    if view.events[:1] not in welcomes:
        return view
    return replace(view, met_expiry=True, joins=[replace(join, met_expiry=True) for join in view.joins])


def _readmissions(first: Membership, memberships: list[Membership]) -> Iterator[Membership]:
    """A join returns one view. If the game removes and adds the player before that, it is the newer one."""
    return takewhile(lambda each: not each.ticket, memberships[memberships.index(first) + 1 :])


def _last_number(event: str | Gap) -> int:
    return event.last if isinstance(event, Gap) else int(event.partition(":")[2])


def _numbered_events(view: View, membership: Membership) -> list[str | Gap]:
    """Return the view's events, with gaps in the game's numbers instead of `seq`."""
    base = membership.base_seq
    if not base and len(view.events) == 1 and isinstance(gap := view.events[0], Gap):
        base = max(0, gap.last - membership.last - 1)  # no event has shown it
    return [
        Gap(max(1, event.first - base), event.last - base, event.cause) if isinstance(event, Gap) else event
        for event in view.events
    ]


def _is_spliced(view: View, memberships: list[Membership], history: int, resumed_at: set[int]) -> bool:
    """Whether a resume has named a `seq` that fits two memberships, and the view has followed the later."""

    def fits(membership: Membership, seq: int) -> bool:
        first = membership.first - (history if membership.ticket else 0)
        last = membership.last + int(view.met_failure)  # the gap for a lost end has one more number
        return first - 1 <= seq - membership.base_seq <= last

    for seq in resumed_at:
        for earlier, later in combinations([each for each in memberships if fits(each, seq)], 2):
            # A recreated room continues above the old one's `seq`, unless a failover has lost that.
            has_restarted = view.place == "table" and view.met_failure
            if not (earlier.room == later.room or has_restarted) or earlier.reason not in (
                "removed",
                "closed",
            ):
                continue
            events = _numbered_events(view, earlier)
            received = sum(_last_number(event) <= seq - earlier.base_seq for event in events)
            before = replace(view, events=view.events[:received], is_given_up=True)
            if not any(_compare(view, earlier, history)) or any(_compare(before, earlier, history)):
                continue
            has_begun_it = earlier.ticket in [join.tag for join in view.joins]
            if not has_begun_it and not any(_compare(view, later, history)):
                continue
            number = seq - later.base_seq
            after = replace(view, events=[f"{later.room}:{number}"] * bool(number) + view.events[received:])
            if not any(_compare(after, replace(later, first=max(1, number)), 0)):
                return True
    return False


def _compare(view: View, membership: Membership, history: int) -> Iterator[str]:
    """Yield the rules that are broken if the view is meant to show this membership."""
    numbers: list[int] = []
    events = _numbered_events(view, membership)
    # A failover can lose a membership's end. The gap then has one more number, which stands for the state.
    final = events[-1] if events else None
    is_end_lost = view.met_failure and isinstance(final, Gap) and final.last == membership.last + 1
    for event in events:
        if isinstance(event, Gap):
            numbers += range(event.first, event.last + 1)
            if view.met_expiry and not membership.ticket and event.last < membership.first:
                continue  # the game has added the new session, ahead of its own join with history
            if view.met_expiry and event.last == 0:
                numbers.clear()  # it separates an ended room from another of the same name
                continue
            if event.cause != "gone" and not (event.cause == "skipped" and view.met_expiry):
                yield f"a gap has the cause {event.cause}"
            if event.last > membership.last - ROOM_HISTORY and not (is_end_lost and event is final):
                yield "a gap is reported for events that the room retains"
        elif event.startswith(membership.room):
            numbers.append(_last_number(event))
        elif view.met_expiry:
            numbers.clear()  # the room has ended, and the new session has joined another of the same name
        else:
            yield "an event is from another room"
    jumps = [(earlier, later) for earlier, later in pairwise(numbers) if later != earlier + 1]
    if view.joins[0].met_expiry and jumps and jumps[0][0] < jumps[0][1] <= membership.first:
        del jumps[0]  # what precedes it is from a membership of the expired session, which no join returned
    if jumps:
        yield "events are repeated, swapped or skipped"
    if numbers and numbers[-1] > membership.last and not is_end_lost:
        yield "an event from after the end arrives"
    first = max(1, membership.first - history)
    if numbers and numbers[0] < first and not view.met_expiry:
        yield "an event from before the beginning arrives"
    is_history_owed = membership.ticket and not view.met_expiry
    if numbers and numbers[0] > (first if is_history_owed else membership.first):
        yield "the first events are missing"
    if view.is_given_up:
        return
    if (
        view.reason == "lost"
        and view.met_expiry
        and membership.reason == "left"
        and membership.is_room_closed
    ):
        return  # the room was gone when the new session tried to join it
    if membership.last not in numbers:
        yield "the last events are missing"
    state = view.state
    if view.reason and view.met_failure:  # a failover can lose the last update of a fast field
        state = {**state, "spots": membership.state["spots"]}
    if state != membership.state and not is_end_lost:
        yield "the last state differs"
    if view.reason != membership.reason:
        yield f"the view is {view.reason or 'open'}, but the membership is {membership.reason or 'open'}"


# --- other places ---


def _check_plain_room(player: Player, truth: Truth, history: int) -> Iterator[Fault]:
    sent = truth.plain_events
    if sum(view.is_open for view in player.views_of("plain")) != truth.plain_members.count(player.name):
        yield Fault("client and server disagree on the membership", truth.plain_members)
    for view in player.views_of("plain"):
        events = list(view.events)
        if view.met_failure and not view.is_open and events and isinstance(gap := events[-1], Gap):
            events[-1:] = sent[gap.first - 1 : gap.last]  # a failover has lost the membership's end
        start = sent.index(events[0]) if events and events[0] in sent else len(sent)
        end = start + len(events)
        if events != sent[start:end]:
            yield Fault("events are repeated, swapped or skipped", (view, sent))
        if view.is_given_up:
            continue
        join = view.joins[0]
        owed = [] if join.met_leave or join.met_expiry else join.later_events
        joined_by = min(map(sent.index, owed), default=len(sent))
        if start > max(0, joined_by - history):
            yield Fault("the first events are missing", (view, sent))
        if view.is_open and end < len(sent):
            yield Fault("the last events are missing", (view, sent))
        if view.reason not in ("", "removed"):
            yield Fault(f"the view is {view.reason}", view)
        # A join can fall between a farewell and its removal, and is then owed no event.
        if view.reason and events and not any(tag.startswith(FAREWELL) for tag in sent[start:end]):
            yield Fault("the farewell is missing", (view, sent))


def _check_watch(view: View, truth: Truth) -> Iterator[Fault]:
    if view.is_given_up:
        return
    evidence = (view, truth.village)
    is_end_lost = bool(view.reason and view.events)  # a watch that ends during a cut reports a gap
    if view.state in truth.village:
        later = truth.village[truth.village.index(view.state) + 1 :]
    elif is_end_lost and not any(view.state.values()):  # an empty state keeps its top-level maps
        later = truth.village
    else:
        yield Fault("the state is none that the player may see", evidence)
        return
    reasons = [version for version in later if isinstance(version, str)]
    if view.reason == "lost" and view.met_expiry and reasons:
        return
    if view.reason and view.reason not in reasons:
        yield Fault(f"the reason {view.reason} is untrue", evidence)
    elif later and later[0] != view.reason and not is_end_lost:
        yield Fault("the last state differs", evidence)


def _check_world(views: list[View], name: str, truth: Truth) -> Iterator[Fault]:
    reasons = [view.reason for view in views if view.reason and not view.is_given_up]
    # A rejoin that is resent after a removal is refused.
    allowed = {"removed", "lost"} if any(view.met_expiry for view in views) else {"removed"}
    if set(reasons) - allowed or len(reasons) > truth.world_removals:
        yield Fault("a view ends for an untrue reason", views)
    heroes = {hero["name"]: hero for hero in truth.of_kind("hero")}
    own = heroes.get(name, {})
    expected = {
        other: {"name": other, "tag": hero["tag"]}
        for other, hero in heroes.items()
        if hero["island"] == own.get("island")
    }
    expected.setdefault(name, {}).update(calls=own.get("calls"), speed=4)
    for view in views:
        if view.is_open and {fields["name"]: fields for fields in view.state.values()} != expected:
            yield Fault("the entities differ", (view, expected))
