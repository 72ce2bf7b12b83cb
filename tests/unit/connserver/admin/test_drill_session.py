"""What a session of a drill records, with a scripted gateway; also what the client library hides."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from connserver.admin.drill.judge import Judge
from connserver.admin.drill.load import Plan
from connserver.admin.drill.run import run_drill
from connserver.admin.drill.session import WINDOW, DrillSession
from connserver.client import transports
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id
from connserver.protocol.model import Message
from connserver.testing import TestWorld
from tests.support.operator import operator

PATIENCE_S = 20.0


class Line:
    """One connection, at the gateway's end."""

    def __init__(self, received: transports.Received, lost: transports.Lost) -> None:
        self.received, self.lost, self.received_at = received, lost, 0.0
        self.heard: asyncio.Queue[Message] = asyncio.Queue()

    def send(self, message: Message) -> None:
        self.heard.put_nowait(message)

    def close(self) -> None:
        pass

    def event(self, seq: int, op: str) -> None:
        self.received({"msg": "room.message", "room": "den", "seq": seq, "from": "ann", "text": op})

    async def next(self, msg: str) -> Message:
        """The client's next message, which is this one."""
        message = await self.heard.get()
        assert message["msg"] == msg, message
        return message

    async def answer(self, msg: str, **fields: Any) -> Message:
        """Wait for this message and answer it."""
        message = await self.next(msg)
        self.reply(message, **fields)
        return message

    def reply(self, message: Message, **fields: Any) -> None:
        number = {"id": message["id"]} if "id" in message else {}
        self.received({"msg": message["msg"], "status": 0, **number, **fields})

    def refuse(self, message: Message, error: str) -> None:
        self.reply(message, status=1, error=error, reason="because")


class Story:
    """A session and its journal, whose entries `written` gives one by one."""

    def __init__(self) -> None:
        self.lines: asyncio.Queue[Line] = asyncio.Queue()
        self.journal: asyncio.Queue[tuple[Any, ...]] = asyncio.Queue()
        self.session = DrillSession("s0", "den", ["gateway:9000"], None, self)

    async def open(self, *more: Any) -> Line:
        """Stands in for `open_transport`."""
        line = Line(*more[-2:])
        self.lines.put_nowait(line)
        return line

    def acked(self, session: str, op: str, seq: int, at: float) -> None:
        self.journal.put_nowait(("acked", op, seq))

    def doubted(self, op: str) -> None:
        self.journal.put_nowait(("doubted", op))

    def refused(self, op: str, error: str) -> None:
        self.journal.put_nowait(("refused", op, error))

    def joined(self, session: str, seq: int) -> None:
        self.journal.put_nowait(("joined", seq))

    def saw(self, session: str, seq: int, op: str) -> None:
        self.journal.put_nowait(("saw", seq, op))

    def skipped(self, session: str, first: int, last: int) -> None:
        self.journal.put_nowait(("skipped", first, last))

    async def written(self, count: int) -> list[tuple[Any, ...]]:
        return [await self.journal.get() for _ in range(count)]

    async def line(self, entry: str = "session.resume") -> tuple[Line, Message]:
        """The next connection, with the session on it, and how that was asked for."""
        line = await self.lines.get()
        await line.next("hello")
        return line, await line.answer(entry, resume="t", user="ann", oid="0a")

    async def enter(self) -> Line:
        """In the room, of which three events were before."""
        entering = asyncio.create_task(self.session.enter(PATIENCE_S))
        line, _ = await self.line("login")
        await line.answer("room.join", seq=3)
        await entering
        assert await self.written(1) == [("joined", 3)]
        return line


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[Story], Awaitable[None]]], None]:
    def run_story(story: Callable[[Story], Awaitable[None]]) -> None:
        async def bounded() -> None:
            made = Story()
            monkeypatch.setattr("connserver.client.shell.open_transport", made.open)
            async with asyncio.timeout(PATIENCE_S):
                await story(made)

        asyncio.run(bounded())

    return run_story


Run = Callable[[Callable[[Story], Awaitable[None]]], None]


def test_operations_are_recorded_when_answered(run: Run) -> None:
    async def story(story: Story) -> None:
        story.session.operate()
        assert not story.session.pending, "it is in no room yet"
        line = await story.enter()
        for _ in range(WINDOW + 1):
            story.session.operate()
        assert story.session.pending == WINDOW
        first = await line.next("room.send")
        assert (first["room"], first["text"]) == ("den", "s0/1")
        line.event(4, "s0/1")
        line.reply(first, seq=4)
        assert await story.written(2) == [("saw", 4, "s0/1"), ("acked", "s0/1", 4)]
        assert story.session.pending == WINDOW - 1 and story.session.seq == 4

    run(story)


def test_duplicates_and_events_with_the_same_seq_are_recorded(run: Run) -> None:
    async def story(story: Story) -> None:
        line = await story.enter()
        for seq, op in ((4, "a"), (4, "a"), (4, "b"), (6, "c"), (3, "d")):
            line.event(seq, op)
        line.received({"msg": "room.gap", "room": "den", "from": 7, "to": 9})
        line.received({"msg": "room.message", "room": "other", "seq": 99, "from": "ann", "text": "x"})
        assert await story.written(6) == [
            ("saw", 4, "a"),
            ("saw", 4, "a"),
            ("saw", 4, "b"),
            ("saw", 6, "c"),
            ("saw", 3, "d"),
            ("skipped", 7, 9),
        ]
        assert story.journal.empty() and story.session.seq == 9

    run(story)


def test_an_operation_is_repeated_on_the_next_connection_and_acknowledged_once(run: Run) -> None:
    async def story(story: Story) -> None:
        line = await story.enter()
        story.session.operate()
        sent = await line.next("room.send")
        line.event(4, "s0/1")
        line.lost("cut", 0)
        line, resume = await story.line()
        assert resume["rooms"] == [{"room": "den", "seq": 4}]
        assert await line.next("room.send") == sent
        line.refuse(sent, "unavailable")
        assert await line.next("room.send") == sent
        line.reply(sent, seq=4)
        assert await story.written(2) == [("saw", 4, "s0/1"), ("acked", "s0/1", 4)]

    run(story)


def test_events_before_a_late_answer_to_the_join_count_once(run: Run) -> None:
    async def story(story: Story) -> None:
        entering = asyncio.create_task(story.session.enter(PATIENCE_S))
        line, _ = await story.line("login")
        join = await line.next("room.join")
        for _ in range(2):  # the join has run and its answer is lost: all since then comes each time
            line.lost("cut", 0)
            line, _ = await story.line()
            line.event(4, "a")
            assert await line.next("room.join") == join
        line.reply(join, seq=3)
        await entering
        line.event(5, "b")
        assert await story.written(3) == [("joined", 3), ("saw", 4, "a"), ("saw", 5, "b")]

    run(story)


def test_after_an_expired_session_unanswered_operations_are_in_doubt(run: Run) -> None:
    async def story(story: Story) -> None:
        line = await story.enter()
        story.session.operate()
        await line.next("room.send")
        line.lost("cut", 0)
        line = await story.lines.get()
        await line.next("hello")
        line.refuse(await line.next("session.resume"), "session_expired")
        await line.answer("login", resume="t2", user="ann", oid="0a")
        join = await line.next("room.join")
        assert await story.written(1) == [("doubted", "s0/1")]
        story.session.operate()
        assert not story.session.pending, "it is not in the room yet"
        line.reply(join, seq=8)
        line.event(8, "history")
        assert await story.written(2) == [("joined", 8), ("saw", 8, "history")]

    run(story)


@pytest.mark.parametrize(
    ("error", "entry"),
    [("forbidden", ("refused", "s0/1", "forbidden: because")), ("id_expired", ("doubted", "s0/1"))],
)
def test_an_error_for_good_is_no_acknowledgement(run: Run, error: str, entry: tuple[str, ...]) -> None:
    async def story(story: Story) -> None:
        line = await story.enter()
        story.session.operate()
        line.refuse(await line.next("room.send"), error)
        assert await story.written(1) == [entry]

    run(story)


def test_an_event_received_twice_fails_the_drill(run: Run) -> None:
    async def story(story: Story) -> None:
        judge = Judge({"s0": "den"})
        story.session = DrillSession("s0", "den", ["gateway:9000"], None, judge)
        entering = asyncio.create_task(story.session.enter(PATIENCE_S))
        line, _ = await story.line("login")
        await line.answer("room.join", seq=3)
        await entering
        story.session.operate()
        sent = await line.next("room.send")
        line.event(4, "s0/1")
        line.reply(sent, seq=4)
        while story.session.pending:
            await asyncio.sleep(0)
        assert judge.report(0, 1, ["s0"]).good
        line.event(4, "s0/1")
        assert judge.report(0, 1, ["s0"]).duplicated == 1

    run(story)


class MutingLine(Line):
    """A gateway of a game whose guard refuses every message."""

    def send(self, message: Message) -> None:
        asyncio.get_running_loop().call_soon(self._answer, message)

    def _answer(self, message: Message) -> None:
        if message["msg"] == "room.send":
            self.reply(message, status=1, error="refused", code="no_hello", reason="say hello first")
        elif message["msg"] != "hello":
            self.reply(message, resume="t", user="guest", oid="0a", seq=0)


def test_a_refused_drill_kills_nothing_and_deletes_its_players(monkeypatch: pytest.MonkeyPatch) -> None:
    async def connect(*arguments: Any) -> Line:
        return MutingLine(*arguments[-2:])

    monkeypatch.setattr("connserver.client.shell.open_transport", connect)
    world, judge = TestWorld([]), Judge({"s0": "den"})
    ann = world.login("ann")
    world.login("guest").call("logout")
    sessions = [DrillSession("s0", "den", ["127.0.0.1:9000"], None, judge)]
    plan = Plan(sessions, sessions, judge, 200, 0, players=["never logged in", "guest"])
    with pytest.raises(ClusterError, match=r"\(no_hello: say hello first\); nothing was killed"):
        run_drill(operator(world), plan, None, print, on_kill=pytest.fail)
    users = [image.oid for group in world._cluster.groups for image in group.store.images("user")]
    assert users == [named_id("user", ann.user)]


def test_a_drill_in_a_full_game_names_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    class FullLine(MutingLine):
        def reply(self, message: Any, **_: Any) -> None:
            super().reply(message, status=1, error="refused", gate=True, code="full", reason="")

    async def connect(*arguments: Any) -> Line:
        return FullLine(*arguments[-2:])

    monkeypatch.setattr("connserver.client.shell.open_transport", connect)
    judge = Judge({"s0": "den"})
    sessions = [DrillSession("s0", "den", ["127.0.0.1:9000"], None, judge)]
    plan = Plan(sessions, sessions, judge, 200, 0)
    with pytest.raises(ClusterError, match="cs-cluster user limit"):
        run_drill(operator(TestWorld([])), plan, None, print, on_kill=pytest.fail)
