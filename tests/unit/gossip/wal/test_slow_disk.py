"""The alert for a slow disk."""

import pytest

from gossip.wal.slow_disk import WINDOW_S, SlowDisk


def states(delayed_share, cpu_wait_share=0.0):
    """Whether the disk is slow, every two seconds, if it recovers after two minutes."""
    disk = SlowDisk(0.0)
    for now in range(2, 240, 2):
        disk.check(delayed_share * min(now, 120), cpu_wait_share * now, now)
        yield now, disk.is_slow


def test_a_slow_disk_is_reported_once_and_until_it_has_recovered():
    slow = [now for now, is_slow in states(0.25) if is_slow]
    assert slow == list(range(20, slow[-1] + 1, 2)) and 120 < slow[-1] <= 120 + WINDOW_S


@pytest.mark.parametrize(("delayed_share", "cpu_wait_share"), [(0.05, 0.0), (0.5, 0.5)])
def test_rare_delays_and_a_starved_process_are_no_slow_disk(delayed_share, cpu_wait_share):
    assert not any(is_slow for _, is_slow in states(delayed_share, cpu_wait_share))
