"""What a node sees while its groups move; `tests.simulation.directed_reconfiguration` has the rules."""

from __future__ import annotations

import pytest

from gossip.consensus.protocol import (
    LearnerStatus,
    ReconfigEntry,
    Status,
    decode_reconfig_entry,
    encode_reconfig_entry,
)
from gossip.consensus.reconfiguration import SLOW_RECONFIG_S
from tests.simulation.directed_reconfiguration import attach_all, draining, moved, serving
from tests.simulation.stage import GROUP, Stage


def status_of(stage: Stage, name: str) -> Status | LearnerStatus:
    return stage.sets[name].status(GROUP).status


def test_only_one_node_or_three_can_hold_a_group() -> None:
    stage = serving()
    with pytest.raises(ValueError, match=r"one node or three different ones, not \('n1', 'n2'\)"):
        stage.want("n1", "n2")
    with pytest.raises(ValueError, match="not"):
        stage.want("n1", "n2", "n2")


def test_status_shows_the_current_config_and_its_learners() -> None:
    stage = serving()
    assert [status_of(stage, name) for name in ("n3", "n4")] == [Status.NORMAL, LearnerStatus.FOLLOWING]
    moved(stage, "n4", "n1", "n2")
    assert [stage.sets[name].status(GROUP).placement for name in ("n1", "n4")] == [("n4", "n1", "n2")] * 2
    assert status_of(stage, "n4") is Status.NORMAL


def test_a_slow_reconfiguration_reports_what_it_waits_for() -> None:
    stage = serving()
    stage.crash("n4")
    stage.want("n1", "n2", "n4")
    stage.run(1_000)
    assert stage.waits("n1") == ""
    stage.run(int(SLOW_RECONFIG_S * 1000))
    assert stage.waits("n1") == "the log of group 0 is being copied to n4"
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.replica("n1").commit == 2, "the group does not wait"
    stage.restart("n4")
    stage.run(600)
    attach_all(stage)
    moved(stage, "n1", "n2", "n4")
    assert stage.waits(stage.primary) == ""


def test_a_reconfiguration_waits_for_a_worker() -> None:
    """n1 serves, and none of the nodes that take over has a worker."""
    stage = serving()
    for name in ("n2", "n3", "n4", "n5"):
        stage.sets[name].detach(GROUP, stage.now)
        stage._perform(name)
    stage.want("n3", "n4", "n5")
    stage.run(int(SLOW_RECONFIG_S * 1000) + 100)
    assert stage.replica("n1").handoff is None
    assert stage.waits("n1") == "group 0 moves as soon as one of n3, n4, n5 has a worker"
    attach_all(stage)
    moved(stage, "n3", "n4", "n5")


@pytest.mark.parametrize("target", [("n1", "n2", "n4"), ("n2", "n3", "n4")])
def test_no_replica_is_dropped_for_one_without_a_worker(
    target: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.consensus.reconfiguration.LOST_REPLICA_S", 3.0)
    stage = serving()
    stage.sets["n4"].detach(GROUP, stage.now)
    stage.run(20)
    stage.want(*target)
    stage.run(int(SLOW_RECONFIG_S * 1000) + 100)
    assert not any("was postponed" in getattr(effect, "text", "") for effect in stage.effects["n1"])
    assert stage.replica("n1").handoff is None
    assert stage.waits("n1") == "group 0 moves as soon as its worker on n4 is ready"
    attach_all(stage)
    moved(stage, *target)


def test_a_lost_replica_is_replaced_even_by_one_without_a_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossip.consensus.reconfiguration.LOST_REPLICA_S", 0.3)
    stage = serving()
    stage.sets["n4"].detach(GROUP, stage.now)
    stage.crash("n3")
    stage.run(20)
    moved(stage, "n1", "n2", "n4")


def test_a_worker_that_does_not_drain_resumes_serving() -> None:
    """The change is tried again later."""
    stage = serving()
    name = draining(stage, "n1", "n2", "n4")
    stage.run(stage.timing.handoff_ms + 100)
    assert stage.replica(name).handoff is None and stage.grant(name)
    assert any("was postponed" in getattr(effect, "text", "") for effect in stage.effects[name])
    stage.run(stage.timing.handoff_ms)
    moved(stage, "n1", "n2", "n4")


def test_a_learner_is_dropped_once_it_is_no_longer_a_target() -> None:
    stage = serving()
    stage.want("n1", "n2", "n3")
    stage.run(100)
    assert stage.holders == ["n1", "n2", "n3"]
    stage.crash("n4")
    stage.restart("n4")
    assert "n4" in stage.holders, "the node asks for one again"


def test_other_payloads_do_not_decode_as_reconfig_entries() -> None:
    reconfig_entry = ReconfigEntry(1 << 32, ("n1", "n2", "n4"))
    assert decode_reconfig_entry(encode_reconfig_entry(reconfig_entry)) == reconfig_entry
    assert decode_reconfig_entry(b"\xff\x01") is None
    assert decode_reconfig_entry(b"") is None


def test_a_single_node_keeps_serving_when_its_learners_are_gone() -> None:
    """Its worker is draining, and nothing else would wake it."""
    stage = serving(("n1", "n2", "n3"), ("n1",))
    assert draining(stage, "n1", "n2", "n3") == "n1"
    stage.crash("n2")
    stage.crash("n3")
    stage.run(stage.timing.handoff_ms + 2_000)
    assert stage.replica("n1").handoff is None
    stage.submit("n1", "b")
    assert stage.replica("n1").commit == 2
