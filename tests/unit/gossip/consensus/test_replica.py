"""One group on three nodes, in addition to the text scenarios and the directed traces."""

from __future__ import annotations

import pytest

from connserver.admin.recovery.sources import Archive
from connserver.cluster.messages import (
    BACKUP,
    DRAINING,
    OVERLOADED,
    PRIMARY,
    BarrierPassed,
    Committed,
    Deliver,
    Rebase,
    Refused,
    Role,
)
from connserver.protocol.ids import GroupId
from connserver.protocol.records import replace
from gossip.consensus.peer_generations import MAX_HELD_BUNDLES
from gossip.consensus.protocol import NO_GRANT, ReplicaAlert, Status
from gossip.consensus.records import KEEP_LOG, Formed
from gossip.consensus.replica_host import GENERATION_STRIDE
from gossip.consensus.replica_state import ReplicaTiming
from gossip.wal.encoding import restore
from tests.simulation.directed import formed
from tests.simulation.directed_eras import two_disks_lost
from tests.simulation.operators import holding
from tests.simulation.stage import GROUP, NAMES, Stage


def roles(stage: Stage, name: str) -> list[str]:
    """The roles that this node's worker received."""
    return [message.role for message in stage.effects_of(name, Role)]


def refusals(stage: Stage, name: str) -> list[str]:
    """Why this node's worker was refused."""
    return [message.reason for message in stage.effects_of(name, Refused)]


# --- the first start ---


def test_a_first_start_needs_all_three_replicas() -> None:
    """Rule 9."""
    stage = Stage()
    stage.crash("n3")
    stage.run(1_000)
    assert not any(stage.replica(name).leads for name in ("n1", "n2"))
    stage.restart("n3")
    stage.run(600)
    assert stage.primary == "n1"


@pytest.mark.parametrize("victim", NAMES)
def test_a_crash_while_forming_only_delays(victim: str) -> None:
    """The bootstrap record is on disk or not; both are fine."""
    stage = Stage()
    for pause in (20, 130, 140, 150, 250, 260):
        stage.run(pause)
        stage.crash(victim)
        stage.run(30)
        stage.restart(victim)
    stage.run(1_500)
    assert stage.primary
    assert all(stage.replica(name).status is Status.NORMAL for name in NAMES)


def test_the_stored_placement_wins_over_the_proposed() -> None:
    """Rule 9: an empty node takes the placement that its peers have stored."""
    stage = formed()
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    stage.replica("n3").adopt_placement(("n3", "n1", "n2"))
    stage.run(1_000)
    assert stage.replica("n3").placement == ("n1", "n2", "n3")
    assert stage.replica("n3").status is Status.NORMAL


def test_two_lost_disks_are_reported() -> None:
    """Rule 8: there is no automatic way back."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(30)
    for name in ("n2", "n3"):
        stage.crash(name)
        stage.wipe(name)
        stage.restart(name)
    stage.run(1_000)
    stage.submit("n1", "b")
    stage.run(300)
    assert stage.replica("n1").commit == 1
    alerts = [
        effect.text for effect in stage.effects_of("n2", ReplicaAlert) if isinstance(effect, ReplicaAlert)
    ]
    assert len(alerts) == 1
    assert "`cs-cluster recover`" in alerts[0]
    assert stage.sets["n2"].status(GROUP).problem == alerts[0]


# --- eras ---


def begin_era(stage: Stage) -> None:
    """The log on the disk of n1 begins era 2, with n1 as primary."""
    durable = restore([(1, stage.disks["n1"])]).node.groups[GROUP]
    view = len(NAMES) * (durable.view + 1)
    formed = Formed(GROUP, durable.era + 1, view, durable.placement, True, "n1", KEEP_LOG)
    stage.disks["n1"] += stage._encode("n1", formed)


def test_a_replica_of_an_older_era_drops_its_log() -> None:
    """n3 comes back with a log of era 1 that is longer than that of era 2."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(30)
    stage.isolate("n1")
    stage.run(400)
    stage.attach("n2", 1)
    stage.run(30)
    stage.submit("n2", "b", "c")
    stage.run(60)
    for name in NAMES:
        stage.crash(name)
    stage.heal()
    stage.wipe("n2")
    begin_era(stage)
    stage.truth.clear()
    for name in NAMES:
        stage.restart(name)
    stage.run(2_000)
    for name in NAMES:
        assert (stage.replica(name).era, stage.replica(name).status) == (2, Status.NORMAL)
        assert stage.payloads(name) == ["a"]
    assert stage.sets["n3"].counters["eras_ended"] == 1


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("victim", NAMES)
@pytest.mark.parametrize("base", [None, 1])
def test_a_crash_while_an_era_forms_only_delays(victim: str, base: int | None) -> None:
    """Once it is on disk, it continues after a restart of any node."""
    for pause in range(0, 200, 20):
        stage = two_disks_lost()
        stage.submit("n1", "b")
        assert stage.begin_era("n1", base) == ""
        stage.run(pause)
        stage.crash(victim)
        stage.run(30)
        stage.restart(victim)
        stage.run(1_500)
        for name in NAMES:
            replica = stage.replica(name)
            assert (replica.era, replica.status) == (2, Status.NORMAL), (pause, name)
            assert stage.payloads(name) == ([] if base else ["a", "b"])
            assert stage.problem(name) == ""


def test_an_era_that_would_lose_committed_entries_is_refused() -> None:
    """A working group is not recovered, and known commits are not dropped."""
    stage = formed()
    stage.submit("n1", "a", "b")
    stage.run(60)
    for name in ("n1", "n2"):
        assert stage.begin_era(name) == "group 0: it is healthy, so there is nothing to recover"
        assert "committed entries up to op 2, above the archive's 1" in stage.begin_era(name, 1)
        assert "committed entries" in stage.begin_era(name, 1, above=(1, 11))
    stage.isolate("n1")
    assert "is healthy" in stage.begin_era("n1")
    stage.run(300)
    assert stage.begin_era("n1", above=(7, 11)) == ""
    assert (stage.replica("n1").era, stage.replica("n1").view) == (8, 12)
    assert stage.begin_era("n1") == "", "again, from the log that it keeps"
    assert (stage.replica("n1").era, stage.replica("n1").view) == (9, 15)
    stage.heal()
    stage.run(600)
    assert stage.payloads("n3") == ["a", "b"]
    assert stage.replica("n3").era == 9


def test_the_log_of_an_old_era_does_not_prevent_recovery_from_a_newer_archive() -> None:
    """Both other disks are lost; what this node has was dropped when the newer era began."""
    stage = two_disks_lost()
    assert stage.replica("n1").commit == 1
    assert stage.begin_era("n1", 0, above=(2, 11)) == ""
    stage.run(600)
    for name in NAMES:
        assert (stage.replica(name).era, stage.replica(name).status) == (3, Status.NORMAL)
        assert stage.payloads(name) == []


def test_an_era_needs_a_log_and_a_node_of_the_placement() -> None:
    """Each refusal says why."""
    stage = two_disks_lost()
    assert stage.begin_era("n2") == "group 0: n2 holds no log of it (recovering)"
    stage.replica("n2").adopt_placement(("n1", "n3", "n4"))
    assert stage.begin_era("n2", 0) == "group 0: n2 is not in its placement n1, n3, n4"


def test_a_log_fits_the_archive_if_it_contains_all_archived_entries() -> None:
    """n1 was away while n2 and n3 replaced what it wrote alone."""
    stage = formed("n1", "n2")
    stage.submit("n1", "a")
    stage.run(60)
    stage.isolate("n1")
    stage.submit("n1", "x", "y", "z")
    stage.run(400)
    stage.submit("n2", "b")
    stage.run(60)
    view = stage.replica("n2").view
    assert view > 0

    def fits(name: str, view: int, op: int) -> bool:
        return holding(name, stage.sets[name].status(GROUP)).fits(Archive(1, view, op))

    assert not fits("n1", view, 2), "its op 2 is another"
    assert fits("n1", view, 1), "committed before it was cut off"
    assert fits("n3", view, 2)
    assert not fits("n3", view, 3), "above its head"
    assert not fits("n3", view + 1, 3)


def test_one_lost_disk_does_not_ask_for_recover() -> None:
    """The third node may only be down, so its log is not given up."""
    stage = formed()
    stage.crash("n1")
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    stage.run(1_000)
    assert [stage.problem(name) for name in ("n2", "n3")] == ["", ""]


# --- one node ---


@pytest.mark.parametrize("pause", range(0, 60, 5))
def test_one_node_forms_its_group_after_any_crash(pause: int) -> None:
    """With an empty disk, a bootstrap record or an open group."""
    stage = Stage(names=("n1",))
    stage.hold_disk("n1")
    stage.run(pause // 2)
    stage.write("n1")
    stage.run(pause)
    stage.crash("n1")
    stage.restart("n1")
    stage.run(100)
    assert stage.primary == "n1"
    assert stage.replica("n1").era == 1
    assert stage.problem("n1") == ""


def test_one_node_never_suspects_and_sends_nothing() -> None:
    """It stays primary and never hands the group over."""
    stage = Stage(names=("n1",))
    stage.run(5_000)
    assert (stage.replica("n1").view, stage.primary) == (0, "n1")
    stage.attach("n1")
    stage.submit("n1", "a")
    assert not stage.in_flight
    assert stage.sets["n1"].resign(GROUP, None, stage.now) == "group 0: n1 holds its only replica"
    stage.sets["n1"].detach(GROUP, stage.now)
    stage._perform("n1")
    stage.run(5_000)
    assert (stage.replica("n1").view, stage.primary) == (0, "n1")


def test_one_node_keeps_its_group_with_a_full_disk() -> None:
    """Reads go on; writes are refused."""
    stage = Stage(names=("n1",))
    stage.run(100)
    stage.sets["n1"].set_disk_full(True, stage.now)
    stage.attach("n1")
    stage.barrier("n1", 1)
    assert stage.effects_of("n1", BarrierPassed) == [BarrierPassed(stage.grant("n1"), 1)]
    stage.submit("n1", "a")
    assert refusals(stage, "n1") == [OVERLOADED]


# --- the worker's side ---


def test_a_worker_that_attaches_during_a_handoff_has_nothing_to_drain() -> None:
    """The previous worker is gone, and so is its grant."""
    stage = formed("n1", "n2")
    assert stage.sets["n1"].resign(GROUP, "n2", stage.now) == ""
    stage._perform("n1")
    stage.attach("n1")
    stage.run(60)
    assert stage.primary == "n2"


def test_a_new_worker_waits_until_the_old_ones_entries_committed() -> None:
    """Its snapshot is older than the entries that the previous worker submitted."""
    stage = formed()
    stage.cut("n1", "n2")
    stage.cut("n1", "n3")
    stage.submit("n1", "a")
    stage.attach("n1", 0)
    stage.run(40)
    assert stage.grant("n1") == NO_GRANT
    stage.heal()
    stage.run(40)
    assert stage.grant("n1")
    kinds = [type(e) for e in stage.effects["n1"] if isinstance(e, Deliver | Role)]
    assert kinds[-2:] == [Deliver, Role], "delivered before it may execute"


def test_a_commit_is_reported_once_and_in_order() -> None:
    """The worker with the grant receives the position, not its own entries."""
    stage = formed()
    stage.submit("n1", "a", "b")
    stage.deliver()
    stage.submit("n1", "c")
    stage.deliver()
    grant = stage.grant("n1")
    assert stage.effects_of("n1", Committed) == [Committed(grant, 2), Committed(grant, 3)]
    assert stage.effects_of("n1", Deliver) == []


def test_deliveries_are_limited_in_size() -> None:
    """A worker that attaches late gets its entries in chunks."""
    stage = Stage(ReplicaTiming(tail_entries=4, chunk_bytes=10))
    stage.form()
    stage.attach("n1")
    stage.run(20)
    stage.submit("n1", *("x" * 6 for _ in range(5)))
    stage.run(60)
    stage.attach("n2")
    assert [len(message.payloads) for message in stage.effects_of("n2", Deliver)] == [1] * 5


def test_a_worker_below_the_base_must_load_a_snapshot() -> None:
    """Rule 11."""
    stage = formed()
    stage.submit("n1", *map(str, range(12)))
    stage.run(40)
    stage.sets["n1"].archived(GROUP, 12, stage.now)
    stage.run(40)
    stage.attach("n2", 3)
    assert stage.effects_of("n2", Rebase) == [Rebase(GROUP, 1, 8)]
    assert not stage.sets["n2"].status(GROUP).worker_ready


def test_a_full_log_refuses_entries() -> None:
    """Until the archive has caught up."""
    stage = Stage(ReplicaTiming(tail_entries=2, log_bytes=50))
    stage.form()
    stage.attach("n1")
    stage.run(20)
    for _ in range(3):
        stage.submit("n1", "x" * 20)
    stage.run(40)
    stage.submit("n1", "y")
    assert refusals(stage, "n1") == [OVERLOADED]
    stage.sets["n1"].archived(GROUP, 3, stage.now)
    stage.run(20)
    stage.submit("n1", "y")
    assert stage.replica("n1").log.head == 4


def test_a_log_whose_last_entries_are_large_takes_new_ones_when_all_are_archived() -> None:
    """It is truncated in steps, also if the archive has nothing more to report."""
    stage = Stage(ReplicaTiming(log_bytes=100))
    stage.form()
    stage.attach("n1")
    stage.run(20)
    for payload in [""] * 60 + ["x" * 40] * 3:
        stage.submit("n1", payload)
    stage.run(40)
    stage.sets["n1"].archived(GROUP, 63, stage.now)
    stage.run(100)
    stage.submit("n1", "y")
    assert refusals(stage, "n1") == []
    assert stage.replica("n1").log.head == 64


def test_a_disk_that_hangs_does_not_fill_the_memory() -> None:
    """The primary refuses entries; a backup drops them and fetches them later."""
    stage = Stage(ReplicaTiming(tail_entries=4, unwritten_bytes=50))
    stage.form()
    stage.attach("n1")
    stage.run(20)
    stage.hold_disk("n2")
    for number in range(6):
        stage.submit("n1", f"{number}" * 20)
        stage.run(20)
    assert stage.replica("n1").commit == 6
    assert stage.replica("n2").log.head == 3
    stage.write("n2")
    stage.run(100)
    assert stage.payloads("n2") == stage.payloads("n1")
    stage.hold_disk("n1")
    for number in range(4):
        stage.submit("n1", f"{number}" * 20)
    assert refusals(stage, "n1") == [OVERLOADED]
    stage.write("n1")
    stage.submit("n1", "x")
    assert refusals(stage, "n1") == [OVERLOADED]


def test_barriers_of_a_turn_share_a_number_and_are_limited() -> None:
    """One published barrier answers all; too many waiting ones are refused."""
    stage = Stage(ReplicaTiming(tail_entries=4, waiting_barriers=3))
    stage.form()
    stage.attach("n1")
    stage.run(20)
    stage.isolate("n1")
    node = stage.sets["n1"]
    for token in range(1, 5):
        node.request_barrier(GROUP, stage.grant("n1"), token, stage.now)
    stage._perform("n1")
    assert stage.replica("n1").barrier == stage.replica("n1").barrier_sent
    assert refusals(stage, "n1") == [OVERLOADED]
    stage.heal()
    stage.run(40)
    passed = [message.token for message in stage.effects_of("n1", BarrierPassed)]
    assert passed == [1, 2, 3]


def test_a_lost_barrier_is_repeated() -> None:
    """Each heartbeat contains the last one."""
    stage = formed()
    stage.isolate("n1")
    stage.barrier("n1", 1)
    stage.run(30)
    stage.heal()
    stage.run(40)
    assert len(stage.effects_of("n1", BarrierPassed)) == 1


# --- passing primacy on ---


def test_a_handoff_without_a_ready_target_is_cancelled() -> None:
    """The worker continues with the same grant."""
    stage = formed("n1")
    grant = stage.grant("n1")
    assert stage.sets["n1"].resign(GROUP, "n2", stage.now) == ""
    stage._perform("n1")
    stage.sets["n1"].drained(GROUP, grant, stage.now)
    stage.run(ReplicaTiming().handoff_ms + 100)
    assert roles(stage, "n1") == [BACKUP, PRIMARY, DRAINING, PRIMARY]
    assert stage.grant("n1") == grant
    assert "handoff to n2 was cancelled" in str(stage.effects_of("n1", ReplicaAlert))
    stage.submit("n1", "a")
    stage.run(30)
    assert stage.effects_of("n1", Committed) == [Committed(grant, 1)]


def test_a_second_handoff_does_not_wait_for_a_worker_that_has_drained_for_the_first() -> None:
    """The worker reports that only once."""
    stage = formed("n1")
    assert stage.sets["n1"].resign(GROUP, None, stage.now) == ""
    stage._perform("n1")
    stage.sets["n1"].drained(GROUP, stage.grant("n1"), stage.now)
    stage.run(60)
    assert stage.sets["n1"].resign(GROUP, "n3", stage.now) == ""
    stage._perform("n1")
    stage.attach("n2")
    stage.run(60)
    assert stage.primary == "n1", "n3 was asked for"
    stage.attach("n3")
    stage.run(60)
    assert stage.primary == "n3"


def test_a_handoff_waits_for_submitted_entries() -> None:
    """JoinView is sent when the target has everything and all of it is committed."""
    stage = formed("n1", "n2", "n3")
    stage.hold_disk("n2")
    stage.submit("n1", "a")
    stage.sets["n1"].resign(GROUP, "n2", stage.now)
    stage._perform("n1")
    stage.sets["n1"].drained(GROUP, stage.grant("n1"), stage.now)
    stage.run(60)
    assert stage.primary == "n1"
    stage.write("n2")
    stage.run(60)
    assert stage.primary == "n2"
    assert stage.payloads("n2") == ["a"]


def test_a_group_is_handed_to_a_ready_worker_and_less_often_without_one() -> None:
    """A replica without a worker acknowledges and votes, but does not stay primary."""
    stage = formed("n1", "n3")
    stage.crash("n1")
    stage.run(700)
    assert stage.primary == "n3", "n2 was next in line and has no worker"
    waits = []
    for _ in range(3):
        stage.replica("n2").back_off()
        waits.append(stage.replica("n2").handoff_due)
    assert waits == sorted(waits)
    assert waits[-1] > waits[0]


def test_without_any_worker_the_primary_stays() -> None:
    stage = Stage()
    stage.form()
    stage.run(3_000)
    assert [stage.replica(name).view for name in NAMES] == [0, 0, 0]


@pytest.mark.parametrize("has_reserve", [True, False])
def test_a_full_disk_hands_the_group_off_with_what_was_executed(has_reserve: bool) -> None:
    """Rule 10. The backups commit it, and also begin the next view if the old primary can write nothing."""
    stage = formed("n1", "n2", "n3")
    if not has_reserve:
        stage.hold_disk("n1")
    stage.sets["n1"].set_disk_full(True, stage.now)
    stage.submit("n1", "a")
    stage.run(20)
    assert refusals(stage, "n1") == [] and stage.replica("n1").commit == 1
    stage.sets["n1"].drained(GROUP, stage.grant("n1"), stage.now)
    stage.run(60)
    assert stage.primary in ("n2", "n3") and stage.grant(stage.primary)
    stage.submit(stage.primary, "b")
    stage.run(1_000)
    assert stage.payloads("n1") == ["a"], "a full disk takes no entries"
    assert stage.replica(stage.primary).commit == 2
    stage.write("n1")
    stage.sets["n1"].set_disk_full(False, stage.now)
    stage.run(60)
    assert stage.payloads("n1") == ["a", "b"]


def test_a_full_disk_passes_a_view_on_that_needs_entries() -> None:
    """Otherwise the group waits until the others suspect the node."""
    stage = formed("n1", "n2", "n3")
    stage.sets["n2"].set_disk_full(True, stage.now)
    stage.submit("n1", "a")
    stage.run(20)
    assert stage.payloads("n2") == []
    stage.leave_for("n1", 1)  # the primary of view 1 is n2
    stage.run(30)
    assert stage.primary in ("n1", "n3")


# --- generations ---


def test_a_generation_is_on_disk_before_the_first_message() -> None:
    """And peers write it to disk before they process its messages."""
    stage = formed()
    before = stage.sets["n2"].generation
    assert before % GENERATION_STRIDE == 0, "a blank disk begins at a multiple of the stride"
    stage.crash("n2")
    stage.restart("n2")
    assert stage.sets["n2"].generation == before + 1
    stage.hold_disk("n1")
    stage.run(30)
    assert stage.sets["n1"].recorded("n2") == before
    stage.write("n1")
    assert stage.sets["n1"].recorded("n2") == before + 1


def test_held_bundles_are_limited() -> None:
    """A slow disk does not let a peer's messages pile up."""
    stage = formed()
    stage.hold_disk("n1")
    for _ in range(MAX_HELD_BUNDLES + 50):
        stage.sets["n1"].receive("n2", 1 << 40, (), stage.now)
    assert len(stage.sets["n1"]._peers._held["n2"]) == MAX_HELD_BUNDLES


def test_messages_of_other_groups_are_skipped() -> None:
    """PUB reaches all nodes."""
    stage = formed()
    other = [stage.replica("n1")._prepared]
    assert other[0] is not None
    stage.receive("n1", "n2", stage.sets["n1"].generation, (replace(other[0], group=GroupId(77)),))


# --- quiet groups ---


def test_idle_groups_cost_one_bundle_and_notice_a_dead_primary() -> None:
    """Idle bundles update the clocks, so silence is noticed as fast as otherwise."""
    stage = formed("n1", "n2", "n3")
    stage.run(1_000)
    assert stage.sets["n2"].counters["quiet_bundles"] > 20
    assert [stage.replica(name).view for name in NAMES] == [0, 0, 0]
    stage.crash("n1")
    stage.run(90)
    assert stage.replica("n2").view == 0
    stage.run(80)
    assert stage.primary == "n2"


def test_a_changed_group_is_processed_again() -> None:
    """A barrier or an entry between two heartbeats is not missed."""
    stage = formed()
    stage.run(500)
    for token in range(1, 20):
        stage.barrier("n1", token)
        stage.submit("n1", str(token))
        stage.run(30)
        assert stage.replica("n1").commit == token
        assert len(stage.effects_of("n1", BarrierPassed)) == token
        assert stage.replica("n2").commit == token


# --- the backup that is not needed ---


def test_the_backup_that_is_not_needed_gets_entries_with_the_next_heartbeat() -> None:
    """It gets each at once as soon as the other one does not acknowledge."""
    stage = formed()

    def submit(payload: str) -> dict[str, int]:
        stage.submit("n1", payload)
        stage.deliver()
        return {name: stage.replica(name).log.head for name in NAMES if name in stage.sets}

    submit("a")  # serves as a heartbeat
    assert submit("b") == {"n1": 2, "n2": 2, "n3": 1}
    assert submit("c") == {"n1": 3, "n2": 3, "n3": 1} and stage.replica("n1").commit == 3
    stage.run(stage.timing.heartbeat_ms)
    assert stage.replica("n3").log.head == 3
    stage.crash("n2")
    submit("d")
    stage.run(stage.timing.heartbeat_ms)
    assert stage.replica("n1").commit == 4
    assert submit("e") == {"n1": 5, "n3": 5} and stage.replica("n1").commit == 5


def test_a_worker_that_missed_a_commit_is_told_again() -> None:
    stage = formed()
    stage.submit("n1", "a")
    stage.deliver()
    head = stage.replica("n1").log.head
    told = len(stage.effects_of("n1", Committed))
    stage.submit("n1", "a", first_op=head)
    assert [message.op for message in stage.effects_of("n1", Committed)[told:]] == [head]
    assert stage.replica("n1").log.head == head
