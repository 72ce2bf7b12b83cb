"""When a gateway refuses clients, and when it accepts them again."""

from __future__ import annotations

from gateway.service import LEAVE_DELAY_S, RETURN_S, SILENT_S, START_S, Service, ServiceState

AWAY, SERVING, STARTING = ServiceState.AWAY, ServiceState.SERVING, ServiceState.STARTING
CUT = "node n3 is cut off"


class Story:
    """A gateway that reports once a second. `advice`: what its gossip process answers, None for nothing."""

    def __init__(self, *, has_peers: bool = True) -> None:
        self.now = 100.0
        self.service = Service(has_peers, self.now)

    def lasts(
        self, seconds: float, *missing: int, advice: str | None = "", at_once: bool = False
    ) -> ServiceState:
        end = self.now + seconds
        while self.now < end:
            self.now = min(end, self.now + 1.0)
            self.service.update(missing, self.now)
            if advice is not None:
                self.service.advised(advice, self.now, at_once=at_once)
                self.service.update(missing, self.now)
        return self.service.state


def test_it_starts_when_all_groups_are_reached() -> None:
    story = Story()
    assert story.lasts(3, 1) is STARTING and "[1]" in story.service.problem
    assert story.lasts(1) is SERVING and not story.service.problem


def test_it_starts_without_a_group_that_is_served_nowhere() -> None:
    story = Story()
    assert story.lasts(START_S - 2, 1) is STARTING
    assert story.lasts(3, 1) is SERVING, "clients of the other groups would wait for ever"


def test_it_leaves_at_once_if_the_reason_has_lasted_long_enough() -> None:
    story = Story()
    story.lasts(1)
    assert story.lasts(1, advice=CUT, at_once=True) is AWAY
    assert story.lasts(RETURN_S.first + 1) is SERVING


def test_it_leaves_when_a_reason_lasts_longer_than_a_failover() -> None:
    story = Story()
    story.lasts(1)
    assert story.lasts(LEAVE_DELAY_S - 1, 0, advice=CUT) is SERVING
    assert story.lasts(1) is SERVING and story.lasts(LEAVE_DELAY_S - 1, 0, advice=CUT) is SERVING
    assert story.lasts(2, 0, advice=CUT) is AWAY and story.service.problem == CUT
    assert story.lasts(600, 0, advice="another reason") is AWAY and story.service.problem == "another reason"
    assert story.lasts(RETURN_S.first + 1) is SERVING and not story.service.problem


def test_a_node_that_is_refused_never_serves() -> None:
    story = Story()
    assert story.lasts(LEAVE_DELAY_S + 2, advice="refused") is AWAY, "although it reaches all workers"


def test_a_group_that_no_gateway_reaches_is_no_reason_to_leave() -> None:
    story = Story()
    story.lasts(1)
    assert story.lasts(600, 0, 1) is SERVING


def test_each_departure_makes_the_next_return_later() -> None:
    """A link that breaks again and again must not make clients move each time."""
    story = Story()
    waits = []
    for _ in range(8):
        story.lasts(LEAVE_DELAY_S + 2, 0, advice=CUT)
        left = story.now
        while story.lasts(1) is AWAY:
            pass
        waits.append(round(story.now - left))
    assert waits == sorted(waits) and waits[3] > 2 * waits[1] and waits[-1] <= RETURN_S.longest + 2
    story.lasts(1000)
    story.lasts(LEAVE_DELAY_S + 2, 0, advice=CUT)
    assert story.lasts(RETURN_S.first + 1) is SERVING, "it has served for long since"


def test_a_gossip_process_that_restarts_is_no_reason_while_all_groups_are_reached() -> None:
    story = Story()
    story.lasts(1)
    assert story.lasts(600, advice=None) is SERVING
    assert story.lasts(LEAVE_DELAY_S + SILENT_S + 2, 0, advice=None) is AWAY, "others may reach them"


def test_the_gateways_of_a_single_node_keep_their_clients() -> None:
    story = Story(has_peers=False)
    story.lasts(1)
    assert story.lasts(600, 0, 1, advice=None) is SERVING


def test_time_in_which_the_gateway_was_blocked_does_not_count() -> None:
    story = Story()
    story.lasts(1)
    story.lasts(2, 0, advice=CUT)
    story.now += 60
    assert story.lasts(1, 0, advice=CUT) is SERVING
    story.lasts(1)
    story.now += 60
    assert story.lasts(2, 0, advice=None) is SERVING, "its gossip process was not silent"
