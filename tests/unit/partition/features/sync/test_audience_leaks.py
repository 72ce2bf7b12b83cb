"""Random games in which every byte that a client receives is compared with what it may see."""

from __future__ import annotations

import random
import re
from dataclasses import asdict, dataclass, field
from typing import Any, NotRequired, TypedDict

import pytest

from connserver import Context, Member, Plugin, RoomObject, every, method, shared, transient
from connserver.protocol.model import pack
from connserver.testing import Client, TestWorld

pytestmark = pytest.mark.filterwarnings("ignore:room table. an e")

PLAYERS = ["ann", "bob", "cy", "red"]  # a login name can be that of a team without its "#"
TEAMS = ["#red", "#blue", "#spectators"]
NAMES = [*PLAYERS, *TEAMS, "#all"]
BY_PROPERTY = ["cards", "units", "dots", "notes", "tomes"]
BY_KEY = ["plans", "pings"]
BY_BOTH = ["roles"]
MAPS = BY_PROPERTY + BY_KEY + BY_BOTH
TOKEN = re.compile(rb"(?:secret|entry)\d+_")


@dataclass
class Item:
    secret: str
    log: list[str] = field(default_factory=list)
    audience: set[str] = field(default_factory=set)


@dataclass
class Dot:
    secret: str
    audience: str = ""


class Tome(TypedDict):
    """Large enough for its changes to be tracked within the entry."""

    secret: str
    pages: dict[str, str]
    log: list[str]
    audience: NotRequired[list[str]]


def plain(entry):
    if isinstance(entry, str):
        return entry
    values = dict(entry) if isinstance(entry, dict) else asdict(entry)
    audience = values.get("audience", ())
    return {**values, "audience": audience.split() if isinstance(audience, str) else sorted(audience)}


def new_entry(name, secret, names):
    if name == "dots":
        return Dot(secret, " ".join(names))
    if name == "tomes":
        tome = Tome(secret=secret, pages={f"p{n}": "page" for n in range(150)}, log=["line"] * 150)
        return tome | {"audience": names} if names else tome
    return secret if name in BY_KEY else Item(secret, audience=set(names))


def edit(entry, verb, secret, names):
    if isinstance(entry, dict):
        if verb == "show":
            entry.setdefault("audience", [])[:] = names
            entry["secret"] = secret
        elif verb == "log":
            entry["log"].append(secret)
        else:
            entry["pages"]["p7"] = secret
    elif verb == "show":
        entry.audience = " ".join(names) if isinstance(entry, Dot) else set(names)
    elif verb == "log" and isinstance(entry, Item):
        entry.log.append(secret)
    else:
        entry.secret = secret


def game(version: int = 1) -> Plugin:
    plugin = Plugin("game", str(version))

    @plugin.room("table", kept_s=3600)
    class Table(RoomObject):
        sides: dict[str, set[str]] = shared({}, teams=True, owner=True)
        turn: int = shared(0)
        cards: dict[str, Item] = shared({}, seen_by="audience")
        tomes: dict[str, Tome] = shared({}, seen_by="audience")
        units: dict[str, Item] = shared({}, fast=True, seen_by="audience")
        dots: dict[str, Dot] = shared({}, fast=True, seen_by="audience")
        notes: dict[str, Item] = shared({}, fast=True, roles=["judge"], seen_by="audience")
        roles: dict[str, Item] = shared({}, owner=True, seen_by="audience")
        plans: dict[str, str] = shared({}, owner=True)
        pings: dict[str, str] = shared({}, fast=True, owner=True)
        for_tick: list[Any] = transient([])

        def on_watch(self, ctx: Context, member: Member) -> None:
            """Anybody may watch."""

        @method("table.do")
        def do(self, ctx: Context, member: Member, steps: list[Any], in_tick: bool = False) -> None:
            if in_tick:
                self.for_tick = steps
            else:
                self.run(ctx, steps)

        @every(hz=20)
        def tick(self, ctx: Context) -> None:
            if self.for_tick:
                self.run(ctx, self.for_tick)
                self.for_tick = []

        def run(self, ctx: Context, steps: list[Any]) -> None:
            for verb, name, key, secret, names in steps:
                entries = getattr(self, name)
                if verb == "team":
                    self.sides[key] = set(names)
                elif verb == "say":
                    ctx.room().send_to(names, text=secret)
                elif verb == "turn":
                    self.turn += 1
                elif verb == "kick":
                    ctx.room().leave(ctx.objects.user(key))
                elif verb == "delete":
                    entries.pop(key, None)
                elif verb == "new" or name in BY_KEY or key not in entries:
                    entries.pop(key, None)
                    entries[key] = new_entry(name, secret, names)
                else:
                    edit(entries[key], verb, secret, names)

        @method("table.truth")
        def truth(self, ctx: Context, member: Member) -> dict[str, Any]:
            maps = {name: {key: plain(item) for key, item in getattr(self, name).items()} for name in MAPS}
            return maps | {"turn": self.turn, "sides": {key: sorted(own) for key, own in self.sides.items()}}

    return plugin


def sees(sides, own, audience):
    return any(name in (own, "#all", *sides.get(own, ())) for name in audience)


def expected(truth, own, is_judge):
    """An independent statement of the rules."""
    sides = truth["sides"]
    state = {"turn": truth["turn"]}
    for name in ("sides", *BY_KEY):
        state[name] = {key: value for key, value in truth[name].items() if sees(sides, own, [key])}
    for name in BY_PROPERTY + BY_BOTH:
        if name != "notes" or is_judge:
            state[name] = {
                key: {member: value for member, value in entry.items() if member != "audience"}
                for key, entry in truth[name].items()
                if sees(sides, own, entry["audience"] + [key] * (name in BY_BOTH))
            }
    return state


@dataclass
class Seat:
    """A client, the tokens that it has been entitled to at some time, and the lines that are due to it."""

    client: Client
    own: str
    allowed: set[bytes] = field(default_factory=set)
    due: list[str] = field(default_factory=list)


class Game:
    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.world = world = TestWorld([game()], seed=seed)
        self.serial = 0
        self.host = world.login("host")
        self.host.join("table")
        self.seats = [Seat(self.login(name), name) for name in [*PLAYERS, "ann"]]
        self.seats.append(Seat(self.login("fan"), "#spectators"))
        self.said: dict[str, set[str]] = {}
        """By own name, everything that was addressed to it."""
        self.truth = self.read()
        self.backup = world.backup()
        self.wire: list[tuple[Seat, bytes]] = []
        gateway = world._cluster.gateway
        deliver = gateway.deliver

        def tap(outputs):
            seats = {seat.client.connection: seat for seat in self.seats}
            for batch in outputs:
                for targets, body in zip(batch.targets, batch.bodies, strict=True):
                    self.wire += [(seats[target], body) for target in targets if target in seats]
            deliver(outputs)

        gateway.deliver = tap
        for seat in self.seats:
            self.enter(seat)

    def login(self, name: str) -> Client:
        return self.world.login(name, roles=["judge"] * (name == "bob"))

    def enter(self, seat: Seat, history: int = 0) -> None:
        seat.client.join("table", watch=seat.own == "#spectators", history=history)

    def read(self):
        reply = self.host.call("table.truth", room="table")
        return {name: reply[name] for name in (*MAPS, "turn", "sides")}

    def state_of(self, seat: Seat):
        return expected(self.truth, seat.own, seat.client.user == "bob")

    def note(self) -> None:
        """Read the truth, and check what has been sent up to it."""
        self.truth = self.read()
        for seat in self.seats:
            seat.allowed.update(TOKEN.findall(pack(self.state_of(seat))))
            seat.allowed.update(line.encode() for line in self.said.get(seat.own, ()))
        for seat, body in self.wire:
            assert set(TOKEN.findall(body)) <= seat.allowed, seat.own
            assert b"audience" not in body
        self.wire.clear()

    def step(self):
        dice = self.dice
        self.serial += 1
        verb = dice.choice(["team", "say", "turn", "delete", "new", "new", "show", "show", "log", "edit"])
        name = dice.choice(MAPS)
        names = dice.sample(NAMES, dice.choice([0, 1, 1, 2]))
        keys = [*self.truth[name], f"entry{self.serial}_"] if name in BY_PROPERTY else NAMES
        if verb == "team":
            keys = [*PLAYERS, "#spectators"]
            names = dice.sample(TEAMS, dice.choice([0, 1, 1, 2]))
        return [verb, name, dice.choice(keys), f"secret{self.serial}_", names]

    def act(self, steps, *, in_tick: bool = False) -> None:
        sides = dict(self.truth["sides"])
        for verb, _, key, secret, names in steps:
            if verb == "team":
                sides[key] = names
            for own in [*PLAYERS, "#spectators"]:
                if verb == "say" and sees(sides, own, names):
                    self.said.setdefault(own, set()).add(secret)
            for seat in self.seats:
                if verb == "say" and sees(sides, seat.own, names):
                    seat.due.append(secret)
        assert self.host.call("table.do", room="table", steps=steps, in_tick=in_tick)["status"] == 0
        if in_tick:
            self.world.advance(0.06)
        self.note()

    def compare(self) -> None:
        self.world.advance(0.11)
        self.note()
        for seat in self.seats:
            if seat.client.connected:
                assert seat.client.shared("table") == self.state_of(seat), seat.own
                events = seat.client.events()
                assert [event["text"] for event in events if "text" in event] == seat.due, seat.own
                assert not any(event["msg"] == "room.gap" for event in events)
                seat.due.clear()

    # --- disturbances ---

    def crash(self) -> None:
        self.world.crash_after(1, gateway=self.dice.random() < 0.5)
        self.act([self.step(), self.step(), ["turn", "turn", "", "", []]])

    def toggle_connection(self) -> None:
        client = self.dice.choice(self.seats).client
        self.world.drop(client) if client.connected else self.world.resume(client)

    def reload(self) -> None:
        self.serial += 1
        self.world.use([game(self.serial)])

    def restart(self) -> None:
        self.world.restart(1)

    def save(self) -> None:
        self.backup = self.world.backup()

    def restore(self) -> None:
        self.world.restore(self.backup)
        self.host = self.world.login("host")
        self.host.join("table")
        self.seats[
            PLAYERS.index("cy")
        ].own = "cy"  # if the backup has Cy as a member, a watch would not count
        for seat in self.seats:
            seat.client = self.login(seat.client.user)
            seat.due.clear()
            self.enter(seat)

    def remove_and_return(self) -> None:
        """Cy is removed while offline, and returns as a spectator or a member, with the room's history."""
        seat = self.seats[PLAYERS.index("cy")]
        if seat.client.connected:
            self.world.drop(seat.client)
        self.act([self.step(), self.step()])
        self.act([["kick", "turn", "cy", "", []]])
        self.world.resume(seat.client)
        self.note()
        seat.own = "cy" if seat.own != "cy" else "#spectators"
        seat.allowed.clear()
        self.enter(seat, history=20)
        seat.client.events()
        seat.due.clear()


@pytest.mark.slow(after=4)
@pytest.mark.parametrize("seed", range(60))
def test_clients_have_exactly_what_they_may_see_and_never_receive_more(seed: int) -> None:
    play = Game(seed)
    dice = play.dice
    rare = [play.crash, play.reload, play.restart, play.save, play.restore, play.remove_and_return]
    for _ in range(70):
        play.act([play.step() for _ in range(dice.randint(1, 4))], in_tick=dice.random() < 0.2)
        if dice.random() < 0.4:
            dice.choice([*rare, *[play.toggle_connection] * 4])()
            play.note()
        if dice.random() < 0.5:  # otherwise several changes share an update
            play.compare()
    assert len(play.seats[0].allowed) > 10
    play.world.check()
