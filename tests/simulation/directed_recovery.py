"""Directed traces of lost disks, and of messages sent before the loss (see `directed`)."""

from __future__ import annotations

from connserver.cluster.messages import Committed
from gossip.consensus.protocol import Status
from tests.simulation.directed import formed
from tests.simulation.stage import NAMES


def a_wiped_replica_does_not_vote() -> None:
    """Rule 8: n3 acknowledged what it has lost. Together with n2, which never had it, it is no majority."""
    stage = formed()
    stage.isolate("n2")
    stage.submit("n1", "a")
    stage.deliver()
    stage.crash("n1")
    stage.crash("n3")
    stage.wipe("n3")
    stage.heal()
    stage.restart("n3")
    stage.run(1_000)
    assert not stage.primary
    assert stage.replica("n3").status is Status.RECOVERING
    stage.restart("n1")
    stage.run(1_500)
    assert stage.replica("n3").status is Status.NORMAL
    stage.check_all_committed_is_there()


def an_old_disk_is_a_lost_one() -> None:
    """Rule 8: the machine that n3 had before comes back with its disk, after a new one has acknowledged an
    entry."""
    stage = formed()
    stage.crash("n3")
    old = stage.disks["n3"]
    stage.wipe("n3")
    stage.restart("n3")
    stage.run(1_000)
    assert stage.replica("n3").status is Status.NORMAL
    stage.isolate("n2")
    stage.submit("n1", "a")
    stage.deliver()
    stage.crash("n1")
    stage.crash("n3")
    stage.disks["n3"] = old
    stage.heal()
    stage.restart("n3")
    stage.run(1_000)
    assert not stage.primary, "n2 and n3 do not have the entry"
    stage.restart("n1")
    stage.run(1_500)
    assert stage.replica("n3").status is Status.NORMAL
    stage.check_all_committed_is_there()


def recovery_needs_both_peers() -> None:
    """Rule 8: one peer alone may be the one that lacks the entry."""
    stage = formed()
    stage.isolate("n2")
    stage.submit("n1", "a")
    stage.deliver()
    stage.crash("n3")
    stage.wipe("n3")
    stage.heal()
    stage.isolate("n1")
    stage.restart("n3")
    stage.run(600)
    assert stage.replica("n3").status in (Status.BLANK, Status.RECOVERING)


def recovery_needs_normal_peers() -> None:
    """Rule 8: n1 is NORMAL in an old view; n2 knows more but is changing views."""
    stage = formed("n1", "n2")
    stage.isolate("n1")
    stage.run(400)
    stage.submit("n2", "a")
    stage.run(30)
    assert stage.truth[1].payload == b"a"
    stage.crash("n3")
    stage.wipe("n3")
    stage.heal()
    stage.cut("n1", "n2")
    stage.cut("n2", "n1")
    stage.leave_for("n2", 4)
    stage.restart("n3")
    stage.run(400)
    assert stage.replica("n3").status is Status.RECOVERING


def _join_from_before_the_wipe(unrecorded: bool) -> None:
    """n3 promised n2 a view; that message is still in flight when n3 has recovered its disk."""
    stage = formed()
    if unrecorded:  # no peer has recorded the generation that promises
        stage.crash("n3")
        stage.isolate("n3")
        stage.restart("n3")
        stage.cuts.pop(("n3", "n2"))
    stage.hold("n3", "n2")
    stage.leave_for("n3", 1)
    stage.run(20)
    old = stage.held.pop(("n3", "n2"))
    assert any(type(m).__name__ == "JoinView" for bundle in old for m in bundle.own)
    stage.crash("n3")
    stage.wipe("n3")
    stage.heal()
    stage.restart("n3")
    stage.run(1_000)
    assert stage.replica("n3").status is Status.NORMAL
    assert stage.primary == "n1"
    stage.cut("n1", "n2")
    stage.submit("n1", "a")
    stage.deliver()
    assert stage.replica("n1").commit == 1
    for bundle in old:
        stage.arrive("n2", bundle)
    stage.deliver()
    assert not stage.replica("n2").leads, "n2 leads with a promise from before the wipe"
    stage.heal()
    stage.run(1_000)
    stage.check_all_committed_is_there()


def a_join_from_before_the_wipe_is_dropped() -> None:
    """Rule 8: the peers drop it because of its generation."""
    _join_from_before_the_wipe(unrecorded=False)


def a_join_of_an_unrecorded_generation_is_dropped() -> None:
    """Rule 8, for a generation that no peer has recorded, which recorded + 1 would therefore equal."""
    _join_from_before_the_wipe(unrecorded=True)


def both_peers_record_the_generation() -> None:
    """Rule 8: NORMAL only when both peers have the new generation on disk."""
    stage = formed()
    stage.crash("n3")
    stage.wipe("n3")
    stage.hold_disk("n2")
    stage.restart("n3")
    stage.run(500)
    assert stage.replica("n3").status is Status.RECOVERING
    stage.write("n2")
    stage.run(500)
    assert stage.replica("n3").status is Status.NORMAL


def answers_to_earlier_requests_do_not_count() -> None:
    """Rule 8: an answer counts only for its nonce, and if its sender had recorded the new generation."""
    stage = formed()
    stage.crash("n3")
    stage.wipe("n3")
    stage.restart("n3")
    stage.hold("n2", "n3")
    stage.run(20)
    stage.cut("n3", "n2")
    first = stage.held.pop(("n2", "n3"))
    stage.run(200)
    for bundle in first:
        stage.arrive("n3", bundle)
    stage.run(400)
    known = stage.sets["n2"].recorded("n3") == stage.sets["n3"].generation
    assert known or stage.replica("n3").status in (Status.BLANK, Status.RECOVERING)


def an_empty_disk_is_not_a_first_start() -> None:
    """Rule 9: the first primary comes back with an empty disk and finds a backup without entries."""
    stage = formed()
    stage.isolate("n3")
    stage.submit("n1", "a")
    stage.deliver()
    stage.crash("n1")
    stage.crash("n2")
    stage.wipe("n1")
    stage.heal()
    stage.restart("n1")
    stage.run(1_000)
    assert not stage.primary


def logs_at_rest_survive_a_power_failure_of_all() -> None:
    """Logs that were marked complete are trusted, so no operator is needed."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(600)
    for name in NAMES:
        stage.crash(name)
    for name in NAMES:
        stage.restart(name)
    stage.run(1_000)
    assert stage.primary
    for name in NAMES:
        assert (stage.payloads(name), stage.problem(name)) == (["a"], "")


def equal_logs_can_lack_an_acknowledged_entry() -> None:
    """Why a log that was not at rest is not trusted, even if all three agree: they have lost the same end."""
    stage = formed()
    stage.submit("n1", "a")
    stage.run(60)
    synced = dict(stage.disks)
    stage.submit("n1", "b")
    stage.run(60)
    assert stage.effects_of("n1", Committed)[-1].op == 2, "b was acknowledged"
    for name in NAMES:
        stage.crash(name)
    stage.disks = synced
    for name in NAMES:
        stage.restart(name)
    assert {(stage.replica(name).log_view, stage.replica(name).log.head) for name in NAMES} == {(0, 1)}


TRACES = [
    a_wiped_replica_does_not_vote,
    an_old_disk_is_a_lost_one,
    recovery_needs_both_peers,
    recovery_needs_normal_peers,
    a_join_from_before_the_wipe_is_dropped,
    a_join_of_an_unrecorded_generation_is_dropped,
    both_peers_record_the_generation,
    answers_to_earlier_requests_do_not_count,
    an_empty_disk_is_not_a_first_start,
    logs_at_rest_survive_a_power_failure_of_all,
    equal_logs_can_lack_an_acknowledged_entry,
]
