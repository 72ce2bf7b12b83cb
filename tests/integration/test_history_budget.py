"""The history's budget, and everything that must see all its segments, in a real PostgreSQL."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest

from connserver.admin.backup.loading import load_as
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.verify import verify_backup
from connserver.admin.backup.write import dump_database
from connserver.admin.host.checks.prerequisites import unused_budget
from connserver.admin.host.deletions import deletions
from connserver.cluster.messages import Cause, Image
from connserver.config import Locations
from connserver.errors import ClusterError, ConfigError
from connserver.storage.connection import connect, major_version
from connserver.storage.dump_programs import programs_for_server
from connserver.storage.history_segments import (
    BOUNDS,
    HOLD_SEGMENTS,
    find_reader,
    read_segments,
    segment_names,
    trim_history,
)
from connserver.storage.ownership import ArchiveAccess, drop_tables
from connserver.storage.schema import ensure_schema
from connserver.supervisor import disk_watch
from connserver.supervisor.disk_watch import DiskWatch
from partition.archive import sql
from partition.archive.history import HistoryExpiry
from partition.archive.outcomes import Write
from partition.kernel.handlers.causes import new_action
from tests.support.recorded import reading
from tests.support.storage_config import configured

pytestmark = pytest.mark.integration

MB, ID, HOURS = 1 << 20, "c" * 16, 240


class Archive:
    """One object that changes by 64 KiB every hour, from ten days ago."""

    def __init__(self, dsn: str) -> None:
        ensure_schema(dsn, "demo", 1)
        self.dsn, self.op, self.start = dsn, 0, time.time() - 3_600 * (HOURS + 0.5)
        self.connection = ArchiveAccess(dsn, ID, has_log=True).connect("test", BOUNDS)

    def play(self, hours: int, budget: int = 0) -> None:
        for op in range(self.op + 1, self.op + hours + 1):
            now, random, self.op = self.start + 3_600 * op, Random(op), op
            former = Image(7, "thing", 1, random.randbytes(64 << 10))
            cause = Cause(new_action(now, random).to_bytes(16, "big"), 0, now, 0, "", "call", [former], [])
            sql.write(self.connection, 0, 1, Write(op, 1, op - 1, [], False, 0, [(op, [cause])]))
            if budget and op % 4 == 0:
                trim_history(self.connection, budget, 30)

    def size(self) -> int:
        return sum(segment.size for segment in read_segments(self.connection))

    def rows(self) -> int:
        """Count the rows, which must be the newest ones."""
        ops = [op for (op,) in self.connection.execute("SELECT op FROM history ORDER BY op DESC")]
        assert ops == [*range(self.op, self.op - len(ops), -1)]
        return len(ops)

    def check_start(self) -> None:
        """Readers get every remaining change, and are refused the time of the last lost one."""
        lost_at = datetime.fromtimestamp(self.start + 3_600 * (self.op - self.rows()), UTC)
        with reading(self.dsn) as history:
            assert len([*history.stored_changes(7)]) == self.rows()
            with pytest.raises(ClusterError, match="the history begins at"):
                history.require_since([0], lost_at)


@pytest.fixture
def archive(postgres: str) -> Iterator[Archive]:
    with (archive := Archive(postgres)).connection:
        yield archive


def test_the_oldest_changes_give_way(archive: Archive) -> None:
    archive.play(60, 8 * MB)
    assert archive.rows() == 60
    archive.play(140, 8 * MB)
    assert 7 * MB < archive.size() <= 8 * MB and archive.rows() > 80
    archive.check_start()


@pytest.mark.parametrize(("room", "least", "most"), [(99, 7, 8), (3, 2, 3.2), (-1, 0, 0.2)])
def test_a_single_table_keeps_what_there_is_room_to_copy(archive, room, least, most):
    archive.play(200)
    assert trim_history(archive.connection, 8 * MB, 30, room * MB)
    assert least * MB < archive.size() <= most * MB
    archive.check_start()
    archive.play(40, 8 * MB)
    archive.check_start()


def test_a_single_table_whose_retention_fits_keeps_reusing_its_space(archive: Archive) -> None:
    archive.play(60)
    assert not trim_history(archive.connection, 8 * MB, 10)
    assert segment_names(archive.connection) == ["history"]


def test_expiry_spares_other_segments_and_returns_the_space(archive: Archive) -> None:
    archive.play(HOURS, 32 * MB)
    HistoryExpiry(2).run(archive.connection, 0.0)
    assert not trim_history(archive.connection, 32 * MB, 2)
    assert archive.rows() == 48 and archive.size() < 6 * MB


def test_trimming_yields_to_a_reader_and_expiry_to_trimming(archive: Archive) -> None:
    archive.play(40)
    with connect(archive.dsn, "other", BOUNDS) as other, other.transaction():
        other.execute(HOLD_SEGMENTS)
        assert not trim_history(archive.connection, MB, 30)
        other.execute("LOCK TABLE history IN SHARE MODE")
        HistoryExpiry(0).run(archive.connection, 0.0)
    assert archive.rows() == 40


def test_segments_have_the_indexes_of_the_first_table(archive: Archive) -> None:
    archive.play(40, 8 * MB)
    query = "SELECT split_part(indexdef, 'USING', 2) FROM pg_indexes WHERE tablename = %s ORDER BY 1"
    first, *later = (
        [*archive.connection.execute(query, (name,))] for name in segment_names(archive.connection)
    )
    assert later and all(indexes == first for indexes in later)


@pytest.mark.parametrize("rows", [0, 40])
def test_a_backup_has_all_segments_or_none(archive: Archive, tmp_path: Path, rows: int) -> None:
    archive.play(40, 8 * MB)
    programs = programs_for_server(major_version(archive.connection), tmp_path, print)
    with (file := tmp_path / "game.backup").open("wb") as stream:
        dump_database(programs, archive.dsn, stream, history=bool(rows))
    assert verify_backup(file, "demo").history_rows == rows
    drop_tables(archive.connection)
    backup = open_backup(file, tmp_path, "demo", print)
    load_as(archive.dsn, backup, name="demo", groups=1, cluster_id=ID, on_progress=print)
    assert archive.connection.execute("SELECT count(*) FROM history").fetchone() == (rows,)


def test_a_budget_needs_consent_only_if_it_deletes_something(archive: Archive, tmp_path: Path) -> None:
    archive.play(40)
    none, small, large = (configured(tmp_path, dsn=archive.dsn, history_max_bytes=n * MB) for n in (0, 1, 9))
    assert "deletes the oldest change history" in deletions(none, small)[0]
    assert deletions(none, large) == deletions(small, none) == []


def test_a_budget_in_the_wrong_unit_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="is in bytes"):
        configured(tmp_path, "[storage]\nhistory_max_bytes = 20\n")


class Host:
    """A host whose storage process restarts before each check."""

    def __init__(self, archive, folder, *, cluster_id=ID, **storage):
        self.config, self.dsn = configured(folder, **storage), archive.dsn
        self.node = Locations(self.config).node_dir("n1")
        (self.node / "log").mkdir(exist_ok=True)
        (self.node / "placement").write_text(json.dumps({"id": cluster_id}))

    def check(self, now=1e9, *, is_active=True):
        watch = DiskWatch(self.config, Locations(self.config))
        watch.check(now)
        watch.dsn = self.dsn
        with (self.node / "log/segment").open("ab") as wal:
            wal.write(b"entry" * is_active)
        return watch.check(now + 60).database


@pytest.fixture(autouse=True)
def _small_budgets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_watch, "MIN_HISTORY_BYTES", MB)


def test_only_an_active_host_of_the_owner_trims_an_external_database(archive, tmp_path):
    archive.play(80)
    storage = {"dsn": archive.dsn, "history_max_bytes": 4 * MB}
    assert Host(archive, tmp_path, idle_s=60, **storage).check(is_active=False) is None
    Host(archive, tmp_path, **storage).check(is_active=False)
    Host(archive, tmp_path, cluster_id="d" * 16, **storage).check()
    assert archive.rows() == 80 and segment_names(archive.connection) == ["history"]
    host = Host(archive, tmp_path, **storage)
    assert host.check().history_bytes <= 4 * MB and host.check().is_history_short
    for remedy in ({"history_days": 5}, {"history_max_bytes": 0}):
        assert not Host(archive, tmp_path, **storage | remedy).check().is_history_short


@pytest.mark.parametrize(("free_mb", "rows"), [(101, [80]), (99, range(30, 80))])
def test_the_history_gives_way_only_when_the_disk_is_short(archive, tmp_path, monkeypatch, free_mb, rows):
    archive.play(80)
    disk = shutil.disk_usage(tmp_path)._replace(total=400 * MB, free=free_mb * MB)
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: disk)
    Host(archive, tmp_path).check()
    assert archive.rows() in rows


@pytest.mark.parametrize(("days", "warns"), [(30, True), (10, False)])
def test_the_warning_comes_ahead_unless_the_history_covers_its_retention(archive, tmp_path, days, warns):
    host = Host(archive, tmp_path, dsn=archive.dsn, history_max_bytes=8 * MB, history_days=days)
    for hour in range(10):
        archive.play(1)
        usage = host.check(1e9 + 3_600 * hour)
    assert usage.is_history_short == warns and archive.rows() == 10


@pytest.mark.parametrize("table", ["history", "history_1000001"])
def test_a_long_reader_delays_no_archiver_and_is_named(archive, tmp_path, monkeypatch, table):
    archive.play(40, 0 if table == "history" else 8 * MB)
    disk = shutil.disk_usage(tmp_path)._replace(total=400 * MB, free=MB)
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: disk)
    host = Host(archive, tmp_path)
    with connect(archive.dsn, "dump", BOUNDS) as reader, reader.transaction(), ThreadPoolExecutor() as pool:
        reader.execute(f"SELECT count(*) FROM {table}")
        check = pool.submit(host.check)
        while not check.done():
            with archive.connection.transaction():
                archive.connection.execute(f"{HOLD_SEGMENTS} NOWAIT")
        assert check.result().history_reader == f"process {reader.info.backend_pid} (connserver dump)"
    assert archive.rows() == 40
    assert not host.check().history_reader and archive.rows() < 40


def test_overlapping_short_transactions_are_no_reader(archive: Archive, monkeypatch) -> None:
    with connect(archive.dsn, "busy", BOUNDS) as busy, monkeypatch.context() as patch:
        busy.execute(f"BEGIN; {HOLD_SEGMENTS}")
        patch.setattr(time, "sleep", lambda seconds: busy.execute(f"COMMIT; BEGIN; {HOLD_SEGMENTS}"))
        assert not find_reader(archive.connection)


def test_a_budget_without_a_retention_is_noted(tmp_path: Path) -> None:
    assert (
        "set history_days" in unused_budget(configured(tmp_path, history_days=0, history_max_bytes=MB)).note
    )
    assert not unused_budget(configured(tmp_path, history_max_bytes=MB)).note


def test_a_new_segment_of_the_embedded_database_is_followed_by_a_checkpoint(archive, tmp_path):
    archive.play(80)
    before = archive.connection.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
    Host(archive, tmp_path, history_max_bytes=4 * MB).check()
    query = "SELECT redo_lsn > %s::pg_lsn FROM pg_control_checkpoint()"
    assert archive.connection.execute(query, before).fetchone() == (True,)
