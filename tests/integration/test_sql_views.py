"""The SQL views in a real PostgreSQL: what they show, how they follow changes, and what a query cannot do."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgpack
import psycopg
import pytest
from click.testing import CliRunner
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from connserver import Context, Object, Plugin, sensitive
from connserver.admin.client import Admin
from connserver.admin.host.deletions import deletions
from connserver.admin.sql import operations
from connserver.admin.sql.operations import export_csv, list_views, run_query
from connserver.cli.game_data.sql import sql_command
from connserver.config import ClusterConfig, LocalConfig, Locations
from connserver.config.schema import StorageConfig
from connserver.errors import ClusterError, StorageError
from connserver.plugin.package import pack
from connserver.protocol.ids import object_id, to_bigint
from connserver.storage.connection import connect
from connserver.storage.embedded import USER
from connserver.storage.lock import StateLock
from connserver.storage.ownership import drop_tables
from connserver.storage.schema import ensure_schema
from connserver.storage.view_schemas import ViewSchemas, remove_views
from partition.sql_views.declared_kinds import DeclaredKinds, views_of
from partition.sql_views.definitions import View
from partition.sql_views.refresh import BOUNDS, Refresher
from partition.versions.loading import LoadedPlugins, no_plugins
from partition.versions.plugin_set import (
    CODE,
    CODE_LOCAL,
    PLUGIN_SET_KIND,
    PluginSet,
    Version,
    plugin_set_oid,
)
from tests.support.plugin_folders import plugin_folder
from tests.support.recorded import recorded_world

pytestmark = pytest.mark.integration

ANN, BEN, CAT = (object_id(partition, 1 << 30) for partition in (1, 2, 40_000))
LONG = "x" * 64
GAME = f"""
    from typing import Any, Literal, TypedDict
    from connserver import sensitive

    class Pet(TypedDict):
        name: str

    @plugin.kind("player")
    class Player(Object):
        gold: int = 10
        speed: float = 1
        friend: Ref | None = None
        side: Literal["red", "blue"] = "red"
        pets: list[Pet] = []
        anything: Any = None
        avatar: bytes = b""
        pin: str = sensitive("")
        x: int = transient(0)

    @plugin.method("game.play")
    def play(ctx: Context, me: Player) -> None: ...

    @plugin.kind("order")
    class Order(Object):
        user: str = "ann"
        xmin: int = 1
        {LONG}: bool = True
"""
RENAMED = """
    from connserver import sensitive

    @plugin.kind("player", schema=2)
    class Player(Object):
        coins: int = 0
        side: str = sensitive("")

    @plugin.migrate("player", to=2)
    def exchange(fields):
        return {**fields, "coins": 1000 // fields.pop("gold")}
"""


class Archive:
    """An archive with one group, and the session that maintains its views."""

    def __init__(self, dsn: str, folder: Path) -> None:
        ensure_schema(dsn, "demo", 1)
        self.dsn, self.folder = dsn, folder
        self.connection = connect(dsn, "test", BOUNDS)
        self.schemas = ViewSchemas.of(self.connection)
        config = ClusterConfig(storage=StorageConfig(dsn=dsn), local=LocalConfig(state_dir=folder))
        self.admin = Admin(config, Locations(config), lazy=True)
        self.restart()

    def restart(self) -> None:
        views = DeclaredKinds(self.folder / "staged").views
        self.refresher = Refresher(self.connection, self.schemas, views, lambda objects: None)

    def store(self, oid: int, kind: str, fields: dict[str, Any] | bytes | None, schema: int = 1) -> None:
        self.connection.execute("DELETE FROM objects WHERE oid = %s", (to_bigint(oid),))
        if fields is not None:
            data = fields if isinstance(fields, bytes) else msgpack.packb(fields)
            row = to_bigint(oid), kind, schema, data
            self.connection.execute("INSERT INTO objects VALUES (%s, %s, %s, %s)", row)
        self.connection.execute("UPDATE partition_groups SET archived_op = 1, updated_at = now()")

    def attach(self, code: str) -> None:
        package = pack(plugin_folder(self.folder / "game", "game", code))
        plugins = PluginSet().attached("game", Version("1.0", package.digest, ""), 250)
        chunk = {"digest": package.digest, "part": 0, "parts": 1, "data": package.data}
        self.store(object_id(0, CODE_LOCAL), CODE, chunk)
        self.store(plugin_set_oid(0), PLUGIN_SET_KIND, plugins.fields())

    def refresh(self) -> None:
        self.schemas.create_reader(self.connection)
        self.schemas.create(self.connection)
        self.schemas.grant_access(self.connection)
        self.refresher.refresh()

    def rows(self, query: str) -> list[list[Any]]:
        return run_query(self.admin, query).rows

    def columns(self) -> dict[str, dict[str, str]]:
        views = list_views(self.admin).views
        return {view.name: {column.name: column.type for column in view.columns} for view in views}


@pytest.fixture
def postgres(postgres: str) -> str:
    """Connect as the superuser, from whom a query has the most to gain."""
    return make_conninfo(postgres, user=USER)


@pytest.fixture
def archive(postgres: str, tmp_path: Path) -> Iterator[Archive]:
    archive = Archive(postgres, tmp_path)
    archive.attach(GAME)
    archive.store(ANN, "player", {"cs.name": "ann", "gold": 5, "pin": "hunter2", "old": "hunter2"})
    archive.refresh()
    with archive.connection:
        yield archive


def test_views_have_typed_columns_and_only_declared_harmless_fields(archive: Archive) -> None:
    pets = [{"name": "Rex\t\\", "dropped": "hunter2"}]
    fields = {
        "friend": f"{ANN:016x}",
        "pets": pets,
        "anything": {"a": b"\0"},
        "avatar": b"\0\xff",
        "speed": 2,
    }
    archive.store(CAT, "player", fields)
    archive.store(BEN, "user", {"cs.name": "ben"})  # no plugin has changed it yet
    archive.store(object_id(3, 1 << 30), "order", {})
    archive.refresh()
    assert archive.columns()["player"] == {
        "oid": "text",
        "named": "text",
        "gold": "bigint",
        "speed": "double precision",
        "friend": "text",
        "side": "text",
        "pets": "jsonb",
        "anything": "jsonb",
        "avatar": "bytea",
    }
    assert archive.rows("select * from player order by oid") == [
        [f"{ANN:016x}", "ann", 5, 1, None, "red", [], None, "\\x"],
        [f"{BEN:016x}", "ben", 10, 1, None, "red", [], None, "\\x"],
        [f"{CAT:016x}", None, 10, 2, f"{ANN:016x}", "red", [{"name": "Rex\t\\"}], {"a": "AA=="}, "\\x00ff"],
    ]
    long_name = list(archive.columns()["order_"])[-1]
    assert archive.rows(f"select user_, xmin, {long_name} from order_") == [["ann", 1, True]]


def test_values_that_do_not_fit_become_null_and_are_counted(archive: Archive) -> None:
    bad = {"cs.name": "b\0", "gold": 7, "speed": float("nan"), "pets": [{"name": "\0"}], "anything": [1e999]}
    archive.store(BEN, "player", bad)
    archive.store(CAT, "player", b"\xc1 damaged")
    archive.refresh()
    result = run_query(archive.admin, "select named, gold, speed, pets, anything from player order by oid")
    assert result.rows[1:] == [["b\ufffd", 7, None, None, None], [None] * 5]
    assert result.snapshot.unreadable_objects == 2


def test_changes_and_deletions_are_followed_and_other_rows_stay(archive: Archive) -> None:
    def versions() -> list[Any]:
        table = archive.refresher._read_views(archive.connection)[-1].table
        return archive.connection.execute(
            f"SELECT xmin FROM world_data.{table} WHERE named = 'ann'"
        ).fetchall()

    before = versions()
    for kind, fields, total in (
        ("player", {"gold": 1}, 6),
        ("player", {"gold": 2}, 7),
        ("order", {}, 5),
        ("player", {"gold": 3}, 8),
        ("player", None, 5),
    ):
        archive.store(BEN, kind, fields)
        archive.refresh()
        assert archive.rows("select sum(gold) from player") == [[total]]
    archive.restart()
    archive.attach(GAME + "    # only the code differs\n")
    archive.refresh()
    assert versions() == before != []


def test_a_reload_migrates_objects_that_are_stored_in_the_old_schema(archive: Archive) -> None:
    archive.store(BEN, "player", {"coins": 3}, schema=2)
    archive.store(CAT, "player", {"gold": 0})  # the migration fails
    archive.attach(RENAMED)
    archive.refresh()
    assert archive.rows("select coins from player order by oid") == [[200], [3], [None]]
    assert list(archive.columns()["player"]) == ["oid", "named", "coins"], "`side` has become sensitive"
    assert "order_" not in archive.columns()
    archive.attach(RENAMED.replace("1000", "2000"))
    archive.refresh()
    assert archive.rows("select coins from player where named = 'ann'") == [[400]]


def test_an_added_field_keeps_the_views_that_operators_have_built(archive: Archive) -> None:
    archive.connection.execute("CREATE VIEW rich AS SELECT named FROM world.player WHERE gold > 1")
    archive.attach(GAME.replace("x: int = transient(0)", "level: int = 3"))
    archive.refresh()
    assert archive.rows("select level from player") == [[3]]
    assert archive.connection.execute("SELECT * FROM rich").fetchall() == [("ann",)]


def test_a_field_can_be_added_before_others(archive: Archive) -> None:
    archive.connection.execute("CREATE VIEW rich AS SELECT gold FROM world.player")
    archive.attach(GAME.replace("gold: int = 10", "level: int = 3\n        gold: int = 10"))
    archive.refresh()
    assert archive.rows("select gold, level from player") == [[5, 3]]
    assert archive.connection.execute("SELECT * FROM rich").fetchall() == [(5,)]


def test_a_removed_field_keeps_grants_and_logs_the_dropped_views(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, role = archive.connection, f'"Tool {archive.connection.info.dbname}"'
    connection.execute(
        f"CREATE ROLE {role}; GRANT SELECT (named, gold) ON world.player TO {role};"
        "GRANT SELECT ON world.player TO pg_monitor; CREATE VIEW rich AS SELECT gold FROM world.player;"
        "CREATE MATERIALIZED VIEW richer AS TABLE rich; CREATE VIEW orders AS TABLE world.order_;"
        "CREATE VIEW kept AS TABLE world.cs_snapshot"
    )
    monkeypatch.setattr("partition.sql_views.refresh.log", log := Mock())
    archive.attach(RENAMED)
    archive.refresh()
    dropped = {call.kwargs["view"]: call.kwargs["query"] for call in log.warning.call_args_list}
    assert list(dropped) == ["orders", "rich", "richer"] and "gold FROM world.player" in dropped["rich"]
    may_read = "SELECT has_column_privilege(%s::regrole, 'world.player', %s, 'SELECT')"
    for reader, column, expected in (
        (role, "named", True),
        (role, "coins", False),
        ("pg_monitor", "coins", True),
    ):
        assert connection.execute(may_read, (reader, column)).fetchone() == (expected,)


def test_a_removed_field_keeps_the_views_that_do_not_use_it(archive: Archive) -> None:
    connection = archive.connection
    connection.execute(
        "CREATE VIEW names WITH (security_barrier) AS SELECT named FROM world.player WHERE named LIKE 'a%';"
        'CREATE VIEW "A list" AS TABLE names; ALTER VIEW "A list" OWNER TO pg_monitor;'
        "GRANT SELECT (named) ON names TO pg_monitor; COMMENT ON VIEW names IS 'Ann''s'"
    )
    details = (
        "SELECT relowner, reloptions, obj_description(oid, 'pg_class') FROM pg_class "
        "WHERE relname IN ('names', 'A list') ORDER BY relname"
    )
    before = connection.execute(details).fetchall()
    archive.attach(RENAMED)
    archive.refresh()
    assert connection.execute('TABLE "A list"').fetchall() == [("ann",)]
    assert connection.execute(details).fetchall() == before


def test_kinds_can_have_the_names_of_types_and_system_tables(archive: Archive) -> None:
    kinds = ("text", "date", "pg_class")
    archive.attach(
        "".join(f"@plugin.kind('{kind}')\nclass K{kind}(Object):\n    n: int = 1\n" for kind in kinds)
    )
    archive.store(BEN, "pg_class", {})
    archive.store(CAT, "date", {})
    archive.refresh()
    assert archive.rows("select date.n::text, '2030-1-2'::date from date, pg_class_") == [["1", "2030-01-02"]]


def test_the_settings_of_a_database_do_not_disturb(postgres: str, tmp_path: Path) -> None:
    settings = ("datestyle = 'SQL, DMY'", "bytea_output = escape", "extra_float_digits = -3")
    with psycopg.connect(postgres, autocommit=True) as administrator:
        for setting in (*settings, "idle_session_timeout = '1h'"):
            administrator.execute(f"ALTER DATABASE {administrator.info.dbname} SET {setting}")
        administrator.execute("CREATE PUBLICATION warehouse FOR ALL TABLES")
    archive = Archive(postgres, tmp_path)
    with archive.connection as connection:
        archive.attach(GAME)
        archive.store(ANN, "player", {"speed": 0.1 + 0.2, "avatar": b"a"})
        archive.refresh()
        assert archive.rows("select speed, avatar from player") == [[0.1 + 0.2, "\\x61"]]
        assert connection.execute("SHOW idle_session_timeout").fetchone() == ("45s",)


def test_the_command_reads_and_writes_unicode(archive: Archive, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.cli.find.load_started", lambda context, file: archive.admin.config)
    runner = CliRunner(charset="latin-1")
    done = runner.invoke(sql_command, ["--csv", "-"], input="select '日本' as a".encode("utf-16"))
    assert done.stdout_bytes.decode() == '"a"\n"日本"\n'
    assert "save it as UTF-8" in str(runner.invoke(sql_command, ["-"], input=b"select '\xe9'").exception)


def test_an_inconsistent_archive_is_not_shown(archive: Archive) -> None:
    archive.connection.execute("UPDATE cluster SET round = 5, complete = 0, complete_at = now()")
    archive.store(ANN, "player", None)
    archive.refresh()
    assert archive.rows("select count(*) from player") == [[1]]
    archive.connection.execute("UPDATE cluster SET complete = 4")
    archive.refresh()
    assert archive.rows("select count(*) from player") == [[0]]


def bank() -> Plugin:
    plugin = Plugin("bank", "1.0")

    @plugin.kind("player")
    class Player(Object):
        gold: int = 100

    @plugin.internal
    def receive(ctx: Context, me: Player, amount: int, pin: int, note: str) -> None:
        me.gold += amount

    @plugin.method("bank.pay")
    def pay(ctx: Context, me: Player, to: str) -> None:
        me.gold -= 30
        ctx.call(ctx.objects.user(to), receive, amount=30, pin=sensitive(1234), note="private")

    return plugin


def test_the_total_adds_up_after_every_step_of_a_transfer(
    postgres: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with recorded_world(postgres, [bank()]) as world, connect(postgres, "test", BOUNDS) as connection:
        connection.execute("UPDATE cluster SET round = 0")  # every entry is archived at once
        ann = world.login("ann")
        other = next(each for each in map(world.login, "bcdefgh") if each.group != ann.group)
        cluster, schemas, seen = world._cluster, ViewSchemas.of(connection), []
        empty = no_plugins()
        views: list[View] = views_of([LoadedPlugins(empty.plugin_set, cluster.plugins, empty.time_limits)])
        refresher = Refresher(connection, schemas, lambda _: views, lambda objects: None)
        schemas.create(connection)
        store_entry = cluster.store_entry

        def store_and_read(*arguments: Any) -> None:
            store_entry(*arguments)
            refresher.refresh()
            in_flight = "SELECT jsonb_agg(arguments) FROM world.cs_in_flight"
            seen.extend(connection.execute(f"SELECT sum(gold - 100), ({in_flight}) FROM world.player"))

        monkeypatch.setattr(cluster, "store_entry", store_and_read)
        ann.call("bank.pay", to=other.user)
    assert seen[0] == (-30, [{"amount": 30}])
    assert len(seen) > 2 and set(seen[1:]) == {(0, None)}


ESCAPE = "query_to_xml('select count(*) from public.objects', true, true, '')"
REFUSED = {
    "delete from player": "read-only",
    "with gone as (delete from player returning 1) select * from gone": "permission denied|read-only",
    "select * from player for update": "permission denied|read-only",
    "select 1; commit; drop table public.objects": "multiple commands",
    "do $$ begin drop table public.objects; end $$": "read-only",
    "copy (select 1) to stdout": "read-only",
    "select * from public.objects": "permission denied",
    "select * from world_data.snapshot": "permission denied",
    "select * from pg_authid": "permission denied",
    "select pg_read_file('PG_VERSION')": "permission denied",
    f"select set_config('role', 'none', true), {ESCAPE}": "cannot set parameter",
    f"select set_config('session_authorization', session_user, true), {ESCAPE}": "cannot set parameter",
    "select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid()": "denied|must be",
    "select 1\0": "NUL",
    "select\n  gld from player": r"line 2, column 3.*player.gold",
    "select * from nothing": "lists the views",
}


def test_a_query_can_only_read_the_views(archive: Archive) -> None:
    for query, reason in REFUSED.items():
        with pytest.raises(ClusterError, match=f"(?i){reason}"):
            archive.rows(query)
    assert archive.rows("select gold, 1 as gold, '100%s' from player;") == [[5, 1, "100%s"]]
    assert archive.rows("select current_setting('transaction_read_only')") == [["on"]]
    assert archive.rows("select 1e5000, 'NaN'::float8")[0] == ["1" + "0" * 5000, "NaN"]


def test_a_query_is_limited_in_time_rows_and_bytes(archive: Archive, monkeypatch: pytest.MonkeyPatch) -> None:
    lifted = (
        "select set_config('statement_timeout', '0', false), pg_sleep(0.01) from generate_series(1, 1000)"
    )
    with pytest.raises(ClusterError, match="statement timeout"):
        run_query(archive.admin, lifted, timeout_s=1)
    endless = "with recursive t (n) as (select 1 union all select n + 1 from t) select {} from t"
    result = run_query(archive.admin, endless.format("n"), 3)
    assert (result.rows, result.truncated) == ([[1], [2], [3]], True)
    assert not run_query(archive.admin, "values (1), (2), (3)", 3).truncated
    result = run_query(archive.admin, endless.format("repeat('x', 1000000)"))
    assert (len(result.rows), result.truncated) == (33, True)
    # This row is small as JSON, so it is refused only if its size is checked before it is converted.
    huge = "select array_fill(0::bigint, array[4200000])"
    result = run_query(archive.admin, huge)
    assert (result.rows, result.truncated) == ([], True)
    assert export_csv(archive.admin, "select named, gold from player where false").lines == [
        '"named","gold"\n'
    ]
    monkeypatch.setattr(operations, "SQL_MAX_ROWS", 10)
    with pytest.raises(ClusterError, match="export it in parts"):
        export_csv(archive.admin, endless.format("n"))


@pytest.mark.parametrize("privilege", ["CREATEROLE", "NOCREATEROLE"])
def test_a_hosted_database_without_a_superuser(postgres: str, tmp_path: Path, privilege: str) -> None:
    database = conninfo_to_dict(postgres)["dbname"]
    owner, tool = f"owner_{database}", f"tool_{database}"
    with psycopg.connect(postgres, autocommit=True) as administrator:
        administrator.execute(f"CREATE ROLE {owner} LOGIN {privilege}; GRANT ALL ON SCHEMA public TO {owner}")
        archive = Archive(make_conninfo(postgres, user=owner), tmp_path)
        archive.attach(GAME)
        archive.store(ANN, "player", {})
        with pytest.raises(StorageError, match="GRANT CREATE") as refusal:
            archive.refresh()
        administrator.execute(str(refusal.value).split("`")[1])
        archive.refresh()
        if privilege == "NOCREATEROLE":
            assert run_query(archive.admin, "select gold from player", needs_role=False).rows == [[10]]
            with pytest.raises(ClusterError, match="CREATE ROLE") as missing:
                archive.rows("select 1")
            administrator.execute(str(missing.value).split("`")[1])
            archive.refresh()
        assert archive.rows("select gold from player") == [[10]]
        administrator.execute(f"CREATE ROLE {tool} LOGIN IN ROLE {archive.schemas.reader}")
        archive.attach(RENAMED)
        archive.store(ANN, "player", {"gold": 10})
        archive.refresh()
        with psycopg.connect(make_conninfo(postgres, user=tool), autocommit=True) as connection:
            assert connection.execute("SELECT coins FROM world.player").fetchall() == [(100,)]
            for statement in ("SELECT FROM objects", "DELETE FROM world.player"):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    connection.execute(statement)
        administrator.execute(f"GRANT SELECT ON objects TO {archive.schemas.reader}")
        with pytest.raises(ClusterError, match="revoke"):
            archive.rows("select 1")
        archive.connection.close()


def test_the_views_are_removed_once_nobody_maintains_them(archive: Archive) -> None:
    assert archive.schemas.try_lock(archive.connection)
    assert not remove_views(archive.dsn) and archive.rows("select count(*) from player") == [[1]]
    archive.connection.execute("SELECT pg_advisory_unlock_all()")
    assert remove_views(archive.dsn) and not archive.schemas.existing(archive.connection)
    with pytest.raises(ClusterError, match="sql_views = true"):
        archive.rows("select 1")
    archive.restart()
    archive.refresh()
    assert archive.rows("select count(*) from player") == [[1]]
    drop_tables(archive.connection)
    assert not archive.schemas.existing(archive.connection), "a reset must not leave a copy of the world"


def test_turning_the_views_off_warns_and_keeps_the_operators_tables(archive: Archive) -> None:
    off = archive.admin.config
    on = replace(off, storage=replace(off.storage, sql_views=True))
    assert deletions(on, off) == []
    archive.connection.execute("CREATE TABLE world.notes (); CREATE VIEW rich AS TABLE world.player")
    assert deletions(on, off) == [
        "Changing storage.sql_views from true to false drops 1 view that you have built on the SQL views."
    ]
    assert remove_views(archive.dsn)
    left = "SELECT to_regclass('world.notes')::text, to_regclass('world.player'), to_regclass('rich')"
    assert archive.connection.execute(left).fetchone() == ("world.notes", None, None)
    archive.restart()
    archive.refresh()
    assert archive.rows("select count(*) from player") == [[1]]


def test_another_application_keeps_its_schema(postgres: str, tmp_path: Path) -> None:
    archive = Archive(postgres, tmp_path)
    with archive.connection as connection:
        connection.execute("CREATE SCHEMA world; CREATE TABLE world.city ()")
        with pytest.raises(StorageError, match="not ConnServer's"):
            archive.refresh()
        assert remove_views(postgres)
        drop_tables(connection)
        connection.execute("SELECT FROM world.city")


def test_an_empty_archive_asks_for_a_start_only_if_the_cluster_is_stopped(
    postgres: str, tmp_path: Path
) -> None:
    config = ClusterConfig(storage=StorageConfig(dsn=postgres), local=LocalConfig(state_dir=tmp_path))
    admin = Admin(config, Locations(config), lazy=True)
    with pytest.raises(StorageError, match="start the cluster first"):
        list_views(admin)
    with StateLock(admin.locations.cluster_dir), pytest.raises(ClusterError, match="refilled the archive"):
        list_views(admin)
