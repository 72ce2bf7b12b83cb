"""While a commit is late, a room sends what cannot reveal an uncommitted change, and nothing else."""

from pathlib import Path

import pytest

from connserver import (
    Context,
    GameState,
    Member,
    Object,
    Plugin,
    Ref,
    RoomObject,
    every,
    method,
    shared,
    transient,
)
from connserver.cluster.messages import OutputKind
from connserver.cluster.messages.updates import message_for
from partition.serving.early_outputs import LATE_S
from tests.support.primary import PrimaryHarness

plugin = Plugin("court", version="1.0.0")
ANN, BOB, CAT = 1, 2, 3


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0


@plugin.state("weather")
class Weather(GameState):
    wind: int = 0

    def blow(self, ctx: Context) -> None:
        self.wind += 1


@plugin.room("court")
class Court(RoomObject):
    goals: int = shared(0)
    ends: float = shared(0.0, deadline=True)
    is_scoring: bool = False
    gift: int = transient(0)
    ball: dict[str, int] = shared({}, fast=True)

    @every(hz=20)
    def tick(self, ctx: Context) -> None:
        self.ball["x"] = self.ball.get("x", 0) + 1
        if self.is_scoring and self.ball["x"] % 6 == 0:
            self.goals += 1
        self.ball["news"] = self.goals + self.gift + ctx.state(Weather).wind
        for session in listeners:
            ctx.room()._send_datagram(session, 2, b"packet")

    @method("court.listen")
    def listen(self, ctx: Context, member: Member) -> dict[str, Ref[Object]]:
        listeners.append(ctx.session)
        self.ends = ctx.now + 1000
        return {"court": self.ref}

    @method("court.score")
    def score(self, ctx: Context, member: Member) -> None:
        self.goals += 1

    @method("court.keep_scoring")
    def keep_scoring(self, ctx: Context, member: Member) -> None:
        self.is_scoring = True

    def receive(self, ctx: Context) -> None:
        self.gift += 1


@plugin.method("player.earn")
def earn(ctx: Context, me: Player) -> None:
    me.gold += 1


@plugin.method("player.give")
def give(ctx: Context, me: Player, court: Ref[Court]) -> None:
    me.gold -= 1
    ctx.call(court, Court.receive)


@plugin.method("player.blow")
def start_wind(ctx: Context, me: Player) -> None:
    ctx.call(ctx.state(Weather), Weather.blow)


listeners: list[int] = []


class Match:
    """Ann and Bob are in a court, and Cat is not. Nothing commits unless a test says so."""

    def __init__(self, folder: Path) -> None:
        listeners.clear()
        self.primary = primary = PrimaryHarness(folder, plugin=plugin)
        primary.has_lease = True
        primary.open()
        for connection, name in enumerate(["ann", "bob", "cat"], 1):
            primary.login(name, connection)
        for connection in (ANN, BOB):
            primary.call("room.join", connection, room="court")
            self.settle()
        self.room = next(message["room"] for _, _, message in self.messages() if "room" in message)
        primary.call("court.listen", ANN, room=self.room)
        self.settle()
        self.court = next(message["court"] for _, _, message in self.messages() if "court" in message)

    def settle(self):
        """Commit, and deliver the group's messages to itself."""
        self.primary.commit()
        while self.primary.delivered:
            self.primary.worker.receive_own_outbox(self.primary.delivered.pop(0)[0])
            self.primary.loop.run()
            self.primary.commit()

    def messages(self):
        return [
            (connection, kind, message_for(70, connection, kind, body))
            for sent in self.primary.outputs()
            for targets, kind, body in zip(sent.targets, sent.kinds, sent.bodies, strict=True)
            for connection in targets
            if kind in (OutputKind.STATE, OutputKind.DATAGRAM, OutputKind.REPLY)
        ]

    def stall(self, seconds=1.0):
        self.primary.loop.run(seconds)
        self.primary.check()
        return self.messages()


def balls(messages, connection):
    return [
        message["set"]["ball"]
        for to, kind, message in messages
        if (to, kind) == (connection, OutputKind.STATE)
    ]


def datagrams(messages):
    return sum(kind == OutputKind.DATAGRAM for _, kind, _ in messages)


@pytest.fixture
def match(tmp_path: Path) -> Match:
    return Match(tmp_path)


def test_a_room_plays_on_while_an_unrelated_change_waits(match: Match) -> None:
    match.primary.call("player.earn", CAT)
    sent = match.stall()
    assert len(balls(sent, ANN)) >= 19 and datagrams(sent) >= 19
    assert all(kind != OutputKind.REPLY for _, kind, _ in sent)
    match.settle()
    steps = [ball["x"] for ball in balls(sent + match.messages(), ANN)]
    assert steps == list(range(steps[0], steps[0] + len(steps)))


def test_the_groups_own_periodic_records_stop_no_room(match: Match) -> None:
    match.primary.call("player.earn", CAT)
    match.primary.worker.group.stops._write()
    assert datagrams(match.stall()) >= 19


def test_a_punctual_commit_releases_everything_itself(match: Match) -> None:
    match.primary.call("player.earn", CAT)
    assert match.stall(LATE_S / 2) == []


@pytest.mark.parametrize("cause", ["court.score", "player.give", "player.blow"])
def test_a_fast_field_does_not_show_a_change_that_can_be_lost(match: Match, cause: str) -> None:
    match.primary.call("player.earn", CAT)
    assert balls(match.stall(0.3), ANN)
    arguments = {"court.score": {"room": match.room}, "player.give": {"court": match.court}}
    match.primary.call(cause, BOB, **arguments.get(cause, {}))
    assert not any(ball.get("news") for ball in balls(match.stall(), ANN))
    for _ in range(3):  # a state's copy follows in a later entry
        match.settle()
        match.primary.loop.run(0.1)
    assert any(ball.get("news") for ball in balls(match.messages(), ANN))


def test_a_room_waits_for_what_its_own_tick_has_stored(match: Match) -> None:
    match.primary.call("court.keep_scoring", BOB, room=match.room)
    match.settle()
    assert datagrams(match.stall()) <= 6


def test_a_room_plays_on_once_its_own_change_has_committed(match: Match) -> None:
    match.primary.call("player.give", BOB, court=match.court)
    match.stall(0.2)
    match.settle()
    match.messages()
    match.primary.call("player.earn", CAT)
    assert len(balls(match.stall(), ANN)) >= 19


def test_only_datagrams_overtake_a_reply(match: Match) -> None:
    match.primary.call("player.earn", ANN)
    sent = match.stall()
    assert not balls(sent, ANN) and len(balls(sent, BOB)) >= 19 and datagrams(sent) >= 19
    match.settle()
    late = match.messages()
    assert late[0][:2] == (ANN, OutputKind.REPLY)
    assert balls(late, ANN) == balls(sent + late, BOB)


def test_snapshots_and_receipts_ride_on_other_commits(match: Match) -> None:
    primary = match.primary
    primary.call("court.keep_scoring", ANN, room=match.room)
    match.settle()
    before = len(primary.log.entries)
    for _ in range(120):
        primary.loop.run(0.05)
        primary.commit()
        for outputs in primary.outputs():
            primary.ack(outputs.number)
    assert len(primary.log.entries) - before == 20, "one for each goal"
