"""Directed traces of new eras, lost majorities, single nodes and attaching workers (see `directed`)."""

from __future__ import annotations

from connserver.cluster.messages import BACKUP, PRIMARY, BarrierPassed, Rebase, Role
from gossip.consensus.protocol import Status
from tests.simulation.cloning import built_once
from tests.simulation.directed import formed
from tests.simulation.stage import NAMES, Stage


@built_once
def two_disks_lost(survivor: str = "n1") -> Stage:
    """Op 1 is committed everywhere; then two replicas lose their disks."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    for name in NAMES:
        if name != survivor:
            stage.crash(name)
            stage.wipe(name)
            stage.restart(name)
    stage.run(400)
    for name in NAMES:
        assert name == survivor or stage.replica(name).status is Status.RECOVERING
    return stage


def an_era_continues_from_the_surviving_log() -> None:
    """`recover` on a running node: its log is the history of the new era, and the others join."""
    stage = two_disks_lost()
    stage.attach("n1", 1)
    assert stage.begin_era("n1") == ""
    stage.run(600)
    stage.attach("n1", 1)
    stage.run(30)
    stage.submit("n1", "b")
    stage.run(60)
    for name in NAMES:
        assert (stage.replica(name).era, stage.replica(name).status) == (2, Status.NORMAL)
        assert stage.payloads(name) == ["a", "b"]
        assert stage.problem(name) == ""


def an_era_is_not_announced_before_it_is_on_disk() -> None:
    """If the record is torn, the old era must be complete: no replica may have left it."""
    stage = two_disks_lost()
    stage.hold_disk("n1")
    assert stage.begin_era("n1") == ""
    stage.run(300)
    stage.crash("n1")
    stage.restart("n1")
    stage.run(600)
    assert stage.replica("n1").era == 1
    assert stage.payloads("n1") == ["a"]


def acks_of_the_era_before_do_not_count() -> None:
    """n2 acknowledged the entry in era 1, and begins era 2 without a log."""
    stage = formed()
    stage.isolate("n3")
    stage.hold_disk("n1")
    stage.submit("n1", "a")
    stage.deliver()
    assert stage.replica("n1").peers["n2"].match == 1
    assert stage.replica("n1").commit == 0
    stage.isolate("n1")
    stage.run(300)
    assert stage.begin_era("n1") == ""
    stage.write("n1")
    stage.heal()
    stage.isolate("n3")
    stage.hold("n2", "n1")
    for _ in range(40):
        stage.run(10)
        while stage.held[("n2", "n1")] and not stage.replica("n1").leads:
            bundle = stage.held[("n2", "n1")].pop(0)
            stage.arrive("n1", bundle)
    assert stage.replica("n1").leads
    assert stage.replica("n1").era == 2
    assert stage.replica("n1").commit == 0
    stage.release("n2", "n1")
    stage.run(100)
    assert stage.replica("n1").commit == 1


def an_era_is_opened_once() -> None:
    """Two operators begin era 2 on two nodes. One of them gets n2, and the other drops its own log."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    for name in NAMES:
        stage.isolate(name)
    stage.run(300)
    assert stage.begin_era("n1") == ""
    assert stage.begin_era("n3") == ""
    stage.heal()
    stage.isolate("n3")
    stage.run(600)
    assert stage.primary == "n1"
    stage.heal()
    stage.run(600)
    assert stage.replica("n3").status is Status.NORMAL
    assert stage.sets["n3"].counters["disks_found_lost"] == 1, "its own log has no part in the other's era"
    assert stage.begin_era("n1", base=None) != "", "it is healthy"
    stage.attach("n1", 1)
    stage.run(30)
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.payloads("n2") == stage.payloads("n3") == ["a", "b"]


def an_era_that_was_begun_is_remembered() -> None:
    """Only an empty disk that knows of era 2 is left, which must not be mistaken for a bootstrap."""
    stage = formed()
    for name in NAMES:
        stage.isolate(name)
    stage.run(300)
    assert stage.begin_era("n3") == ""
    stage.heal()
    stage.isolate("n1")
    stage.hold("n2", "n3")
    stage.run(60)
    assert (stage.replica("n2").era, stage.replica("n2").status) == (2, Status.BLANK)
    for name in ("n1", "n3"):
        stage.crash(name)
        stage.wipe(name)
    stage.heal()
    stage.held.clear()
    for name in ("n1", "n3"):
        stage.restart(name)
    stage.run(1_000)
    for name in NAMES:
        assert stage.replica(name).status is Status.BLANK
    assert "`cs-cluster recover`" in stage.problem("n1")
    assert stage.begin_era("n1", 0) == ""
    assert stage.replica("n1").era == 1, "the operator has to say which eras others know of"
    stage.run(600)
    assert (stage.replica("n1").era, stage.replica("n1").status) == (2, Status.BLANK)
    assert stage.begin_era("n1", 0) == ""
    stage.run(600)
    assert stage.primary == "n1"
    assert stage.replica("n1").era == 3


def three_disks_that_are_not_trusted() -> None:
    """All nodes lost power: no generation is known, and the peers have recorded higher ones."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    for name in NAMES:
        stage.crash(name)
    for name in NAMES:
        stage.restart(name, disorderly=True)
    stage.run(600)
    for name in NAMES:
        assert stage.replica(name).status is Status.RECOVERING
        assert "`cs-cluster recover`" in stage.problem(name)
    assert "holds no log" in stage.begin_era("n2")
    assert stage.begin_era("n2", 1) == ""
    stage.run(800)
    assert stage.primary == "n2"
    stage.attach("n2", 1)
    stage.submit("n2", "b")
    stage.run(60)
    for name in NAMES:
        assert stage.payloads(name) == ["b"]
        assert stage.replica(name).log.base == 1


def an_absent_node_learns_its_generation() -> None:
    """n2 and n3 lost their disks while n1 was down; n1 has recorded a higher generation of n2 than n3."""
    stage = formed()
    for _ in range(3):
        stage.crash("n2")
        stage.restart("n2")
        stage.isolate("n3")
        stage.run(30)
    stage.crash("n1")
    for name in ("n2", "n3"):
        stage.crash(name)
        stage.wipe(name)
        stage.restart(name)
    stage.heal()
    stage.run(400)
    assert stage.begin_era("n2", 0, (1, 0)) == ""
    stage.run(400)
    assert stage.primary == "n2"
    stage.restart("n1")
    stage.run(1_500)
    assert (stage.replica("n1").era, stage.replica("n1").status) == (2, Status.NORMAL)


def the_worker_of_a_void_log_loads_again() -> None:
    """The state of a worker with a grant belongs to an era that is over, committed or not."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    for name in NAMES:
        stage.isolate(name)
    stage.run(300)
    assert stage.begin_era("n2") == ""
    stage.heal()
    stage.run(300)
    assert stage.replica("n1").era == 2
    assert stage.effects_of("n1", Rebase) == [Rebase(0, 2, 0)]


def a_snapshot_newer_than_the_log_gets_no_grant() -> None:
    """The archive has op 5 and the log ends at 1: executing would use op 2 again."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    stage.attach("n1", 0, 5)
    stage.run(100)
    assert stage.problem("n1") == "", "too early to say"
    stage.run(100)
    assert not stage.grant("n1")
    assert "ahead of the log" in stage.problem("n1")
    stage.isolate("n1")
    stage.run(300)
    assert stage.problem("n1") == "", "perhaps it has been deposed"
    stage.heal()
    stage.run(600)
    stage.attach(stage.primary, 0, 1)
    stage.run(60)
    assert stage.grant(stage.primary)


def a_grant_waits_for_the_commit_of_the_snapshot() -> None:
    """n2 has all entries but knows of no commit; its worker's snapshot contains them."""
    stage = formed()
    stage.submit("n1", "a", "b")
    stage.run(60)
    stage.crash("n2")
    stage.restart("n2")
    assert stage.replica("n2").commit == 0
    stage.attach("n2", 1, 2)
    stage.crash("n1")
    stage.run(600)
    roles = [role.role for role in stage.effects_of("n2", Role)]
    assert roles == [BACKUP, PRIMARY]
    assert [type(e).__name__ for e in stage.effects["n2"]] == ["Role", "Deliver", "Role"]


def barriers_end_with_their_worker() -> None:
    """The next worker numbers its barriers from the beginning."""
    stage = formed()
    stage.hold("n2", "n1")
    stage.hold("n3", "n1")
    stage.barrier("n1", 5)
    stage.attach("n1")
    assert stage.grant("n1")
    stage.release("n2", "n1")
    stage.release("n3", "n1")
    stage.run(60)
    assert not stage.effects_of("n1", BarrierPassed)
    stage.barrier("n1", 1)
    stage.run(60)
    assert len(stage.effects_of("n1", BarrierPassed)) == 1


def one_node_waits_for_its_disk() -> None:
    """With one replica, an entry is committed when it is on its own disk."""
    stage = Stage(names=("n1",))
    stage.run(100)
    stage.attach("n1")
    stage.hold_disk("n1")
    stage.submit("n1", "a")
    stage.run(300)
    assert stage.replica("n1").commit == 0
    stage.write("n1")
    assert stage.replica("n1").commit == 1
    stage.hold_disk("n1")
    stage.submit("n1", "b")
    stage.crash("n1")
    stage.restart("n1")
    stage.run(100)
    assert stage.replica("n1").leads
    assert stage.replica("n1").view == 1
    assert stage.payloads("n1") == ["a"]


TRACES = [
    an_era_continues_from_the_surviving_log,
    an_era_is_not_announced_before_it_is_on_disk,
    acks_of_the_era_before_do_not_count,
    an_era_is_opened_once,
    an_era_that_was_begun_is_remembered,
    three_disks_that_are_not_trusted,
    an_absent_node_learns_its_generation,
    the_worker_of_a_void_log_loads_again,
    a_snapshot_newer_than_the_log_gets_no_grant,
    a_grant_waits_for_the_commit_of_the_snapshot,
    barriers_end_with_their_worker,
    one_node_waits_for_its_disk,
]
