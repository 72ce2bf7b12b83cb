"""Eras are raised in the archive once, with retries."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from queue import Queue
from threading import Thread, current_thread
from typing import Any

import pytest

from connserver.cluster.admin_api.recovery import (
    ArchiveFailed,
    ArchiveOwner,
    ArchiveTaken,
    GroupArchive,
    Pending,
)
from connserver.cluster.messages import GroupPosition
from connserver.errors import StorageError
from connserver.storage.eras import ArchivedGroup
from connserver.storage.ownership import ArchiveAccess, Owner
from connserver.util.backoff import Backoff
from gossip import archive_eras
from gossip.archive_eras import CHECK_S, RETRY_S, ArchiveEras, EraUpdates


def row(group: int, era: int, status: str = "normal", commit: int = 0) -> GroupPosition:
    return GroupPosition(group, era, 0, status, 0, commit, 0, 0, True, "")


@pytest.fixture
def updates() -> EraUpdates:
    return EraUpdates()


def due(updates: EraUpdates, *rows: GroupPosition, now: float = 0.0) -> list[tuple[int, int]]:
    found = updates.due(rows, now)
    updates.check_invariants()
    return found


def test_the_first_era_needs_nothing(updates: EraUpdates) -> None:
    assert due(updates, row(0, 1), row(1, 1)) == []


def test_a_new_era_is_raised_once(updates: EraUpdates) -> None:
    assert due(updates, row(0, 2), row(1, 1)) == [(0, 2)]
    assert due(updates, row(0, 2)) == [], "it is under way"
    updates.raised(0, 0.0)
    assert due(updates, row(0, 2)) == []
    assert due(updates, row(0, 3)) == [(0, 3)]


def test_a_raised_row_is_checked_again_later(updates: EraUpdates) -> None:
    due(updates, row(0, 2))
    assert updates.raised(0, 5.0)
    assert updates.next_due() == 5.0 + CHECK_S
    assert updates.next_due(5.0 + CHECK_S) is None, "a replica that is not normal then holds no other up"
    assert due(updates, row(0, 2, commit=1), now=4.9 + CHECK_S) == []
    assert due(updates, row(0, 2), now=5.0 + CHECK_S) == [], "nothing has changed"
    assert due(updates, row(0, 2, commit=1), now=5.0 + CHECK_S) == [(0, 2)]
    assert not updates.raised(0, 40.0), "it is said once"
    updates.check_invariants()


@pytest.mark.parametrize("status", ["blank", "forming", "view_change", "recovering"])
def test_an_era_that_may_never_begin_is_not_raised(updates: EraUpdates, status: str) -> None:
    assert due(updates, row(0, 2, status)) == []


def test_a_failed_raise_is_retried_with_growing_delays(updates: EraUpdates) -> None:
    now, waits = 0.0, []
    for _ in range(6):
        assert due(updates, row(0, 2), now=now) == [(0, 2)]
        updates.failed(0, now)
        at = updates.next_due()
        assert at is not None
        assert due(updates, row(0, 2), now=at - 0.01) == []
        waits.append(at - now)
        now = at
    assert waits == pytest.approx([0.5, 1, 2, 4, 5, 5])
    assert (waits[0], waits[-1]) == pytest.approx(RETRY_S)
    assert due(updates, row(0, 2), now=now) == [(0, 2)]
    updates.raised(0, now)
    updates.check_invariants()
    assert updates.next_due() == now + CHECK_S


def test_a_newer_era_is_raised_after_the_one_being_raised(updates: EraUpdates) -> None:
    due(updates, row(0, 2))
    assert due(updates, row(0, 3)) == []
    updates.raised(0, 0.0)
    assert due(updates, row(0, 3)) == [(0, 3)]


ACCESS = ArchiveAccess("dsn", "a" * 16, has_log=True)


class Database:
    """Answers by script; what was asked, in order."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked: list[tuple[str, int, int]] = []
        self.failures = 0
        self.owner = Owner(ACCESS.cluster_id, "", ())
        monkeypatch.setattr(
            archive_eras, "archived_group", lambda access, group: self._answer(access, group, 0)
        )
        monkeypatch.setattr(archive_eras, "raise_era", self._answer)

    def _answer(self, access: ArchiveAccess, group: int, era: int) -> ArchivedGroup:
        self.asked.append((access.dsn, group, era))
        if self.failures:
            self.failures -= 1
            raise StorageError("PostgreSQL cannot be reached")
        return ArchivedGroup(max(era, 1), 5, 70 + group, self.owner)


async def until(look: Callable[[], object]) -> None:
    """Bounded by the test's own limit in the loop below."""
    async with asyncio.timeout(10):
        while not look():
            await asyncio.sleep(0.001)


@pytest.fixture
def database(monkeypatch: pytest.MonkeyPatch) -> Database:
    return Database(monkeypatch)


def test_the_shell_raises_in_its_thread_and_again_after_a_failure(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_eras, "RETRY_S", Backoff(0.01, 0.01))
    database.failures = 2

    async def story() -> None:
        shell = ArchiveEras(asyncio.get_running_loop(), lambda: ACCESS)
        shell.update([row(0, 2), row(1, 1)])
        await until(lambda: len(database.asked) == 3)
        await until(lambda: shell._updates._raised == {0: 2})
        shell.update([row(0, 2)])
        shell.close()

    asyncio.run(story())
    assert database.asked == [("dsn", 0, 2)] * 3


def test_a_group_that_failed_is_tried_again_though_another_succeeds(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_eras, "RETRY_S", Backoff(0.05, 0.05))
    database.failures = 2

    def slow_access() -> ArchiveAccess:
        time.sleep(0.03)  # so the second is due later than the first
        return ACCESS

    async def story() -> None:
        shell = ArchiveEras(asyncio.get_running_loop(), slow_access)
        shell.update([row(0, 2), row(1, 2)])
        await until(lambda: shell._updates._raised == {0: 2, 1: 2})
        shell.close()

    asyncio.run(story())


def test_the_state_of_the_archive_is_returned_once_it_is_read(database: Database) -> None:
    database.failures = 1

    async def story() -> list[Any]:
        shell = ArchiveEras(asyncio.get_running_loop(), lambda: ACCESS)
        states = [shell.state(4), shell.state(4)]
        await until(lambda: shell.state(4) != Pending())
        states.append(shell.state(4))
        shell._states[4].at -= 2 * archive_eras.ARCHIVE_CACHE_S
        states.append(shell.state(4))
        await until(lambda: shell.state(4) != Pending())
        states.append(shell.state(4))
        shell.close()
        return states

    assert asyncio.run(story()) == [
        Pending(),
        Pending(),
        ArchiveFailed("PostgreSQL cannot be reached"),
        Pending(),
        GroupArchive(False, "", era=1, view=5, op=74, owner=ArchiveOwner(ACCESS.cluster_id, "", [])),
    ]
    assert len(database.asked) == 2


def test_results_after_the_end_are_ignored(database: Database) -> None:
    query_threads: Queue[Thread] = Queue()

    def access() -> ArchiveAccess:
        query_threads.put(current_thread())
        return ACCESS

    async def story() -> None:
        shell = ArchiveEras(asyncio.get_running_loop(), access)
        shell.state(0)
        thread = query_threads.get(timeout=10)  # blocks the loop, so the result cannot arrive before `close`
        shell.close()
        thread.join()
        await asyncio.sleep(0)
        assert len(database.asked) == 1
        assert shell.state(0) == Pending()

    asyncio.run(story())


def test_the_archive_is_taken_over_once_for_each_request(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    database.owner = Owner("b" * 16, "", ("10.0.0.7",))
    taken: list[tuple[str | None, list[int]]] = []

    def take(access: ArchiveAccess, owner: str | None, empty: list[int], *, back: bool) -> None:
        taken.append((owner, empty))
        if owner is None:
            raise StorageError("it has changed hands")

    monkeypatch.setattr(archive_eras, "take_over", take)

    async def story() -> list[Any]:
        shell = ArchiveEras(asyncio.get_running_loop(), lambda: ACCESS)
        await until(lambda: shell.state(0) != Pending())
        answers = [shell.state(0)]

        def is_over(owner: str | None) -> bool:
            answer = shell.take_over(owner, [1])
            if answer != Pending():
                answers.append(answer)
            return answer != Pending()

        for owner in ("b" * 16, None):
            await until(partial(is_over, owner))
        assert shell.state(0) == Pending(), "what was read before is void"
        shell.close()
        return answers

    first, *answers = asyncio.run(story())
    assert first.is_foreign and "it is connected from 10.0.0.7" in first.living
    assert taken == [("b" * 16, [1]), (None, [1])]
    assert answers == [ArchiveTaken(), ArchiveFailed("it has changed hands")]
