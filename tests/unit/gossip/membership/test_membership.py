"""Failure detection: suspicion, dead nodes, reports of other nodes, refutation, and a late loop."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import Heartbeat, Sighting
from connserver.limits import INCARNATION_LIMIT
from connserver.protocol.records import replace
from gossip.membership.membership import (
    Membership,
    MembershipTiming,
    NodeChanged,
    NodeState,
    Outcome,
    RaiseIncarnation,
)

TIMING = MembershipTiming(heartbeat_s=0.1, suspect_s=0.6, dead_s=1.5)


class Story:
    """The membership of n1 with the peers n2 and n3."""

    def __init__(self) -> None:
        self.now = 0.0
        self.machine = Membership("n1", ("n2", "n3"), 5, TIMING, self.now)
        self.number = {"n2": 0, "n3": 0}

    def beat(
        self, sender: str, *sightings: Sighting, incarnation: int = 1, leaving: bool = False
    ) -> list[Outcome]:
        """The next heartbeat of a node arrives."""
        self.number[sender] += 1
        number, rows = self.number[sender], list(sightings)
        heartbeat = Heartbeat("demo", sender, incarnation, number, leaving, "", "", rows, [])
        outcomes = self.machine.receive(sender, heartbeat, self.now)
        self.machine.check_invariants()
        return outcomes

    def wait(self, seconds: float, *sending: str) -> list[Outcome]:
        """Time passes, while some nodes send heartbeats."""
        outcomes: list[Outcome] = []
        for _ in range(round(seconds / TIMING.heartbeat_s)):
            self.now += TIMING.heartbeat_s
            for sender in sending:
                outcomes += self.beat(sender)
            outcomes += self.machine.tick(self.now)
            self.machine.check_invariants()
        return outcomes


@pytest.fixture
def story() -> Story:
    """Both peers have sent a heartbeat."""
    story = Story()
    story.beat("n2")
    story.beat("n3")
    return story


def sighting(
    node: str, incarnation: int, number: int, state: str = "alive", declared_dead: bool = False
) -> Sighting:
    return Sighting(node, incarnation, number, state, declared_dead)


def test_the_first_heartbeat_makes_a_node_alive() -> None:
    story = Story()
    assert story.machine.state("n2") is NodeState.SUSPECT
    assert story.beat("n2", incarnation=3) == [NodeChanged("n2", NodeState.ALIVE, 3, "heartbeat")]
    assert story.machine.incarnation_of("n2") == 3


def test_a_node_without_a_heartbeat_is_declared_dead() -> None:
    outcomes = Story().wait(1.5)
    assert outcomes == [
        NodeChanged("n2", NodeState.DEAD, 0, "no heartbeat since this node started"),
        NodeChanged("n3", NodeState.DEAD, 0, "no heartbeat since this node started"),
    ]


def test_a_silent_node_is_suspected_and_then_declared_dead(story: Story) -> None:
    assert story.wait(0.5, "n3") == []
    assert story.wait(0.1, "n3") == [
        NodeChanged("n2", NodeState.SUSPECT, 1, "no node has received a heartbeat for 0.6 s")
    ]
    assert story.wait(0.8, "n3") == []
    assert story.wait(0.1, "n3") == [
        NodeChanged("n2", NodeState.DEAD, 1, "no node has received a heartbeat for 1.5 s")
    ]


def test_a_heartbeat_ends_a_suspicion(story: Story) -> None:
    story.wait(0.7, "n3")
    assert story.beat("n2") == [NodeChanged("n2", NodeState.ALIVE, 1, "heartbeat")]
    assert story.wait(0.5, "n3") == []


def test_a_dead_node_stays_dead_in_its_incarnation(story: Story) -> None:
    story.wait(1.6, "n3")
    assert story.beat("n2") == []
    assert story.machine.state("n2") is NodeState.DEAD
    assert story.beat("n2", incarnation=2) == [NodeChanged("n2", NodeState.ALIVE, 2, "heartbeat")]


def test_a_heartbeat_of_an_earlier_incarnation_changes_nothing(story: Story) -> None:
    story.beat("n2", incarnation=4)
    assert story.beat("n2", sighting("n3", 9, 9), incarnation=3) == []
    assert story.machine.incarnation_of("n2") == 4
    assert story.machine.incarnation_of("n3") == 1


def test_a_node_that_leaves_is_stopped_at_once(story: Story) -> None:
    assert story.beat("n2", leaving=True) == [NodeChanged("n2", NodeState.STOPPED, 1, "heartbeat")]
    assert story.wait(3.0, "n3") == []


def test_a_reported_suspicion_is_taken_over(story: Story) -> None:
    assert story.beat("n3", sighting("n2", 1, 1, "suspect")) == [
        NodeChanged("n2", NodeState.SUSPECT, 1, "reported by n3")
    ]


def test_a_report_about_an_older_heartbeat_changes_nothing(story: Story) -> None:
    story.beat("n2")
    assert story.beat("n3", sighting("n2", 1, 1, "suspect")) == []
    assert story.beat("n3", sighting("n2", 1, 1, "dead")) == []
    assert story.machine.state("n2") is NodeState.ALIVE


def test_a_reported_death_is_taken_over(story: Story) -> None:
    assert story.beat("n3", sighting("n2", 1, 1, "dead")) == [
        NodeChanged("n2", NodeState.DEAD, 1, "reported by n3")
    ]


def test_a_heartbeat_that_another_node_received_counts(story: Story) -> None:
    for number in range(2, 30):
        story.beat("n3", sighting("n2", 1, number))
        assert story.wait(0.1) == []
    assert story.machine.state("n2") is NodeState.ALIVE


def test_a_reported_newer_incarnation_is_taken_over(story: Story) -> None:
    story.wait(1.6, "n3")
    assert story.beat("n3", sighting("n2", 2, 1)) == [NodeChanged("n2", NodeState.ALIVE, 2, "reported by n3")]


def test_that_a_node_was_declared_dead_is_passed_on(story: Story) -> None:
    story.beat("n2")
    story.beat("n3", sighting("n2", 1, 1, "dead"))
    (row,) = [each for each in story.machine.sightings(story.machine.peers) if each.node == "n2"]
    assert (row.state, row.declared_dead) == ("alive", True)
    story.beat("n2", incarnation=2)
    (row,) = [each for each in story.machine.sightings(story.machine.peers) if each.node == "n2"]
    assert (row.incarnation, row.declared_dead) == (2, False)


@pytest.mark.parametrize("state", ["dead", "stopped"])
def test_a_node_that_was_declared_dead_raises_its_incarnation(story: Story, state: str) -> None:
    story.machine.next_number()
    assert story.beat("n2", sighting("n1", 5, 1, state)) == [RaiseIncarnation(6, overtaken=False)]
    story.machine.raised(6)
    assert story.beat("n3", sighting("n1", 5, 1, state)) == []
    assert story.machine.next_number() == 1


def test_a_node_that_another_one_declared_dead_raises_its_incarnation(story: Story) -> None:
    story.machine.next_number()
    assert story.beat("n2", sighting("n1", 5, 1, "alive", declared_dead=True)) == [
        RaiseIncarnation(6, overtaken=False)
    ]


def test_a_suspected_node_keeps_its_incarnation(story: Story) -> None:
    story.machine.next_number()
    assert story.beat("n2", sighting("n1", 5, 1, "suspect")) == []


def test_a_higher_incarnation_of_an_earlier_process_is_raised_once_it_is_silent(story: Story) -> None:
    earlier = replace(sighting("n1", 9, 3), process="earlier")
    assert story.beat("n2", earlier) == []
    story.wait(0.5, "n2", "n3")
    assert story.beat("n3", replace(earlier, number=4)) == []
    story.wait(0.5, "n2", "n3")
    assert story.beat("n2", earlier) == []
    story.wait(0.2, "n2", "n3")
    assert story.beat("n2", earlier) == [RaiseIncarnation(10, overtaken=True)]
    assert story.beat("n2", replace(earlier, incarnation=INCARNATION_LIMIT - 1, state="dead")) == []


def test_the_incarnation_of_a_live_process_is_not_raised(story: Story) -> None:
    for number in range(30):
        assert story.beat("n2", replace(sighting("n1", 9, 3 + number), process="other")) == []
        assert story.machine.duplicates.has_name(story.now) == (number >= 6)
        story.wait(0.1, "n3")
    story.wait(1.5, "n2", "n3")
    assert not story.machine.duplicates.has_name(story.now)


def test_a_late_report_of_an_earlier_process_does_not_prove_that_it_lives(story: Story) -> None:
    earlier = replace(sighting("n1", 9, 3), process="earlier")
    story.beat("n2", earlier)
    story.wait(0.8, "n2")
    story.beat("n3", replace(earlier, number=4))
    assert not story.machine.duplicates.has_name(story.now)


def test_an_incarnation_belongs_to_one_process(story: Story) -> None:
    """Of two that start at the same moment, the one that was heard first is the node."""
    story.beat("n2", incarnation=2)
    second = Heartbeat("demo", "n2", 2, 900, False, "", "", [], [], process="second")
    assert story.machine.receive("n2", second, story.now) == []
    story.beat("n3", replace(sighting("n2", 2, 900, "dead"), process="second"))
    assert story.machine.peers["n2"].number == 2 and story.machine.state("n2") is NodeState.ALIVE
    assert story.machine.receive("n2", replace(second, incarnation=3), story.now) != []
    assert story.machine.peers["n2"].process == "second"


def test_the_delay_of_a_late_loop_does_not_count_as_silence(story: Story) -> None:
    story.now += 5.0
    assert story.machine.tick(story.now) == []
    assert story.machine.late_s == pytest.approx(4.9)
    assert story.wait(0.4) == []
    assert [outcome.state for outcome in story.wait(0.3) if isinstance(outcome, NodeChanged)] == [
        NodeState.SUSPECT
    ] * 2


def test_a_punctual_loop_is_not_late(story: Story) -> None:
    story.wait(0.1)
    assert story.machine.late_s == 0.0


def test_unknown_nodes_are_not_reported() -> None:
    story = Story()
    story.beat("n3")
    assert [row.node for row in story.machine.sightings(story.machine.peers)] == ["n3"]


def test_a_newer_heartbeat_of_a_suspected_node_does_not_end_the_silence(story: Story) -> None:
    story.wait(0.4, "n3")
    assert story.beat("n3", sighting("n2", 1, 2, "suspect")) == [
        NodeChanged("n2", NodeState.SUSPECT, 1, "reported by n3")
    ]
    assert story.wait(1.0, "n3") == []
    assert story.wait(0.1, "n3") == [
        NodeChanged("n2", NodeState.DEAD, 1, "no node has received a heartbeat for 1.5 s")
    ]


def test_a_node_whose_heartbeats_wait_behind_a_long_message_is_alive(story: Story) -> None:
    for _ in range(30):
        story.machine.on_partial_message("n2", story.now)
        assert story.wait(TIMING.heartbeat_s, "n3") == []
    assert story.machine.receives_from(story.now) == ["n2", "n3"]
    story.wait(TIMING.dead_s, "n3")
    assert story.machine.state("n2") is NodeState.DEAD
