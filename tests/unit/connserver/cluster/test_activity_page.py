"""The lease in the page that a worker shares with its gossip process."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.cluster import activity_page as running
from connserver.cluster.activity_page import NoteReader, RunningNote, end_leases, note_path
from connserver.system import boot_clock_ns

GRANT = 5 << 34 | 4


@pytest.fixture
def notes(tmp_path: Path) -> tuple[RunningNote, NoteReader]:
    path = note_path(tmp_path, 3)
    return RunningNote(path), NoteReader(path)


def later() -> float:
    return boot_clock_ns() / 1e9 + 100


def test_a_lease_is_for_one_grant_and_ends(notes: tuple[RunningNote, NoteReader]) -> None:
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


def test_a_gossip_process_that_starts_ends_all_leases(
    notes: tuple[RunningNote, NoteReader], tmp_path: Path
) -> None:
    worker, gossip = notes
    gossip.set_lease(GRANT, float("inf"))
    end_leases(tmp_path)
    assert not worker.has_lease(GRANT)


def test_what_was_running_stays_noted_after_an_exception(notes: tuple[RunningNote, NoteReader]) -> None:
    """The worker ends then, and two such ends put the request into quarantine."""
    note, reader = notes
    with note:
        note.enter(1, 2, 3)
    assert reader.source is None
    with pytest.raises(MemoryError), note:
        note.enter(1, 2, 3)
        raise MemoryError
    assert reader.source == (1, 2, 3)


def test_a_lease_that_is_being_written_counts_as_none(notes: tuple[RunningNote, NoteReader]) -> None:
    """Whichever of its bytes are there already: the old grant never gets the new time."""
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
