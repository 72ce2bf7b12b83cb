"""Views that end soon raise the suspicion timeout; a single crash does not."""

from __future__ import annotations

from gossip.consensus.suspicion_backoff import FACTOR, STABLE_VIEW_S, SuspicionBackoff


def test_a_second_crash_right_after_the_first_is_noticed_as_soon() -> None:
    backoff = SuspicionBackoff()
    backoff.view_begins(0.0)
    assert backoff.factor(1000.0) == 1
    for now in (1000.0, 1001.0):
        backoff.view_ends(now)
        backoff.view_begins(now)
        assert backoff.factor(now) == 1


def test_short_views_in_a_row_raise_the_timeout() -> None:
    backoff, found = SuspicionBackoff(), []
    for second in range(8):
        backoff.view_begins(second)
        found.append(backoff.factor(second))
        backoff.view_ends(second + 0.5)
    assert found[:5] == [1, 1, 2, 4, 8] and set(found[4:]) == {FACTOR.longest}


def test_a_long_view_resets_the_timeout() -> None:
    backoff = SuspicionBackoff()
    for second in range(8):
        backoff.view_begins(second)
        backoff.view_ends(second + 0.5)
    backoff.view_begins(8.0)
    assert backoff.factor(8.0 + STABLE_VIEW_S - 0.1) > 1
    assert backoff.factor(8.0 + STABLE_VIEW_S) == 1
    backoff.view_ends(8.0 + STABLE_VIEW_S)
    backoff.view_begins(8.0 + STABLE_VIEW_S)
    assert backoff.factor(8.0 + STABLE_VIEW_S) == 1
