"""What a backup has besides the world: settings, web files, plugin folders and the history."""

from __future__ import annotations

import os
import zipfile
from dataclasses import replace
from pathlib import Path, PurePath
from unittest.mock import Mock

import msgpack
import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from connserver.admin.backup.attachments import MARKER, Attachments, append_attachments
from connserver.admin.backup.extract import extract_backup
from connserver.admin.backup.images import stored_images
from connserver.admin.backup.loading import load_as, load_as_it_is, warn_of_unkept_history
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.stored_plugins import match_folders
from connserver.admin.backup.verify import verify_backup
from connserver.admin.backup.write import backup_path, dump_database
from connserver.admin.operations import ignore
from connserver.admin.restore.contents import warnings_about
from connserver.cli.output import TerminalProgress
from connserver.config import ClusterConfig, load_cluster
from connserver.config.schema import Endpoint, NodeConfig
from connserver.errors import ClusterError, StorageError
from connserver.plugin.package import pack
from connserver.protocol.ids import split_base_op
from connserver.storage.connection import Bounds, connect, major_version
from connserver.storage.dump_programs import programs_for_server
from connserver.storage.ownership import drop_tables
from connserver.storage.schema import ensure_schema
from connserver.storage.tables import own_tables
from partition.interface.archive import archived_reserved_ids
from partition.interface.objects import StoredPlugin
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store
from partition.process.archived_groups import WRITE
from partition.versions.plugin_set import PluginSet, Version, write_plugin_set

pytestmark = pytest.mark.integration
SECRET = "hunter2-" * 5
SETTINGS = f"""
# dsn = "password={SECRET}"
[cluster]
name = "old"
partition_groups = 1
insecure_network = true
[storage]
dsn = "host=db.invalid sslpassword={SECRET}"
history_days = 3
[gateway]
files = "public"
[auth]
provider = "hmac"
secret_file = "public/login.txt"
[[plugins]]
path = "../code"
handler_timeout_ms = 99
[[nodes]]
name = "a"
host = "192.0.2.1"
gateways = ["192.0.2.1:9001"]
[[nodes]]
name = "b"
host = "192.0.2.2"
"""
WEB = {"index.html": "page", "v2/app.js": "app", ".well-known/id": "id"}


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def read_files(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def dump(dsn: str, file: Path, config: ClusterConfig | None = None, *, history: bool = False) -> Path:
    """Write a backup; without `config`, as 0.3.0 did."""
    with connect(dsn, "test", Bounds()) as connection, file.open("wb") as stream:
        programs = programs_for_server(major_version(connection), file.parent, ignore)
        dump_database(programs, dsn, stream, history=history)
        if config is not None:
            append_attachments(stream, config, TerminalProgress(quiet=True), web_files=True)
    return file


def extract(backup: Path, folder: Path, *, adapt: bool = True) -> list[str]:
    result = extract_backup(backup, folder / "cluster.toml", TerminalProgress(quiet=True), adapt=adapt)
    return [Path(path).name for path in result.written]


@pytest.fixture
def config(postgres: str, tmp_path: Path) -> ClusterConfig:
    """A game on two machines. Its plugin was edited after the version in the database."""
    write_files(tmp_path / "code", {"plugin.toml": "", "main.py": "running"})
    package, store = pack(tmp_path / "code"), Store()
    plugins = PluginSet().attached("harbour", Version("1.0.0", package.digest, "/srv/release"), 99)
    write_plugin_set(SystemObjects(store, TurnBuilder()), 0, plugins, {package.digest: package.data})
    ensure_schema(postgres, "old", 1)
    with psycopg.connect(postgres) as connection:
        for image in store:
            connection.execute(WRITE, (image.oid, image.kind, image.schema, image.data))
    write_files(tmp_path, {"code/main.py": "edited", "game/cluster.toml": SETTINGS, "outside": SECRET})
    web = tmp_path / "game" / "public"
    write_files(web, WEB | dict.fromkeys(("login.txt", ".env", "cluster.secret"), SECRET))
    for name, target in (("latest", "v2"), ("v2/loop", ".."), ("link", "../../outside"), ("up", "../..")):
        (web / name).symlink_to(target)
    return load_cluster(tmp_path / "game" / "cluster.toml", environ={})


def test_a_backup_fills_an_empty_directory_and_has_no_secret(
    postgres: str, config: ClusterConfig, tmp_path: Path
) -> None:
    backup = dump(postgres, tmp_path / "backup", config)
    with zipfile.ZipFile(backup) as archive:
        assert not [name for name in archive.namelist() if SECRET.encode() in archive.read(name)]

    copy = tmp_path / "copy"
    assert extract(backup, copy) == ["plugin", "public", "cluster.toml"]
    assert read_files(copy / "public") == WEB | {"latest/app.js": "app"}
    assert read_files(copy / "plugin") == {"plugin.toml": "", "main.py": "running"}
    write_files(copy, {"public/login.txt": SECRET})
    restored = load_cluster(copy / "cluster.toml", environ={})
    assert restored.nodes == (NodeConfig(name="a", gateways=(Endpoint("127.0.0.1", 9001),)),)
    assert (restored.cluster, restored.storage) == (config.cluster, replace(config.storage, dsn=""))
    assert restored.plugins == (replace(config.plugins[0], path=copy / "plugin"),)
    progress = Mock()
    assert extract_backup(backup, copy / "cluster.toml", progress, adapt=True).written == []
    progress.say.assert_not_called()
    write_files(copy, {"public/index.html": "edit"})
    assert extract_backup(backup, copy / "cluster.toml", progress, adapt=True).written == []
    assert "differs from the backup's web files, and was kept" in progress.say.call_args.args[0]

    write_files(original := tmp_path / "original", {"public/login.txt": SECRET})
    assert extract(backup, original, adapt=False) == ["plugin", "cluster.toml"]
    restored = load_cluster(original / "cluster.toml", environ={})
    assert (restored.nodes, restored.storage.dsn) == (config.nodes, "host=db.invalid")


def test_a_backup_names_the_games_libraries(postgres: str, config: ClusterConfig, tmp_path: Path) -> None:
    private = f"--index-url https://ann:{SECRET}@a.invalid\nown @ https://{SECRET}@a.invalid/own.whl\n"
    write_files(tmp_path / "game", {"requirements.txt": f"{private}-r more.txt", "more.txt": "chess==1.11.2"})
    assert "requirements.txt" in extract(dump(postgres, tmp_path / "backup", config), tmp_path / "copy")
    assert (tmp_path / "copy/requirements.txt").read_text() == "chess==1.11.2\n"


def test_an_interrupted_extraction_can_be_repeated(
    postgres: str, config: ClusterConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = dump(postgres, tmp_path / "backup", config)
    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(Attachments, "write_web_files", Mock(side_effect=KeyboardInterrupt))
        extract(backup, tmp_path / "copy")
    assert [path.name for path in (tmp_path / "copy").iterdir()] == ["plugin"]
    assert extract(backup, tmp_path / "copy") == ["public", "cluster.toml"]


@pytest.mark.usefixtures("config")
def test_a_backup_without_settings_still_supplies_the_plugin(postgres: str, tmp_path: Path) -> None:
    backup = dump(postgres, tmp_path / "backup")
    assert not verify_backup(backup, "").has_settings
    with pytest.raises(ClusterError, match="has no settings, because an earlier release"):
        extract(backup, tmp_path / "copy")
    write_files(tmp_path / "copy", {"cluster.toml": '[gateway]\nfiles = "web"\n[[plugins]]\npath = "mine"'})
    assert extract(backup, tmp_path / "copy") == ["mine"]


@pytest.mark.usefixtures("config")
def test_a_backup_of_a_database_that_escapes_bytes_can_be_read(postgres: str, tmp_path: Path) -> None:
    with psycopg.connect(postgres) as connection:
        connection.execute(WRITE, (7, "thing", 1, bytes(range(256)) + b"\\x41\\101\\n"))
    usual = open_backup(dump(postgres, tmp_path / "usual"), tmp_path, "", ignore)
    with psycopg.connect(postgres) as connection:
        connection.execute(f"ALTER DATABASE {connection.info.dbname} SET bytea_output = escape")
    escaped = open_backup(dump(postgres, tmp_path / "escaped"), tmp_path, "", ignore)
    assert list(stored_images(escaped, ignore)) == list(stored_images(usual, ignore)) != []


@pytest.mark.usefixtures("config")
def test_a_backup_is_not_loaded_into_a_database_that_could_not_run_it(
    postgres: str, _postgres_server: str, tmp_path: Path
) -> None:
    backup = open_backup(dump(postgres, tmp_path / "backup"), tmp_path, "", ignore)
    with psycopg.connect(_postgres_server, autocommit=True) as connection:
        connection.execute("CREATE DATABASE restored_latin1 ENCODING LATIN1 LOCALE 'C' TEMPLATE template0")
        with pytest.raises(StorageError, match="encoded in LATIN1"):
            load_as_it_is(make_conninfo(_postgres_server, dbname="restored_latin1"), backup)
        connection.execute("DROP DATABASE restored_latin1 WITH (FORCE)")


def test_pg_dump_is_told_to_choose_the_primary(postgres: str, tmp_path: Path) -> None:
    ensure_schema(postgres, "old", 1)
    (tmp_path / "pg_dump").write_text('#!/bin/sh\necho "$@"')
    (tmp_path / "pg_dump").chmod(0o700)
    with (tmp_path / "arguments").open("wb") as stream:
        dump_database(tmp_path, postgres, stream)
    assert "target_session_attrs=read-write" in (tmp_path / "arguments").read_text()


def test_pipes_are_refused(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with pytest.raises(StorageError, match="is a pipe"):
        verify_backup(pipe, "")
    with pytest.raises(ClusterError, match="standard output"):
        backup_path("-", "demo")


def test_damaged_attachments_are_noticed(postgres: str, config: ClusterConfig, tmp_path: Path) -> None:
    backup = dump(postgres, tmp_path / "backup", config)
    whole = backup.read_bytes()
    with zipfile.ZipFile(backup, "a") as archive:
        archive.writestr("web/../../escaped", "")
    data = whole.index(b"web/index.html") + len(b"web/index.html")
    for content in (backup.read_bytes(), whole[: -len(MARKER) - 9], whole[:data] + b"??" + whole[data + 2 :]):
        backup.write_bytes(content)
        with pytest.raises(ClusterError, match="has damaged settings or web files"):
            verify_backup(backup, "")
        with pytest.raises(ClusterError, match="has damaged settings or web files"):
            extract(backup, tmp_path / "copy")
    assert extract(backup, config.file.parent) == [], "a complete directory needs only the world"
    backup.write_bytes(whole[:-1])
    assert any("cut off" in warning for warning in warnings_about(Mock(path=backup), config))


@pytest.mark.parametrize(
    ("intact", "damaged"), [(b"objects\0\n", b"ofjects\0\n"), (b"objects (oid, kind", b"objects (omd, kind")]
)
def test_a_damaged_table_of_contents_does_not_pass_for_an_empty_game(
    postgres: str, config: ClusterConfig, tmp_path: Path, intact: bytes, damaged: bytes
) -> None:
    backup = dump(postgres, tmp_path / "backup", config)
    backup.write_bytes(backup.read_bytes().replace(intact, damaged))
    with pytest.raises(StorageError, match="is damaged: its table objects"):
        verify_backup(backup, "")


def test_plugins_are_matched_to_their_folders() -> None:
    shop, chat, arena = (
        StoredPlugin(name, PurePath(folder), {})
        for name, folder in (("shop", "/srv/shop/src"), ("chat", "/srv/chat/src"), ("arena", "/home/build"))
    )
    paths = ["chat/src", "arena", "shop/src", "detached"]
    assert match_folders(paths, [shop, chat, arena]) == {"chat/src": chat, "shop/src": shop, "arena": arena}


@pytest.mark.parametrize("holder", ["backup", "replaced data"])
def test_a_restore_skips_the_ids_that_later_data_has_reserved(
    postgres: str, tmp_path: Path, holder: str
) -> None:
    end = 7 << 44  # beyond the clock's floor
    counter = msgpack.packb({"end": end})
    ensure_schema(postgres, "old", 1)
    with connect(postgres, "test", Bounds()) as connection:
        connection.execute("UPDATE cluster SET id = %s", ("b" * 16,))
        if holder == "backup":
            connection.execute(WRITE, (0, "cs.ids", 1, counter))
        file = open_backup(dump(postgres, tmp_path / "backup"), tmp_path, "old", ignore)
        if holder == "replaced data":
            connection.execute(WRITE, (0, "cs.ids", 1, counter))
        load_as(
            postgres, file, name="old", groups=2, cluster_id="c" * 16, on_progress=ignore, replaces="b" * 16
        )
        assert archived_reserved_ids(connection) > end


@pytest.mark.parametrize("history", [True, False])
def test_the_history_of_a_split_world_precedes_the_changes_after_a_restore(
    postgres: str, tmp_path: Path, history: bool
) -> None:
    ensure_schema(postgres, "old", 2)
    late = split_base_op(1) + 2
    with psycopg.connect(postgres) as connection:
        for group, op in enumerate((9, late)):
            connection.execute(
                "UPDATE partition_groups SET archived_op = %s WHERE group_id = %s", (op, group)
            )
            connection.execute(
                "INSERT INTO history_groups VALUES (%s, %s, %s)", (group, op, f"200{group}-06-01")
            )
            connection.execute(
                "INSERT INTO history VALUES (7, %s, 0, 5, gen_random_uuid(), 0, now(), 0, '', %s, 'box', 1)",
                (op, f"change {group}"),
            )
    backup = dump(postgres, tmp_path / "backup", history=history)
    assert verify_backup(backup, "").history_rows == 2 * history
    with connect(postgres, "test", Bounds()) as connection:
        drop_tables(connection)
        file = open_backup(backup, tmp_path, "old", ignore)
        load_as(postgres, file, name="new", groups=1, cluster_id="c" * 16, on_progress=ignore)
        rows = connection.execute(
            "SELECT called, history.op < archived_op AND history.round <= complete, "
            "history_groups.op = archived_op, extract(year FROM since) "
            "FROM history, cluster, partition_groups JOIN history_groups USING (group_id) ORDER BY history.op"
        ).fetchall()
    assert rows == [("change 0", True, True, 2001), ("change 1", True, True, 2001)] * history
    warnings: list[str] = []
    warn_of_unkept_history(ClusterConfig(), postgres, warnings.append)
    assert len(warnings) == history


def test_a_loaded_backup_has_the_indexes_and_constraints_of_a_new_database(
    postgres: str, tmp_path: Path
) -> None:
    query = """
    SELECT indexdef FROM pg_indexes WHERE schemaname = current_schema()
    UNION ALL SELECT concat(conrelid::regclass, ' ', conname, ' ', pg_get_constraintdef(oid))
    FROM pg_constraint WHERE connamespace = current_schema()::regnamespace ORDER BY 1
    """
    ensure_schema(postgres, "old", 1)
    backup = open_backup(dump(postgres, tmp_path / "backup"), tmp_path, "", ignore)
    shown: list[str] = []
    with connect(postgres, "test", Bounds()) as connection:
        expected = connection.execute(query).fetchall()
        drop_tables(connection)
        load_as(postgres, backup, name="new", groups=1, cluster_id="c" * 16, on_progress=shown.append)
        assert connection.execute(query).fetchall() == expected
    assert shown[-1] == "loading the backup: building index 4 of 4"


def test_a_backup_with_two_objects_of_one_id_is_not_loaded(postgres: str, tmp_path: Path) -> None:
    ensure_schema(postgres, "old", 1)
    with connect(postgres, "test", Bounds()) as connection:
        connection.execute("ALTER TABLE objects DROP CONSTRAINT objects_pkey")
        connection.execute("INSERT INTO objects VALUES (7, 'thing', 1, ''), (7, 'other', 1, '')")
        backup = open_backup(dump(postgres, tmp_path / "backup"), tmp_path, "", ignore)
        drop_tables(connection)
        with pytest.raises(StorageError, match="objects_pkey"):
            load_as(postgres, backup, name="new", groups=1, cluster_id="c" * 16, on_progress=ignore)
        assert not own_tables(connection)
