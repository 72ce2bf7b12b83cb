"""The eras of the archive in a real PostgreSQL: they never decrease, and fence archivers of older ones."""

from __future__ import annotations

from functools import partial

import psycopg
import pytest

from connserver.errors import StorageError
from connserver.storage.eras import ArchivedGroup, archived_group, raise_era
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.schema import ensure_schema

pytestmark = pytest.mark.integration
access = partial(ArchiveAccess, cluster_id="c" * 16, has_log=True)

ARCHIVE = (
    "UPDATE partition_groups SET view = %s, archived_op = %s WHERE group_id = 1 AND era = %s AND view <= %s"
)


def archive(dsn: str, *, era: int, view: int, op: int) -> int:
    """The first statement of an archiver of this era and view; returns the number of rows it can write."""
    with psycopg.connect(dsn) as connection:
        return connection.execute(ARCHIVE, (view, op, era, view)).rowcount


def position(found: ArchivedGroup) -> tuple[int, int, int]:
    return found.era, found.view, found.op


@pytest.fixture
def dsn(postgres: str) -> str:
    """A cluster of two groups; group 1 is archived up to op 70 by the primary of view 9."""
    ensure_schema(postgres, "demo", 2)
    assert archive(postgres, era=1, view=9, op=70) == 1
    return postgres


def test_the_state_of_a_group_is_read(dsn: str) -> None:
    assert position(archived_group(access(dsn), 0)) == (1, 0, 0)
    assert position(archived_group(access(dsn), 1)) == (1, 9, 70)


def test_a_new_era_fences_older_ones_regardless_of_view(dsn: str) -> None:
    assert position(raise_era(access(dsn), 1, 3)) == (3, 0, 70)
    assert archive(dsn, era=1, view=99, op=80) == 0
    assert archive(dsn, era=3, view=1, op=71) == 1
    assert archived_group(access(dsn), 0).era == 1, "another group is left alone"


def test_raising_the_era_is_idempotent_and_monotonic(dsn: str) -> None:
    raise_era(access(dsn), 1, 3)
    archive(dsn, era=3, view=4, op=75)
    assert position(raise_era(access(dsn), 1, 3)) == (3, 4, 75)
    assert position(raise_era(access(dsn), 1, 2)) == (3, 4, 75)


def test_waiting_for_a_locked_row_has_a_timeout(dsn: str) -> None:
    with psycopg.connect(dsn) as holder:
        holder.execute("SELECT 1 FROM partition_groups WHERE group_id = 1 FOR UPDATE")
        with pytest.raises(StorageError, match="lock timeout"):
            raise_era(access(dsn), 1, 2)
    assert raise_era(access(dsn), 1, 2).era == 2


def test_a_missing_group_is_an_error(dsn: str) -> None:
    with pytest.raises(StorageError, match="no row for partition group 7"):
        archived_group(access(dsn), 7)
    with pytest.raises(StorageError, match="cannot be reached"):
        archived_group(access("host=/nowhere user=x"), 0)
