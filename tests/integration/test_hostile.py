"""Thousands of random invalid frames in each encoding, while another client must still be served."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.invalid_frames import Run
from tests.support.voices import Voice, login

pytestmark = pytest.mark.integration

FRAMES = 4_000
LANES = 8


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with new_cluster(nodes=1, groups=2) as started:
        started.up()
        wait_for("a call to succeed", started.serves)
        yield started
        assert started.down() == 0


class Witness(threading.Thread):
    """A client that calls and receives its own events until it is stopped. `failure`: set if a reply is
    missing.
    """

    def __init__(self, voice: Voice) -> None:
        super().__init__(daemon=True)
        self.voice = voice
        self.calls = 0
        self.failure: BaseException | None = None
        self.enough = threading.Event()

    def run(self) -> None:
        try:
            self.voice.good("room.join", room="witnesses")
            while not self.enough.wait(0.01):
                self.calls += 1
                self.voice.good("room.send", room="witnesses", number=self.calls, id=self.calls)
                assert self.voice.event("room.message")["number"] == self.calls
        except BaseException as error:
            self.failure = error


def pids(cluster: Cluster) -> list[tuple[Any, ...]]:
    return sorted((row["name"], row["pid"], row["restarts"]) for row in cluster.status()["processes"])


def test_invalid_frames_affect_only_their_senders(cluster: Cluster) -> None:
    before = pids(cluster)
    host, port = cluster.gateways[0]
    run = Run(f"{host}:{port}", FRAMES, seed=11)

    async def all_lanes() -> None:
        await asyncio.gather(*[run.lane(number) for number in range(LANES)])

    with login((host, port), "witness") as voice:
        witness = Witness(voice)
        witness.start()
        asyncio.run(asyncio.wait_for(all_lanes(), 60))
        witness.enough.set()
        witness.join(20)
    assert witness.failure is None
    assert witness.calls > 1, "it has to be served meanwhile"
    assert run.sent >= FRAMES
    assert not run.strange
    assert {"bad_message", "too_large", "unknown_method", "bad_argument"} <= set(+run.errors)
    assert pids(cluster) == before
    with login((host, port), "afterwards") as voice:
        assert voice.good("ping", text="still here")["text"] == "still here"


def test_no_internal_error_was_logged(cluster: Cluster) -> None:
    """Invalid input must be refused where it is checked; an exception in a shell is a bug."""
    texts = [path.read_text() for path in cluster.log_dir.glob("*.log")]
    assert texts
    assert not [line for text in texts for line in text.splitlines() if "Traceback" in line]
    assert not [line for text in texts for line in text.splitlines() if "client.failed" in line]
