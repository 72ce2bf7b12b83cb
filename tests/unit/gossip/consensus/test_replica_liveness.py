"""What keeps a group moving: retries, handoffs, idling, and what counts as silence."""

from __future__ import annotations

from connserver.cluster.messages import (
    DRAINING,
    OVERLOADED,
    PRIMARY,
    STALE_GRANT,
    BarrierPassed,
    Refused,
    Role,
)
from gossip.consensus.protocol import (
    ExitView,
    Fetch,
    GetView,
    LearnerStatus,
    Prepare,
    PrepareOk,
    RecoverResponse,
    Status,
)
from gossip.consensus.records import Blank, Formed, Lost, NodeGeneration, Opened
from gossip.consensus.replica_state import ReplicaTiming
from gossip.wal.encoding import restore
from tests.simulation.directed import formed
from tests.simulation.directed_eras import two_disks_lost
from tests.simulation.stage import GROUP, NAMES, Stage
from tests.support.replica_messages import silences

STEP_MS = ReplicaTiming().tick_ms


def until(stage: Stage, condition: str, most_ms: int = 500) -> int:
    """Let time pass until an expression over `stage` is true; returns the milliseconds."""
    for passed in range(0, most_ms, STEP_MS):
        if eval(condition, {"stage": stage, "Status": Status}):
            return passed
        stage.run(STEP_MS)
    raise AssertionError(f"not within {most_ms} ms: {condition}")


# --- long messages ---


def test_the_heartbeats_of_a_primary_can_wait_behind_a_long_message() -> None:
    """The backups answer what arrives of it, and do not ask for what is on its way."""
    stage = formed("n1", "n2", "n3")
    stage.submit("n1", "a")
    stage.run(60)
    for backup in ("n2", "n3"):
        stage.hold("n1", backup)
        stage.replica(backup).fetch("n1")
    for _ in range(100):
        for backup in ("n2", "n3"):
            stage.sets[backup].on_partial_message("n1", stage.now)
        stage.run(STEP_MS)
    assert (stage.primary, stage.replica("n1").view) == ("n1", 0)
    assert max(silences(stage, "n1")) < 0.1
    assert stage.now - stage.replica("n2").peers["n1"].asked_at < 3 * STEP_MS / 1000
    stage.run(1_000)
    assert stage.primary != "n1", "nothing arrives any more"


# --- view changes ---


def test_a_new_primary_fetches_what_it_lacks() -> None:
    """n2 is next and has less than n3; view 1 begins under n2 all the same."""
    stage = formed("n1", "n2", "n3")
    stage.isolate("n2")
    stage.submit("n1", "a", "b")
    stage.run(20)
    stage.crash("n1")
    stage.leave_for("n2", 1)
    stage.leave_for("n3", 1)
    assert stage.payloads("n2") == []
    stage.heal()
    stage.run(100)
    assert (stage.primary, stage.replica("n2").view) == ("n2", 1)
    assert stage.payloads("n2") == ["a", "b"]


def test_a_lost_fetch_is_repeated() -> None:
    """n3 knows that the view has begun, and its Fetch was lost."""
    stage = formed("n1", "n2", "n3")
    stage.submit("n1", "a")
    stage.run(60)
    stage.hold("n3", "n2")
    stage.hold("n3", "n1")
    stage.leave_for("n2", 1)
    stage.leave_for("n1", 1)
    stage.run(40)
    assert stage.primary == "n2"
    assert stage.replica("n3").status is Status.VIEW_CHANGE
    asked = [type(m) for bundle in stage.held.pop(("n3", "n2")) for m in bundle.own]
    assert Fetch in asked
    stage.held.clear()  # what was held is lost
    assert until(stage, "stage.replica('n3').status is Status.NORMAL") <= 60
    assert stage.replica("n3").view == 1


def test_a_lost_join_is_repeated() -> None:
    """The view begins without another suspicion."""
    stage = formed("n1", "n2", "n3")
    stage.isolate("n1")
    stage.cut("n3", "n2")
    stage.leave_for("n3", 1)
    stage.leave_for("n2", 1)
    stage.run(60)
    assert not stage.replica("n2").leads
    stage.cuts.pop(("n3", "n2"))
    assert until(stage, "stage.replica('n2').leads") <= 50
    assert stage.replica("n2").view == 1


def test_a_vote_from_before_a_restart_does_not_count() -> None:
    """n3 suspected, restarted, and does not suspect any more when n2 does."""
    stage = formed()
    stage.cut("n1", "n3")
    stage.run(30)
    stage.cut("n1", "n2")
    stage.run(100)
    assert stage.replica("n2").peers["n3"].vote_until > stage.now, "it has voted"
    stage.cuts.pop(("n1", "n3"))
    stage.crash("n3")
    stage.restart("n3")
    stage.receive("n3", "n2", stage.sets["n3"].generation, ())  # of another group, say
    stage.run(30)
    assert stage.replica("n2").suspicious()
    stage.heal()
    stage.run(300)
    assert [stage.replica(name).view for name in NAMES] == [0, 0, 0]


def test_a_vote_ends_when_its_sender_follows_the_primary_again() -> None:
    """n2 suspected and then received a heartbeat: the later vote of n3 alone is no majority."""
    stage = formed()
    stage.cut("n1", "n2")
    stage.run(150)
    assert stage.replica("n2").voted_at > stage.now - 0.05
    stage.heal()
    stage.run(30)
    assert not stage.replica("n2").suspicious()
    vote = ExitView(GROUP, 1, 0)
    stage.receive("n3", "n2", stage.sets["n3"].generation, (vote,))
    assert stage.replica("n2").view == 0


def test_a_repeated_answer_starts_no_second_transfer() -> None:
    """n3's recovery is being written when the same answers arrive again."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    for _ in range(60):
        stage.run(STEP_MS)
        replica = stage.replica("n3")
        if replica.status is Status.RECOVERING and replica.transfer:
            break
        stage.hold("n1", "n3")
        stage.hold("n2", "n3")
        for name in ("n1", "n2"):
            bundles, stage.held[(name, "n3")] = stage.held[(name, "n3")], []
            for bundle in bundles:
                stage.arrive("n3", bundle)
    stage.hold_disk("n3")
    answers = dict(replica.answers)
    stage.release("n1", "n3")
    stage.release("n2", "n3")
    stage.run(20)
    assert replica.install_write
    for name, answer in answers.items():
        replica.handle(name, answer, stage.now)
    assert replica.transfer is None
    stage.write("n3")
    stage.run(60)
    assert replica.status is Status.NORMAL
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.payloads("n3") == ["a", "b"]


def test_messages_from_outside_the_placement_are_ignored() -> None:
    """They do not count as heartbeats."""
    stage = formed("n1", "n2", "n3")
    stage.run(300)
    heartbeat = stage.replica("n1")._prepared
    assert heartbeat is not None
    stage.crash("n1")
    for _ in range(40):
        stage.run(STEP_MS)
        for name in ("n2", "n3"):
            stage.receive("n4", name, 4_096, (heartbeat,))
    assert stage.primary == "n2"


def test_nothing_is_sent_before_the_generation_is_on_disk() -> None:
    """After a crash the next start would use the same generation, with old messages in flight."""
    stage = formed("n1", "n2", "n3")
    stage.crash("n2")
    stage.hold_disk("n2")
    stage.restart("n2")
    stage.isolate("n1")
    stage.lines.clear()
    stage.run(400)
    assert not any(line.startswith("n2 >") for line in stage.lines)
    assert any(line.startswith("n3 > n2") for line in stage.lines)
    stage.write("n2")
    stage.run(400)
    assert stage.primary in ("n2", "n3")


def test_answers_of_an_old_generation_do_not_count() -> None:
    """Only an unasked RecoverResponse is accepted from any generation."""
    stage = formed()
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    stage.run(30)
    for name in ("n1", "n2"):
        stage.isolate(name)
    stage.run(200)
    replica = stage.replica("n3")
    recorded = stage.sets["n3"].generation
    answer = RecoverResponse(GROUP, 1, 0, replica.nonce, recorded, Status.NORMAL, 0, NAMES)
    stage.receive("n1", "n3", 1, (answer,))
    assert not replica.answers
    stage.receive("n1", "n3", stage.sets["n1"].generation, (answer,))
    assert list(replica.answers) == ["n1"]


def test_getview_for_the_current_view_is_answered() -> None:
    """The asker may have left its view alone and not know that this one has begun."""
    stage = formed()
    question = GetView(GROUP, 1, 0, stage.replica("n3").log.outline(0))
    stage.lines.clear()
    stage.receive("n3", "n1", stage.sets["n3"].generation, (question,))
    stage.deliver()
    assert any(line.startswith("n1 > n3: View ") for line in stage.lines)


def test_a_new_era_starts_with_fresh_timeouts() -> None:
    """And with an empty log it claims no log_view above 0."""
    stage = two_disks_lost()
    stage.replica("n1").stuck_views = 3
    assert stage.begin_era("n1") == ""
    assert stage.replica("n1").stuck_views == 0
    other = two_disks_lost()
    assert other.begin_era("n2", 1) == ""
    assert (other.replica("n2").log_view, other.replica("n2").commit) == (0, 1)


# --- idling ---


def test_an_idle_replica_needs_no_ticks() -> None:
    """Until the moment at which it would suspect: 64 idle groups cost nothing."""
    stage = formed("n1", "n2", "n3")
    stage.run(500)
    for name in NAMES:
        assert stage.replica(name).idle_until > stage.now, name
        assert stage.sets[name].counters["quiet_bundles"] > 10, name


def test_one_node_needs_no_ticks_and_no_heartbeats() -> None:
    """With or without a worker."""
    stage = Stage(names=("n1",))
    stage.run(500)
    assert stage.replica("n1").idle_until == float("inf")
    stage.attach("n1")
    stage.submit("n1", "a")
    assert stage.replica("n1").sent_op == 1
    stage.run(500)
    assert stage.replica("n1").idle_until == float("inf")
    assert not stage.replica("n1").heartbeat_due


# --- acks ---


def test_a_base_jump_is_acknowledged_at_once() -> None:
    """Without waiting for the next heartbeat."""
    stage = formed()
    stage.isolate("n3")
    stage.submit("n1", *map(str, range(20)))
    stage.run(60)
    stage.sets["n1"].archived(GROUP, 18, stage.now)
    stage.run(60)
    stage.heal()
    until(stage, "stage.replica('n3').log.base == 14")
    assert stage.replica("n1").peers["n3"].match == 20


def test_a_backup_acknowledges_at_once() -> None:
    """Inherited entries commit when the second replica has them, not one heartbeat later."""
    stage = formed("n1", "n2", "n3")
    stage.cut("n2", "n1")
    stage.cut("n3", "n1")
    stage.submit("n1", "a")
    stage.deliver()
    assert stage.replica("n1").commit == 0
    stage.crash("n1")
    until(stage, "stage.replica('n3').status is Status.NORMAL and stage.replica('n3').view == 1")
    assert stage.replica("n2").commit == 1


def test_an_idle_backup_acknowledges_only_heartbeats() -> None:
    stage = formed("n1", "n2", "n3")
    stage.run(300)
    assert not stage.replica("n2").ack_due
    assert not stage.replica("n1").heartbeat_due


def test_a_written_entry_is_acknowledged_at_once() -> None:
    """A slow disk adds its own delay and no other."""
    stage = formed()
    stage.isolate("n3")
    stage.hold_disk("n2")
    stage.submit("n1", "a")
    stage.run(30)
    assert stage.replica("n1").commit == 0
    stage.write("n2")
    stage.deliver()
    assert stage.replica("n1").commit == 1


def test_repeated_messages_are_one_object() -> None:
    """So that `wire` and the receiver can use their caches."""
    stage = formed("n1", "n2", "n3")
    stage.run(100)
    said = [stage.replica("n1")._prepared, stage.replica("n2")._acked]
    stage.run(300)
    assert stage.replica("n1")._prepared is said[0]
    assert stage.replica("n2")._acked is said[1]
    assert (type(said[0]), type(said[1])) == (Prepare, PrepareOk)


def test_records_agreed_with_peers_are_synced_in_every_mode() -> None:
    """A first start, a new era and a lost disk must survive a power failure."""
    stage = two_disks_lost()
    assert {Formed, Opened, Lost, NodeGeneration} <= stage.synced["n2"]
    for name in NAMES:
        stage.synced[name].clear()
    assert stage.begin_era("n1") == ""
    assert stage.synced["n1"] == {Formed}
    stage.run(600)
    assert {Formed, Opened} <= stage.synced["n2"]
    assert {Blank} & (stage.synced["n2"] | stage.synced["n3"])


def test_a_truncated_log_is_truncated_on_disk_too() -> None:
    """Otherwise its segments could never be deleted."""
    stage = formed()
    stage.submit("n1", *map(str, range(20)))
    stage.run(60)
    stage.sets["n1"].archived(GROUP, 18, stage.now)
    stage.run(60)
    for name in NAMES:
        assert restore([(1, stage.disks[name])]).node.groups[GROUP].base == 14


def test_barriers_count_under_a_primary_of_a_lower_generation() -> None:
    """n1 has restarted and n2 has not: barriers received from n1 mean nothing under n2."""
    stage = formed("n1", "n2", "n3")
    stage.crash("n1")
    stage.restart("n1")
    stage.attach("n1")
    stage.run(300)
    stage.leave_for("n1", 3)
    stage.leave_for("n3", 3)
    stage.run(200)
    assert stage.primary == "n1"
    stage.barrier("n1", 1)
    stage.run(60)
    assert len(stage.effects_of("n1", BarrierPassed)) == 1
    assert stage.sets["n1"].generation > stage.sets["n2"].generation
    stage.attach("n2")
    stage.leave_for("n2", 4)
    stage.leave_for("n3", 4)
    stage.run(60)
    stage.crash("n1")
    assert stage.primary == "n2"
    stage.barrier("n2", 1)
    stage.run(60)
    assert len(stage.effects_of("n2", BarrierPassed)) == 1


# --- handing over ---


def test_a_ready_worker_is_known_to_the_primary_at_once() -> None:
    """The primary may be waiting to hand the group over."""
    stage = formed("n1")
    stage.run(300)
    assert not stage.replica("n1").peers["n2"].ready
    stage.attach("n2")
    stage.deliver()
    assert stage.replica("n1").peers["n2"].ready
    stage.sets["n2"].detach(GROUP, stage.now)
    stage._perform("n2")
    stage.deliver()
    assert not stage.replica("n1").peers["n2"].ready


def test_a_full_disk_keeps_seeking_a_successor() -> None:
    """Until one is ready the worker stays, for reads."""
    stage = formed("n1")
    stage.sets["n1"].set_disk_full(True, stage.now)
    stage._perform("n1")
    stage.run(ReplicaTiming().handoff_ms + 100)
    assert stage.effects_of("n1", Role)[-1].role == PRIMARY
    stage.submit("n1", "a")
    assert [message.reason for message in stage.effects_of("n1", Refused)] == [OVERLOADED]
    stage.attach("n2")
    stage.run(60)
    assert stage.effects_of("n1", Role)[-1].role == DRAINING
    stage.submit("n1", "a")
    stage.run(20)
    stage.sets["n1"].drained(GROUP, stage.grant("n1"), stage.now)
    stage.run(60)
    assert (stage.primary, stage.payloads("n2")) == ("n2", ["a"])


def test_with_all_disks_full_the_primary_serves_reads() -> None:
    """The group was handed to a node whose disk is full, too: it stays there."""
    stage = formed("n1", "n2", "n3")
    for name in NAMES:
        stage.sets[name].set_disk_full(True, stage.now)
    stage.sets["n1"].drained(GROUP, stage.grant("n1"), stage.now)
    stage.run(60)
    leader = stage.primary
    assert leader in ("n2", "n3") and not stage.grant(leader), "it looks for somebody with room first"
    stage.run(ReplicaTiming().suspicion_ms + 100)
    assert stage.primary == leader and stage.grant(leader)
    stage.submit(leader, "a")
    assert [message.reason for message in stage.effects_of(leader, Refused)] == [OVERLOADED]


def test_backing_off_doubles_up_to_a_limit_and_ends_with_a_grant() -> None:
    """A group without a worker is handed over less and less often, until there is one."""
    stage = formed("n1")
    replica = stage.replica("n1")
    first = ReplicaTiming().suspicion
    replica.back_off()
    assert replica.handoff_due - replica.now == ReplicaTiming().first_worker_ms / 1000, (
        "the first of all primaries"
    )
    stage.attach("n1")
    assert stage.grant("n1")
    replica.view = 3
    waits = []
    for _ in range(9):
        replica.back_off()
        waits.append(round(replica.handoff_due - replica.now, 6))
    most = ReplicaTiming().handoff_backoff_max_ms / 1000
    assert waits[:4] == [first, 2 * first, 4 * first, 8 * first]
    assert waits[-1] == most


def test_a_stale_barrier_is_refused() -> None:
    """The previous worker learns that its requests will not be answered."""
    stage = formed()
    old = stage.grant("n1")
    stage.attach("n1")
    stage.barrier("n1", 7, old)
    stage.run(30)
    assert stage.effects_of("n1", Refused) == [Refused(old, 0, STALE_GRANT, 0)]


def test_the_coordinator_s_placement_wins_at_the_first_start() -> None:
    """n3 has computed another order; all three store the one that was offered."""
    stage = Stage()
    stage.replica("n3").adopt_placement(("n1", "n3", "n2"))
    stage.run(600)
    assert stage.primary == "n1"
    for name in NAMES:
        assert stage.replica(name).placement == ("n1", "n2", "n3")
        assert stage.replica(name).status is Status.NORMAL


# --- the operator ---


def test_a_new_era_clears_the_problem_on_other_nodes() -> None:
    """n2 knows of era 2 and has not received its record yet."""
    stage = two_disks_lost()
    assert stage.problem("n2") != ""
    stage.hold("n2", "n1")
    assert stage.begin_era("n1") == ""
    stage.run(40)
    assert stage.replica("n2").status is Status.BLANK
    assert stage.problem("n2") == ""


def test_a_node_with_an_empty_disk_follows_a_placement_without_it() -> None:
    """It takes no part, whatever its own configuration says."""
    stage = formed()
    stage.crash("n3")
    stage.wipe("n3")
    for name in ("n1", "n2"):
        stage.replica(name).placement = ("n1", "n2", "n4")
    stage.restart("n3")
    stage.run(300)
    assert stage.sets["n3"].status(GROUP).status is LearnerStatus.FOLLOWING
    assert stage.replica("n3").placement == ("n1", "n2", "n4")


def test_a_coordinator_sends_no_recover() -> None:
    """It waits for the others."""
    stage = formed()
    for name in ("n2", "n3"):
        stage.crash(name)
    stage.run(300)
    nonce = stage.replica("n1").nonce
    assert stage.begin_era("n1") == ""
    stage.run(500)
    assert stage.replica("n1").status is Status.FORMING
    assert stage.replica("n1").nonce == nonce


def test_status_knows_the_current_silence_of_idle_groups() -> None:
    stage = formed("n1", "n2", "n3")
    stage.run(300)
    assert max(silences(stage, "n1")) <= 0.04
    stage.crash("n3")
    stage.run(100)
    silent = silences(stage, "n1")
    assert silent[0] <= 0.04
    assert 0.08 <= silent[1] <= 0.14
