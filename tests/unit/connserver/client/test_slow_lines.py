"""The scenarios of tests/clients/slow_lines.py, for the Python client's state machine."""

from __future__ import annotations

import json
from typing import Any

import pytest

from connserver.client import RoomLeft, RoomMessage
from connserver.client.effects import Answered, ClientEffect, Connect, Send
from connserver.client.machine import Machine
from connserver.client.session import Session
from connserver.client.shares import Shares
from connserver.client.streams import Stream
from tests.clients import slow_lines
from tests.support.client_machine import no_program


class Driver:
    def __init__(self, silence_s: float | None = None) -> None:
        self.session = Session(no_program, Shares())
        self.machine = Machine(
            self.session, lambda: {"user": "ann"}, lambda: 1.0, silence_s=silence_s, login_again=True
        )
        self.connections = 0
        self.sent: list[str] = []
        self.stream: Stream[Any] | None = None
        self.perform(self.machine.start(0))
        self.perform(self.machine.call({"msg": "room.join", "room": "table"}, 0)[1])

    def perform(self, effects: list[ClientEffect]) -> None:
        self.machine.check_invariants()
        for effect in effects:
            if isinstance(effect, Connect):
                self.connections = effect.attempt
            elif isinstance(effect, Send):
                self.sent.append(json.dumps(effect.message))
            elif isinstance(effect, Answered) and effect.room is not None:
                self.stream = effect.room.stream

    def take_events(self) -> list[Any]:
        events: list[Any] = []
        while self.stream is not None and (event := self.stream.take()) is not None:
            assert isinstance(event, RoomLeft | RoomMessage)
            events.append(event.reason if isinstance(event, RoomLeft) else event.fields["text"])
        return events

    def __call__(self, frame: dict[str, Any]) -> dict[str, Any]:
        now = frame["ms"] / 1000
        self.sent = []
        self.perform(self.machine.opened(frame["open"], now))
        for text in frame["receive"]:
            self.perform(self.machine.received(self.connections, json.loads(text), now))
        if now >= self.machine.deadline:
            self.perform(self.machine.tick(now))
        if frame["upload"]:
            self.perform(self.machine.call({"msg": "save", "text": frame["upload"]}, now)[1])
        return {"connections": self.connections, "sent": self.sent, "events": self.take_events()}


@pytest.mark.parametrize("scenario", slow_lines.SCENARIOS)
def test_slow_lines(scenario: slow_lines.Scenario) -> None:
    scenario(Driver())


def test_a_fixed_timeout_ignores_round_trips_and_uploads() -> None:
    line = slow_lines.Line(Driver(silence_s=3))
    line.delay_ms = 1_500
    line.run(10)
    line.upload = "x" * 60_000
    assert line.switch_network() == slow_lines.about(3)
