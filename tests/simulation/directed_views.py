"""Directed traces of leaving one view and beginning the next (see `directed`)."""

from __future__ import annotations

from gossip.consensus.protocol import Status
from tests.simulation.directed import formed


def a_later_view_beats_a_longer_log() -> None:
    """Of two logs the one with the greater log_view wins."""
    stage = formed("n1", "n2")
    stage.isolate("n1")
    stage.submit("n1", "x", "y", "z")
    stage.run(400)
    assert stage.primary == "n2"
    stage.submit("n2", "a")
    stage.run(30)
    assert stage.truth[1].payload == b"a"
    stage.crash("n3")
    stage.heal()
    stage.leave_for("n2", 3)
    stage.run(800)
    assert stage.primary
    assert stage.payloads(stage.primary) == ["a"]
    assert stage.payloads("n1") == ["a"]


def a_restarted_primary_leaves_its_view() -> None:
    """Rule 2: it may have published an entry that its disk never had, and must not use its op again."""
    stage = formed()
    stage.hold_disk("n1")
    stage.submit("n1", "a")
    stage.deliver()
    assert stage.replica("n1").commit == 1
    stage.crash("n1")
    stage.restart("n1")
    stage.attach("n1")
    stage.run(10)
    if stage.grant("n1"):
        stage.submit("n1", "b")
    stage.run(800)
    assert stage.payloads(stage.primary) == ["a"]


def a_join_is_not_an_acknowledgement() -> None:
    """Rule 1: inherited entries commit only through acknowledgements in this view."""
    stage = formed("n1", "n2")
    stage.isolate("n1")
    stage.submit("n1", "x", "y")
    stage.run(400)
    stage.cut("n2", "n3")
    stage.submit("n2", "a", "b")
    stage.run(10)
    assert stage.replica("n2").commit == 0
    stage.crash("n3")
    stage.heal()
    stage.cut("n2", "n1")  # n1 can send JoinView to n2 but receives nothing
    stage.leave_for("n1", 4)
    stage.run(60)
    assert stage.replica("n2").view == 4
    assert stage.replica("n2").commit == 0, "committed what only n2 holds"


def votes_expire() -> None:
    """Rule 7: two short interruptions far apart do not end a view."""
    stage = formed()
    stage.cut("n1", "n3")
    stage.run(170)
    stage.heal()
    stage.run(2_000)
    stage.cut("n1", "n2")
    stage.run(170)
    stage.heal()
    stage.run(500)
    assert [stage.replica(name).view for name in ("n1", "n2", "n3")] == [0, 0, 0]


def a_replica_alone_in_a_higher_view_is_joined() -> None:
    """A replica that left its view alone cannot come back, so the others follow it."""
    stage = formed()
    stage.leave_for("n2", 4)
    stage.run(1_500)
    views = {stage.replica(name).view for name in ("n1", "n2", "n3")}
    assert len(views) == 1
    assert all(stage.replica(name).status is Status.NORMAL for name in ("n1", "n2", "n3"))


def one_vote_does_not_end_a_view() -> None:
    """One link is down, the third replica sees both: the view goes on, and n3 gets the log from n2."""
    stage = formed()
    stage.cut("n1", "n3")
    stage.cut("n3", "n1")
    stage.submit("n1", "a")
    stage.run(1_000)
    assert [stage.replica(name).view for name in ("n1", "n2", "n3")] == [0, 0, 0]
    assert stage.payloads("n3") == ["a"]
    assert stage.replica("n3").commit == 1


def a_view_is_learnt_from_the_third_replica() -> None:
    """n1 joins the view of n2 but receives nothing from it: n3 sends it View, and then the entries."""
    stage = formed()
    stage.attach("n2")
    stage.cut("n2", "n1")
    stage.leave_for("n1", 1)
    stage.run(600)
    assert stage.primary == "n2"
    assert stage.replica("n1").status is Status.NORMAL
    stage.submit("n2", "a")
    stage.run(300)
    assert stage.payloads("n1") == ["a"]
    assert [stage.replica(name).view for name in ("n1", "n2", "n3")] == [1, 1, 1]


def a_blocked_process_does_not_suspect_its_peers() -> None:
    """Rule 7: after a pause of its own a node waits before it suspects others."""
    stage = formed()
    stage.hold("n1", "n3")
    stage.hold("n2", "n3")
    stage.frozen = ["n3"]
    stage.run(400)
    stage.frozen = []
    stage.lines.clear()
    stage.run(20)
    stage.release("n1", "n3")
    stage.run(200)
    assert not any("ExitView" in line for line in stage.lines)


def messages_of_old_views_are_ignored() -> None:
    """A delayed JoinView of an earlier view has no effect."""
    stage = formed("n1", "n2")
    stage.hold("n3", "n2")
    stage.leave_for("n3", 1)  # its join with an empty log is in flight to n2
    old = stage.held.pop(("n3", "n2"))
    stage.run(1_000)
    name = stage.primary
    stage.attach(name)
    stage.run(30)
    stage.isolate("n2")
    stage.submit(name, "a")
    stage.run(30)
    stage.leave_for("n2", stage.replica("n2").next_view_of("n2"))
    for bundle in old:
        stage.arrive("n2", bundle)
    stage.run(60)
    assert not stage.replica("n2").leads


TRACES = [
    a_later_view_beats_a_longer_log,
    a_restarted_primary_leaves_its_view,
    a_join_is_not_an_acknowledgement,
    votes_expire,
    a_replica_alone_in_a_higher_view_is_joined,
    one_vote_does_not_end_a_view,
    a_view_is_learnt_from_the_third_replica,
    a_blocked_process_does_not_suspect_its_peers,
    messages_of_old_views_are_ignored,
]
