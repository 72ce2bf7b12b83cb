"""Parses a transcript into histories: each client's requests, replies and events, with timestamps.

A request is timed from when its first byte could be sent, and a reply from when its last byte was received. A
reply that precedes a request here therefore also preceded it in real time.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.failures.transcript import LOST, NOTE, RECEIVED, SENT, Part, Transcript
from tests.failures.wire import Fields, MessageSplitter

DONE_NOTHING = frozenset(
    {
        "overloaded",
        "rate_limited",
        "bad_message",
        "bad_argument",
        "unknown_method",
        "unauthorized",
        "forbidden",
        "not_found",
        "conflict",
        "too_large",
        "refused",
    }
)
"""Errors of requests that had no effect and never will."""
ENTRIES = ("login", "session.resume")


@dataclass
class RequestRecord:
    """One request: the times when it was sent, and its replies as (time, fields)."""

    client: int
    id: int
    fields: Fields
    sent: list[float] = field(default_factory=list)
    answers: list[tuple[float, Fields]] = field(default_factory=list)

    @property
    def msg(self) -> str:
        return str(self.fields["msg"])

    @property
    def begun(self) -> float:
        """When it was first sent."""
        return self.sent[0]

    @property
    def ended(self) -> float:
        """When it was first answered. Only valid if it was."""
        return self.answers[0][0]

    @property
    def acked(self) -> bool:
        """Whether its first reply is a success."""
        return bool(self.answers) and self.answers[0][1]["status"] == 0

    @property
    def refused(self) -> bool:
        """Whether its reply says that it had no effect."""
        return bool(self.answers) and self.answers[0][1].get("error") in DONE_NOTHING

    @property
    def unknown(self) -> bool:
        """Whether the request's outcome is unknown."""
        return not self.acked and not self.refused

    def number(self, name: str = "value") -> int:
        """An integer of its reply."""
        return int(self.answers[0][1][name])


@dataclass
class RoomEvents:
    """A client's room events in the order of arrival, as (time, seq, from, k), and the gaps that the server
    reported, as (time, first missing seq, last missing seq)."""

    events: list[tuple[float, int, str, int]] = field(default_factory=list)
    gaps: list[tuple[float, int, int]] = field(default_factory=list)


@dataclass
class History:
    """All requests, replies and events of one client. `expired`: when it was told that its session expired.
    `strange`: replies without a request."""

    part: Part
    asked: dict[int, RequestRecord] = field(default_factory=dict)
    room: RoomEvents = field(default_factory=RoomEvents)
    expired: list[float] = field(default_factory=list)
    connections: int = 0
    strange: list[Fields] = field(default_factory=list)

    def of(self, *methods: str) -> list[RequestRecord]:
        """The requests of these methods, ordered by id."""
        return [self.asked[number] for number in sorted(self.asked) if self.asked[number].msg in methods]

    def ack_times(self) -> list[float]:
        """The times of all first successful replies, in order."""
        return sorted(asked.ended for asked in self.asked.values() if asked.acked)

    def max_in_flight(self) -> int:
        """The largest number of requests that were open at the same time."""
        steps = [(asked.begun, 1) for asked in self.asked.values()]
        steps += [(asked.ended, -1) for asked in self.asked.values() if asked.answers]
        most = level = 0
        for _, step in sorted(steps):
            level += step
            most = max(most, level)
        return most


def read(transcript: Transcript) -> list[History]:
    """The history of each client, in the order of `transcript.parts`."""
    histories = {part.number: History(part) for part in transcript.parts}
    cutters: dict[tuple[int, int, str], MessageSplitter] = {}
    for record in transcript.records:
        if record.what == LOST:
            continue
        history = histories.get(record.client)
        if history is None:
            continue
        history.connections = max(history.connections, record.connection)
        if record.what not in (SENT, RECEIVED):
            continue
        key = (record.client, record.connection, record.what)
        cutter = cutters.get(key) or cutters.setdefault(key, MessageSplitter(history.part.encoding))
        for message in cutter.feed(record.data):
            if record.what == SENT:
                _sent(history, record.at, message)
            else:
                _received(history, record.at, message)
    return list(histories.values())


def notes(transcript: Transcript) -> Iterator[tuple[float, str]]:
    """What was done to the cluster, as (time, text)."""
    for record in transcript.records:
        if record.what == NOTE:
            yield record.at, record.data.decode()


def _sent(history: History, at: float, message: Fields) -> None:
    if message["msg"] in ENTRIES:
        return
    number = int(message["id"])
    asked = history.asked.get(number)
    if asked is None:
        asked = history.asked[number] = RequestRecord(history.part.number, number, message)
    asked.sent.append(at)


def _received(history: History, at: float, message: Fields) -> None:
    if "status" in message:
        _answer(history, at, message)
    elif message["msg"] == "room.message":
        event = (at, int(message["seq"]), str(message["from"]), int(message["k"]))
        history.room.events.append(event)
    elif message["msg"] == "room.gap":
        history.room.gaps.append((at, int(message["from"]), int(message["to"])))


def _answer(history: History, at: float, message: Fields) -> None:
    if message["msg"] in ENTRIES:
        if message.get("error") == "session_expired":
            history.expired.append(at)
        return
    asked = history.asked.get(int(message["id"])) if "id" in message else None
    if asked is None:
        history.strange.append(message)
    else:
        asked.answers.append((at, message))
