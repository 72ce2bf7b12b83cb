"""What a replica must not do: answer before its promise is written, accept messages from the wrong node."""

from __future__ import annotations

import pytest

from gossip.consensus.protocol import (
    Entries,
    ExitView,
    Fetch,
    FormOk,
    JoinView,
    Prepare,
    Status,
)
from gossip.consensus.records import NodeGeneration
from gossip.consensus.repair import Transfer
from gossip.consensus.replica import Replica
from gossip.consensus.replica_log import ReplicaLog
from gossip.consensus.replica_state import ReplicaTiming
from tests.simulation.directed import formed
from tests.simulation.stage import GROUP, NAMES, Stage
from tests.support.replica_messages import arrived, entry, inject, silences

STEP_MS = ReplicaTiming().tick_ms


# --- repair ---


def test_nothing_is_served_before_the_promise_is_written() -> None:
    """n3 has left view 0, the promise is not on disk, and n2 already sends Fetch."""
    stage = formed()
    stage.hold_disk("n3")
    stage.leave_for("n3", 1)
    question = Fetch(GROUP, 1, 1, stage.replica("n2").log.outline(0))
    inject(stage, "n2", "n3", question)
    assert not arrived(stage, "n3", "n2", "Entries")
    stage.write("n3")
    inject(stage, "n2", "n3", question)
    assert arrived(stage, "n3", "n2", "Entries") == 1


def test_a_joined_log_is_sent_only_to_the_new_primary() -> None:
    """n3 waits for view 1 under n2; n1 sends Fetch in that view."""
    stage = formed()
    stage.isolate("n2")
    stage.leave_for("n3", 1)
    inject(stage, "n1", "n3", Fetch(GROUP, 1, 1, stage.replica("n1").log.outline(0)))
    assert not arrived(stage, "n3", "n1", "Entries")


def test_a_fetch_in_a_running_view_does_not_extend_the_next_timeout() -> None:
    """Only a new primary that gathers logs does."""
    stage = formed()
    inject(stage, "n1", "n3", Fetch(GROUP, 1, 0, stage.replica("n1").log.outline(0)))
    assert arrived(stage, "n3", "n1", "Entries") == 1
    assert not stage.replica("n3").forming_seen


def test_entries_that_were_not_requested_are_ignored() -> None:
    """n3 is between two views and has sent no Fetch."""
    stage = formed()
    stage.isolate("n2")
    stage.leave_for("n3", 1)
    replica = stage.replica("n3")
    assert (replica.status, replica.transfer) == (Status.VIEW_CHANGE, None)
    inject(stage, "n1", "n3", Entries(GROUP, 1, 1, 1, 0, 0, (entry(1, 1),), False, 1, 0))
    assert stage.payloads("n3") == []


@pytest.mark.parametrize(("sender", "log_view"), [("n1", 0), ("n3", 5)])
def test_a_transfer_accepts_only_its_own_log(sender: str, log_view: int) -> None:
    """n2 fetches n3's log of view 0 for view 1: only n3 has that."""
    stage = formed()
    stage.isolate("n1")
    stage.isolate("n2")
    stage.leave_for("n2", 1)
    replica = stage.replica("n2")
    replica.now = stage.now
    replica.begin_transfer("n3", 0, 1)
    inject(stage, sender, "n2", Entries(GROUP, 1, 1, log_view, 0, 0, (entry(1, 0),), False, 1, 0))
    assert replica.transfer is not None and replica.transfer.prev_op == -1
    assert stage.payloads("n2") == []


def test_only_a_later_base_restarts_a_transfer() -> None:
    """Late answers and those of nodes whose log begins earlier do not."""
    stage = formed()
    replica = stage.replica("n2")
    transfer = replica.transfer = Transfer("n3", 0, 9)

    def entries(prev: int, ops: range, jump: bool = False) -> Entries:
        return Entries(GROUP, 1, 0, 0, prev, 0, tuple(entry(op, 0) for op in ops), jump, 9, 0)

    assert replica.stage(transfer, entries(0, range(1, 4)))
    assert not replica.stage(transfer, entries(1, range(2, 3)))
    assert replica.transfer is transfer and transfer.head == 3
    assert not replica.stage(transfer, entries(5, range(6, 8)))
    assert not replica.stage(transfer, entries(2, range(3, 9), jump=True))
    assert (transfer.prev_op, transfer.head) == (0, 3)
    assert replica.stage(transfer, entries(5, range(6, 8), jump=True))
    assert (transfer.source, transfer.target, transfer.prev_op, transfer.head) == ("n3", 9, 5, 7)


def test_logs_are_compared_at_the_last_op_that_both_have() -> None:
    """Also if the other log ends in a later view, and right at the base."""
    stage = formed()
    replica = stage.replica("n2")
    replica.log = ReplicaLog(2, 0)
    for known in (entry(3, 0), entry(4, 1)):
        replica.log.append(known)
    assert replica.prev_matches(2, 0, (entry(3, 0), entry(4, 1)))
    assert not replica.prev_matches(2, 0, (entry(3, 0), entry(4, 2)))
    assert replica.prev_matches(1, 0, (entry(2, 0),))
    assert not replica.prev_matches(1, 0, (entry(2, 7),)), "it ends at our base, in another view"
    assert replica.prev_matches(0, 0, (entry(1, 7),)), "all of it is below our base"


def test_a_backup_retries_with_the_other_replica() -> None:
    """n2 began view 1 and is silent: after two heartbeats, not before, n3 asks n1."""
    stage = formed("n1", "n2", "n3")
    stage.submit("n1", "a")
    stage.run(60)
    stage.isolate("n2")
    replica = stage.replica("n3")
    stage.leave_for("n3", 1)
    replica.begin_transfer("n2", 1, 1)
    asked = []
    start = stage.now

    def send(node: str, message: object) -> None:
        if type(message) is Fetch:
            asked.append((node, round((stage.now - start) * 1000)))

    replica.send = send  # type: ignore[method-assign]
    stage.run(50)
    assert asked == [("n1", 40)]


def test_a_log_is_truncated_in_steps() -> None:
    """A quarter of the tail at a time, because each step is a record."""
    stage = Stage(ReplicaTiming(tail_entries=16))
    stage.form()
    stage.attach("n1")
    stage.run(50)
    stage.submit("n1", *map(str, range(40)))
    stage.run(60)
    bases = []
    for archived in (19, 20, 23, 24):
        stage.sets["n1"].archived(GROUP, archived, stage.now)
        stage._perform("n1")
        bases.append(stage.replica("n1").log.base)
    assert bases == [0, 4, 4, 8]


# --- who has a say ---


def test_a_prepare_from_a_backup_is_ignored() -> None:
    stage = formed()
    inject(stage, "n3", "n2", Prepare(GROUP, 1, 0, 0, 0, (entry(1, 0),), 1, (1, 0), 0))
    assert stage.payloads("n2") == [] and stage.replica("n2").commit == 0


def test_a_join_for_another_nodes_view_is_ignored() -> None:
    """View 2 belongs to n3."""
    stage = formed()
    inject(stage, "n2", "n1", JoinView(GROUP, 1, 2, 0, stage.replica("n2").log.outline(0)))
    assert (stage.replica("n1").view, stage.replica("n1").status) == (0, Status.NORMAL)


def forming() -> Stage:
    """n1 has the record of the first era on disk, and no agreement yet."""
    stage = Stage()
    while stage.replica("n1").status is not Status.FORMING:
        assert stage.now < 102
        stage.run(STEP_MS)
    stage.isolate("n1")
    stage.run(2 * STEP_MS)
    assert stage.replica("n1").status is Status.FORMING
    return stage


def test_a_bootstrap_record_with_a_different_placement_does_not_count() -> None:
    """The group is not opened, and the operator is told."""
    stage = forming()
    replica = stage.replica("n1")
    assert "n3" not in replica.formed
    inject(stage, "n3", "n1", FormOk(GROUP, 1, 0, ("n1", "n3", "n2")))
    assert "n3 has placement" in replica.problem
    assert replica.status is Status.FORMING and "n3" not in replica.formed


def test_a_group_in_its_first_bootstrap_cannot_be_recovered() -> None:
    """An era begins with a log, and no node has one."""
    stage = forming()
    assert "holds no log" in stage.begin_era("n1")


def test_an_era_from_the_archive_in_a_new_group_is_era_one() -> None:
    stage = Stage()
    for name in ("n2", "n3"):
        stage.crash(name)
    stage.run(60)
    assert stage.sets["n1"].begin_era(GROUP, stage.now, 5) == ""
    assert (stage.replica("n1").era, stage.replica("n1").view) == (1, 3)


# --- what is known of peers ---


def test_readiness_of_a_peer_ends_with_its_generation_and_with_the_view() -> None:
    stage = formed("n1", "n2", "n3")
    stage.run(60)
    peer = stage.replica("n1").peers["n2"]
    assert peer.ready and peer.last_ok is not None
    stage.crash("n2")
    stage.restart("n2")
    stage.receive("n2", "n1", stage.sets["n2"].generation, ())
    assert not peer.ready and peer.last_ok is None and peer.match == -1
    other = stage.replica("n1").peers["n3"]
    assert other.ready
    stage.isolate("n1")
    stage.leave_for("n1", 1)
    assert not other.ready and other.last_ok is None


def test_a_new_placement_keeps_the_state_of_known_peers() -> None:
    replica = formed().replica("n2")
    known = replica.peers["n3"]
    replica.adopt_placement(("n1", "n2", "n3"))
    assert replica.peers["n3"] is known and list(replica.peers) == ["n1", "n3"]
    replica.adopt_placement(("n2", "n3", "n4"))
    assert replica.peers["n3"] is known and replica.peers["n4"].match == -1


# --- time ---


def test_a_message_counts_from_its_arrival() -> None:
    """Not from the tick before."""
    stage = formed()
    stage.now += 0.007
    stage.receive("n3", "n2", stage.sets["n3"].generation, (ExitView(GROUP, 1, 0),))
    assert stage.replica("n2").peers["n3"].vote_until == stage.now + ReplicaTiming().suspicion


def test_a_late_loop_extends_the_timeout_by_its_delay() -> None:
    """Two ticks are normal jitter; the rest is added, and no more."""
    stage = formed()
    stage.run(100)
    for name in NAMES:
        stage.sets[name].status(GROUP)  # updates the clocks from idle bundles
    primary, backup = stage.replica("n1"), stage.replica("n2")
    late = 1.0 - 2 * STEP_MS / 1000
    contacts = [pytest.approx(peer.contact_at + late) for peer in primary.peers.values()]
    primary_seen_at = pytest.approx(backup.primary_seen_at + late)
    for name in NAMES:
        stage.sets[name].tick(stage.now + 1.0)
    assert [peer.contact_at for peer in primary.peers.values()] == contacts
    assert backup.primary_seen_at == primary_seen_at
    assert backup.primary_seen_at <= backup.now and not backup.suspicious()


def test_silence_of_exactly_the_timeout_is_not_yet_suspicious() -> None:
    """In times that a float represents exactly, for primary and backup."""
    stage = Stage(ReplicaTiming(heartbeat_ms=250, suspicion_ms=1_000))
    stage.run(6_000)
    backup, primary = stage.replica("n2"), stage.replica("n1")
    assert primary.leads
    backup.now, backup.primary_seen_at = 500.0, 499.0
    assert not backup.suspicious()
    backup.now = 500.125
    assert backup.suspicious()
    primary.now = 500.0
    for peer in primary.peers.values():
        peer.contact_at = 499.0
    assert not primary.has_lost_contact()
    primary.now = 500.125
    assert primary.has_lost_contact()


def test_a_vote_counts_up_to_its_last_moment() -> None:
    """Of a peer and of this replica."""
    stage = Stage(ReplicaTiming(heartbeat_ms=250, suspicion_ms=1_000))
    stage.run(6_000)
    replica = stage.replica("n2")
    replica.primary_seen_at, replica.now, replica.voted_at = 400.0, 500.0, 499.0
    assert replica.live_votes() == [0]
    replica.now = 500.125
    assert replica.live_votes() == []
    replica.primary_seen_at, replica.now, replica.voted_at = 500.0, 500.0, 500.0
    peer = replica.peers["n3"]
    peer.vote_view, peer.vote_until = 3, 500.0
    assert sorted(replica.live_votes()) == [0, 3], "a vote for a higher view is joined by ours"
    replica.now = 500.125
    assert replica.live_votes() == []


def test_votes_for_a_view_that_is_over_do_not_end_the_next() -> None:
    """n1 was paused while the others left its view; their old votes arrive after news of the next one."""
    stage = formed()
    stage.isolate("n1")
    stage.run(2 * ReplicaTiming().suspicion_ms)
    views = [stage.replica(name).view for name in NAMES]
    assert views == [0, 1, 1] and stage.replica("n2").status is Status.NORMAL
    stage.heal()
    stage.run(100)
    replica = stage.replica("n1")
    assert (replica.view, replica.status) == (1, Status.NORMAL)
    for sender in ("n2", "n3"):
        inject(stage, sender, "n1", ExitView(GROUP, 1, 0))
    assert [stage.replica(name).view for name in NAMES] == [1, 1, 1]


@pytest.mark.parametrize(("first", "second", "left_for"), [(1, 0, 2), (1, 1, 2), (3, 0, 4)])
def test_votes_at_different_views_combine_above_the_highest(first: int, second: int, left_for: int) -> None:
    """Otherwise two replicas would wait for each other's view."""
    stage = formed()
    stage.isolate("n3")
    stage.leave_for("n3", 1)
    replica = stage.replica("n3")
    for sender, view in (("n1", first), ("n2", second)):
        stage.receive(sender, "n3", stage.sets[sender].generation, (ExitView(GROUP, 1, view),))
    assert replica.view == left_for


def test_a_slow_install_does_not_count_as_silence_of_the_peers() -> None:
    """n3's install took longer than the suspicion timeout: it does not begin with a vote."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    replica = stage.replica("n3")
    for _ in range(100):
        if replica.transfer is not None and replica.status is Status.RECOVERING:
            break
        stage.hold("n1", "n3")
        stage.hold("n2", "n3")
        stage.run(STEP_MS)
        for name in ("n1", "n2"):
            for bundle in stage.held.pop((name, "n3")):
                stage.arrive("n3", bundle)
    stage.hold_disk("n3")
    stage.deliver()
    stage.run(60)
    assert replica.install_write
    stage.isolate("n3")
    stage.run(500)
    stage.write("n3")
    assert replica.status is Status.NORMAL and not replica.suspicious()


# --- patience ---


def forming_factor(replica: Replica) -> float:
    """How many times the usual timeout a new primary may take now."""
    return replica.forming_timeout / ReplicaTiming().suspicion


def failed_view(replica: Replica, at_work: bool) -> float:
    """The factor after one more view that did not begin, with a primary that was forming it or not."""
    replica.forming_seen = at_work
    replica.leave_for(replica.view + 1)
    return forming_factor(replica)


def test_the_timeout_doubles_while_new_primaries_are_forming() -> None:
    """And is reset by one that was not."""
    stage = formed()
    stage.isolate("n3")
    stage.leave_for("n3", 1)
    replica = stage.replica("n3")
    assert [failed_view(replica, True) for _ in range(5)] == [2, 4, 8, 8, 8]
    assert failed_view(replica, False) == 1


def test_a_new_primary_that_fetches_logs_is_forming_its_view() -> None:
    """As seen by replicas that joined, and by itself."""
    stage = formed()
    stage.isolate("n1")
    stage.hold("n3", "n2")
    stage.leave_for("n2", 1)
    stage.leave_for("n3", 1)
    inject(stage, "n2", "n3", Fetch(GROUP, 1, 1, stage.replica("n2").log.outline(0)))
    assert stage.replica("n3").forming_seen
    assert not stage.replica("n2").forming_seen
    stage.hold_disk("n2")
    stage.release("n3", "n2")
    assert stage.replica("n2").forming_seen


def test_a_view_that_has_started_resets_the_timeout() -> None:
    """For its primary and its backups."""
    stage = formed()
    stage.crash("n1")
    stage.hold("n3", "n2")
    for name in ("n2", "n3"):
        stage.leave_for(name, 1)
        stage.replica(name).stuck_views = 2
    stage.release("n3", "n2")
    stage.run(60)
    assert [stage.replica(name).view for name in ("n2", "n3")] == [1, 1]
    assert [stage.replica(name).status for name in ("n2", "n3")] == [Status.NORMAL] * 2
    assert [forming_factor(stage.replica(name)) for name in ("n2", "n3")] == [1, 1]


# --- what costs nothing ---


def test_a_backup_of_a_later_view_needs_no_ticks_either() -> None:
    stage = formed("n1", "n2", "n3")
    stage.crash("n1")
    stage.run(600)
    assert stage.primary == "n2"
    assert not stage.replica("n3").resigned
    assert stage.replica("n3").idle_until > stage.now


def test_an_idle_node_repeats_its_heartbeats_without_its_replicas() -> None:
    stage = formed("n1", "n2", "n3")
    stage.run(300)
    asked = []
    stage.replica("n1").request_heartbeat = lambda: asked.append(stage.now)  # type: ignore[method-assign]
    stage.run(200)
    assert asked == []
    assert not stage.replica("n2").suspicious()


def test_an_equal_acknowledgement_is_the_same_object() -> None:
    stage = formed()
    stage.run(60)
    replica = stage.replica("n2")
    said_before = replica._acked
    assert said_before is not None
    replica.ack_due = True
    stage.sets["n2"].mark(GROUP)
    stage._perform("n2")
    assert replica._acked is said_before


def test_a_start_costs_no_sync() -> None:
    """Its generation may be lost with the machine, because no peer has received it then."""
    stage = formed()
    stage.crash("n2")
    stage.synced["n2"].clear()
    stage.restart("n2")
    assert NodeGeneration not in stage.synced["n2"]


# --- bounds ---


def test_unwritten_entries_up_to_the_limit_are_accepted() -> None:
    """More is refused until the disk has caught up."""
    stage = Stage(ReplicaTiming(unwritten_bytes=4))
    stage.form()
    stage.attach("n1")
    stage.run(50)
    stage.hold_disk("n1")
    stage.submit("n1", "abcd")
    assert not stage.replica("n1").rejects_entries
    stage.submit("n1", "e")
    assert stage.replica("n1").rejects_entries
    stage.write("n1")
    assert not stage.replica("n1").rejects_entries


# --- looking in ---


@pytest.mark.parametrize(
    "happens",
    [
        lambda stage, now: stage.sets["n1"].attach(GROUP, 0, now),
        lambda stage, now: stage.sets["n1"].detach(GROUP, now),
        lambda stage, now: stage.sets["n1"].submit(GROUP, stage.grant("n1"), 1, (b"a",), now),
        lambda stage, now: stage.sets["n1"].request_barrier(GROUP, stage.grant("n1"), 1, now),
        lambda stage, now: stage.sets["n1"].archived(GROUP, 0, now),
        lambda stage, now: stage.sets["n1"].resign(GROUP, "n2", now),
        lambda stage, now: stage.sets["n1"].drained(GROUP, stage.grant("n1"), now),
        lambda stage, now: stage.sets["n1"].begin_era(GROUP, now),
        lambda stage, now: stage.sets["n1"].set_disk_full(False, now),
        lambda stage, now: stage.sets["n1"].add_group(GROUP, NAMES, now),
        lambda stage, now: stage.sets["n1"].written(0, now),
        lambda stage, now: stage.sets["n1"].flush(now),
    ],
)
def test_status_is_as_of_the_last_event(happens: object) -> None:
    stage = formed()
    stage.run(100)
    happens(stage, stage.now + 5.0)  # type: ignore[operator]
    assert min(silences(stage, "n1")) >= 4.9
