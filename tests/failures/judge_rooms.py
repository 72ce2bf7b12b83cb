"""Checks rooms: all members receive the same events in one order, none missing and none twice.

`seq` has no gaps, the events of a sender are in the order of its requests, and those of different senders in
real-time order.
"""

from __future__ import annotations

from itertools import pairwise

from tests.failures.judge_objects import AddError
from tests.failures.reading import History, RequestRecord

Order = dict[int, tuple[str, int]]
"""seq → (sender, its request)."""
KEPT = 256
"""The number of events that a room keeps for members that resume."""
GAP_SLACK_S = 1.0
"""A member receives a gap before the later events that justify it."""


def check(clients: list[History], auditors: list[History], add_error: AddError) -> None:
    """Check all rooms."""
    for room in sorted({history.part.room for history in clients if history.part.room}):
        members = [history for history in clients if history.part.room == room]
        audits = [history for history in auditors if history.part.room == room]
        last = _last(room, audits, add_error)
        first_received = _first_received(members)
        for member in members:
            _dense(room, member, last, first_received, add_error)
        order = _order(room, [*members, *audits], add_error)
        _sent(room, members, order, last, add_error)


def _last(room: str, audits: list[History], add_error: AddError) -> int | None:
    """The room's last `seq`; None if no auditor could read it."""
    joins = [asked for history in audits for asked in history.of("room.join") if asked.acked]
    if not joins:
        add_error("weak", f"room {room} could not be joined at the end")
        return None
    return joins[-1].number("seq")


def _first_received(members: list[History]) -> dict[int, float]:
    """`seq` → when a member first received this event."""
    first_times: dict[int, float] = {}
    for member in members:
        for at, seq, _, _ in member.room.events:
            first_times[seq] = min(at, first_times.get(seq, at))
    return first_times


def _dense(
    room: str, member: History, last: int | None, first_received: dict[int, float], add_error: AddError
) -> None:
    """A member receives each event from its join to the end once and in order.

    A reported gap is allowed only if the room had more later events than it keeps.
    """
    honest = {
        (first, end)
        for at, first, end in member.room.gaps
        if first_received.get(end + KEPT, at + 9) <= at + GAP_SLACK_S
    }
    name = member.part.user
    joins = [asked for asked in member.of("room.join") if asked.acked]
    if not joins:
        add_error("weak", f"{name} never joined {room}")
        return
    expected = joins[0].number("seq") + 1
    for _, seq, _, _ in member.room.events:
        if seq < expected:
            add_error("doubled", f"{name} received event {seq} of {room} after {expected - 1}")
            continue
        if seq > expected and (expected, seq - 1) not in honest:
            add_error(
                "lost", f"{name} did not receive events {expected} to {seq - 1} of {room}", seq - expected
            )
        expected = seq + 1
    if last is not None and expected <= last:
        missing = last - expected + 1
        add_error("lost", f"{name} received {room} up to {expected - 1} of {last}", missing)
    if last is not None and expected > last + 1:
        add_error("lost", f"{room} ended at {last} after {name} received {expected - 1}", expected - 1 - last)
    for at, first, end in member.room.gaps:
        if (first, end) not in honest:
            add_error("lost", f"{name} was told at {at:.3f} of a gap in {room} from {first} to {end}")


def _order(room: str, histories: list[History], add_error: AddError) -> Order:
    """`seq` → event; all members agree on it, and each request is in it once."""
    order: Order = {}
    for history in histories:
        for _, seq, sender, request in history.room.events:
            if order.setdefault(seq, (sender, request)) != (sender, request):
                add_error("disordered", f"event {seq} of {room} is not the same for all members")
    places: dict[tuple[str, int], int] = {}
    for seq in sorted(order):
        if order[seq] in places:
            add_error("doubled", f"{order[seq]} has places {places[order[seq]]} and {seq} in {room}")
        places[order[seq]] = seq
    return order


def _sent(room: str, members: list[History], order: Order, last: int | None, add_error: AddError) -> None:
    """Acknowledged events have the `seq` of their replies, and are in the order of the session and of real
    time."""
    done: list[RequestRecord] = []
    for member in members:
        sends = [asked for asked in member.of("room.send") if asked.acked]
        done += sends
        for asked in sends:
            seq, event = asked.number("seq"), (member.part.user, asked.id)
            if order.get(seq, event) != event or seq > (last or seq):
                add_error(
                    "lost", f"{member.part.user}'s event {asked.id} is not at its place {seq} in {room}"
                )
        refused = {asked.id for asked in member.of("room.send") if asked.refused}
        own = [request for seq, (sender, request) in sorted(order.items()) if sender == member.part.user]
        if any(second <= first for first, second in pairwise(own)):
            add_error("disordered", f"events of {member.part.user} in {room} are not in the order of asking")
        if refused.intersection(own):
            add_error("doubled", f"{member.part.user}'s refused events are in {room}")
    _real_time(room, done, add_error)


def _real_time(room: str, done: list[RequestRecord], add_error: AddError) -> None:
    """An event that was acknowledged before another one was sent has a lower `seq`."""
    steps = [(asked.begun, 1, asked) for asked in done] + [(asked.ended, 0, asked) for asked in done]
    newest = 0
    for _, begins, asked in sorted(steps, key=lambda step: step[:2]):
        seq = asked.number("seq")
        if not begins:
            newest = max(newest, seq)
        elif seq <= newest:
            add_error("disordered", f"event {seq} of {room} was asked for after {newest} was acknowledged")
