"""Directed traces of groups that move to other nodes: rules 13 to 17."""

from __future__ import annotations

from itertools import product

from connserver.admin.recovery.sources import Archive, choose_source
from connserver.cluster.messages import PRIMARY, Role
from gossip.consensus.protocol import UNASKED, VIEWS_PER_CONFIG, RecoverResponse, Status
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Bundle
from tests.simulation.cloning import built_once
from tests.simulation.operators import holding
from tests.simulation.stage import GROUP, Stage

FIVE = ("n1", "n2", "n3", "n4", "n5")
HELD = ("n1", "n2", "n3")
MAX_STEPS = 60


@built_once
def serving(
    names: tuple[str, ...] = FIVE,
    held: tuple[str, ...] = HELD,
    leases: bool = False,
    chunk_bytes: int = 1 << 20,
) -> Stage:
    """A group that serves, and workers that are ready wherever a log is. n1 is primary, and wrote op 1."""
    stage = Stage(ReplicaTiming(tail_entries=4, read_leases=leases, chunk_bytes=chunk_bytes), names, held)
    stage.form()
    stage.run(400)
    attach_all(stage)
    stage.run(60)
    stage.submit(stage.primary, "a")
    stage.run(60)
    return stage


def attach_all(stage: Stage) -> None:
    """A worker attaches wherever there is a log and none is attached."""
    for name in stage.holders:
        replica = stage.replica(name)
        if replica.worker_op is None and replica.status is Status.NORMAL:
            stage.attach(name, replica.commit)


def draining(stage: Stage, *target: str) -> str:
    """Run until the primary is waiting only for its worker to drain, and return the primary."""
    stage.want(*target)
    for _ in range(MAX_STEPS):
        name = stage.primary
        if name and stage.replica(name).handoff is not None:
            stage.run(30)  # so that the others answer meanwhile
            return name
        stage.run(10)
    raise AssertionError([stage.sets[name].status(GROUP) for name in stage.holders])


def drained(stage: Stage, name: str) -> None:
    """The worker has drained, so the primary appends the reconfiguration entry."""
    stage.sets[name].drained(GROUP, stage.grant(name), stage.now)
    stage._perform(name)


def moved(stage: Stage, *target: str) -> None:
    """Run a complete reconfiguration."""
    drained(stage, draining(stage, *target))
    stage.run(400)
    attach_all(stage)
    stage.run(60)
    assert sorted(stage.holders) == sorted(target), stage.holders
    assert all(stage.replica(name).placement == target for name in target)


def granted(stage: Stage) -> list[str]:
    """Nodes whose worker may execute."""
    return [name for name in stage.holders if stage.grant(name)]


# --- what it does ---


def a_group_moves_and_keeps_serving() -> None:
    """One node is replaced, then three become one and one becomes three."""
    stage = serving()
    moved(stage, "n1", "n2", "n4")
    stage.submit(stage.primary, "b")
    stage.run(60)
    moved(stage, "n4")
    stage.submit("n4", "c")
    stage.run(60)
    for name in ("n2", "n5"):
        stage.sets[name].add_group(GROUP, ("n4",), stage.now)
        stage._perform(name)
    stage.run(600)
    attach_all(stage)
    moved(stage, "n5", "n4", "n2")
    stage.submit(stage.primary, "d")
    stage.run(60)
    payloads = [text for text in stage.payloads("n5") if not text.startswith("closing")]
    assert payloads == ["a", "b", "c", "d"]
    stage.check_all_committed_is_there()


def a_new_target_cancels_a_reconfiguration() -> None:
    """The target changes before the reconfiguration entry, and the worker resumes immediately."""
    stage = serving()
    name = draining(stage, "n1", "n2", "n4")
    stage.want(*HELD)
    stage.run(20)
    assert stage.replica(name).handoff is None
    stage.submit(name, "b")
    stage.run(300)
    assert "n4" not in stage.holders
    assert stage.replica(name).view < VIEWS_PER_CONFIG
    assert stage.payloads("n2") == ["a", "b"]


def the_next_primary_continues_a_change() -> None:
    """It commits the previous primary's uncommitted reconfiguration entry, and appends nothing after it."""
    stage = serving()
    name = draining(stage, "n1", "n2", "n4")
    for other in ("n3", "n4"):
        stage.hold(name, other)
    stage.hold("n2", name)  # n2 has the reconfiguration entry, and n1 does not hear of it
    drained(stage, name)
    stage.crash(name)
    stage.run(20)
    stage.effects.clear()
    stage.run(600)
    roles = [
        role for other in stage.holders for role in stage.effects_of(other, Role) if role.role == PRIMARY
    ]
    assert all(role.view >= VIEWS_PER_CONFIG for role in roles), (
        "a worker may execute although the log is closed"
    )
    assert stage.replica("n4").placement == ("n1", "n2", "n4")
    assert stage.replica("n4").status is Status.NORMAL


# --- rules 13 and 14 ---


def a_reconfig_entry_counts_when_it_has_committed() -> None:
    """n1 is cut off from the others of its configuration, but not from the new node."""
    stage = serving()
    name = draining(stage, "n1", "n2", "n4")
    stage.cut(name, "n2")
    stage.cut(name, "n3")
    for other in ("n2", "n3"):
        stage.cut("n4", other)
    drained(stage, name)
    stage.run(300)
    attach_all(stage)
    stage.run(100)
    leading = granted(stage)
    for other in leading:
        stage.submit(other, f"of {other}")
    stage.run(100)
    assert len(leading) <= 1, f"{leading} execute at the same time"


def a_reconfig_entry_waits_for_earlier_leases() -> None:
    """n1 may still answer reads when n2 succeeds it, so n2 does not reconfigure until that lease expires."""
    stage = serving(leases=True)
    stage.want("n2", "n3", "n1")
    stage.deliver()
    stage.frozen.append("n1")
    stage.isolate("n1")
    for name in ("n2", "n3"):
        stage.sets[name].peer_down("n1", stage.now)
        stage._perform(name)
    stage.deliver()
    old_leases_until = stage.replica("n2").old_leases_until
    for _ in range(MAX_STEPS):
        stage.run(10)
        replica = stage.replica("n2")
        if replica.leads and replica.handoff is not None and stage.grant("n2"):
            drained(stage, "n2")
        if replica.reconfig_entry is not None or replica.view >= VIEWS_PER_CONFIG:
            break
        old_leases_until = replica.old_leases_until
    assert replica.reconfig_entry is not None or replica.view >= VIEWS_PER_CONFIG, "never closed"
    assert stage.now >= old_leases_until, f"closed {old_leases_until - stage.now:.3f} s too early"


def a_reconfig_entry_counts_on_no_node_that_is_gone() -> None:
    """n5 had the whole log a moment ago, and lost it with its disk."""
    stage = serving()
    stage.crash("n5")
    drained(stage, draining(stage, "n5"))
    stage.run(100)
    assert stage.replica("n1").reconfig_entry is None and stage.replica("n1").view < VIEWS_PER_CONFIG
    stage.wipe("n5")
    stage.restart("n5")
    stage.run(stage.timing.handoff_ms * 2 + 1_000)
    attach_all(stage)
    moved(stage, "n5")
    assert stage.payloads("n5")[0] == "a"


def an_absent_node_copies_the_log_first() -> None:
    """Neither n2 nor n5 has the reconfiguration entry; those that have are not in the next configuration."""
    stage = serving()
    stage.isolate("n2")
    stage.submit("n1", "b")
    name = draining(stage, "n2", "n4", "n5")
    for other in ("n4", "n5"):
        stage.cut(name, other)
    drained(stage, name)
    stage.run(40)
    assert stage.replica("n1").view >= VIEWS_PER_CONFIG
    stage.heal()
    stage.isolate("n4")
    stage.run(600)
    attach_all(stage)
    stage.run(100)
    stage.submit(stage.primary, "c")
    stage.run(100)
    assert [text for text in stage.payloads("n5") if len(text) == 1] == ["a", "b", "c"]


def reconfig_entry_for_n4(held: tuple[str, ...]) -> Stage:
    """n1 waits for its worker to drain. Of the new nodes, n4 has the log, and the disk of n5 is slow."""
    stage = serving(held=held)
    stage.hold_disk("n5")
    stage.submit("n1", "b")
    assert draining(stage, "n1", "n4", "n5") == "n1"
    return stage


def set_target_on(stage: Stage, name: str, *target: str) -> None:
    """Tell one node a new target configuration before the others."""
    stage.sets[name].set_target_config(GROUP, target, stage.now)
    stage._perform(name)


def a_reconfig_entry_counts_on_no_log_that_is_dropped() -> None:
    """n4 has asked whether it may drop its log, and what it acknowledged before arrives after that."""
    stage = reconfig_entry_for_n4(("n1",))
    stage.hold("n4", "n1")
    stage.run(60)
    late = stage.held[("n4", "n1")]
    count = len(late)
    set_target_on(stage, "n4", "n1", "n2", "n5")
    stage.deliver()
    assert count and len(late) > count
    stage.release("n4", "n1", keep=count)
    assert "n4" not in stage.holders, "it waits although nothing counts on it"
    for bundle in late[:count]:
        stage.arrive("n1", bundle)
    stage.run(20)
    if stage.replica("n1").handoff is not None:
        drained(stage, "n1")
    stage.run(60)
    assert stage.replica("n1").reconfig_entry is None and stage.replica("n1").view < VIEWS_PER_CONFIG


def a_config_and_its_log_arrive_together() -> None:
    """n3 was away for the whole change, copies the log, and crashes while it writes that."""
    stage = serving()
    stage.isolate("n3")
    moved_without(stage, "n3", "n1", "n3", "n4")
    stage.submit(stage.primary, "b")
    stage.run(60)
    stage.heal()
    stage.run(300)
    stage.crash("n3")
    stage.restart("n3")
    stage.run(100)
    assert stage.replica("n3").placement == ("n1", "n3", "n4")
    assert stage.replica("n3").log_view >= VIEWS_PER_CONFIG


def moved_without(stage: Stage, away: str, *target: str) -> None:
    """Run a reconfiguration while one of the target nodes is down."""
    drained(stage, draining(stage, *target))
    stage.run(400)
    attach_all(stage)
    stage.run(60)
    assert stage.replica(away).view < VIEWS_PER_CONFIG <= stage.replica(stage.primary).view


def a_learner_keeps_up_while_it_copies() -> None:
    """n4 copies the log of view 1 in parts. Meanwhile what n1 sent in view 0 arrives, with later commits."""
    stage = serving(chunk_bytes=1)
    for name in ("n2", "n3"):
        stage.cut(name, "n4")
    stage.hold("n1", "n4")
    stage.submit("n1", *"bcdef")
    stage.run(60)
    stage.isolate("n1")
    stage.run(400)
    assert (stage.replica("n2").view, stage.replica("n4").view) == (1, 0)
    stage.heal()
    stage.isolate("n1")
    while stage.replica("n4").copied is None:
        stage.now += stage.timing.tick_ms / 1000
        stage.sets["n4"].tick(stage.now)
        stage._perform("n4")
        while stage.in_flight and stage.replica("n4").copied is None:
            stage.arrive(*stage.in_flight.pop(0))
    waiting, stage.in_flight = stage.in_flight, []
    for bundle in stage.held.pop(("n1", "n4")):
        stage.arrive("n4", bundle)
    assert stage.replica("n4").commit == 6
    stage.in_flight += waiting
    stage.run(400)
    assert (stage.replica("n4").view, stage.replica("n4").commit) == (1, 6)


def a_learner_copies_a_log_over_a_slow_network() -> None:
    """Each answer takes longer than n4 waits before it asks the next node, and their logs begin elsewhere."""
    stage = serving(chunk_bytes=4)
    stage.isolate("n4")
    stage.crash("n4")
    stage.wipe("n4")
    stage.submit("n1", *("b" * 40))
    stage.run(100)
    for base, name in enumerate(HELD, start=4):
        stage.replica(name).archived_op = 10
        stage.replica(name).log.truncate(base)
    stage.heal()
    stage.restart("n4")
    while stage.replica("n4").status is not Status.VIEW_CHANGE:
        if stage.in_flight:
            stage.arrive(*stage.in_flight.pop(0))
            continue
        stage.now += stage.timing.tick_ms / 1000
        for name in (*HELD, "n4"):
            stage.sets[name].tick(stage.now)
            stage._perform(name)
    late: list[list[Bundle]] = [[] for _ in range(40)]
    for _ in range(1_000):
        for name in HELD:
            stage.hold(name, "n4")
        stage.run(10)
        late.append([bundle for name in HELD for bundle in stage.held.pop((name, "n4"))])
        for bundle in late.pop(0):
            stage.arrive("n4", bundle)
    assert stage.replica("n4").log.head == 41, stage.sets["n4"].status(GROUP)


# --- rule 15 ---


def learners_commit_nothing() -> None:
    """n4 and n5 have the entry, and neither n2 nor n3."""
    stage = serving()
    for other in ("n2", "n3"):
        stage.cut("n1", other)
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.payloads("n4") == ["a", "b"]
    assert stage.replica("n1").commit == 1


def learners_extend_no_lease() -> None:
    """Reads need the nodes of the configuration."""
    stage = serving(leases=True)
    for other in ("n2", "n3"):
        stage.cut(other, "n1")
    before = stage.leases["n1"].until
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.leases["n1"].until <= before + 0.02


def learners_have_no_vote() -> None:
    """n1 and n2 are gone, so n3 waits, however many nodes follow."""
    stage = serving()
    stage.crash("n1")
    stage.crash("n2")
    stage.run(1_000)
    assert stage.primary == "", f"{stage.primary} leads with learners"


# --- rule 16 ---


def a_released_node_keeps_its_log_until_the_next_config_has_begun() -> None:
    """The new nodes have not heard of the reconfiguration entry yet."""
    stage = serving()
    name = draining(stage, "n4", "n5", "n3")
    for source in HELD:
        for other in ("n4", "n5"):
            stage.cut(source, other)
            stage.cut(other, source)
    drained(stage, name)
    stage.run(300)
    assert stage.replica("n1").view >= VIEWS_PER_CONFIG
    stage.want("n4", "n5", "n3")
    stage.run(100)
    assert {"n1", "n2"} <= set(stage.holders)
    assert stage.payloads("n2")[0] == "a"
    stage.heal()
    stage.run(400)
    assert not {"n1", "n2"} & set(stage.holders)


def a_learner_keeps_what_a_reconfig_entry_counts_on() -> None:
    """n1 has appended the reconfiguration entry, relying on the log of n4, which first learns that it is no
    longer a target.
    """
    for held, restarts in product((("n1",), HELD), (False, True)):
        stage = reconfig_entry_for_n4(held)
        stage.hold("n1", "n4")
        drained(stage, "n1")
        stage.deliver()
        assert stage.replica("n1").view >= VIEWS_PER_CONFIG
        if restarts:
            stage.crash("n4")
            stage.restart("n4")
        set_target_on(stage, "n4", "n1", "n2", "n5")
        stage.run(100)
        assert "n4" in stage.holders and "b" in stage.payloads("n4"), (
            "n1 has closed the configuration for nothing"
        )
        set_target_on(stage, "n4", "n1", "n4", "n5")
        stage.release("n1", "n4")
        stage.write("n5")
        stage.run(400)
        attach_all(stage)
        stage.run(60)
        stage.submit(stage.primary, "c")
        stage.run(60)
        assert all(stage.payloads(name)[-1] == "c" for name in ("n1", "n4", "n5"))


def former_replicas_do_not_bootstrap_again() -> None:
    """Three nodes restart, reach only each other, and believe that they hold the group."""
    stage = serving((*FIVE, "n6"))
    moved(stage, "n4", "n5", "n6")
    for name in HELD:
        stage.crash(name)
        for other in ("n4", "n5", "n6"):
            stage.cut(name, other)
            stage.cut(other, name)
    for name in HELD:
        stage.restart(name)
    stage.run(1_000)
    leading = [name for name in stage.holders if stage.replica(name).leads]
    assert leading == [stage.primary] and leading[0] not in HELD, leading


def former_replicas_inform_absent_nodes() -> None:
    """n3 missed the change, and n4 and n5 have lost their disks: only n1 and n2 know of the configuration."""
    stage = serving()
    stage.isolate("n3")
    moved_without(stage, "n3", "n3", "n4", "n5")
    assert not {"n1", "n2"} & set(stage.holders)
    for name in ("n4", "n5"):
        stage.crash(name)
        stage.wipe(name)
    stage.heal()
    for name in ("n4", "n5"):
        stage.restart(name)
    stage.run(2_000)
    assert stage.asks_for_recovery("n4"), "the operator does not learn that the log is lost"


def a_group_that_has_moved_never_begins_again() -> None:
    """n2 has the only log, and loses it. A new log would use op 1 a second time."""
    stage = serving(("n1", "n2"), ("n1",))
    moved(stage, "n2")
    stage.crash("n2")
    stage.wipe("n2")
    stage.placement = ("n2",)
    stage.restart("n2", since=(1, 1))
    stage.run(600)
    attach_all(stage)
    stage.run(100)
    if stage.grant("n2"):
        stage.submit("n2", "b")
        stage.run(100)
    assert stage.asks_for_recovery("n2")


def a_lost_disk_is_told_which_config_was_the_last() -> None:
    """n2 alone had the group at the end, and what it was told at its start was older."""
    stage = serving(("n1", "n2"), ("n1",))
    stage.crash("n2")
    stage.wipe("n2")
    stage.crash("n1")
    stage.restart("n2", since=(1, 1))
    stage.run(300)
    assert stage.problem("n2") == ""
    stage.sets["n2"].add_group(GROUP, ("n2",), stage.now, (1, 3))
    stage.run(300)
    assert stage.asks_for_recovery("n2"), "nobody learns that the only log is lost"


def the_only_node_of_a_group_does_not_begin_it_again() -> None:
    """n1 lost its disk, and `recover` has moved the group to n2."""
    stage = serving(("n1", "n2"), ("n1",))
    stage.crash("n1")
    stage.wipe("n1")
    stage.sets["n2"].add_group(GROUP, ("n2",), stage.now, (1, 1))
    assert stage.begin_era("n2", 1) == ""
    stage.run(300)
    assert stage.primary == "n2"
    stage.hold("n2", "n1")
    stage.restart("n1", since=(2, 0))
    stage.run(1_000)
    assert not stage.replica("n1").leads, "n1 has begun the group again"
    stage.held.clear()
    stage.run(1_000)
    assert stage.replica("n1").placement == ("n2",), "n1 has not found it"


# --- rule 17 ---


def a_reconfigured_log_restores_no_disk() -> None:
    """n3 may be in the next configuration already, when it asks n1, which has the reconfiguration entry."""
    stage = serving()
    name = draining(stage, "n3", "n4", "n5")
    for other in ("n2", "n3", "n4", "n5"):
        stage.hold(name, other)
    drained(stage, name)
    stage.held.clear()
    stage.crash("n3")
    stage.wipe("n3")
    stage.lines.clear()
    stage.cut(name, "n2")
    stage.restart("n3")
    stage.run(40)
    answers = [line for line in stage.lines if line.startswith(f"{name} > n3: RecoverResponse")]
    assert answers and all("status=view_change" in line for line in answers), answers


def a_wiped_node_recovers_in_the_next_config() -> None:
    """n4 was a member of the next configuration, and may have made a promise there."""
    stage = serving()
    moved(stage, "n1", "n2", "n4")
    stage.submit(stage.primary, "b")
    stage.run(60)
    stage.crash("n2")
    stage.crash("n4")
    stage.wipe("n4")
    stage.restart("n4")
    stage.run(600)
    assert stage.replica("n4").status is Status.RECOVERING, stage.sets["n4"].status(GROUP)
    stage.restart("n2")
    stage.run(1_500)
    assert stage.replica("n4").status is Status.NORMAL


# --- `recover` after a move ---


def two_operators_recover_a_group_at_the_same_time() -> None:
    """n3 does not know that the group has moved to n4, n5 and n6, and most of the logs are lost."""
    stage = serving((*FIVE, "n6"))
    stage.isolate("n3")
    moved_without(stage, "n3", "n4", "n5", "n6")
    next_held = ("n4", "n5", "n6")
    stage.heal()
    for one, other in product(HELD, next_held):
        stage.cut(one, other)
        stage.cut(other, one)
    for name in ("n1", "n2", "n5", "n6"):
        stage.crash(name)
        stage.wipe(name)
    for name in ("n1", "n2"):
        stage.restart(name)
    stage.placement = next_held
    for name in ("n5", "n6"):
        stage.restart(name, since=(1, 1))
    stage.run(300)
    for name in ("n3", "n4"):
        assert stage.begin_era(name) == ""
    stage.run(1_000)
    eras = [stage.replica(name).era for name in ("n3", "n4") if stage.replica(name).status is Status.NORMAL]
    assert len(eras) == 2, "both find a majority"
    assert eras[0] != eras[1], f"era {eras[0]} has two histories"
    stage.truth.clear()
    stage.heal()
    stage.run(2_000)
    stage.want(*next_held)
    stage.run(1_000)
    assert [(name, stage.replica(name).era) for name in stage.holders] == [
        (name, max(eras)) for name in sorted(next_held)
    ], "they do not agree in the end"


def a_lost_log_leaves_its_config() -> None:
    """n2 alone had the group for a moment, and no other node knows that it was there."""
    for disorderly in (False, True):
        stage = serving(("n1", "n2"), ("n1",))
        moved(stage, "n2")
        stage.crash("n2")
        if not disorderly:
            stage.damage("n2")
        stage.isolate("n2")
        stage.restart("n2", disorderly)
        stage.run(300)
        status = stage.sets["n2"].status(GROUP)
        assert (status.status, status.placement) == (Status.RECOVERING, ("n2",))
        assert status.view == VIEWS_PER_CONFIG, "it reports a configuration in which others had the group"


def a_stranded_learner_asks_for_recover() -> None:
    """n1 and n2 had the reconfiguration entry, and are lost. n5, a target node, has the log up to it."""
    stage = serving()
    name = draining(stage, "n5")
    stage.hold(name, "n5")
    stage.hold("n2", "n5")
    drained(stage, name)
    stage.deliver()
    assert stage.replica(name).view >= VIEWS_PER_CONFIG
    for lost in HELD:
        stage.crash(lost)
    stage.held.clear()
    stage.sets["n5"].add_group(GROUP, ("n5",), stage.now, (1, 1))
    stage.run(6_000)
    assert stage.asks_for_recovery("n5"), "the operator does not learn that the group has stopped"
    status = stage.sets["n5"].status(GROUP)
    chosen = choose_source(GROUP, ("n5",), [holding("n5", status)], Archive(1, 0, 1))
    assert (chosen.node, chosen.archive) == ("n5", False)
    assert stage.begin_era("n5", None, chosen.above) == ""
    stage.run(300)
    assert stage.replica("n5").leads and stage.payloads("n5")[0] == "a"


def a_learner_finds_out_that_it_is_not_wanted() -> None:
    """n3 follows n1, which has left. The group is on n2, which sends nothing by itself."""
    for wishes in (1, 2):  # n3 asks once more with each
        stage = serving(("n1", "n2", "n3"), ("n1",))
        stage.isolate("n3")
        drained(stage, draining(stage, "n2"))
        stage.run(3_600)
        stage.want("n2")
        attach_all(stage)
        stage.run(60)
        stage.submit("n2", "b")
        assert stage.holders == ["n2", "n3"], stage.holders
        for _ in range(wishes):
            set_target_on(stage, "n3", "n3")
            set_target_on(stage, "n3", "n2")
        stage.heal()
        stage.run(2_000)
        assert stage.holders == ["n2"], "n3 asks only n1"


def a_lost_era_leaves_no_replica() -> None:
    """n1 lost the log of an era that it alone had begun. The group went on without it, and moved to n3."""
    stage = serving(HELD)
    for name in HELD[1:]:
        stage.crash(name)
        stage.wipe(name)
    stage.run(2_000)
    assert [stage.begin_era("n1") for _ in range(3)] == ["", "", ""]
    stage.run(30)
    stage.crash("n1")
    stage.damage("n1")
    for name in HELD[1:]:
        stage.restart(name, since=(1, 0))
    assert stage.begin_era("n2", 1, (1, 0)) == ""
    stage.run(600)
    attach_all(stage)
    stage.run(60)
    moved(stage, "n3")
    stage.restart("n1")
    assert stage.replica("n1").era > stage.replica("n3").era
    stage.want("n3")
    unasked = RecoverResponse(GROUP, 2, VIEWS_PER_CONFIG, UNASKED, 0, Status.NORMAL, 1, ("n3",))
    stage.replica("n1").on_recover_response("n3", unasked)
    assert "n1" in stage.holders, "such a message only says which generation is known"
    stage.run(300)
    assert stage.holders == ["n3"], "n1 waits forever for the log of its era"


def a_group_recovers_on_its_target_node() -> None:
    """The group moved from n1 to n2, and both are lost. The next target, n3, has only an older log."""
    stage = serving(("n1", "n2", "n3"), ("n1",))
    stage.isolate("n3")
    drained(stage, draining(stage, "n2"))
    stage.run(400)
    for name in ("n1", "n2"):
        stage.crash(name)
    stage.sets["n3"].add_group(GROUP, ("n2",), stage.now, (1, 1))
    set_target_on(stage, "n3", "n3")
    stage.run(6_000)
    assert stage.asks_for_recovery("n3"), "the operator does not learn that the group has stopped"
    assert stage.begin_era("n3", 2, (1, VIEWS_PER_CONFIG)) == ""
    stage.run(300)
    assert (stage.replica("n3").leads, stage.replica("n3").placement) == (True, ("n3",))


TRACES = [
    a_group_moves_and_keeps_serving,
    a_new_target_cancels_a_reconfiguration,
    the_next_primary_continues_a_change,
    a_reconfig_entry_counts_when_it_has_committed,
    a_reconfig_entry_waits_for_earlier_leases,
    a_reconfig_entry_counts_on_no_node_that_is_gone,
    an_absent_node_copies_the_log_first,
    a_reconfig_entry_counts_on_no_log_that_is_dropped,
    a_config_and_its_log_arrive_together,
    a_learner_keeps_up_while_it_copies,
    a_learner_copies_a_log_over_a_slow_network,
    learners_commit_nothing,
    learners_extend_no_lease,
    learners_have_no_vote,
    a_released_node_keeps_its_log_until_the_next_config_has_begun,
    a_learner_keeps_what_a_reconfig_entry_counts_on,
    former_replicas_do_not_bootstrap_again,
    former_replicas_inform_absent_nodes,
    a_group_that_has_moved_never_begins_again,
    a_lost_disk_is_told_which_config_was_the_last,
    the_only_node_of_a_group_does_not_begin_it_again,
    a_reconfigured_log_restores_no_disk,
    a_wiped_node_recovers_in_the_next_config,
    a_lost_era_leaves_no_replica,
    a_learner_finds_out_that_it_is_not_wanted,
    two_operators_recover_a_group_at_the_same_time,
    a_lost_log_leaves_its_config,
    a_stranded_learner_asks_for_recover,
    a_group_recovers_on_its_target_node,
]
