"""Heartbeats while no worker uses the logs: rarer, and still enough to notice a lost machine."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from connserver.cluster.messages import BarrierPassed
from connserver.protocol.ids import GroupId
from gossip.consensus.leases import NO_LEASE
from gossip.consensus.replica_state import MAX_QUIESCENT_SILENCE_S, ReplicaTiming
from tests.simulation.cloning import built_once
from tests.simulation.stage import GROUP, NAMES, Stage

TIMING = ReplicaTiming(
    heartbeat_ms=60, suspicion_ms=180, tick_ms=2, tail_entries=4, read_leases=True, quiesce_after_ms=1_000
)
OTHER = GroupId(1)


@built_once
def quiescent(*, other_primary: str = "") -> Stage:
    """A group that n1 serves, and in which nothing has happened for a while. Of `OTHER`, another node may be
    the primary."""
    stage = Stage(TIMING)
    if other_primary:
        at = NAMES.index(other_primary)
        for name in NAMES:
            stage.sets[name].add_group(OTHER, NAMES[at:] + NAMES[:at], stage.now)
    stage.form()
    for name in NAMES:
        stage.attach(name)
        if other_primary:
            stage.sets[name].attach(OTHER, 0, stage.now)
    stage.submit("n1", "a")
    stage.run(2_000)
    return stage


def until(stage: Stage, condition: Callable[[Stage], bool]) -> None:
    """Run until this is so."""
    for _ in range(2_000):
        if condition(stage):
            return
        stage.run(TIMING.tick_ms)
    raise AssertionError("it never was")


def beats(stage: Stage, name: str, milliseconds: int) -> int:
    """How many heartbeats this node sends in this time."""
    node = stage.sets[name]
    seen = {node._last_beat}
    for _ in range(milliseconds // TIMING.tick_ms):
        stage.run(TIMING.tick_ms)
        seen.add(node._last_beat)
    return len(seen) - 1


def test_heartbeats_are_rare_until_a_worker_uses_the_log() -> None:
    stage = quiescent()
    assert beats(stage, "n1", 3_000) in range(9, 12)
    stage.submit("n1", "b")
    assert beats(stage, "n1", 900) in range(14, 18)
    stage.run(1_000)
    assert beats(stage, "n1", 3_000) in range(9, 12)
    assert stage.replica("n1").view == 0, "rare heartbeats were taken for silence"


def test_a_few_entries_do_not_end_quiescence() -> None:
    stage = Stage(replace(TIMING, wake_submits=5))
    stage.form()
    for name in NAMES:
        stage.attach(name)
    stage.run(2_000)
    for _ in range(4):
        stage.submit("n1", "a")
        stage.run(700)
    assert stage.sets["n1"].quiescent and stage.replica("n2").commit == stage.replica("n1").commit == 4
    stage.run(500)
    for _ in range(5):
        assert stage.sets["n1"].quiescent
        stage.submit("n1", "b")
        stage.run(200)
    assert not stage.sets["n1"].quiescent and stage.replica("n1").view == 0
    stage.run(3_000)
    assert stage.sets["n1"].quiescent
    stage.barrier("n1", 1)
    assert not stage.sets["n1"].quiescent, "the next reads have no lease"


def test_entries_replace_the_heartbeats_of_the_only_group(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(replace(TIMING, quiesce_after_ms=0))
    stage.form()
    stage.attach("n1")
    stage.run(500)
    heartbeats: list[float] = []
    monkeypatch.setattr(stage.replica("n1"), "request_heartbeat", lambda: heartbeats.append(stage.now))
    for _ in range(50):
        stage.submit("n1", "a")
        stage.run(TIMING.heartbeat_ms * 2 // 3)
    assert heartbeats == [] and stage.replica("n1").view == 0
    last = stage.now
    stage.run(TIMING.heartbeat_ms)
    assert len(heartbeats) == 1 and heartbeats[0] < last + TIMING.heartbeat


def test_the_first_read_after_a_pause_gets_a_barrier_and_the_next_ones_a_lease() -> None:
    stage = quiescent()
    until(stage, lambda stage: stage.now >= stage.leases["n1"].until)
    stage.barrier("n1", 7)
    stage.deliver()
    assert [passed.token for passed in stage.effects_of("n1", BarrierPassed)] == [7]
    for _ in range(200):
        assert stage.now < stage.leases.get("n1", NO_LEASE).until
        stage.run(TIMING.tick_ms)


def test_a_lost_machine_is_noticed() -> None:
    """Later than otherwise, but within the stated time; and as soon as ever if something was going on."""
    for is_busy, least, most in ((False, 0.5, MAX_QUIESCENT_SILENCE_S), (True, 0.1, TIMING.suspicion)):
        stage = quiescent()
        if is_busy:
            stage.submit("n1", "b")
            stage.run(2)
        stage.isolate("n1")
        began = stage.now
        until(stage, lambda stage: stage.primary == "n2")
        assert least < stage.now - began < most + 0.05
        assert stage.replica("n1").silent or not is_busy


def test_a_quiescent_node_answers_a_busy_one_at_once() -> None:
    """Otherwise the busy one would have no lease, and would think that it is cut off."""
    stage = quiescent(other_primary="n2")
    stage.isolate("n3")
    stage.submit("n1", "b")
    stage.run(10)
    for _ in range(400):
        stage.run(TIMING.tick_ms)
        assert stage.now < stage.leases.get("n1", NO_LEASE).until
    assert stage.sets["n2"].quiescent and not stage.sets["n1"].quiescent
    views = [stage.sets[name].replicas[group].view for name in NAMES[:2] for group in (GROUP, OTHER)]
    assert views == [0] * 4


def test_silence_counts_from_the_end_of_quiescence() -> None:
    """n1 is cut off when it has received nothing for long, or just after it has looked for silence."""
    for moment in (
        lambda stage: stage.sets["n1"].due - stage.now < 0.01,
        lambda stage: stage.replica("n1").idle_until - stage.now > 0.5,
    ):
        stage = quiescent()
        until(stage, moment)
        stage.isolate("n1")
        stage.submit("n1", "b")
        began = stage.now
        until(stage, lambda stage: stage.replica("n1").silent)
        assert TIMING.suspicion <= stage.now - began < TIMING.suspicion + 0.02


def test_alternating_quiescence_and_requests_do_not_hide_a_network_partition() -> None:
    stage = Stage(replace(TIMING, quiesce_after_ms=50))
    stage.form()
    for name in NAMES:
        stage.attach(name)
    stage.run(1_000)
    stage.isolate("n1")
    for token in range(1, 20):
        stage.barrier("n1", token)
        stage.run(150)
    assert stage.replica("n1").silent


def test_a_vote_ends_quiescence() -> None:
    """One backup has missed that heartbeats are rare now."""
    stage = quiescent()
    stage.submit("n1", "b")
    stage.run(900)
    stage.cut("n1", "n3")
    until(stage, lambda stage: stage.sets["n1"].quiescent)
    stage.heal()
    began = stage.now
    until(stage, lambda stage: not stage.sets["n1"].quiescent)
    assert stage.now - began < TIMING.suspicion
    stage.run(500)
    assert stage.replica("n3").view == 0 and not stage.replica("n3").suspicious()


def test_long_timeouts_do_not_become_longer() -> None:
    assert ReplicaTiming(suspicion_ms=60).quiescent_factor == 5
    assert ReplicaTiming(suspicion_ms=500).quiescent_factor == 2
    assert ReplicaTiming(suspicion_ms=5_000).quiescent_factor == 1


@pytest.mark.parametrize("delay_ms", [0, 20, 40, 56])
def test_a_read_while_all_disks_stall_causes_no_view_change(delay_ms: int) -> None:
    """A backup withholds an acknowledgement that follows its last one closely, but not the later ones."""
    stage = quiescent()
    for name in NAMES:
        stage.hold_disk(name)
    stage.submit("n1", "b")
    stage.run(600)
    for backup in NAMES[1:]:
        stage.hold("n1", backup)
    stage.barrier("n1", 1)
    stage.run(delay_ms)
    for backup in NAMES[1:]:
        stage.release("n1", backup)
    stage.run(600)
    assert [stage.replica(name).view for name in NAMES] == [0, 0, 0]
