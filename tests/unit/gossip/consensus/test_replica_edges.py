"""What a replica keeps and resets at the end of a generation, a view, an era or a full disk."""

from __future__ import annotations

import pytest

from connserver.protocol.ids import GroupId, split_base_op
from connserver.protocol.records import replace
from gossip.consensus.protocol import (
    Entries,
    Entry,
    JoinView,
    LogDiscarded,
    PrepareOk,
    RecoverResponse,
    Status,
    entry_crc,
)
from gossip.consensus.repair import Transfer
from gossip.consensus.replica_log import ReplicaLog
from tests.simulation.directed import formed
from tests.simulation.stage import GROUP, NAMES, Stage

LATER = 1e6


def entry(op: int) -> Entry:
    return Entry(op, 0, entry_crc(op, b"x"), b"x")


def test_payload_bytes_after_a_cut_above_a_base() -> None:
    log = ReplicaLog(0, 0)
    for op in range(1, 9):
        log.append(entry(op))
    log.truncate(3)
    log.cut_after(5)
    assert (log.base, log.head, log.payload_bytes) == (3, 5, 2)
    log.check_invariants()


def test_status_names_a_primary_only_in_a_view() -> None:
    stage = formed()
    assert stage.replica("n3").describe().primary == "n1"
    assert Stage().replica("n3").describe().primary == ""


# --- who is heard ---


def test_a_late_join_counts_as_contact_for_the_primary() -> None:
    stage = formed()
    replica = stage.replica("n1")
    outline = stage.replica("n3").log.outline(0)
    stage.now += 0.05
    stage.receive("n3", "n1", stage.sets["n3"].generation, (JoinView(GROUP, 1, 0, 0, outline),))
    assert replica.peers["n3"].contact_at == stage.now


def test_no_suspicion_while_a_promise_is_being_written() -> None:
    """This node's disk is slow, not the primary of the next view."""
    stage = formed()
    stage.isolate("n2")
    stage.hold_disk("n2")
    stage.leave_for("n2", 3)
    replica = stage.replica("n2")
    replica.now = stage.now + LATER
    assert replica.view_write and not replica.suspicious()


# --- what is forgotten ---


def test_a_restart_of_a_peer_cancels_its_join_and_agreement() -> None:
    stage = formed()
    replica = stage.replica("n1")
    replica.joins["n2"] = JoinView(GROUP, 1, 0, 0, replica.log.outline(0))
    replica.formed.add("n2")
    replica.peer_restarted("n2")
    assert not replica.joins and "n2" not in replica.formed


def test_a_vote_for_a_view_is_void_in_the_next() -> None:
    stage = formed()
    replica = stage.replica("n3")
    stage.isolate("n3")
    replica.peers["n2"].vote_view, replica.peers["n2"].vote_until = 0, stage.now + LATER
    stage.leave_for("n3", 4)
    assert replica.live_votes() == []


def test_a_finished_recovery_clears_the_problem() -> None:
    replica = formed().replica("n3")
    replica.alert("two replicas lost their disks", needs_recovery=True)
    assert replica.problem
    replica.finish_recovery()
    assert not replica.problem


# --- a full disk ---


def test_free_space_starts_no_handoff() -> None:
    stage = formed()
    stage.sets["n1"].set_disk_full(False, stage.now)
    assert stage.replica("n1").handoff is None


def test_a_full_disk_refuses_fetched_entries() -> None:
    stage = formed()
    stage.isolate("n3")
    stage.sets["n3"].set_disk_full(True, stage.now)
    answer = Entries(GROUP, 1, 0, 0, 0, 0, (entry(1),), False, 1, 1)
    stage.receive("n1", "n3", stage.sets["n1"].generation, (answer,))
    assert stage.payloads("n3") == []
    stage.sets["n3"].set_disk_full(False, stage.now)
    stage.receive("n1", "n3", stage.sets["n1"].generation, (answer,))
    assert stage.payloads("n3") == ["x"]


def test_a_change_resumes_the_ticks() -> None:
    """Otherwise a handoff would not be cancelled in time."""
    stage = formed()
    replica = stage.replica("n1")
    replica.idle_until = stage.now + LATER
    stage.sets["n1"].set_disk_full(True, stage.now)
    assert replica.idle_until < stage.now


# --- recovery ---


def recovering(name: str = "n3") -> Stage:
    """A node with an empty disk that receives nothing from its peers."""
    stage = formed()
    stage.crash(name)
    stage.wipe(name)
    stage.restart(name)
    stage.run(30)
    for other in NAMES:
        stage.isolate(other)
    return stage


@pytest.mark.parametrize(("view", "waits"), [(0, True), (1, False)])
def test_a_primary_that_lost_its_disk_waits_for_the_next_view(view: int, waits: bool) -> None:
    """Rule 8: it does not know what it published in that view."""
    stage = recovering("n1")
    replica = stage.replica("n1")
    assert replica.status is Status.RECOVERING
    for name in ("n2", "n3"):
        answer = RecoverResponse(GROUP, 1, view, replica.nonce, 1, Status.NORMAL, 0, NAMES)
        replica.answers[name] = answer
    replica._recover_from_answers()
    assert (replica.transfer is None) is waits


def test_a_new_era_clears_the_problem() -> None:
    stage = formed()
    for name in NAMES:
        stage.isolate(name)
    stage.run(600)
    replica = stage.replica("n1")
    replica.alert("two replicas lost their disks: see `cs-cluster recover`", needs_recovery=True)
    assert stage.begin_era("n1") == "" and not replica.problem


def test_a_transfer_in_progress_is_not_started_again() -> None:
    stage = recovering()
    replica = stage.replica("n3")
    assert replica.status is Status.RECOVERING
    replica.transfer = Transfer("n1", 0, 5)
    replica.last_round_at = stage.now - LATER
    replica.now = replica.primary_seen_at = stage.now
    nonce = replica.nonce
    replica.tick_recovery()
    assert replica.transfer is not None and replica.nonce == nonce


@pytest.mark.parametrize(("era", "told"), [(0, False), (1, True)])
def test_an_era_without_any_log_is_reported(era: int, told: bool) -> None:
    """Also the first era. If no era ever began, the group is new."""
    stage = Stage()
    replica = stage.replica("n3")
    for name in ("n1", "n2"):
        answer = RecoverResponse(GROUP, era, 0, replica.nonce, 1, Status.BLANK, 0, NAMES)
        replica.answers[name] = answer
    replica._alert_if_stuck()
    assert bool(replica.problem) is told


def test_the_loser_of_two_simultaneous_recoveries_reports_its_dropped_log() -> None:
    """`recover` ran on two nodes, and the other one found a majority."""
    stage = formed()
    stage.submit("n1", "a")
    for name in NAMES:
        stage.isolate(name)
    stage.run(600)
    assert stage.begin_era("n1") == ""
    replica = stage.replica("n1")
    replica.opened_by("n2")
    stage.sets["n1"].mark(GROUP)
    stage.run(10)
    assert stage.effects_of("n1", LogDiscarded) == [LogDiscarded(GROUP, 2, 1, 2)]


@pytest.mark.parametrize("winning_era", [2, 3])
def test_the_loser_of_two_starts_from_the_archive_reports_nothing(winning_era: int) -> None:
    """After a restore, both the supervisor and a split group's own primary start that group."""
    stage = formed()
    for name in NAMES:
        stage.isolate(name)
    stage.run(600)
    assert stage.begin_era("n1", base=22) == ""
    replica = stage.replica("n1")
    if winning_era == replica.era:
        replica.opened_by("n2")
    else:
        replica.end_era(winning_era)
    stage.sets["n1"].mark(GROUP)
    stage.run(10)
    assert replica.log.head == 0
    assert not stage.effects_of("n1", LogDiscarded)


@pytest.mark.parametrize("entries", [0, 1])
def test_the_log_of_a_split_group_is_reported_as_discarded_only_if_it_was_used(entries: int) -> None:
    """After a restore, the group starts with an empty log, which the archive's era then replaces."""
    stage = formed()
    group = GroupId(1)
    host = stage.sets["n2"]
    host.add_group(group, NAMES, 0.0)
    replica = host.replicas[group]
    replica.log.reset(split_base_op(group) + entries, 0)
    replica.end_era(3)
    stage.run(10)
    assert len(stage.effects_of("n2", LogDiscarded)) == entries


def test_an_outdated_generation_is_answered_once_per_bundle() -> None:
    """Not once per group."""
    stage, other = formed(), GroupId(1)
    logs = stage.sets["n1"]
    logs.add_group(other, NAMES, stage.now)
    stage.now += 1.0
    ack = PrepareOk(GROUP, 1, 0, 0, (0, 0), True)
    logs.receive("n2", stage.sets["n2"].generation - 1, (ack, replace(ack, group=other)), stage.now)
    assert sum(type(message) is RecoverResponse for message in logs.outgoing.sent["n2"]) == 1
