"""The change log in a real PostgreSQL: a full backup and its increments give each moment exactly."""

from __future__ import annotations

import random
import shutil
from unittest.mock import Mock

import msgpack
import pytest

from connserver.admin.backup.assemble import assemble
from connserver.admin.backup.attachments import append_attachments
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.images import stored_images
from connserver.admin.backup.increments import last_position, merge_steps, unmerged_hours, write_step
from connserver.admin.backup.integrity import hash_file
from connserver.admin.backup.loading import load_as
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.repository import Repository
from connserver.admin.backup.series import Series
from connserver.admin.backup.write import dump_database
from connserver.admin.operations import ignore
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig, LocalConfig
from connserver.errors import StorageError
from connserver.protocol.ids import even_groups, from_bigint, object_id
from connserver.storage import change_log
from connserver.storage.connection import connect, major_version
from connserver.storage.dump_programs import programs_for_server
from connserver.storage.ownership import ArchiveAccess, drop_tables, take_over
from connserver.storage.schema import ensure_schema
from partition.archive import rounds, sql
from partition.archive.outcomes import Write

pytestmark = pytest.mark.integration
CLUSTER_ID = "c" * 16


class Archive:
    """Writes random changes as archivers do, and remembers `objects` at each cut."""

    def __init__(self, dsn, folder, groups):
        ensure_schema(dsn, "demo", groups)
        self.dsn, self.folder, self.groups = dsn, folder, even_groups(groups)
        self.access = ArchiveAccess(dsn, CLUSTER_ID, has_log=True)
        self.connection = self.access.connect("test", sql.WRITE_BOUNDS)
        self.chance, self.op, self.states = random.Random(groups), 0, {}
        self.n1, self.n2 = (BackupDirectory(folder / n, Series("demo", n, CLUSTER_ID)) for n in ("n1", "n2"))
        self.play()

    def play(self, whole=False):
        for _ in range(2):
            self.op += 1
            for group in self.groups:
                oids = [object_id(p, local) for p in self.groups.partitions(group) for local in range(1, 20)]
                values = [msgpack.packb({"op": self.op}), *([] if whole else [None])]
                images = [
                    Image(oid, "a\\b\tc", 1, self.chance.choice(values))
                    for oid in self.chance.sample(oids, 4)
                ]
                request = Write(self.op, 1, 0, tuple(images), whole, sql.current_round(self.connection))
                assert isinstance(sql.write(self.connection, group, 1, request), sql.Written)
            whole = False
            self.connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
            rounds.advance(self.connection)

    def cut(self, directory, **options):
        step = write_step(self.dsn, directory, last_position(directory), **options)
        rows = self.connection.execute("SELECT * FROM objects")
        self.states[step.position.ms / 1000] = sorted((from_bigint(oid), *rest) for oid, *rest in rows)
        return step

    def take_full(self, directory):
        chain, first = self.cut(directory, force=True).position
        self.play()
        self.cut(directory)  # the dump is later than this cut, so it cannot be restored
        self.play()
        taken_at = self.op  # two backups within a second need different names
        file = directory.path / directory.series.name(taken_at)
        with file.open("w+b") as stream:
            dump_database(
                programs_for_server(major_version(self.connection), self.folder, ignore), self.dsn, stream
            )
            append_attachments(
                stream, ClusterConfig(local=LocalConfig(state_dir=self.folder)), Mock(), web_files=False
            )
        self.play()
        base = directory.series.base_name(chain, first, self.cut(directory).position.ms, taken_at)
        (directory.path / base).write_text(f'{{"sha256": "{hash_file(file)}"}}')

    def restore(self, directory, time=None):
        """Check that a moment is exact, and return its time."""
        file = self.folder / "moment"
        moment = assemble(Repository(str(directory.path)), directory.catalog(), time, file, Mock())
        images = stored_images(open_backup(file, self.folder, "demo", ignore), ignore)
        assert (
            sorted((each.oid, each.kind, each.schema, each.data) for each, _ in images)
            == self.states[moment.time]
        )
        return moment.time


@pytest.fixture(params=[1, 3])
def archive(postgres, tmp_path, request):
    archive = Archive(postgres, tmp_path, request.param)
    with archive.connection:
        yield archive


def test_every_moment_is_exact_from_the_mixed_files_of_two_machines(archive):
    archive.cut(archive.n2)
    archive.take_full(archive.n1)
    for number in range(10):
        archive.play(whole=number == 4)
        archive.cut(archive.chance.choice([archive.n1, archive.n2]))
    shutil.copytree(archive.n2.path, archive.n1.path, dirs_exist_ok=True)
    times = [moment.time for moment in archive.n1.catalog().moments]
    assert [archive.restore(archive.n1, time) for time in times] == sorted(archive.states)[-11:]


def test_an_idle_group_does_not_hold_back_the_snapshots_after_a_restore(archive):
    archive.take_full(archive.n1)
    (file,) = archive.n1.path.glob("*.backup")
    backup = open_backup(file, archive.folder, "demo", ignore)
    connection = archive.connection
    drop_tables(connection)
    load_as(archive.dsn, backup, name="demo", groups=2, cluster_id=CLUSTER_ID, on_progress=ignore)
    number = sql.current_round(connection)
    connection.execute(
        "UPDATE partition_groups SET round = %s, changed = %s WHERE group_id = 1", (number, number)
    )
    connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
    assert rounds.advance(connection).round == number + 1


def test_a_mark_reaches_other_machines_and_stays_exact_when_its_steps_expire(archive):
    archive.cut(archive.n2)
    archive.take_full(archive.n1)
    for label in ("", "reload my-game\nreload~my-game~1~aa~2~bb", "", ""):
        archive.play()
        archive.cut(archive.n1, label=label)
    for steps in unmerged_hours(archive.n1.catalog(), max(archive.states) + 7_200):
        merge_steps(archive.n1.path, steps)
        archive.n1.remove(step.name for step in steps)
    assert archive.restore(archive.n1) == max(archive.states)
    archive.cut(archive.n2)
    (mark,) = archive.n2.catalog().marks
    assert mark.code == "my-game 1 (aa) → 2 (bb)"
    assert mark.label == "reload my-game" and archive.restore(archive.n1, mark.time) == mark.time


def test_a_server_that_returns_to_a_snapshot_of_its_disk_does_not_mix_two_futures(archive):
    local, remote = archive.n1, archive.n2
    archive.take_full(local)
    snapshot, tables = local.catalog().names, ("objects", "newer", "connserver_cuts", "connserver_changes")
    for table in tables:
        archive.connection.execute(f"CREATE TEMP TABLE saved_{table} AS TABLE {table}")
    archive.take_full(local)
    for steps in unmerged_hours(local.catalog(), max(archive.states) + 7_200):
        merge_steps(local.path, steps)
    shutil.copytree(local.path, remote.path)
    abandoned = max(archive.states)

    local.remove(local.catalog().names - snapshot)
    for table in tables:
        archive.connection.execute(f"DELETE FROM {table}; INSERT INTO {table} TABLE saved_{table}")
    archive.play()
    assert not archive.cut(local).starts_over
    shutil.copytree(local.path, remote.path, dirs_exist_ok=True)
    assert archive.restore(remote) == max(archive.states)
    assert archive.restore(remote, abandoned) == abandoned


def test_a_restore_stops_before_an_incomplete_upload(archive):
    archive.take_full(archive.n1)
    archive.play()
    file = archive.n1.path / archive.cut(archive.n1).names[0]
    file.write_bytes(file.read_bytes()[:-3])
    assert archive.restore(archive.n1) == sorted(archive.states)[-2]


@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
def test_a_cut_neither_blocks_nor_loses_the_writes_around_it(archive, ending):
    archive.take_full(archive.n1)
    archive.play()
    with connect(archive.dsn, "test", change_log.BOUNDS) as other:
        change_log.begin_cut(other, CLUSTER_ID, None, force=True)
        archive.play()
        other.execute(ending)
    archive.cut(archive.n1)
    assert not archive.cut(archive.n1).names, "an idle game writes no files"
    assert archive.restore(archive.n1) == max(archive.states)


@pytest.mark.parametrize("cause", ["rewound", "clock", "unread", "recovered"])
def test_a_log_that_may_have_missed_a_change_starts_another_chain(archive, monkeypatch, cause):
    archive.cut(archive.n1)
    archive.play()
    before = archive.cut(archive.n1).position
    if cause == "rewound":
        archive.connection.execute("DELETE FROM connserver_cuts WHERE position = %s", (before.ms,))
    elif cause == "clock":
        archive.connection.execute(
            "INSERT INTO connserver_cuts VALUES (%s, %s, '')", (2 * before.ms, before.chain)
        )
    elif cause == "unread":
        monkeypatch.setattr(change_log, "MAX_UNREAD_BYTES", 0)
        change_log.limit_change_log(archive.connection, is_wanted=True)
    else:
        take_over(archive.access, None, [0])
    archive.play()
    step = archive.cut(archive.n1)
    assert step.starts_over and step.position.chain != before.chain


def test_a_machine_that_was_away_starts_over_without_disturbing_the_others(archive, monkeypatch):
    monkeypatch.setattr(change_log, "KEPT_MS", 10)
    archive.cut(archive.n2)
    for _ in range(13):
        archive.cut(archive.n1, force=True)
    assert archive.cut(archive.n2).starts_over and not archive.cut(archive.n1, force=True).starts_over


def test_another_clusters_database_is_not_read_and_a_reset_leaves_no_table(archive):
    archive.cut(archive.n1)
    with pytest.raises(StorageError, match="does not belong"):
        archive.cut(BackupDirectory(archive.folder, Series("demo", "n1", "d" * 16)))
    drop_tables(archive.connection)
    assert not archive.connection.execute("SELECT FROM pg_tables WHERE schemaname = 'public'").fetchall()
