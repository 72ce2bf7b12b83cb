"""Scenarios on slow and dead lines for every client library, on a fake clock and without sockets.

A library's driver opens a client with one address, which logs in again after an expiry. It joins `table`,
subscribes to the room's messages and its end, and keeps no reference to the room. It then answers each
frame, a line of JSON, with one line:

    → {"ms": 1200, "open": 1, "receive": ["{…}"], "upload": "xxx"}
    ← {"connections": 1, "sent": ["{…}"], "events": ["hi", "closed"]}

It sets its clock to `ms`, opens the latest socket if that has the number `open`, and delivers `receive`.
If `upload` is not empty, it calls `save` with it as `text`. It reports the number of sockets so far, what it
has sent in this frame, and the `text` of each message or the reason for the room's end.
"""

from __future__ import annotations

import json
import subprocess
from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Any

import pytest

FRAME_MS = 100
KEEPALIVE_MS = 1_200
"""A gateway's `waiting_ms`, plus the resolution of its timers."""
TLS_RECORD = 16_384
STATE = {"msg": "room.shared", "room": "table", "all": True, "seq": 0, "key": "ann", "live": True, "set": {}}

Driver = Callable[[dict[str, Any]], dict[str, Any]]


class Line:
    """A gateway behind an uplink with a delay and a bandwidth. It sees a message in units of `unit_bytes`.

    * `is_busy`: the room's state changes in every frame.
    * `answers_joins`: otherwise the scenario does, with `answer_join`.
    """

    def __init__(self, driver: Driver, *, answers_joins: bool = True) -> None:
        self.answers_joins = answers_joins
        self.delay_ms = 0
        self.bytes_per_s = inf
        self.unit_bytes = TLS_RECORD
        self.is_busy = False
        self.upload = ""
        self.inbox: list[dict[str, Any]] = []
        self.events: list[str] = []
        self.received: list[str] = []
        self.connections = 0
        self._driver = driver
        self._now = 0
        self._join_id = 0
        self._has_expired = False
        self._uplink: deque[tuple[float, float, dict[str, Any]]] = deque()
        """Each message, after the times at which its first unit and its last one arrive."""
        self._accept()
        self.run(2)
        assert "room.join" in self.received

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * 1000 / FRAME_MS)):
            self._frame()

    def switch_network(self) -> float:
        """Let the connection die right after a message, and return the seconds until the next one begins."""
        self.inbox.append({"msg": "keepalive"})
        self._frame()
        self._is_dead = True
        began_at = self._now
        while self._is_dead and self._now - began_at < 60_000:
            self._frame()
        return (self._now - began_at) / 1000

    def expire(self) -> None:
        """Let the session expire, and wait until the client has logged in again."""
        self._has_expired = True
        self.switch_network()
        self.run(2)
        assert not self._has_expired

    def add(self, room: str) -> None:
        self.inbox.append({**STATE, "room": room})

    def remove(self, room: str) -> None:
        self.inbox.append({"msg": "room.left", "room": room, "reason": "removed"})

    def answer_join(self, **fields: Any) -> None:
        self.inbox.append({"msg": "room.join", "id": self._join_id, **fields})

    def _accept(self) -> None:
        self._uplink.clear()
        self._opens_at = self._now + 2 * self.delay_ms
        self._uplink_free_at = 0.0
        self._sent_at = self._now
        self._is_dead = False
        self._is_member = False

    def _frame(self) -> None:
        self._now += FRAME_MS
        if not self._is_dead:
            self._serve()
        frame = {
            "ms": self._now,
            "open": self.connections if self._now >= self._opens_at else 0,
            "receive": [json.dumps(message) for message in self.inbox],
            "upload": self.upload,
        }
        self.inbox.clear()
        self.upload = ""
        report = self._driver(frame)
        self.events += report["events"]
        for text in report["sent"]:
            self._transmit(text)
        if report["connections"] > self.connections:
            self.connections = report["connections"]
            self._accept()

    def _transmit(self, text: str) -> None:
        size = len(text.encode())
        starts_at = max(self._now + self.delay_ms, self._uplink_free_at)
        seen_at = starts_at + 1000 * min(size, self.unit_bytes) / self.bytes_per_s
        self._uplink_free_at = starts_at + 1000 * size / self.bytes_per_s
        self._uplink.append((seen_at, self._uplink_free_at, json.loads(text)))

    def _serve(self) -> None:
        while self._uplink and self._uplink[0][1] <= self._now:
            self._answer(self._uplink.popleft()[2])
        if self.is_busy and self._is_member:
            self.inbox.append({"msg": "room.shared", "room": "table", "set": {"ms": self._now}})
        if self._uplink and self._now - max(self._uplink[0][0], self._sent_at) >= KEEPALIVE_MS:
            self.inbox.append({"msg": "keepalive"})
        if self.inbox:
            self._sent_at = self._now

    def _answer(self, request: dict[str, Any]) -> None:
        method = request["msg"]
        self.received.append(method)
        if method == "room.join" and not self.answers_joins:
            self._join_id = request["id"]
            return
        if method == "session.resume" and self._has_expired:
            self._has_expired = False
            self.inbox.append({"msg": method, "status": 1, "error": "session_expired", "reason": ""})
            return
        reply = {"msg": method, "status": 0}
        if "id" in request:
            reply["id"] = request["id"]
        if method == "hello":
            reply |= {"time_ms": self._now, "keepalive_ms": 30_000, "limits": {"message_bytes": 65_536}}
        elif method in ("login", "session.resume"):
            reply |= {"user": "ann", "oid": "0a", "resume": "token"}
        elif method == "room.join":
            reply |= {"seq": 0, "key": "ann"}
        self.inbox.append(reply)
        if method in ("room.join", "session.resume"):
            self.inbox.append(STATE)
            self._is_member = True


def about(seconds: float) -> Any:
    """Each timer of a client may be late by a frame."""
    return pytest.approx(seconds + 0.2, abs=0.35)


def a_network_switch_takes_three_seconds(driver: Driver) -> None:
    line = Line(driver)
    assert line.switch_network() == about(3)
    line.run(5)
    line.upload = "x" * 1_500
    assert line.switch_network() == about(3)


def a_line_that_slows_down_stays_connected(driver: Driver) -> None:
    line = Line(driver)
    for delay_ms in (1_500, 2_500, 4_000, 6_000):
        line.delay_ms = delay_ms
        line.run(15)
    assert line.connections == 1
    assert line.switch_network() == about(10.5)


def a_sudden_delay_costs_one_reconnect_even_if_it_varies(driver: Driver) -> None:
    line = Line(driver)
    for _ in range(3):
        line.delay_ms = 2_300
        line.run(20)
        line.delay_ms = 0
        line.run(8)
    assert line.connections == 2


def the_timeout_recovers_in_a_busy_room(driver: Driver) -> None:
    line = Line(driver)
    line.delay_ms = 2_300
    line.run(20)
    line.delay_ms = 0
    line.is_busy = True
    line.received.clear()
    line.run(60)
    assert line.received.count("ping") <= 5
    assert line.switch_network() == about(3)


def the_pings_of_a_dead_connection_are_not_measured(driver: Driver) -> None:
    line = Line(driver)
    line.switch_network()
    line.run(10)
    assert line.switch_network() == about(3)


def a_long_upload_is_not_silence(driver: Driver) -> None:
    line = Line(driver)
    line.bytes_per_s = 2_000
    line.upload = "é" * 9_000
    line.run(35)
    assert (line.connections, line.received.count("save")) == (1, 1)


def a_proxy_that_holds_back_whole_messages_costs_one_reconnect(driver: Driver) -> None:
    line = Line(driver)
    line.bytes_per_s = 2_000
    line.unit_bytes = 65_536
    line.upload = "x" * 60_000
    line.run(50)
    assert (line.connections, line.received.count("save")) == (2, 1)


def a_network_switch_during_an_upload_waits_for_one_record(driver: Driver) -> None:
    line = Line(driver)
    line.upload = "x" * 60_000
    assert line.switch_network() == about(11)
    line.run(2)
    assert line.switch_network() == about(3)


def an_unreferenced_room_delivers_every_event(driver: Driver) -> None:
    line = Line(driver)
    line.inbox.append({"msg": "room.message", "room": "table", "seq": 1, "from": "bob", "text": "hi"})
    line.run(1)
    line.inbox.append({"msg": "room.message", "room": "table", "seq": 2, "from": "bob", "text": "bye"})
    line.inbox.append({"msg": "room.left", "room": "table", "reason": "closed"})
    line.run(1)
    assert line.events == ["hi", "bye", "closed"]


def a_search_returns_its_ended_match_although_a_plugin_has_added_another(driver: Driver) -> None:
    line = Line(driver, answers_joins=False)
    line.add("table:found")
    line.remove("table:found")
    line.add("table:other")
    line.answer_join(status=0, room="table:found", seq=0, key="ann")
    line.run(1)
    assert line.events == ["removed"]


def a_search_does_not_return_a_membership_of_an_expired_session(driver: Driver) -> None:
    line = Line(driver, answers_joins=False)
    line.add("table:found")
    line.remove("table:found")
    line.expire()
    line.answer_join(status=0, room="table:found", seq=0, key="ann")
    line.add("table:found")
    line.inbox.append({"msg": "room.message", "room": "table:found", "seq": 1, "from": "bob", "text": "hi"})
    line.run(1)
    assert line.events == ["hi"]


def removed_during_a_rejoin(driver: Driver) -> Line:
    line = Line(driver)
    line.answers_joins = False
    line.expire()
    line.add("table")
    line.remove("table")
    return line


def a_removal_is_reported_if_its_rejoin_then_fails(driver: Driver) -> None:
    line = removed_during_a_rejoin(driver)
    line.answer_join(status=1, error="refused", reason="")
    line.run(1)
    assert line.events == ["removed"]


def a_removal_is_reported_if_its_rejoin_is_never_answered(driver: Driver) -> None:
    line = removed_during_a_rejoin(driver)
    line.expire()
    assert line.events == ["removed"]


Scenario = Callable[[Driver], None]
SCENARIOS: list[Scenario] = [
    a_network_switch_takes_three_seconds,
    a_line_that_slows_down_stays_connected,
    a_sudden_delay_costs_one_reconnect_even_if_it_varies,
    the_timeout_recovers_in_a_busy_room,
    the_pings_of_a_dead_connection_are_not_measured,
    a_long_upload_is_not_silence,
    a_proxy_that_holds_back_whole_messages_costs_one_reconnect,
    a_network_switch_during_an_upload_waits_for_one_record,
    an_unreferenced_room_delivers_every_event,
    a_search_returns_its_ended_match_although_a_plugin_has_added_another,
    a_search_does_not_return_a_membership_of_an_expired_session,
    a_removal_is_reported_if_its_rejoin_then_fails,
    a_removal_is_reported_if_its_rejoin_is_never_answered,
]


def play(scenario: Scenario, command: Sequence[str]) -> None:
    """Run a scenario with a driver that reads frames from its standard input."""
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8"
    ) as process:

        def exchange(frame: dict[str, Any]) -> Any:
            assert process.stdout is not None
            print(json.dumps(frame), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        try:
            scenario(exchange)
        finally:
            process.kill()
