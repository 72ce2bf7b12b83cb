"""A hang is attributed to the client that caused it, whatever its connection and message."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from connserver import Context, Object, Plugin, Reply, RoomObject, method
from connserver.cluster.activity_page import ONLY_HANGS, ActivityReader, ActivityWriter, Source, WorkerCrash
from connserver.cluster.messages import RequestKind
from connserver.plugin import Member
from connserver.protocol.model import pack, unpack
from partition.loading.assembly import assemble
from partition.serving.culprits import ADDRESS_BLOCK_S, SCOPE_CRASHES
from tests.support.promotion import Promoted

SCHOOL, HOME = "203.0.113.7", "198.51.100.9"


class Game:
    """A primary whose plugin records what the gossip process would blame if it hung at that moment."""

    def __init__(self, folder: Path) -> None:
        self.blamed: list[Source | None] = []
        self.worker = Promoted(folder, assemble([self._plugin()]))
        self.group = self.worker.primary.group
        self._numbers = count(1)
        self._results: SimpleQueue[Callable[[], None]] = SimpleQueue()
        for name in ("call_soon", "call_soon_threadsafe"):
            vars(self.worker.loop)[name] = lambda call, *arguments: self._results.put(
                partial(call, *arguments)
            )

    def _plugin(self) -> Plugin:
        plugin = Plugin("game", "1")

        def hang() -> None:
            self.blamed.append(self.worker.note.hanging)

        @plugin.method("game.think")
        def think(ctx: Context, me: Object, text: str = "") -> None:
            hang()

        @plugin.method("game.rest")
        def rest(ctx: Context, me: Object) -> None:
            pass

        @plugin.background
        def digest() -> None:
            hang()

        @plugin.method("game.digest")
        def begin_digest(ctx: Context, me: Object) -> Reply:
            return ctx.background(digest)

        @plugin.room("field")
        class Field(RoomObject):
            @method("field.run", fast=True)
            def run(self, ctx: Context, member: Member) -> None:
                hang()

        return plugin

    def call(self, user: str, msg: str, address: str = SCHOOL, **fields: Any) -> str:
        """Log in on a new connection and call a method; returns the error, or ""."""
        connection, sequences = next(self._numbers), count(1)
        login = {"user": user, "next": "digest", "address": address}
        calls = [{"msg": "room.join", "room": "field"}, {"msg": msg, **fields}]
        for kind, body in [(RequestKind.LOGIN, login), *((RequestKind.CALL, call) for call in calls)]:
            self.group.request(70, connection, kind, next(sequences), pack(body), self.group.now)
        while True:
            for batch in self.group.end_turn().outputs:
                for answer, body in zip(batch.answers, batch.bodies, strict=True):
                    if answer == 3 and batch.targets[0] == [connection]:
                        return str(unpack(body).get("error", ""))
            self._results.get(timeout=30)()

    def hang(self, user: str, msg: str, address: str = SCHOOL, **fields: Any) -> None:
        """Call a method, and count a hang against what was noted meanwhile."""
        assert self.call(user, msg, address, **fields) == ""
        source = self.blamed.pop()
        assert source is not None
        number = next(self._numbers)
        self.worker.active.quarantine.worker_crashed(WorkerCrash(0, source, number), number)


@pytest.fixture
def game(tmp_path: Path) -> Iterator[Game]:
    game = Game(tmp_path)
    yield game
    game.worker.active.stop()


@pytest.mark.parametrize("msg", ["game.think", "game.digest"])
def test_two_hangs_quarantine_the_method_for_that_user_only(game: Game, msg: str) -> None:
    game.hang("mallory", msg)
    game.hang("mallory", msg, HOME)
    assert game.call("mallory", msg, "192.0.2.1") == "quarantined"
    assert not game.blamed
    assert game.call("mallory", "game.rest") == ""
    assert game.call("ann", msg) == ""
    (shown,) = game.worker.active.quarantine.describe()
    assert shown["plugin"] == "game" and shown["method"].endswith(msg.partition(".")[2])


def test_changing_the_message_does_not_evade_quarantine(game: Game) -> None:
    game.hang("mallory", "game.think", text="a")
    game.hang("mallory", "game.think", text="b")
    assert game.call("mallory", "game.think", text="c") == "quarantined"


def test_a_fast_method_of_a_room_is_not_blocked_for_other_members(game: Game) -> None:
    for _ in range(2):
        game.hang("mallory", "field.run", room="field")
    game.call("mallory", "field.run", room="field")
    assert not game.blamed
    game.call("ann", "field.run", room="field")
    assert len(game.blamed) == 1


def test_hangs_from_many_new_users_block_their_address_temporarily(game: Game) -> None:
    for number in range(SCOPE_CRASHES):
        game.hang(f"guest-{number}", "game.think")
    assert game.call("guest-new", "game.think") == "quarantined"
    assert game.call("ann", "game.think", HOME) == ""
    game.group.set_time(game.group.now + ADDRESS_BLOCK_S)
    assert game.call("classmate", "game.think") == ""


def test_loopback_is_never_blocked_because_it_may_be_a_proxy_for_everybody(game: Game) -> None:
    for number in range(SCOPE_CRASHES):
        game.hang(f"guest-{number}", "game.think", "127.0.0.1")
    assert game.call("ann", "game.think", "127.0.0.1") == ""


def test_a_hang_or_crash_is_blamed_on_what_began_last(tmp_path: Path) -> None:
    worker, gossip = ActivityWriter(tmp_path / "note"), ActivityReader(tmp_path / "note")
    with worker.job((1, 1, 1)):
        worker.enter(2, 2, 2)
        worker.enter_callback((3, 3, 3))
        with worker.job((ONLY_HANGS, 4, 4)):
            assert (gossip.hanging, gossip.source) == ((ONLY_HANGS, 4, 4), (3, 3, 3))
        assert gossip.hanging == (3, 3, 3)
        worker.leave_callback()
        worker.leave()
        assert gossip.hanging == (1, 1, 1)
        ActivityWriter(tmp_path / "note")
        assert gossip.hanging is None, "the next worker starts with an empty page"
