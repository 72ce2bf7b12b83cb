"""The lease in the page that a worker shares with its gossip process."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.cluster import activity_page as running
from connserver.cluster.activity_page import ActivityReader, ActivityWriter, activity_page_path, revoke_leases
from connserver.system import boot_clock_ns

GRANT = 5 << 34 | 4


@pytest.fixture
def notes(tmp_path: Path) -> tuple[ActivityWriter, ActivityReader]:
    path = activity_page_path(tmp_path, 3)
    return ActivityWriter(path), ActivityReader(path)


def later() -> float:
    return boot_clock_ns() / 1e9 + 100


def test_a_lease_applies_to_one_grant_and_expires(notes: tuple[ActivityWriter, ActivityReader]) -> None:
    worker, gossip = notes
    assert not worker.has_lease(0) and not worker.has_lease(GRANT)
    gossip.set_lease(GRANT, later())
    assert worker.has_lease(GRANT) and not worker.has_lease(GRANT + 4)
    gossip.set_lease(GRANT, later() - 200)
    assert not worker.has_lease(GRANT)
    gossip.set_lease(GRANT, float("inf"))
    assert worker.has_lease(GRANT)
    gossip.set_lease(GRANT, float("-inf"))
    assert not worker.has_lease(GRANT)


def test_a_starting_gossip_process_revokes_all_leases(
    notes: tuple[ActivityWriter, ActivityReader], tmp_path: Path
) -> None:
    worker, gossip = notes
    gossip.set_lease(GRANT, float("inf"))
    revoke_leases(tmp_path)
    assert not worker.has_lease(GRANT)


def test_the_running_request_stays_recorded_after_an_exception(
    notes: tuple[ActivityWriter, ActivityReader],
) -> None:
    """The worker then exits, and two such exits quarantine the request."""
    note, reader = notes
    with note:
        note.enter(1, 2, 3)
    assert reader.source is None
    with pytest.raises(MemoryError), note:
        note.enter(1, 2, 3)
        raise MemoryError
    assert reader.source == (1, 2, 3)


def test_a_partially_written_lease_is_invalid(notes: tuple[ActivityWriter, ActivityReader]) -> None:
    """Whichever bytes have been written, the old grant never gets the new expiry time."""
    worker, gossip = notes
    begin, size = running._LEASE_AT, running._LEASE.size
    gossip.set_lease(GRANT, later() - 200)
    old = bytes(worker._memory[begin : begin + size])
    gossip.set_lease(GRANT + 4, later())
    new = bytes(worker._memory[begin : begin + size])
    for at in range(size + 1):
        for mixture in (old[:at] + new[at:], new[:at] + old[at:]):
            worker._memory[begin : begin + size] = mixture
            assert not worker.has_lease(GRANT)
            assert worker.has_lease(GRANT + 4) == (mixture == new)
