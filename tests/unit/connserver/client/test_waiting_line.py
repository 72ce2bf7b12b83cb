"""The Python clients in the waiting line. tests/support/line_scenarios.py has what all libraries share."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future

import pytest

from connserver.client import Client, SessionClosed, State, SyncClient, shell
from connserver.limits import CLIENT_SILENCE_S
from tests.support import fake_gateway
from tests.support.client_machine import Story

WAITING = {"msg": "login.waiting", "place": 7}
ADMITTED = {"msg": "login", "status": 0, "resume": "t"}


class FullGateway(fake_gateway.Gateway):
    def __init__(self):
        super().__init__()
        self.has_sent_place = threading.Event()

    def send(self, message):
        if message["msg"] == "login":
            asyncio.get_running_loop().call_soon(self.say, WAITING)
            asyncio.get_running_loop().call_soon(self.has_sent_place.set)
        else:
            super().send(message)


@pytest.fixture
def gateway(monkeypatch):
    gateway = FullGateway()
    monkeypatch.setattr(shell, "open_transport", gateway.open)
    return gateway


@pytest.fixture
def story():
    """A client whose resume waits."""
    story = Story(line=True, login_again=True)
    story.enter()
    story.lose()
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.hear(WAITING)
    story.said()
    return story


def test_the_long_silence_timeout_ends_with_the_connection(story):
    assert story.give_up() == 30
    assert story.said() == []
    assert story.machine.extra_time_s(10, story.now + 4) == pytest.approx(6)
    story.wait()
    assert story.give_up() == CLIENT_SILENCE_S


def test_the_login_after_a_failed_resume_has_the_usual_timeouts(story):
    story.hear({"msg": "session.resume", "status": 1, "error": "session_expired", "reason": ""})
    assert story.give_up() == CLIENT_SILENCE_S


def test_cancelling_open_leaves_the_line(gateway):
    async def play():
        client = Client("127.0.0.1:1", on_waiting=lambda _: opening.cancel())
        opening = asyncio.create_task(client.open())
        await asyncio.wait([opening])
        assert opening.cancelled()
        assert client.state is State.OVER

    asyncio.run(play())


def test_a_blocking_call_outlasts_its_timeout_in_line(gateway, monkeypatch):
    def time_out_once(future, timeout):
        monkeypatch.setattr(Future, "result", admit)
        assert gateway.has_sent_place.wait(fake_gateway.PATIENCE_S)
        raise TimeoutError

    def admit(future, timeout=None):
        monkeypatch.setattr(Future, "result", result)
        game._bridge.run(lambda: gateway.say(ADMITTED))
        return future.result(timeout)

    result = Future.result
    places = []
    with SyncClient("127.0.0.1:1", on_waiting=places.append) as game:
        monkeypatch.setattr(Future, "result", time_out_once)
        assert game.call("buy")
    assert places == [7]


def test_the_callback_can_end_a_blocking_call(gateway):
    game = SyncClient("127.0.0.1:1", on_waiting=lambda _: game.close())
    with pytest.raises(SessionClosed):
        game.call("buy")


def test_a_game_loop_gets_its_place_in_update(gateway):
    places = []
    with SyncClient("127.0.0.1:1", game_loop=True, on_waiting=places.append) as game:
        game.start_call("buy")
        assert gateway.has_sent_place.wait(fake_gateway.PATIENCE_S)
        assert places == []
        game.update()
        assert places == [7]
