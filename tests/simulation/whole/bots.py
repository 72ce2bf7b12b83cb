"""Simulated clients, which connect to gateways over TCP, number their requests and retry forever.

A bot knows only the protocol and what it has received, and raises as soon as that is wrong. It repeats each
request until it is answered, and resumes its session on any gateway that it can reach.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from connserver.protocol.shared_changes import apply
from tests.simulation.whole.allocations import REPEATED
from tests.simulation.whole.tcp import Connection

if TYPE_CHECKING:
    from tests.simulation.whole.world import WholeWorld

WINDOW = 4
STALL_S = 1.5
"""How long a bot waits for an answer before it tries another gateway."""
RECONNECT_DELAY_S = (0.02, 0.25)
PAUSE_S = (0.0, 0.5)
MARKS = 0.3
"""The fraction of requests that go to the room with shared state, if there is one."""
PURCHASES = 0.2
"""The fraction of the other requests that are purchases, in a world with that room."""
AGAIN = ("unavailable", "overloaded", "timeout", "rate_limited")
"""Errors after which a request is retried with the same id, because it did not run or its outcome is
unknown.
"""
FINAL = ("refused", "plugin_error", "unknown_method", "not_found")

Fields = dict[str, Any]


@dataclass(slots=True)
class SentRequest:
    """A request, whose `reply` is None until it is answered.

    `life` identifies the session, and `times` counts the attempts. `at` and `answered_at` are the virtual
    times of the first attempt and of the reply.
    """

    life: int
    number: int
    message: Fields
    at: float
    reply: Fields | None = None
    answered_at: float = 0.0
    times: int = 0
    is_late: bool = False
    """Whether it was refused first, so that later requests may have run before it."""

    @property
    def done(self) -> bool:
        """Whether the reply says that it was executed."""
        return self.reply is not None and self.reply["status"] == 0


@dataclass(slots=True)
class Seen:
    """What a member received from a room. `last` is None until the first event is known."""

    last: int | None = None
    loose: bool = False
    """Whether the join was in flight during a resume, so that events may arrive both before and after its
    reply.
    """
    first: int | None = None
    """The first event that arrived before the reply to the join."""
    events: dict[int, Fields] = field(default_factory=dict)


class Bot:
    """A user's session with a list of requests. A bot that `watches` only reads."""

    def __init__(
        self,
        world: WholeWorld,
        user: str,
        others: list[str],
        rooms: list[str],
        plan: int,
        watches: bool = False,
        marks: bool = False,
    ) -> None:
        self.world, self.user, self.others, self.room_names = world, user, others, rooms
        self.watches = watches
        self.marks = marks
        """Whether it is in the room with a state."""
        self.payees: list[Bot] = []
        """The bots whose purses its repeating timers borrow, once they have logged in."""
        self.left = plan
        self.life = 0
        self.asked: list[SentRequest] = []
        self.open: dict[int, SentRequest] = {}
        self.direct: list[Fields] = []
        self.logins = 0
        self.gone = False
        self._online = False
        self._link: Connection | None = None
        self._calls = 0
        self._begin_session()
        self._dial()

    def _begin_session(self) -> None:
        self.life += 1
        self.token = ""
        self.number = 0
        self.open = {}
        self.last_event = 0
        self.rooms = {name: Seen() for name in self.room_names}
        self.board: Fields | None = None
        """What it has of the state of the room `board`."""

    @property
    def done(self) -> bool:
        """Whether all requests have been answered."""
        return self.gone or (not self.left and not self.open and self._online)

    @property
    def online(self) -> bool:
        """Whether it has a session on an open connection."""
        return self._online

    # --- the connection ---

    def _later(self, seconds: tuple[float, float], action: Any) -> None:
        calls = self._calls
        self.world.after(
            self.world.random.uniform(*seconds), lambda: action() if calls == self._calls else None
        )

    def _dial(self) -> None:
        self._calls += 1
        calls = self._calls
        gateway = self.world.random.choice(self.world.gateways)
        self._online = False
        self._data = b""

        def received(data: bytes) -> None:
            if calls == self._calls:
                self._received(data)

        def lost() -> None:
            if calls == self._calls:
                self._lost()

        self._link = gateway.dial(received, lost)
        if self._link is None:
            self._later(RECONNECT_DELAY_S, self._dial)
            return
        if self.token:
            rooms = self.rooms.items()
            seen = [{"room": name, "seq": room.last} for name, room in rooms if room.last is not None]
            for name, room in self.rooms.items():
                room.loose |= room.last is None and self._join_open(name)
            self._send({"msg": "session.resume", "resume": self.token, "n": self.last_event, "rooms": seen})
        else:
            self._send({"msg": "login", "user": self.user})
        self._later((STALL_S, 2 * STALL_S), lambda: None if self._online else self.drop())

    def _join_open(self, room: str) -> bool:
        return any(
            asked.message["msg"] == "room.join" and asked.message["room"] == room and asked.times
            for asked in self.open.values()
        )

    def _lost(self) -> None:
        self._calls += 1
        self._online = False
        self._link = None
        self._later(RECONNECT_DELAY_S, self._dial)

    def drop(self) -> None:
        """Close the connection and try another one."""
        if self._link is not None:
            self._link.drop()
        self._lost()

    def _send(self, message: Fields) -> None:
        assert self._link is not None
        self._link.send(json.dumps(message).encode() + b"\n")

    def _received(self, data: bytes) -> None:
        *lines, self._data = (self._data + data).replace(b"\0", b"\n").split(b"\n")
        calls = self._calls
        for line in lines:
            if line.strip() and calls == self._calls:
                self._hear(json.loads(line))

    # --- received messages ---

    def _hear(self, message: Fields) -> None:
        self.world.note(f"{self.user} < {json.dumps(message)[:160]}")
        if "status" not in message:
            self._event(message)
        elif message["msg"] in ("login", "session.resume"):
            self._entered(message)
        else:
            self._answered(message)

    def _entered(self, reply: Fields) -> None:
        if reply["status"]:
            self._refused(reply)
            return
        if message_is_resume(reply):
            self.world.coverage["resumes"] += 1
        self.token = reply["resume"]
        self.logins += 1
        self._online = True
        self._calls_keep()
        if not self.number:
            for room in self.room_names:
                self._ask({"msg": "room.join", "room": room})
            if self.marks:
                self._ask({"msg": "room.join", "room": "board"})
        for asked in self.open.values():
            self._ask_again(asked)
        self._work()

    def _calls_keep(self) -> None:
        """Switch from the login timeout to the request timeout."""
        calls = self._calls
        before = len(self.asked), len(self.open)

        def look() -> None:
            nonlocal before
            if calls != self._calls:
                return
            now = len(self.asked), len(self.open)
            if self.open and now == before:
                self.drop()
                return
            before = now
            self.world.after(STALL_S, look)

        self.world.after(STALL_S, look)

    def _refused(self, reply: Fields) -> None:
        if reply["error"] == "session_expired":
            if not self.world.settings.expires:
                self.world.judge.violation(f"{self.user}: the session {self.token[:16]} did not survive")
            self.world.coverage["bots_expired"] += 1
            self._begin_session()
        elif reply["error"] not in AGAIN:
            self.world.judge.violation(f"{self.user} cannot come in: {reply}")
        self.drop()

    def _answered(self, reply: Fields) -> None:
        number = reply.get("id")
        asked = self.open.get(number) if isinstance(number, int) else None
        if asked is None:
            if not any(other.number == number and other.life == self.life for other in self.asked):
                self.world.judge.violation(f"{self.user}: an answer to nothing: {reply}")
            return
        again = (*AGAIN, "unauthorized") if self.world.settings.expires else AGAIN
        had_no_memory = asked.message["msg"] in REPEATED and reply.get("error") == "plugin_error"
        has_failed = "incident" in reply and asked.message["msg"] not in REPEATED  # its reply is stored
        if reply["status"] and not has_failed and (reply["error"] in again or had_no_memory):
            asked.is_late = True
            self._later(
                RECONNECT_DELAY_S, lambda: self._ask_again(asked) if asked.number in self.open else None
            )
            return
        if reply["status"] and not has_failed and reply["error"] not in FINAL:
            self.world.judge.violation(f"{self.user}: {asked.message} was answered {reply}")
        asked.reply, asked.answered_at = reply, self.world.now
        del self.open[asked.number]
        if asked.message["msg"] == "room.join" and asked.message["room"] in self.rooms:
            room = self.rooms[asked.message["room"]]
            if room.last is None:
                room.last, room.loose = reply["seq"], False
            elif room.first is not None and room.first != reply["seq"] + 1:
                self.world.judge.violation(f"{self.user}: joined by {reply}, and heard {room.first} first")
        self._later(PAUSE_S, self._work)

    def _event(self, event: Fields) -> None:
        if "n" in event:
            if event["n"] != self.last_event + 1:
                self.world.judge.violation(
                    f"{self.user}: direct event {event['n']} after {self.last_event}: {event}"
                )
            self.last_event = event["n"]
            self.direct.append({**event, "life": self.life})
        elif event["msg"] == "room.message":
            self._room_event(event)
        elif event["msg"] == "room.shared":
            self.board = {} if event.get("all") or self.board is None else self.board
            apply(self.board, event)
        elif event["msg"] in ("room.gap", "session.gap", "room.left"):
            self.world.judge.violation(f"{self.user}: {event}")

    def _room_event(self, event: Fields) -> None:
        room = self.rooms[event["room"]]
        seq = event["seq"]
        if room.last is None and not room.loose:
            self.world.judge.violation(f"{self.user}: an event of a room it has not joined: {event}")
        if room.last is not None and seq != room.last + 1:
            self.world.judge.violation(f"{self.user}: seq {seq} of {event['room']} after {room.last}")
        if room.last is None:
            room.first = seq
        room.last, room.loose = seq, False
        room.events[seq] = event

    # --- requests ---

    def _work(self) -> None:
        while self._online and self.left and len(self.open) < WINDOW:
            self.left -= 1
            self._ask(self._next_request())
        if self.watches and self.world.settings.expires and self.done:
            self.leave()

    def leave(self) -> None:
        """Disconnect permanently, so that the session must expire."""
        self.gone = True
        self._online = False
        self._calls += 1
        if self._link is not None:
            self._link.drop()

    def come_back(self) -> None:
        """Connect again after `leave`."""
        self.gone = False
        self._dial()

    def _next_request(self) -> Fields:
        random = self.world.random
        if self.watches:
            return {"msg": "sim.get"}
        joined = any(
            request.done and request.life == self.life and request.message.get("room") == "board"
            for request in self.asked
        )
        if self.marks and joined and random.random() < MARKS:
            return {"msg": "board.mark", "room": "board"}
        if self.marks and random.random() < PURCHASES:
            return {"msg": "sim.buy"}
        what = random.choices(
            ("add", "get", "give", "say", "bell", "spill", "nothing", "wind"), (8, 3, 6, 6, 2, 0.6, 0.6, 0.3)
        )[0]
        match what:
            case "give":
                return {"msg": "sim.give", "to": random.choice(self.others), "gold": random.randint(1, 9)}
            case "say":
                return {"msg": "room.send", "room": random.choice(self.room_names), "item": len(self.asked)}
            case "bell":
                if (payees := [bot.user for bot in self.payees if bot.logins]) and random.random() < 0.5:
                    return {"msg": "sim.bell", "item": len(self.asked), "to": random.choice(payees)}
                return {"msg": "sim.bell", "item": len(self.asked)}
            case "spill":
                return {"msg": "sim.spill", "to": random.choice(self.others)}
        return {"msg": f"sim.{what}"}

    def _ask(self, message: Fields) -> None:
        self.number += 1
        asked = SentRequest(self.life, self.number, {**message, "id": self.number}, self.world.now)
        self.asked.append(asked)
        self.open[self.number] = asked
        self._ask_again(asked)

    def _ask_again(self, asked: SentRequest) -> None:
        if self._online and self._link is not None:
            asked.times += 1
            self._send(asked.message)


def message_is_resume(reply: Fields) -> bool:
    """Return whether this message is the reply to a resume."""
    return bool(reply["msg"] == "session.resume")
