"""Rooms as applications use them: the asyncio client against an in-process gateway."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from connserver.client import Client, ClientError, RoomLeft, RoomMessage, session, shell
from tests.support.fake_gateway import PATIENCE_S, Gateway

Story = Callable[[Client, Gateway], Awaitable[None]]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Callable[[Story], None]:
    monkeypatch.setattr(shell, "CLIENT_ROOM_HINT_S", 0)
    monkeypatch.setattr(shell, "CLIENT_ROOM_WAIT_S", 0)

    def run_story(story: Story) -> None:
        async def bounded() -> None:
            gateway = Gateway()
            monkeypatch.setattr(shell, "open_transport", gateway.open)
            async with asyncio.timeout(PATIENCE_S), Client("gateway:9000") as me:
                await story(me, gateway)

        asyncio.run(bounded())

    return run_story


Run = Callable[[Story], None]


def test_overlapping_join_leave_join_ends_with_a_membership(run: Run) -> None:
    """As React does in StrictMode: it mounts, unmounts and mounts each component at once."""

    async def story(me: Client, gateway: Gateway) -> None:
        first = asyncio.ensure_future(me.join("hall"))

        async def unmount() -> None:
            await (await first).leave()

        leaving = asyncio.ensure_future(unmount())
        second = await me.join("hall")
        await leaving
        assert await second.send(text="hello") == 3
        moves = [method for method, _ in gateway.asked if method != "room.send"]
        assert moves == ["room.join", "room.join", "room.leave", "room.join"]

    run(story)


def test_exceptions_in_on_state_are_reported_and_stop_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell, "open_transport", Gateway().open)

    async def story() -> None:
        reports: list[Any] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, report: reports.append(report["message"]))
        async with Client("gateway:9000", on_state=lambda _: [][0]) as me:
            await me.join("hall")
        assert reports == ["`on_state` failed"] * 2

    asyncio.run(asyncio.wait_for(story(), PATIENCE_S))


def test_after_two_joins_one_leave_is_enough(run: Run) -> None:
    async def story(me: Client, gateway: Gateway) -> None:
        one, other = await asyncio.gather(me.join("hall"), me.join("hall"))
        assert one is other
        await one.leave()
        assert [method for method, _ in gateway.asked] == ["room.join", "room.join", "room.leave"]
        assert [event async for event in other.events()] == []
        gateway.refused["room.send"] = "forbidden"
        with pytest.raises(ClientError, match="no longer a member of hall: left"):
            await other.send(text="hello")
        await me.join("hall")
        with pytest.raises(ClientError, match="no longer a member of hall: left"):
            await one.leave()  # must not end the new membership

    run(story)


def test_a_leave_while_joining_ends_the_join(run: Run) -> None:
    async def story(me: Client, gateway: Gateway) -> None:
        joining = asyncio.ensure_future(me.join("hall"))
        await asyncio.sleep(0)
        await me.call("room.leave", room="hall")
        assert [event async for event in (await joining).events()] == []
        assert [method for method, _ in gateway.asked] == ["room.join", "room.leave"]

    run(story)


def test_the_event_stream_of_a_misspelt_room_ends(run: Run, caplog: pytest.LogCaptureFixture) -> None:
    async def story(me: Client, gateway: Gateway) -> None:
        gateway.refused["room.who"] = "forbidden"
        with pytest.raises(ClientError, match="room typo: this client has not joined it") as caught:
            await anext(me.room("typo").events())
        assert caught.value.error == "not_found"
        assert gateway.asked == [("room.who", "typo")] * 2

    run(story)
    assert "room typo" in caplog.text


def test_a_quiet_room_in_which_a_plugin_has_put_the_user_stays_open(run: Run) -> None:
    async def story(me: Client, gateway: Gateway) -> None:
        events = me.room("quiet").events()
        first = asyncio.ensure_future(anext(events))
        while not gateway.asked:
            await asyncio.sleep(0)
        gateway.say({"msg": "room.message", "room": "quiet", "seq": 7, "from": "bob"})
        assert await first == RoomMessage("quiet", 7, "bob", {})
        assert me.room("quiet").events() is events and gateway.asked == [("room.who", "quiet")]

    run(story)


@pytest.mark.parametrize(("kept_s", "asks_early"), [(60, False), (60, True), (0, False)])
def test_a_match_that_has_just_ended_unseen_is_returned_once(
    run: Run, monkeypatch: pytest.MonkeyPatch, kept_s: float, asks_early: bool
) -> None:
    monkeypatch.setattr(session, "CLIENT_UNCLAIMED_ROOM_S", kept_s)

    async def story(me: Client, gateway: Gateway) -> None:
        early = me.room("duel:1") if asks_early else None
        gateway.say({"msg": "room.shared", "room": "duel:1", "seq": 0, "all": True, "set": {"winner": "ann"}})
        gateway.say({"msg": "room.left", "room": "duel:1", "reason": "closed"})
        gateway.say({"msg": "playing", "n": 1})
        await anext(me.events())
        if kept_s:
            room = early or me.room("duel:1")
            assert room.shared == {"winner": "ann"}
            assert [event async for event in room.events()] == [RoomLeft("duel:1", "closed")]
        assert me.room("duel:1").shared == {}, "it awaits the next membership"

    run(story)


def test_a_failing_listener_is_reported_and_does_not_stop_the_others(run: Run) -> None:
    async def story(me: Client, gateway: Gateway) -> None:
        reported: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
        values: list[Any] = []
        stop = me.on("note", lambda change: 1 / 0)
        me.on("note", lambda change: values.append(change.value))
        gateway.say({"msg": "session.shared", "set": {"note": "a"}})
        stop()
        gateway.say({"msg": "session.shared", "set": {"note": "b"}})
        assert values == ["a", "b"]
        assert [type(one["exception"]) for one in reported] == [ZeroDivisionError]
        assert "note" in reported[0]["message"]

    run(story)


@pytest.mark.parametrize("build", ["1.2.3", 1.5, -1, True, 2**53])
def test_a_build_that_the_server_would_take_for_0_is_an_error(build: Any) -> None:
    with pytest.raises(ValueError, match="build: must be a whole number"):
        Client("gateway:9000", build=build)
