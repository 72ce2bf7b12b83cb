"""Handwritten transcripts, for the tests of the checkers."""

from __future__ import annotations

from typing import Any

from tests.failures.judge import Judgement, Thresholds, judge
from tests.failures.transcript import RECEIVED, SENT, Part, Transcript
from tests.failures.wire import Fields, frame

LENIENT = Thresholds(min_acked=1, in_flight=1, unknown_share=0.5)


class TranscriptBuilder:
    """Builds a transcript. Clients are identified by their numbers."""

    def __init__(self, *parts: Part) -> None:
        self.transcript = Transcript(list(parts))

    def sent(self, at: float, client: int, number: int, msg: str, **more: Any) -> None:
        self._add(at, client, SENT, {"msg": msg, "id": number, **more})

    def answered(self, at: float, client: int, number: int, msg: str, **more: Any) -> None:
        self._add(at, client, RECEIVED, {"msg": msg, "id": number, "status": 0, **more})

    def refused(self, at: float, client: int, number: int, msg: str, error: str) -> None:
        self._add(at, client, RECEIVED, {"msg": msg, "id": number, "status": 1, "error": error})

    def done(self, at: float, client: int, number: int, msg: str, given: Fields, reply: Fields) -> None:
        """A request at this time, with its reply a tenth of a second later."""
        self.sent(at, client, number, msg, **given)
        self.answered(at + 0.1, client, number, msg, **reply)

    def room_event(self, at: float, client: int, room: str, seq: int, sender: str, k: int) -> None:
        event = {"msg": "room.message", "room": room, "seq": seq, "from": sender, "k": k}
        self._add(at, client, RECEIVED, event)

    def add(self, at: float, number: int, value: int, client: int = 0) -> None:
        self.done(at, client, number, "count.add", {}, {"value": value})

    def get(self, at: float, number: int, value: int, client: int = 1) -> None:
        self.done(at, client, number, "count.get", {}, {"value": value})

    def event(self, at: float, client: int, message: Fields) -> None:
        self._add(at, client, RECEIVED, message)

    def verdict(self, demand: Thresholds = LENIENT) -> Judgement:
        self.transcript.records.sort(key=lambda record: record.at)
        return judge(self.transcript, demand)

    def _add(self, at: float, client: int, what: str, message: Fields) -> None:
        encoding = self.transcript.parts[client].encoding
        self.transcript.add(at, client, 1, what, frame(encoding, message))


def kinds(verdict: Judgement) -> set[str]:
    return set(verdict.found)
