"""Randomized test: an application joins and leaves rooms while connections drop and sessions expire.

The client's state machine is real; the cluster and the application are models. The application must get what
it asked for, and its view of each room must match the cluster's.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest

from connserver.client.effects import Answered, ClientEffect, Connect, Disconnect, Send, State
from connserver.client.events import RoomGap, RoomLost, RoomMessage
from connserver.client.machine import Machine
from connserver.client.room import Room
from connserver.client.session import Session
from connserver.client.shares import Shares
from connserver.protocol.model import Message
from tests.support.client_machine import no_program

PLAIN, TABLE, MATCH = "hall", "table", "match"
"""A plain room, one with a state, and a kind of which a join finds a room."""


@dataclass
class Place:
    """A room in the cluster. The client receives the events after `since`, which is None for a non-member."""

    name: str
    seq: int = 3
    since: int | None = None

    def event(self, seq: int) -> Message:
        return {"msg": "room.message", "room": self.name, "seq": seq, "from": "bob"}

    def events(self, after: int) -> list[Message]:
        return [self.event(seq) for seq in range(after + 1, self.seq + 1)]

    def whole(self) -> Message:
        """The room's full state, which in this model is its newest seq."""
        if self.name == PLAIN:
            changes: Any = [{"from": "bob", "key": "n", "value": self.seq}]
            return {"msg": "room.state", "room": self.name, "all": True, "changes": changes}
        shared: Message = {"n": {"bob": self.seq}}
        head: Message = {"msg": "room.shared", "room": self.name, "all": True, "seq": self.seq}
        return {**head, "key": "ann", "set": shared}


@dataclass
class Cluster:
    """Serves one session as docs/reference/protocol.md specifies."""

    random: Random
    places: dict[str, Place] = field(default_factory=dict)
    replies: dict[int, Message] = field(default_factory=dict)
    sent: deque[Message] = field(default_factory=deque)
    expired: bool = False
    connected: bool = False

    def place(self, name: str) -> Place:
        return self.places.setdefault(name, Place(name))

    def inside(self) -> set[str]:
        return {name for name, place in self.places.items() if place.since is not None}

    def speak(self, name: str) -> None:
        place = self.place(name)
        place.seq += 1
        if place.since is not None and self.connected:
            self.sent += [place.event(place.seq), {**place.whole(), "all": name == PLAIN}]

    def remove(self, name: str) -> None:
        """Remove the user, as a plugin would."""
        if self.place(name).since is not None and self.connected:
            self.sent.append({"msg": "room.left", "room": name, "reason": "removed"})
        self.place(name).since = None

    def cut(self) -> None:
        self.connected = False
        self.sent.clear()

    def expire(self) -> None:
        self.expired = True
        for place in self.places.values():
            place.since = None
        self.replies.clear()

    def take(self, message: Message) -> None:
        msg, number = message["msg"], message.get("id")
        if msg == "session.resume" and self.expired:
            self.sent.append({"msg": msg, "status": 1, "error": "session_expired", "reason": "gone"})
        elif msg in ("login", "session.resume"):
            self.expired, self.connected = False, True
            self.sent.append({"msg": msg, "status": 0, "resume": "t"})
            rooms: Any = message.get("rooms", [])
            seen = {room["room"]: room["seq"] for room in rooms}
            for name in {**self.places, **seen}:
                place = self.place(name)
                if place.since is not None:
                    missed = place.events(seen.get(name, place.since))
                    self.sent += [*missed, place.whole()] if name == PLAIN else [place.whole(), *missed]
                elif name in seen:
                    self.sent.append({"msg": "room.left", "room": name, "reason": "removed"})
        elif msg == "ping":
            self.sent.append({"msg": msg, "status": 0})
        elif isinstance(number, int) and number in self.replies:
            self.sent.append(self.replies[number])
        elif isinstance(number, int):
            self.replies[number] = {"msg": msg, "id": number, "status": 0}
            if msg == "room.join":
                self.join(message, self.replies[number])
            elif msg == "room.leave":
                found = (
                    [one for one in sorted(self.inside()) if one.startswith(MATCH)]
                    if message["room"] == MATCH
                    else []
                )
                place = self.place([str(message["room"]), *found][-1])
                if place.since is None:
                    self.replies[number] |= {"status": 1, "error": "not_found"}
                place.since = None
                self.sent.append(self.replies[number])

    def join(self, message: Message, reply: Message) -> None:
        name, history = str(message["room"]), message.get("history", 0)
        assert isinstance(history, int)
        if name == MATCH:
            present = [one for one in self.inside() if one.startswith(MATCH)]
            name = [*present, f"{MATCH}:{len(self.places)}"][0]
        if name not in self.inside() and self.random.random() < 0.1:
            reply |= {"status": 1, "error": "refused", "code": "full"}
            self.sent.append(reply)
            return
        place = self.place(name)
        again, place.since = place.since is not None, max(0, place.seq - history)
        more = [] if again else place.events(place.since)
        reply["seq"] = place.seq
        if name == PLAIN:
            self.sent += [reply, *more, place.whole()]
        else:
            reply |= {"room": name, "key": "ann"}
            answer = [place.whole(), *more]
            answer.insert(self.random.randint(0, len(answer)), reply)
            self.sent += answer


class Program:
    """An application with a client.

    `joins`: the target of each pending join, and whether a leave has cancelled it. `held`: the rooms that
    joins have returned. `seen`: the events of each room.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.cluster = Cluster(self.random)
        self.now = 0.0
        self.attempt = 0
        self.asked: deque[Message] = deque()
        self.joins: dict[int, tuple[Message, list[bool]]] = {}
        self.answers: deque[Answered] = deque()
        self.held: list[Room[Any]] = []
        self.seen: dict[Room[Any], list[Any]] = {}
        self.session = Session(no_program, Shares())
        self.machine = Machine(self.session, dict, lambda: 1.0, login_again=True)
        self.take(self.machine.start(self.now))

    def take(self, effects: list[ClientEffect]) -> None:
        for effect in effects:
            match effect:
                case Connect(attempt):
                    self.attempt = attempt
                    self.take(self.machine.opened(attempt, self.now))
                case Disconnect():
                    self.asked.clear()
                    self.cluster.sent.clear()
                case Send(message):
                    self.asked.append(message)
                case Answered():
                    self.answers.append(effect)  # the task that waits for it continues later
        self.machine.check_invariants()
        for room in {*self.session.rooms.values(), *self.held}:
            self.seen.setdefault(room, []).extend(iter(room.stream.take, None))

    def call(self, message: Message) -> int:
        ticket, effects = self.machine.call(message, self.now)
        self.take(effects)
        return ticket

    def join(self, message: Message, called_off: list[bool]) -> None:
        self.joins[self.call(message)] = message, called_off

    def cancel(self, ticket: int) -> None:
        """Cancel the task that awaits a join, possibly after the reply has arrived."""
        name = str(self.joins.pop(ticket)[0]["room"])
        answers = [answer for answer in self.answers if answer.ticket != ticket]
        if len(answers) == len(self.answers):
            self.take(self.machine.cancel(ticket, self.now))
        self.answers = deque(answers)
        self.returned(name)

    def returned(self, name: str) -> None:
        """As at the end of `Client.join`."""
        if not any(message["room"] == name for message, _ in self.joins.values()):
            self.take(self.machine.joins_ended(name, self.now))

    def leave(self, name: str) -> None:
        """Leave by name, or as `Room.leave` does.

        This ends the membership that joins have returned. If none has returned, it cancels the pending ones.
        """
        self.held = [room for room in self.held if not room._end_reason]
        left = [
            room for room in self.held if room.name == name or (name == MATCH and room.name.startswith(MATCH))
        ]
        if not left:
            answered = {answer.ticket for answer in self.answers}  # these can go either way
            for ticket, (message, called_off) in self.joins.items():
                if message["room"] == name:
                    called_off.append(ticket not in answered)
        self.held = [room for room in self.held if room not in left]
        self.call({"msg": "room.leave", "room": name})

    def step(self) -> None:
        """Perform one random action."""
        name = self.random.choice([PLAIN, TABLE, MATCH])
        known = self.random.choice([name, *self.cluster.places])
        match self.random.choices(
            ["join", "cancel", "leave", "ask", "answer", "continue", "speak", "cut", "expire", "kick"],
            [3, 0.5, 2, 6, 12, 6, 3, 0.7, 0.1, 0.2],
        )[0]:
            case "join":
                self.join({"msg": "room.join", "room": name, "history": self.random.choice([0, 2])}, [])
            case "cancel" if self.joins:
                self.cancel(self.random.choice(list(self.joins)))
            case "leave" if here := [room for room in self.held if not room._end_reason]:
                self.leave(self.random.choice(here).name)
            case "leave":
                self.leave(name)
            case "ask" if self.asked:
                self.cluster.take(self.asked.popleft())
            case "answer" if self.cluster.sent:
                message = self.cluster.sent.popleft()
                self.take(self.machine.received(self.attempt, message, self.now))
            case "continue" if self.answers:
                self.answered(self.answers.popleft())
            case "speak":
                self.cluster.speak(known)
            case "cut" | "expire" as what if self.machine.state is State.READY:
                self.asked.clear()
                self.cluster.cut()
                if what == "expire":
                    self.cluster.expire()
                self.take(self.machine.lost(self.attempt, what, self.now))
                self.now = self.machine.deadline
                self.take(self.machine.tick(self.now))
            case "kick" if known != PLAIN or not any(
                call.joins and call.room == PLAIN for call in self.session.calls
            ):
                self.cluster.remove(known)  # a cached reply does not show that the user was removed since

    def answered(self, answer: Answered) -> None:
        """Complete a call. Joins complete as in `Client.join`."""
        if answer.ticket not in self.joins:
            return
        message, called_off = self.joins.pop(answer.ticket)
        room = answer.room
        if room is not None and not room._claim():
            self.join(message, called_off)
            return
        if room is not None and not room._end_reason:
            assert not any(called_off), f"{room.name}: the join was called off"
            self.held.append(room)
        elif room is not None:
            assert called_off or room._end_reason == "removed", f"{room.name}: nobody has left it"
        self.returned(str(message["room"]))

    def rest(self) -> None:
        """Run until nothing is in flight."""
        patience = 30
        while self.asked or self.cluster.sent or self.answers or self.joins:
            if self.asked:
                self.cluster.take(self.asked.popleft())
            elif self.cluster.sent:
                self.take(self.machine.received(self.attempt, self.cluster.sent.popleft(), self.now))
            elif self.answers:
                self.answered(self.answers.popleft())
            else:
                patience -= 1
                assert patience, "a join hangs"
                self.now = self.machine.deadline
                self.take(self.machine.tick(self.now))

    def check(self) -> None:
        """Assert that the application's view matches the cluster, and that each room's next event arrives."""
        inside = self.cluster.inside()
        for name in inside:
            self.cluster.speak(name)
        self.rest()
        here = {room for room in self.held if not room._end_reason and not self.lost(room)}
        assert {room.name for room in here} == inside
        assert {name for name, room in self.session.rooms.items() if room._is_member} == inside
        for room in here:
            assert room.shared["n"] == {"bob": self.cluster.places[room.name].seq}
            assert room.seq == self.cluster.places[room.name].seq
        for room, events in self.seen.items():
            assert not [event for event in events if isinstance(event, RoomGap)], room.name
            seqs = [event.seq for event in events if isinstance(event, RoomMessage)]
            assert seqs == sorted(set(seqs)), room.name

    def lost(self, room: Room[Any]) -> bool:
        """Whether rejoining the room failed after a new login."""
        return not room._is_member and any(isinstance(event, RoomLost) for event in self.seen[room])


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("first_seed", range(0, 800, 80))
def test_the_application_and_the_cluster_agree_on_memberships(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 80):
        program = Program(seed)
        for _ in range(5):
            for _ in range(30):
                program.step()
            program.rest()
            try:
                program.check()
            except AssertionError as error:
                raise AssertionError(f"seed {seed}: {error}") from error
