"""A connection gets the full state before any delta, and the deltas keep its copy correct."""

from __future__ import annotations

import random
from collections import deque
from typing import Any, TypedDict

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, every, method, shared
from connserver.cluster.messages import OutputKind, RequestKind
from connserver.cluster.messages.updates import message_for
from connserver.protocol.ids import named_id, room_object_id
from connserver.protocol.shared_changes import apply
from partition.features.sync import interest
from partition.loading.assembly import assemble
from tests.support.shards import Shards, as_gateway

plugin = Plugin("order", "1.0")
LONG = ["a long entry, so that a splice is shorter than the list"] * 3
USERS = ("ann", "bob", "cy", "dee")
ROOMS = ("hall:a", "hall:b")
STILL_FROM = 2000.0


class Point(TypedDict):
    x: float
    y: float


@plugin.kind("player")
class Player(Object):
    log: list[str] = shared(LONG)


@plugin.on_join
def log_in(ctx: Context, me: Player) -> None:
    me.log.append("in")


@plugin.on_back
def back(ctx: Context, me: Player) -> None:
    me.log.append("back")


@plugin.method("order.note")
def note(ctx: Context, me: Player) -> None:
    ctx.call(me, append)  # its change comes after the reply


@plugin.internal
def append(ctx: Context, me: Player) -> None:
    me.log.append("note")


@plugin.room("hall", kept_s=1000)
class Hall(RoomObject):
    log: list[str] = shared(LONG)
    pawns: dict[str, Point] = shared({}, fast=True, at=("x", "y"))

    def on_join(self, ctx: Context, member: Member) -> None:
        self.log.append("in")
        self.pawns[member.key] = {"x": 0.0, "y": 0.0}
        ctx.follow("pawns", member.key, 5)

    def on_back(self, ctx: Context, member: Member) -> None:
        self.log.append("back")

    @method("hall.note")
    def note(self, ctx: Context, member: Member) -> None:
        self.log.append("note")

    @every(hz=20)
    def tick(self, ctx: Context) -> None:
        for pawn in self.pawns.values():
            if ctx.now < STILL_FROM and ctx.random.random() < 0.5:
                pawn["x"] = float(ctx.random.randrange(12))


class Scenario:
    """Clients whose requests are interleaved at random with turn ends, ticks and messages between groups."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.shards = Shards(assemble([plugin]))
        self.users: dict[int, str] = {}
        self.tokens: dict[int, str] = {}
        """Of the connections that are logged in."""
        self.copies: dict[tuple[int, str], Any] = {}
        self.outbox_messages: list[deque[tuple[int, int, bytes]]] = [deque(), deque()]
        self.sequence = 0

    def send(self, connection: int, kind: RequestKind, body: dict[str, Any]) -> None:
        self.sequence += 1
        group = self.shards.members[self.shards.ranges.of(named_id("user", self.users[connection]))]
        group.request(1, connection, kind, self.sequence, as_gateway(kind, body, connection), self.shards.now)

    def connect(self, user: str) -> int:
        self.users[len(self.users) + 1] = user
        return len(self.users)

    def request(self) -> None:
        action = self.random.choice(["login", "resume", "order.note", "hall.note", "room.join", "room.leave"])
        if action == "login" or not self.tokens:
            user = self.random.choice(USERS)
            login = {"user": user, "roles": [], "encoding": 3, "message": {"msg": "login"}}
            self.send(self.connect(user), RequestKind.LOGIN, login)
            return
        connection = self.random.choice(sorted(self.tokens))
        if action == "resume":
            if self.random.random() < 0.5:  # a change that is still waiting for the next output
                self.send(connection, RequestKind.CALL, {"msg": "order.note"})
            if self.random.random() < 0.5:
                self.send(connection, RequestKind.GONE, {})
            resume = {"resume": self.tokens.pop(connection), "confirmed": True, "message": {}}
            self.send(self.connect(self.users[connection]), RequestKind.RESUME, resume)
        else:
            room = {} if action == "order.note" else {"room": self.random.choice(ROOMS)}
            self.send(connection, RequestKind.CALL, {"msg": action, **room})

    def end_turn(self, number: int) -> None:
        turn = self.shards.members[number].end_turn()
        self.outbox_messages[number].extend(turn.outbox_messages)
        for source, upto in turn.confirmations:
            self.shards.members[source].outbox_acked(number, upto)
        for batch in turn.outputs:
            for targets, kind, body in zip(batch.targets, batch.kinds, batch.bodies, strict=True):
                for connection in targets:
                    self.receive(connection, kind, message_for(batch.gateway, connection, kind, body))

    def receive(self, connection: int, kind: int, message: Any) -> None:
        if kind == OutputKind.BOUND:
            self.tokens[connection] = message["resume"]
        elif message.get("msg") in ("room.shared", "session.shared"):
            key = connection, message.get("room", "")
            if message.get("all"):
                self.copies[key] = {}
            assert key in self.copies, f"a change came before the whole state: {message}"
            apply(self.copies[key], message)

    def deliver(self, number: int) -> None:
        if self.outbox_messages[number]:
            target, outbox_message, body = self.outbox_messages[number].popleft()
            self.shards.members[target].outbox_message(number, outbox_message, body, self.shards.now)

    def tick(self, number: int) -> None:
        self.shards.now += 0.05
        self.shards.members[number].tick(self.shards.now)

    def settle(self) -> None:
        self.shards.now = STILL_FROM
        for number in (0, 1) * 8:
            self.tick(number)
            self.end_turn(number)
            while self.outbox_messages[number]:
                self.deliver(number)


@pytest.mark.slow(after=5)
@pytest.mark.parametrize("seed", range(20))
def test_the_full_state_comes_first_in_any_order_of_events(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 2:  # as in a large room
        monkeypatch.setattr(interest, "MAX_SCANNED_CHANGES", 0)
        monkeypatch.setattr(interest, "MAX_SCANNED_PAIRS", 0)
    scenario = Scenario(seed)
    for _ in range(150):
        if scenario.random.random() < 0.4:
            scenario.request()
        else:
            step = scenario.random.choice(
                [scenario.end_turn, scenario.deliver, scenario.deliver, scenario.tick]
            )
            step(scenario.random.randrange(2))
    scenario.settle()

    assert scenario.tokens and not scenario.shards.incidents
    for group in scenario.shards.members:
        group.check_invariants()
        for session in group.sessions.all():
            if session.binding is not None:
                stored: Any = group.store.live(session.user)
                assert scenario.copies[session.binding[1], ""] == {"log": stored.log}
        for room in group.rooms.all():
            hall: Any = group.store.live(room_object_id(room.name))
            for viewer in room.viewers.values():
                if not viewer.lost:
                    x = hall.pawns[viewer.name]["x"]
                    near = {key: pawn for key, pawn in hall.pawns.items() if abs(pawn["x"] - x) <= 5}
                    assert scenario.copies[viewer.binding[1], room.name] == {"log": hall.log, "pawns": near}
