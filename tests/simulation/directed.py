"""Directed traces, each of which steers the cluster into the situation that exposes one known bug.

Random seeds rarely reach these situations. Each function drives a `Stage`; with the bug injected, one of its
assertions or an invariant of the core must fail. They are also the regression tests of the safety rules in
`gossip.consensus`.
"""

from __future__ import annotations

from connserver.cluster.messages import PRIMARY, BarrierPassed, Refused, Role
from gossip.consensus.protocol import Status
from gossip.consensus.records import Append, Install
from tests.simulation.cloning import built_once
from tests.simulation.stage import Stage, before


@built_once
def formed(*working: str) -> Stage:
    """Return a group in view 0 with primary n1, and with workers on the named nodes."""
    stage = Stage()
    stage.form()
    for name in working or ("n1",):
        stage.attach(name)
    stage.run(50)
    assert stage.grant("n1"), stage.replica("n1").describe()
    return stage


# --- promises and writes ---


def acks_wait_for_the_disk() -> None:
    """Rule 2: an entry that only the primary has on disk is not committed."""
    stage = formed()
    stage.hold_disk("n2")
    stage.hold_disk("n3")
    stage.submit("n1", "a")
    stage.run(30)
    assert stage.replica("n1").commit == 0
    stage.write("n2")
    stage.deliver()
    assert stage.replica("n1").commit == 1


def the_primary_waits_for_its_own_disk() -> None:
    """Rule 1: one backup and a primary that has not written the entry are no majority."""
    stage = formed()
    stage.isolate("n3")
    stage.hold_disk("n1")
    stage.submit("n1", "a")
    stage.run(30)
    assert stage.replica("n1").commit == 0


def joins_wait_for_the_promise() -> None:
    """Rule 2: JoinView is not sent before the promise is on disk."""
    stage = formed()
    stage.isolate("n1")
    stage.hold_disk("n3")
    stage.run(300)
    assert stage.replica("n2").status is Status.VIEW_CHANGE, "formed a view with a join that was not written"
    stage.crash("n3")
    stage.restart("n3")
    stage.run(400)
    assert stage.primary


def a_view_begins_on_disk() -> None:
    """Rule 2: View is not sent before the new primary has the log on disk."""
    stage = formed()
    stage.isolate("n1")
    stage.hold("n3", "n2")
    stage.leave_for("n2", 1)
    stage.leave_for("n3", 1)
    stage.hold_disk("n2")
    stage.release("n3", "n2")
    stage.run(60)
    assert stage.replica("n3").log_view == 0, "n3 installed a log that its primary may forget"
    stage.write("n2")
    stage.run(60)
    assert stage.primary == "n2"
    assert stage.replica("n3").log_view == 1


def promises_survive_restarts() -> None:
    """Rule 2: a replica never goes back to a lower view."""
    stage = formed()
    stage.leave_for("n3", 4)
    stage.isolate("n3")
    stage.crash("n3")
    stage.restart("n3")
    assert stage.replica("n3").view == 4


def an_unfinished_install_is_ignored() -> None:
    """Rule 3: a torn install leaves the old log and its log_view."""
    stage = formed()
    stage.isolate("n3")
    stage.submit("n1", "a", "b")
    stage.run(30)
    assert stage.replica("n1").commit == 2
    stage.crash("n1")
    stage.heal()
    stage.hold("n2", "n3")
    stage.leave_for("n2", 1)
    stage.leave_for("n3", 1)
    stage.run(60)
    assert stage.primary == "n2"
    stage.hold_disk("n3")
    stage.release("n2", "n3")
    assert stage.replica("n3").log.head == 2, "the log of view 1 is being written"
    stage.crash("n3", _last_of_install(stage))
    stage.crash("n2")
    stage.restart("n3")
    stage.restart("n1")
    stage.run(1_000)
    assert stage.primary
    stage.check_all_committed_is_there()


def _last_of_install(stage: Stage) -> type:
    """The kind of the last record that n3 is writing: Install, unless a bug appends one by one."""
    return Append if any(before(data, Append)[1] for _, data in stage.unwritten["n3"]) else Install


def the_old_tail_stays_until_replaced() -> None:
    """Rule 3: n3 has the only other copy while it waits for the log of a view."""
    stage = formed()
    stage.isolate("n2")
    stage.submit("n1", "a", "b")
    stage.deliver()
    assert stage.replica("n1").commit == 2
    stage.crash("n3")
    stage.restart("n3")  # its commit is 0 again
    stage.heal()
    stage.cut("n1", "n2")
    stage.leave_for("n2", 3)
    stage.hold("n3", "n1")
    stage.leave_for("n1", 3)
    stage.deliver()
    stage.hold_disk("n1")
    stage.release("n3", "n1")
    stage.write("n1")
    stage.deliver()
    stage.hold("n1", "n3")
    stage.run(20)
    stage.crash("n1")
    stage.heal()
    stage.held.clear()
    stage.run(1_000)
    assert stage.primary
    assert stage.payloads(stage.primary) == ["a", "b"]


def a_late_install_begins_no_view() -> None:
    """Rule 3: an install that reaches the disk after its view is over makes no replica NORMAL."""
    stage = formed()
    stage.isolate("n1")
    stage.hold("n2", "n3")
    stage.leave_for("n2", 1)
    stage.leave_for("n3", 1)
    stage.run(30)
    stage.hold_disk("n3")
    stage.release("n2", "n3")
    stage.leave_for("n3", 5)
    upto, data = stage.unwritten["n3"].pop(0)
    stage.disks["n3"] += data
    stage.sets["n3"].written(upto, stage.now)
    assert stage.replica("n3").status is Status.VIEW_CHANGE


def damage_is_not_taken_for_absence() -> None:
    """Rule 10: n2 lost an entry that it acknowledged, so it must not vote as if it never had the entry."""
    stage = formed()
    stage.isolate("n3")
    stage.submit("n1", "aaaa")
    stage.submit("n1", "bbbb")
    stage.deliver()
    assert stage.replica("n1").commit == 2
    stage.crash("n1")
    stage.crash("n2")
    disk = stage.disks["n2"]
    stage.disks["n2"] = disk.replace(b"bbbb", b"bbxb")
    assert stage.disks["n2"] != disk
    stage.heal()
    stage.restart("n2")
    stage.run(800)
    assert not stage.primary
    assert stage.replica("n2").status is Status.RECOVERING
    stage.restart("n1")
    stage.run(1_500)
    assert stage.replica("n2").status is Status.NORMAL
    stage.check_all_committed_is_there()


# --- the log ---


def gaps_are_fetched() -> None:
    """An entry that was lost on the way is requested again."""
    stage = formed()
    stage.cut("n1", "n3")
    stage.submit("n1", "a")
    stage.deliver()
    stage.heal()
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.payloads("n3") == ["a", "b"]


def divergent_tails_are_replaced() -> None:
    """What an isolated primary wrote alone is replaced when it comes back."""
    stage = formed("n1", "n2")
    stage.submit("n1", "a")
    stage.deliver()
    stage.isolate("n1")
    stage.submit("n1", "x", "y")
    stage.run(400)
    stage.submit("n2", "b", "c", "d")
    stage.run(30)
    stage.heal()
    stage.run(400)
    assert stage.payloads("n1") == ["a", "b", "c", "d"]
    assert stage.sets["n1"].counters["tails_replaced"] == 1


def only_the_archived_is_truncated() -> None:
    """Rule 11, and the base jump of a replica that was away."""
    stage = formed()
    stage.isolate("n3")
    for number in range(20):
        stage.submit("n1", f"p{number}")
    stage.run(60)
    assert stage.replica("n1").log.base == 0
    stage.sets["n1"].archived(0, 18, stage.now)  # type: ignore[arg-type]
    stage.run(60)
    assert stage.replica("n1").log.base == 14
    assert stage.replica("n2").log.base == 14
    stage.heal()
    stage.run(300)
    assert stage.replica("n3").log.base == 14
    assert stage.payloads("n3") == [f"p{number}" for number in range(14, 20)]


# --- workers and reads ---


def nothing_runs_before_inherited_entries_commit() -> None:
    """Rule 4: no grant before every inherited entry has committed in this view."""
    stage = formed("n1", "n2")
    stage.cut("n1", "n3")
    stage.cut("n2", "n1")
    stage.submit("n1", "a")
    stage.deliver()
    stage.crash("n1")
    stage.run(200)
    stage.hold_disk("n3")
    stage.hold("n3", "n2")
    stage.run(60)
    stage.release("n3", "n2")
    stage.run(100)
    if stage.replica("n2").leads and stage.replica("n2").commit < 1:
        assert not stage.grant("n2")
    stage.write("n3")
    stage.run(400)
    granted = [role for role in stage.effects_of("n2", Role) if role.role == PRIMARY]
    assert len(granted) == 1


def old_grants_are_refused() -> None:
    """Rule 5: the previous worker cannot submit entries."""
    stage = formed()
    old = stage.grant("n1")
    stage.attach("n1")
    stage.run(20)
    assert stage.grant("n1") not in (0, old)
    stage.submit("n1", "a", grant=old)
    stage.run(20)
    assert stage.payloads("n1") == []
    assert len(stage.effects_of("n1", Refused)) == 1


def gaps_are_refused() -> None:
    """Rule 5: submitted entries follow the head; known ones are skipped."""
    stage = formed()
    stage.submit("n1", "b", first_op=2)
    assert stage.payloads("n1") == []
    stage.submit("n1", "a", first_op=1)
    stage.submit("n1", "a", "b", first_op=1)
    assert stage.payloads("n1") == ["a", "b"]


def reads_need_a_living_majority() -> None:
    """Rule 6: an isolated primary passes no barrier."""
    stage = formed()
    stage.barrier("n1", 1)
    stage.deliver()
    assert len(stage.effects_of("n1", BarrierPassed)) == 1
    stage.isolate("n1")
    stage.barrier("n1", 2)
    stage.run(100)
    assert len(stage.effects_of("n1", BarrierPassed)) == 1


def barriers_of_an_earlier_generation_do_not_count() -> None:
    """Rule 6: an acknowledgement that was in flight while the primary restarted does not count."""
    stage = formed()
    for token in range(1, 6):
        stage.barrier("n1", token)
        stage.deliver()
    stage.hold("n2", "n1")
    stage.run(40)
    old = stage.held.pop(("n2", "n1"))
    stage.crash("n1")
    stage.restart("n1")
    stage.effects.clear()
    stage.isolate("n1")
    stage.attach("n1")
    stage.run(20)
    if stage.grant("n1"):
        stage.barrier("n1", 9)
    for bundle in old:
        stage.arrive("n1", bundle)
    assert not stage.effects_of("n1", BarrierPassed)


TRACES = [
    acks_wait_for_the_disk,
    the_primary_waits_for_its_own_disk,
    joins_wait_for_the_promise,
    a_view_begins_on_disk,
    promises_survive_restarts,
    an_unfinished_install_is_ignored,
    the_old_tail_stays_until_replaced,
    a_late_install_begins_no_view,
    damage_is_not_taken_for_absence,
    gaps_are_fetched,
    divergent_tails_are_replaced,
    only_the_archived_is_truncated,
    nothing_runs_before_inherited_entries_commit,
    old_grants_are_refused,
    gaps_are_refused,
    reads_need_a_living_majority,
    barriers_of_an_earlier_generation_do_not_count,
]
