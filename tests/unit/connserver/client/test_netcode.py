"""The clock, the timeline and interpolation against the shared test vectors, and the polling of the clock."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.client.clock import CLOCK_FIRST_POLL_S, CLOCK_POLL_S, CLOCK_SAMPLES, Clock
from connserver.client.effects import SendInput
from connserver.client.machine import PADDING_S
from tests.clients.netcode_vectors import VECTORS, check_step
from tests.support.client_machine import Story


def name_of(scenario: dict[str, Any]) -> str:
    return str(scenario["name"])


@pytest.mark.parametrize("scenario", VECTORS["clock"], ids=name_of)
def test_clock_vectors(scenario: dict[str, Any]) -> None:
    clock = Clock()
    for step in scenario["steps"]:
        if "sent_at" in step:
            clock.sample(step["sent_at"], step["time"], step["at"])
        else:
            check_step(scenario["name"], step, {"now": clock.read(step["at"]), "rtt": clock.rtt})


@pytest.mark.parametrize(
    "scenario",
    [room for room in VECTORS["rooms"] if any("smooth" in step or "input" in step for step in room["steps"])],
    ids=name_of,
)
def test_room_vectors(scenario: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """The Python client has no prediction, so those steps are skipped."""
    story = Story()
    story.enter()
    room = story.session.room("match:a")
    monkeypatch.setattr("time.monotonic", lambda: story.now)
    for step in scenario["steps"]:
        story.now = step["at"]
        if "receive" in step:
            story.hear(step["receive"])
        elif "smooth" in step:
            drawn = room.smooth(step["smooth"], **step.get("options", {}))
            check_step(scenario["name"], step, {"expect": drawn, "render_time": room.render_time})
        elif "input" in step:
            number, (effect,) = story.machine.input(room, step["input"], step["args"], story.now)
            assert isinstance(effect, SendInput)
            check_step(scenario["name"], step, {"number": number, "render_time": effect.items[4]})


def greeted(**hello: Any) -> Story:
    """A client whose `hello` took 0.1 s, and was answered with these fields."""
    story = Story()
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(story.attempt, story.now))
    story.now += 0.1
    story.hear({"msg": "hello", "status": 0, **hello})
    story.hear({"msg": "login", "status": 0, "user": "ann", "oid": "0a", "resume": "t"})
    story.said()
    return story


def test_only_the_first_hello_of_a_connection_samples_the_clock() -> None:
    story = greeted(time_ms=5_000_000, unix_offset=-60)
    story.now += 60
    story.hear({"msg": "hello", "status": 0, "time_ms": 9_000_000})
    assert story.machine.clock.read(story.now) == pytest.approx(5060.05)
    assert story.machine.clock.unix_offset == -60
    assert story.machine.clock.rtt == pytest.approx(0.1)


def test_the_clock_is_polled_quickly_at_first_and_then_rarely() -> None:
    story = greeted(time_ms=5_000_000)
    frames = round((CLOCK_SAMPLES * CLOCK_FIRST_POLL_S + 1.5 * CLOCK_POLL_S) / 0.02)
    requests = 0
    for _ in range(frames):
        story.take(story.machine.poll_clock(story.now))
        story.now += 0.02
        for request in story.said():
            requests += 1
            story.hear({**request, "status": 0, "time": story.now + 4900})
    assert requests == CLOCK_SAMPLES + 4  # the pauses double until they reach CLOCK_POLL_S
    assert story.machine.clock.rtt == pytest.approx(0.02)


def test_padding_ends_two_seconds_after_the_last_input() -> None:
    story = greeted(wake_bytes=512)
    story.hear({"msg": "room.shared", "room": "match:a", "all": True, "inputs": ["go"], "ack": 7})
    assert story.machine.input(story.session.room("match:a"), "go", {}, story.now)[0] == 8
    assert story.machine.padding_bytes(story.now + PADDING_S - 0.1) == 512
    assert story.machine.padding_bytes(story.now + PADDING_S + 0.1) == 0
