"""A node that takes long to read a part of a log gets the whole log, and few parts twice."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from gossip.consensus.protocol import Entries
from tests.simulation.directed_reconfiguration import HELD, serving
from tests.simulation.stage import Stage

PARTS = 50
PART_MS = 100
"""To read one part. The node does nothing else meanwhile."""
PAYLOAD = "x" * 100


def is_new(stage: Stage) -> str:
    stage.restart("n4")
    stage.want("n1", "n2", "n4")
    return "n4"


def was_away(stage: Stage) -> str:
    stage.restart("n3")
    return "n3"


def missed_a_view(stage: Stage) -> str:
    stage.leave_for("n1", 1)
    stage.run(200)
    return was_away(stage)


def lost_its_disk(stage: Stage) -> str:
    stage.wipe("n3")
    return was_away(stage)


def reads_a_part(stage: Stage, source: str, slow: str) -> bool:
    """What waits from this source arrives, up to the next part of the log."""
    waiting = stage.held[source, slow]
    while waiting:
        bundle = waiting.pop(0)
        is_part = any(type(one) is Entries and one.entries for one in bundle.own)
        if is_part:
            stage.frozen.append(slow)
            stage.run(PART_MS)
            stage.frozen.clear()
        stage.arrive(slow, bundle)
        if is_part:
            return True
    return False


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("start", [is_new, was_away, missed_a_view, lost_its_disk])
def test_one_late_answer_does_not_double_the_later_ones(start: Callable[[Stage], str]) -> None:
    stage = serving((*HELD, "n4"), chunk_bytes=len(PAYLOAD))
    stage.crash("n4" if start is is_new else "n3")
    stage.submit("n1", *[PAYLOAD] * PARTS)
    stage.run(100)
    head, slow, end = stage.replica("n1").log.head, start(stage), stage.now + 60
    for name in HELD:
        stage.hold(name, slow)
    read, was_late = 0, False
    while stage.replica(slow).log.head < head:
        assert stage.now < end and read < PARTS + 10, f"{read} parts were read"
        is_late = read > 1 and not was_late
        was_late |= is_late
        stage.run(100 if is_late else 10)
        read += sum(reads_a_part(stage, name, slow) for name in HELD)
