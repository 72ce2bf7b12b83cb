"""Every family of handler is contained after a few crashes, and one player cannot disable it for others."""

from collections import Counter
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from connserver import Context, Login, Object, Plugin, Result, RoomObject, every, method
from connserver.cluster.activity_page import ActivityReader
from connserver.cluster.codec import encode
from connserver.cluster.messages import Deliver, Entry, RequestKind
from connserver.plugin import Member
from connserver.protocol.model import pack
from partition.objects.store import Store
from partition.serving.backup import Backup
from partition.serving.culprits import HANDLER_CRASHES, PLAYER_CRASHES, SCOPE_CRASHES
from partition.serving.quarantine import CLEAR_AFTER_RUNS, CLEAR_AFTER_S
from tests.support.primary import Archive, PrimaryHarness

PLAYERS = 8
BUTTONS = 10
STORED = ["on_leave", "timer", "chain", "call", "then", "payment", "transaction"]
FAMILIES = ["method", "input", "on_join", "tick", "every", "login", *STORED]


class Crash(KeyboardInterrupt):
    """Leaves the worker like a crash, with the source that its gossip process would find."""


def make_plugin(run: Callable[[str, str], None]) -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.kind("player")
    class Player(Object):
        pass

    @plugin.kind("farm")
    class Farm(Object):
        pass

    @plugin.kind("tree")
    class Tree(Object):
        owner: str = ""

    @plugin.login
    def login(ctx: Context, user: str) -> Login:
        run("login", user)
        return Login()

    @plugin.every(hz=10, kind=Tree)
    def grow(ctx: Context, me: Tree) -> None:
        run("every", me.owner)

    @plugin.internal(create=True)
    def work(ctx: Context, me: Farm, family: str, user: str) -> None:
        run(family, user)

    @plugin.internal(create=True)
    def plan(ctx: Context, me: Farm, family: str, user: str) -> None:
        ctx.timer("work").set(work if family == "timer" else relay, after_s=0.1, family=family, user=user)

    @plugin.internal
    def relay(ctx: Context, me: Farm, family: str, user: str) -> None:
        ctx.call(ctx.objects.named(Farm, f"{me.named}-next"), work, family=family, user=user)

    @plugin.internal
    def done(ctx: Context, me: Player, result: Result) -> None:
        run("then", me.named)

    @plugin.internal(create=True)
    def trade(ctx: Context, me: Farm, buyer: Player) -> None:
        run("transaction", buyer.named)

    @plugin.method("game.buy", payment=True)
    def buy(ctx: Context, me: Player, place: str) -> None:
        ctx.call(ctx.objects.named(Farm, place), work, family="payment", user=me.named)

    @plugin.method("game.begin")
    def begin(ctx: Context, me: Player, family: str, place: str) -> None:
        farm = ctx.objects.named(Farm, place)
        match family:
            case "method":
                run(family, me.named)
            case "every":
                ctx.objects.create(Tree, near=me, owner=me.named)
            case "timer" | "chain":
                ctx.call(farm, plan, family=family, user=me.named)
            case "call" | "then":
                ctx.call(farm, work, then=done if family == "then" else None, family="call", user=me.named)
            case "transaction":
                ctx.call(farm, trade, buyer=me)

    for number in range(BUTTONS):

        @plugin.method(f"game.button{number}")
        def button(ctx: Context, me: Player) -> None:
            run("button", me.named)

    @plugin.room("field")
    class Field(RoomObject):
        owner: str = ""

        def on_join(self, ctx: Context, member: Member) -> None:
            self.owner = member.name
            run("on_join", member.name)

        def on_leave(self, ctx: Context, member: Member) -> None:
            run("on_leave", member.name)

        @method("field.steer", fast=True)
        def steer(self, ctx: Context, member: Member) -> None:
            run("input", member.name)

        @every(hz=20)
        def tick(self, ctx: Context) -> None:
            run("tick", self.owner)

    return plugin


class Game:
    """A group whose handlers of one family crash for the users named "bad…". Each crash is a failover."""

    def __init__(self, folder: Path, family: str) -> None:
        self.crashes = 0
        self.runs = Counter[str]()
        self.is_broken = True
        self._folder = folder
        self._family = family
        self._plugin = make_plugin(self._run)
        self._log: list[bytes] = []
        self._numbers = count(1)
        self._now = 1_000.0
        self._page = ActivityReader(folder / "w-0.running")
        self.promote()

    def _run(self, family: str, user: str) -> None:
        if family != self._family:
            return
        if self.is_broken and user.startswith("bad"):
            raise Crash(self._page.source)
        self.runs[user] += 1

    def promote(self) -> None:
        backup = Backup(Store(), 0, 1, 10, Archive())
        backup.deliver(Deliver(0, 1, 11, self._log))
        primary = PrimaryHarness(self._folder, backup=backup, plugin=self._plugin, digests={"game": "old"})
        self.group = primary.group
        self.quarantine = primary.quarantine
        self._note = primary.note

    def _commit(self, action: Callable[[], object], *, is_resent: bool = True) -> None:
        try:
            action()
        except Crash as crash:
            self.crashes += 1
            assert self.crashes < 30
            self._log.append(encode(Entry([], [], [], [list(crash.args[0])])))
            self.promote()
            if is_resent:
                self._commit(action)
        else:
            self._log.append(encode(self.group.end_turn().entry or Entry([], [], [], [])))

    def send(self, connection: int, kind: RequestKind = RequestKind.CALL, **body: Any) -> None:
        sequence = next(self._numbers)

        def request() -> None:
            self._note.enter(70, connection, sequence)
            self.group.request(70, connection, kind, sequence, pack(body), self._now)

        self._commit(request)

    def wait(self, step_s: float = 0.11) -> None:
        for _ in range(4):
            self._now += step_s
            self._commit(lambda: self.group.tick(self._now))

    def login(self, user: str) -> int:
        connection = next(self._numbers)
        message = {"msg": "login", "user": user}
        self.send(
            connection, RequestKind.LOGIN, user=user, next="x", proof={}, address="127.0.0.1", message=message
        )
        return connection

    def play(self, user: str, place: str = "") -> None:
        """Reach the family's handler in a new session, by default on a new object."""
        connection = self.login(user)
        place = place or f"place{connection}"
        room = f"field:{place}"
        if self._family in ("input", "on_join", "on_leave", "tick"):
            self.send(connection, msg="room.join", room=room)
            frame = pack([room, 1, "field.steer", {}, 0])
            self._commit(lambda: self.group.inputs.receive(70, connection, frame), is_resent=False)
            self.wait()
            if self._family == "on_leave":
                self.send(connection, msg="room.leave", room=room)
        elif self._family == "payment":
            self.send(connection, msg="game.buy", place=place)
        else:
            self.send(connection, msg="game.begin", family=self._family, place=place)
        self.wait()


@pytest.mark.parametrize("remedy", ["reload", "release"])
@pytest.mark.parametrize("family", FAMILIES)
def test_a_broken_handler_is_refused_and_its_stored_work_runs_later(tmp_path, family, remedy) -> None:
    game = Game(tmp_path, family)
    users = [f"bad{number}" for number in range(PLAYERS)]
    for user in users:
        game.play(user)
    game.promote()
    game.quarantine.plugins_changed({"game": "old", "other": "new"})
    game.wait()
    assert game.crashes == HANDLER_CRASHES
    (row,) = game.quarantine.describe()
    assert row["everybody"] and row["digest"] == "old"

    game.is_broken = False
    if remedy == "release":
        game.quarantine.release(row["incident"])
    else:
        game.quarantine.plugins_changed({"game": "new"})
        game.group.use(game.group.plugins)
    game.wait()
    assert not game.quarantine.any
    if family in STORED:
        assert game.runs == Counter(users)
    game.play("ann")
    assert game.runs["ann"]


@pytest.mark.parametrize("family", FAMILIES)
def test_one_player_neither_disables_a_handler_nor_keeps_crashing_it(tmp_path, family) -> None:
    game = Game(tmp_path, family)
    for _ in range(PLAYERS):
        game.play("bad")
    game.play("ann")
    assert 2 <= game.crashes <= SCOPE_CRASHES
    assert game.runs["ann"]


def test_one_object_that_crashes_for_every_player_costs_no_other_object(tmp_path) -> None:
    game = Game(tmp_path, "call")
    for number in range(PLAYERS):
        game.play(f"bad{number}", "cursed")
    game.play("ann")
    assert (game.crashes, game.runs["ann"]) == (SCOPE_CRASHES, 1)


def test_a_player_who_goes_through_many_crashing_methods_is_refused(tmp_path) -> None:
    game = Game(tmp_path, "button")
    for user in ("bad", "ann"):
        for number in range(BUTTONS):
            game.send(game.login(user), msg=f"game.button{number}")
    assert (game.crashes, game.runs["ann"]) == (PLAYER_CRASHES, BUTTONS)


def test_rare_crashes_of_a_working_handler_do_not_add_up(tmp_path) -> None:
    game = Game(tmp_path, "button")
    for number in range(4):
        game.send(game.login(f"bad{number}"), msg="game.button0")
        for calls in (CLEAR_AFTER_RUNS, 1):
            ann = game.login("ann")
            for _ in range(calls):
                game.send(ann, msg="game.button0")
            game.wait(CLEAR_AFTER_S)
    game.send(game.login("bad0"), msg="game.button0")
    assert (game.crashes, game.runs["ann"]) == (8, 4 * (CLEAR_AFTER_RUNS + 1))
