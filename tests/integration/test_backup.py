"""`cs-cluster backup` under load, and `up --from` with a different cluster name and number of groups."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock, patch

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from connserver.admin.backup.listing import list_backups
from connserver.admin.backup.origin import read_origin
from connserver.admin.backup.write import WrittenBackup, dump_database, write_backup
from connserver.admin.client import Admin
from connserver.admin.host.checks.stored_state import database_problem
from connserver.admin.operations import ignore
from connserver.admin.restore.archive_seed import seed_archive
from connserver.admin.restore.first_start import MARKER_FILE, pending_restore
from connserver.admin.restore.new_game import is_loaded, load_new_game
from connserver.admin.restore.planning import plan_restore
from connserver.admin.restore.source import Selection
from connserver.cli.output import TerminalProgress
from connserver.client import Client
from connserver.cluster.feature_levels import KNOWN, stored_feature_level
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster
from connserver.errors import ClusterError, StorageError
from connserver.plugin.package import pack
from connserver.storage.account import current_account
from connserver.storage.backup_file import BackupFile
from connserver.storage.connection import Bounds, connect
from connserver.storage.ownership import drop_archive, drop_tables
from connserver.storage.programs import find_programs
from connserver.storage.schema import apply_migrations, create_version_table, ensure_schema
from connserver.storage.tables import own_tables
from gossip.placement.node_folder import NodeFolder
from partition.features.sessions.eras import StoredEra
from tests.support.cluster import ROOT, Cluster, new_cluster, wait_for

pytestmark = pytest.mark.integration
PLAYERS = 6
COINS = {f"coin{number}" for number in range(3 * PLAYERS)}


class Market:
    """Players who give each other numbered coins until `stop`; `given` counts."""

    def __init__(self, address: str, oids: list[str]) -> None:
        self.given = 0
        self.stop = threading.Event()
        self._address = address
        self._oids = oids

    def run(self) -> None:
        asyncio.run(self._run())

    async def _run(self) -> None:
        await asyncio.gather(*(self._play(number) for number in range(PLAYERS)))

    async def _play(self, number: int) -> None:
        dice = Random(number)
        async with Client(self._address, user=f"player{number}") as me:
            while not self.stop.is_set():
                bag: Any = (await me.call("world.inventory"))["bag"]
                if bag:
                    await me.call("world.give", to=dice.choice(self._oids), thing=dice.choice(bag))
                    self.given += 1


@contextmanager
def trading(cluster: Cluster) -> Iterator[Market]:
    """A market on this cluster. In a new one, each player gets three coins."""

    async def begin(address: str) -> list[str]:
        oids = []
        for number in range(PLAYERS):
            async with Client(address, user=f"player{number}") as me:
                await me.call("world.inventory")
                await (await me.join("lobby")).send(text="hi")
                oids.append(str(me.oid))
        return oids

    address = f"127.0.0.1:{cluster.ports[0]}"
    oids = asyncio.run(begin(address))
    if not coins(cluster):
        for number, oid in enumerate(oids):
            bag = sorted(COINS)[3 * number : 3 * number + 3]
            cluster.ask("object", "put", oid, json.dumps({"bag": bag}), "--kind", "player")
    market = Market(address, oids)
    thread = threading.Thread(target=market.run)
    thread.start()
    try:
        yield market
    finally:
        market.stop.set()
        thread.join(60)


def coins(cluster: Cluster) -> Counter[str]:
    """How often each coin is there."""
    players = cluster.ask("object", "list", "--kind", "player")["objects"]
    return Counter(coin for player in players for coin in player["fields"]["bag"])


def about(cluster: Cluster) -> dict[str, Any]:
    """The parts of each object that trading does not change."""
    return {
        "things": cluster.ask("object", "list", "--kind", "thing")["objects"],
        "roles": cluster.ask("user", "role", "player1")["roles"],
        "rooms": [(row["room"], row["seq"]) for row in cluster.ask("room", "list")["rooms"]],
    }


def test_a_backup_starts_a_different_cluster(tmp_path: Path) -> None:
    file = tmp_path / "world.backup"
    with (
        new_cluster(nodes=1, groups=3, plugins=[]) as first,
        new_cluster(nodes=1, groups=2, plugins=[]) as second,
    ):
        shutil.copytree(ROOT / "tests/support/chained_trade", first.folder / "world")
        (first.folder / "web").mkdir()
        (first.folder / "web" / "index.html").write_text("<h1>world</h1>")
        more = '[gateway]\nfiles = "web"\n[storage]\nhistory_days = 1\n[[plugins]]\npath = "world"\n'
        for cluster in (first, second):
            cluster.file.write_text(f"{cluster.file.read_text()}\n{more}")
        second.file.write_text(second.file.read_text().replace('name = "test"', 'name = "other"'))
        first.up()
        for zone in range(12):
            first.ask(
                "object", "put", "new", json.dumps({"zone": f"z{zone}", "name": "lamp"}), "--kind", "thing"
            )
        assert first.cli("user", "role", "player1", "--add", "builder").returncode == 0
        lamp = first.ask("object", "list", "--kind", "thing")["objects"][0]["oid"]
        past = first.ask("object", "history", lamp)["changes"]
        with trading(first) as market:
            wait_for("trade", lambda: market.given > 100)
            known = about(first)
            assert first.ask("backup", "--history", str(file))["complete"] is False
            given_before = market.given
            wait_for("trade after the backup", lambda: market.given > given_before + 20)
        assert first.down() == 0
        shutil.rmtree(first.folder / "world")

        report = first.ask("backup", "check", str(file))
        assert (report["cluster"], report["partition_groups"], report["damaged"]) == ("test", 3, 0)
        assert report["objects"] == {"player": PLAYERS, "thing": 12, "world": 1}
        assert report["plugins"] == {"world": "2.0.0"}
        assert report["has_settings"] and report["web_files"] == 1 and report["history_rows"] > 100

        second.up("--from", str(file))
        assert about(second) == known
        assert pack(second.folder / "world") == pack(ROOT / "tests/support/chained_trade")
        assert (second.folder / "web" / "index.html").read_text() == "<h1>world</h1>"
        second.ask("object", "put", lamp, json.dumps({"zone": "z0", "name": "torch"}), "--kind", "thing")
        *restored, renamed = second.ask("object", "history", lamp)["changes"]
        assert restored == past != [] and "torch" in json.dumps(renamed)
        wait_for("calls that were on their way", lambda: coins(second) == Counter(COINS))
        with trading(second) as market:
            wait_for("trade in the new cluster", lambda: market.given > 20)
        assert coins(second) == Counter(COINS)
        wait_for(
            "the end of the beginning", lambda: not (second.folder / "state" / "other" / MARKER_FILE).exists()
        )
        assert second.down() == 0
        refused = second.cli("up", "--from", str(file))
        assert refused.returncode == 1 and "already has game data" in refused.stderr


@pytest.fixture
def backup(postgres: str, tmp_path: Path) -> Path:
    """A backup of a world with three groups and one thing; the rest is noise."""
    ensure_schema(postgres, "old", 3)
    file = tmp_path / "old.backup"
    with psycopg.connect(postgres) as connection:
        connection.execute(r"INSERT INTO objects VALUES (7, 'thing', 1, '\x80')")
        connection.execute("INSERT INTO objects VALUES (8, 'noise', 1, %s)", (Random(1).randbytes(100_000),))
    write(postgres, file)
    with psycopg.connect(postgres) as connection:
        drop_tables(connection)
    return file


def programs(folder: Path) -> Path:
    return find_programs(current_account(), folder)


def write(dsn: str, file: Path) -> None:
    with file.open("wb") as stream:
        dump_database(programs(file.parent), dsn, stream)


def dump_everything(dsn: str, file: Path) -> None:
    """Dump the whole database, as earlier releases did."""
    subprocess.run([programs(file.parent) / "pg_dump", "-Fc", "-f", file, "-d", dsn], check=True)


@contextmanager
def new_world(dsn: str) -> Iterator[tuple[Cluster, ClusterConfig]]:
    """A cluster with this database that was never started."""
    storage = f"[storage]\ndsn = {json.dumps(dsn)}\n"
    with new_cluster(nodes=1, groups=2, plugins=[], more=storage, database=False) as cluster:
        yield cluster, load_cluster(cluster.file, flags=Overrides(state_dir=cluster.folder / "state"))


def load_new_world(config: ClusterConfig, file: Path, show=ignore) -> None:
    plan = plan_restore(config, Selection(str(file)), Mock(), new_from=str(file))
    load_new_game(config, plan.order, Mock(show=show))


def test_invalid_backup_files_are_refused(postgres: str, backup: Path, tmp_path: Path) -> None:
    text, cut, bad, other, newer = (tmp_path / name for name in ("text", "cut", "bad", "other", "newer"))
    text.write_text("a backup")
    cut.write_bytes(backup.read_bytes()[:50_000])
    whole = backup.read_bytes()
    bad.write_bytes(whole[:50_000] + bytes(9) + whole[50_009:])
    dump_everything(postgres, other)
    ensure_schema(postgres, "test", 2)
    with psycopg.connect(postgres) as connection:
        connection.execute("UPDATE connserver_schema SET version_num = '9999'")
    write(postgres, newer)
    with new_world(postgres) as (cluster, _):
        cluster.environment["CS_RUNS_AS"] = "production"
        for file, reason in (
            (tmp_path / "none", "No such file"),
            (text, "is not a backup"),
            (cut, "is damaged"),
            (bad, "is damaged"),
            (other, "that is not ConnServer's"),
            (newer, "was written by a newer ConnServer (schema 9999"),
            (backup, "already has game data"),
        ):
            with psycopg.connect(postgres) as connection:
                connection.execute("UPDATE partition_groups SET archived_op = %s", (int(file is backup),))
            refused = cluster.cli("up", "--from", str(file))
            assert refused.returncode == 1 and reason in refused.stderr, refused.stderr
            assert len(refused.stderr.splitlines()) == 1
            if file is not backup:
                checked = cluster.cli("backup", "check", str(file))
                assert checked.returncode == 1 and reason in checked.stderr, checked.stderr
                assert len(checked.stderr.splitlines()) == 1
        assert not (cluster.folder / "state" / "test" / MARKER_FILE).exists()


def test_an_interrupted_start_can_be_retried(
    postgres: str, backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def objects() -> list[tuple[int]]:
        with psycopg.connect(postgres) as connection:
            return connection.execute("SELECT oid FROM objects WHERE kind = 'thing'").fetchall()

    with new_world(postgres) as (cluster, config):
        assert pending_restore(config) is None
        with monkeypatch.context() as patched:
            patched.setattr(NodeFolder, "keep_placement", Mock(side_effect=KeyboardInterrupt))
            with pytest.raises(KeyboardInterrupt):
                load_new_world(config, backup)
        assert objects() == [(7,)]
        assert is_loaded(config, str(backup))
        assert objects() == [(7,)]
        assert pending_restore(config) is not None, "each start continues from here"
        (node,) = config.nodes
        assert stored_feature_level([Locations(config).node_dir(node.name)]) == KNOWN, (
            "it can do what a new cluster can"
        )
        refused = cluster.cli("up", "--from", str(tmp_path / "another"))
        assert refused.returncode == 1 and f"is being restored from {backup}" in refused.stderr


def test_status_shows_a_restore_while_it_loads_and_after_an_interruption(postgres: str, backup: Path) -> None:
    def status() -> str:
        with pytest.raises(ClusterError) as caught:
            Admin(config, Locations(config))
        return str(caught.value)

    def interrupt(text: str) -> None:
        if text.endswith("rows"):
            assert f"In progress: restore {backup.name}, step 1 of 2: loading the backup" in status()
            raise KeyboardInterrupt

    with new_world(postgres) as (_, config):
        with pytest.raises(KeyboardInterrupt):
            load_new_world(config, backup, interrupt)
        assert status().endswith(f"`restore` ({backup.name}) was interrupted")
        assert pending_restore(config) is None, "the interruption has cancelled it"
        load_new_world(config, backup)
        assert is_loaded(config, str(backup))


def test_restore_of_a_file_loads_an_empty_database_without_asking(postgres: str, backup: Path) -> None:
    with new_world(postgres) as (cluster, _):
        cluster.environment["CS_RUNS_AS"] = "production"
        assert cluster.ask("restore", str(backup)) == {"cluster": "test", "file": str(backup), "fault": ""}
        again = cluster.cli("restore", str(backup))
        assert again.returncode == 1 and "Restore now? Confirm with --yes" in again.stderr
    assert ensure_schema(postgres, "test", 2).created is False


@pytest.mark.parametrize("schema", ["0001", "0002"])
def test_a_backup_of_an_earlier_version_is_restored(postgres: str, tmp_path: Path, schema: str) -> None:
    file = tmp_path / "world.dump"
    with psycopg.connect(postgres) as connection:
        apply_migrations(connection, upto=schema)
        create_version_table(connection)
        connection.execute("UPDATE connserver_schema SET version_num = %s", (schema,))
        connection.execute("INSERT INTO cluster (name, format, partition_groups) VALUES ('old', 1, 1)")
        connection.execute("INSERT INTO partition_groups VALUES (0, 1, 4, 30, 0, 65535)")
        connection.execute(r"INSERT INTO objects VALUES (-7, 'thing', 1, '\x80')")
    write(postgres, file)
    with psycopg.connect(postgres) as connection:
        drop_tables(connection)
    with new_world(postgres) as (_, config):
        load_new_world(config, file)
    ensure_schema(postgres, "test", 2)
    with psycopg.connect(postgres) as connection:
        rows = connection.execute("SELECT era, view, archived_op FROM partition_groups").fetchall()
        assert rows == [(2, 0, 31)] * 2
        things = connection.execute("SELECT oid, data FROM objects WHERE kind = 'thing'").fetchall()
        assert things == [(-7, b"\x80")]
        drop_tables(connection)
    with new_world(postgres) as (_, config):
        assert "has the game data of cluster 'old', not 'test'" in seed_archive(config, file, ignore)
    with psycopg.connect(postgres) as connection:
        eras = connection.execute("SELECT data FROM objects WHERE kind = 'cs.era'").fetchall()
        assert eras == [(StoredEra(group=0, era=1).image(0).data,)], "so that `recover` ends its sessions"


def back_up(config: ClusterConfig, target: Path | str) -> WrittenBackup:
    with Admin(config, Locations(config), lazy=True) as admin:
        return write_backup(admin, str(target), progress=TerminalProgress())


def test_a_backup_into_a_relative_directory_is_listed(
    postgres: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("saved").mkdir()
    with new_world(postgres) as (_, config):
        assert Locations(config).cluster_dir.is_dir()
        ensure_schema(postgres, "test", 2)
        back_up(config, "saved")
        (file,) = (tmp_path / "saved").iterdir()
        listed = list_backups("", config).files
    assert [(each.file, each.bytes) for each in listed] == [(str(file), file.stat().st_size)]


def test_backup_overwrites_only_backup_files(
    postgres: str, backup: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    foreign, link, pipe = tmp_path / "shop.dump", tmp_path / "link", tmp_path / "pipe"
    dump_everything(postgres, foreign)
    (tmp_path / "empty").touch(mode=0o644)
    link.symlink_to("empty")
    os.mkfifo(pipe)
    with new_world(postgres) as (cluster, config):
        assert Locations(config).cluster_dir.is_dir()
        contents = {file: file.read_bytes() for file in (cluster.file, foreign, backup)}
        for target, reason in (
            (cluster.file, "is not a ConnServer backup"),
            (foreign, "is not a ConnServer backup"),
            (link, "is not a ConnServer backup"),
            (pipe, "is not a regular file"),
            (tmp_path / "missing" / "file", "there is no directory"),
            (f"{tmp_path}/missing/", "there is no directory"),
            (backup, "has no game data to back up"),
        ):
            with pytest.raises(ClusterError, match=reason):
                back_up(config, target)
        assert {file: file.read_bytes() for file in contents} == contents
        assert not list(tmp_path.glob(".*")), "no temporary file is left"
        without_file = cluster.cli("backup", "check")
        assert without_file.returncode == 1 and "no complete backup" in without_file.stdout

        ensure_schema(postgres, "test", 2)
        backup.write_bytes(contents[backup][:50_000])  # a damaged backup is still a backup
        capsys.readouterr()
        targets = (backup, tmp_path / "empty", tmp_path, tmp_path)
        results = [back_up(config, target) for target in targets]
    assert [result.replaced_bytes for result in results] == [50_000, 0, 0, 0]
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 1 and f"replaces the earlier backup in {backup}" in lines[0]
    files = {Path(result.file) for result in results}
    assert len(files) == 4 and {file.parent for file in files} == {tmp_path}
    assert {file.stat().st_mode & 0o777 for file in files} == {0o600}
    assert {BackupFile.open(file, programs(tmp_path)).name for file in files} == {"test"}


def test_a_backup_is_dated_by_the_start_of_its_dump(postgres: str, tmp_path: Path) -> None:
    def dump_for_a_day(*arguments: Any, **options: Any) -> None:
        dump_database(*arguments, **options)
        clock.now.return_value = datetime(2025, 1, 2, tzinfo=UTC)

    clock = Mock()
    clock.now.return_value = datetime(2025, 1, 1, tzinfo=UTC)
    with new_world(postgres) as (_, config):
        assert Locations(config).cluster_dir.is_dir()
        ensure_schema(postgres, "test", 2)
        with patch.multiple("connserver.admin.backup.write", datetime=clock, dump_database=dump_for_a_day):
            back_up(config, tmp_path / "file")
    assert read_origin(tmp_path / "file").time == "2025-01-01T00:00:00Z"


FOREIGN_TABLES = ("cluster", "objects", "newer", "history", "partition_groups")


def add_foreign_tables(dsn: str, schema: str, names: tuple[str, ...] = FOREIGN_TABLES) -> None:
    with psycopg.connect(dsn) as connection:
        connection.execute(f"CREATE SCHEMA IF NOT EXISTS {schema}")
        for name in names:
            connection.execute(f"CREATE TABLE {schema}.{name} AS SELECT 'theirs' AS bucket")


def foreign_rows(dsn: str, schema: str, names: tuple[str, ...] = FOREIGN_TABLES) -> list[Any]:
    with psycopg.connect(dsn) as connection:
        return [row for name in names for row in connection.execute(f"SELECT bucket FROM {schema}.{name}")]


@pytest.mark.parametrize("dump", [write, dump_everything], ids=["current", "whole database"])
def test_tables_of_other_applications_are_left_alone(
    postgres: str, tmp_path: Path, dump: Callable[[str, Path], None]
) -> None:
    """The cluster's tables are in a schema whose name needs quotes, and the search path also has `public`."""
    with psycopg.connect(postgres) as connection:
        connection.execute('CREATE SCHEMA "My-""Game"')
    dsn = make_conninfo(postgres, options='-csearch_path="My-""Game",public')
    for schema in ("storage", "public"):
        add_foreign_tables(postgres, schema)
    ensure_schema(dsn, "old", 1)
    with psycopg.connect(dsn) as connection:
        connection.execute(r"INSERT INTO objects VALUES (7, 'thing', 1, '\x80')")
    dump(dsn, file := tmp_path / "world.backup")
    command = [programs(tmp_path) / "pg_restore", "--file=-", file]
    assert (b"theirs" in subprocess.check_output(command)) == (dump is dump_everything)
    with psycopg.connect(dsn) as connection:
        drop_tables(connection)
    assert not drop_archive(dsn, "a" * 16, watch_s=0)
    with new_world(dsn) as (cluster, config):
        assert database_problem(config) == ("", "")
        assert cluster.ask("backup", "check", str(file))["objects"] == {"thing": 1}
        load_new_world(config, file)
    with psycopg.connect(dsn) as connection:
        assert connection.execute("SELECT oid FROM objects WHERE kind = 'thing'").fetchall() == [(7,)]
    assert len(foreign_rows(postgres, "storage")) == len(foreign_rows(postgres, "public")) == 5


def test_an_earlier_schema_in_the_search_path_neither_shadows_nor_receives_tables(postgres: str) -> None:
    with psycopg.connect(postgres) as connection:
        apply_migrations(connection, upto="0002")
        create_version_table(connection, "0002")
        connection.execute("INSERT INTO cluster (name, format, partition_groups) VALUES ('old', 1, 1)")
    add_foreign_tables(postgres, "app")
    dsn = make_conninfo(postgres, options="-csearch_path=app,public")
    assert ensure_schema(dsn, "old", 1).migrated_from == "0002"
    with connect(dsn, "test", Bounds()) as connection:
        created = connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall()
        assert own_tables(connection).keys() == {name for (name,) in created} > {*FOREIGN_TABLES}
        drop_tables(connection)
    assert len(foreign_rows(postgres, "app")) == 5


def test_a_table_unknown_to_the_cluster_version_is_not_dropped(postgres: str) -> None:
    add_foreign_tables(postgres, "public", ("history",))
    with psycopg.connect(postgres) as connection:
        apply_migrations(connection, upto="0003")
        create_version_table(connection, "0003")
        drop_tables(connection)
    assert foreign_rows(postgres, "public", ("history",)) == [("theirs",)]


def test_the_configured_world_is_read_from_a_dump_with_several(postgres: str, tmp_path: Path) -> None:
    for name in ("live", "staging"):
        with psycopg.connect(postgres) as connection:
            connection.execute(f"CREATE SCHEMA {name}")
        ensure_schema(make_conninfo(postgres, options=f"-csearch_path={name}"), name, 1)
    dump_everything(postgres, file := tmp_path / "both.backup")
    assert BackupFile.open(file, programs(tmp_path), "staging").namespace == "staging"
    with pytest.raises(StorageError, match="several clusters"):
        BackupFile.open(file, programs(tmp_path), "test")


def test_what_release_0_8_left_half_loaded_is_replaced(postgres: str, backup: Path) -> None:
    with new_world(postgres) as (_, config):
        load_new_world(config, backup)
        shutil.rmtree(Locations(config).node_dir(config.nodes[0].name))
        with pytest.raises(ClusterError, match="was not loaded completely: repeat"):
            pending_restore(config)
        assert not is_loaded(config, str(backup))
        load_new_world(config, backup)
        assert is_loaded(config, str(backup))
