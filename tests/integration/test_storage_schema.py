"""The schema in a real PostgreSQL: created once, also by several hosts; other databases are refused."""

from __future__ import annotations

import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from connserver.admin.host.checks.prerequisites import storage_problem
from connserver.cluster.feature_levels import OLDEST
from connserver.config import ClusterConfig, ClusterSection, LocalConfig, NodeConfig, StorageConfig
from connserver.errors import StorageError
from connserver.protocol.ids import even_groups, from_bigint, object_id, to_bigint
from connserver.storage import schema
from connserver.storage.ranges import bigint_ranges
from connserver.storage.schema import VERSION, SchemaInfo, ensure_schema
from gossip.placement.node_folder import NodeFolder
from gossip.placement.placement import compute

pytestmark = pytest.mark.integration

CORNER_PARTITIONS = (0, 1, 32767, 32768, 65535)
CORNER_LOCALS = (0, 1, 2**47, 2**48 - 1)


def test_the_first_start_creates_the_tables_and_the_next_finds_them(postgres: str) -> None:
    said: list[str] = []
    assert ensure_schema(postgres, "demo", 3, said.append) == SchemaInfo(VERSION, "demo", 3, True, None)
    assert said == ["creating the tables of the database"]
    assert ensure_schema(postgres, "demo", 3, said.append) == SchemaInfo(VERSION, "demo", 3, False, None)
    assert len(said) == 1
    with psycopg.connect(postgres) as connection:
        rows = connection.execute(
            "SELECT group_id, era, view, archived_op, first_partition, last_partition "
            "FROM partition_groups ORDER BY 1"
        ).fetchall()
    assert rows == [(0, 1, 0, 0, 0, 21845), (1, 1, 0, 0, 21846, 43690), (2, 1, 0, 0, 43691, 65535)]


def test_several_hosts_can_start_concurrently(postgres: str) -> None:
    with ThreadPoolExecutor(6) as hosts:
        results = list(hosts.map(lambda _: ensure_schema(postgres, "demo", 4), range(6)))
    assert sum(info.created for info in results) == 1
    with psycopg.connect(postgres) as connection:
        assert connection.execute("SELECT count(*) FROM cluster").fetchone() == (1,)
        assert connection.execute("SELECT count(*) FROM partition_groups").fetchone() == (4,)


def test_only_one_of_two_clusters_gets_a_database(postgres: str) -> None:
    def host(name: str) -> str:
        try:
            return ensure_schema(postgres, name, 4).cluster_name
        except StorageError as error:
            return str(error)

    with ThreadPoolExecutor(2) as hosts:
        one, other = sorted(hosts.map(host, ["red", "blue"]), key=len)
    assert one in ("red", "blue")
    assert f"belongs to the cluster '{one}'" in other


def test_a_different_cluster_group_count_or_format_is_refused(postgres: str) -> None:
    ensure_schema(postgres, "demo", 4)
    with pytest.raises(StorageError, match=r"belongs to the cluster 'demo', not 'other'"):
        ensure_schema(postgres, "other", 4)
    with pytest.raises(StorageError, match=r"partition_groups = 4.*cannot change after the first start"):
        ensure_schema(postgres, "demo", 8)
    with pytest.raises(StorageError, match="not between"):
        ensure_schema(postgres, "demo", 0)
    with psycopg.connect(postgres) as connection:
        connection.execute("UPDATE cluster SET format = 99")
    with pytest.raises(StorageError, match="format 99"):
        ensure_schema(postgres, "demo", 4)


def test_a_newer_schema_is_refused(postgres: str) -> None:
    ensure_schema(postgres, "demo", 4)
    with psycopg.connect(postgres) as connection:
        connection.execute("UPDATE connserver_schema SET version_num = '9999'")
    with pytest.raises(StorageError, match="schema 9999, written by a newer ConnServer"):
        ensure_schema(postgres, "demo", 4)


def test_the_feature_level_in_use_determines_the_schema(
    postgres: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema, "SCHEMAS", {OLDEST: "0002", OLDEST + 1: "0003"})
    monkeypatch.setattr(schema, "KNOWN", OLDEST + 1)
    monkeypatch.setattr(schema, "_enter_cluster", enter_0002)
    assert ensure_schema(postgres, "demo", 4, level=OLDEST).version == "0002"
    for level in (None, OLDEST):  # a new host, and one that knows the level
        assert ensure_schema(postgres, "demo", 4, level=level) == SchemaInfo("0002", "demo", 4, False, None)
    assert ensure_schema(postgres, "demo", 4, level=OLDEST + 1) == SchemaInfo(
        "0003", "demo", 4, False, "0002"
    )
    assert ensure_schema(postgres, "demo", 4, level=OLDEST) == SchemaInfo("0003", "demo", 4, False, None)


def test_a_failed_migration_changes_nothing_and_concurrent_ones_run_once(
    postgres: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema, "SCHEMAS", {OLDEST: "0002", OLDEST + 1: "0004"})
    monkeypatch.setattr(schema, "_enter_cluster", enter_0002)
    ensure_schema(postgres, "demo", 4, level=OLDEST)
    with psycopg.connect(postgres, autocommit=True) as connection:
        connection.execute("CREATE TABLE history ()")  # makes 0004 fail after 0003 has succeeded
        with pytest.raises(StorageError, match='"history" already exists'):
            ensure_schema(postgres, "demo", 4, level=OLDEST + 1)
        assert connection.execute("SELECT to_regclass('newer')").fetchone() == (None,)
        connection.execute("DROP TABLE history")
        with ThreadPoolExecutor(4) as hosts:
            results = list(
                hosts.map(lambda _: ensure_schema(postgres, "demo", 4, level=OLDEST + 1), range(4))
            )
        assert [info.migrated_from for info in results if info.migrated_from] == ["0002"]
        assert connection.execute("SELECT * FROM connserver_schema").fetchall() == [("0004",)]


def enter_0002(connection: psycopg.Connection[Any], name: str, groups: int) -> None:
    """The row of a new cluster in the schema 0002."""
    connection.execute(
        "INSERT INTO cluster (name, format, partition_groups) VALUES (%s, 1, %s)", (name, groups)
    )


def test_tables_of_another_program_are_not_changed(postgres: str) -> None:
    with psycopg.connect(postgres) as connection:
        connection.execute("CREATE TABLE objects (precious text)")
    with pytest.raises(StorageError, match=r'"objects" already exists.*another database'):
        ensure_schema(postgres, "demo", 4)
    with psycopg.connect(postgres) as connection:
        tables = connection.execute("SELECT relname FROM pg_stat_user_tables").fetchall()
    assert tables == [("objects",)], "a step that fails leaves nothing behind"


def test_an_older_server_is_refused(postgres: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.storage.connection.OLDEST_SERVER", 99)
    with pytest.raises(StorageError, match=r"is version \d\d; ConnServer needs 99"):
        ensure_schema(postgres, "demo", 4)


def test_a_database_that_is_not_utf8_is_refused(postgres: str) -> None:
    with psycopg.connect(postgres, autocommit=True) as connection:
        connection.execute("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
        try:
            with pytest.raises(StorageError, match="is encoded in LATIN1"):
                ensure_schema(f"{postgres} dbname=latin", "demo", 4)
        finally:
            connection.execute("DROP DATABASE latin WITH (FORCE)")


def test_postgresql_stores_unsigned_ids_as_signed_integers(postgres: str) -> None:
    """Boundary values round-trip, and sort within their partition."""
    ensure_schema(postgres, "demo", 1)
    ids = [object_id(*corner) for corner in itertools.product(CORNER_PARTITIONS, CORNER_LOCALS)]
    with psycopg.connect(postgres) as connection:
        connection.cursor().executemany(
            "INSERT INTO objects VALUES (%s, 'thing', 1, %s)",
            [(to_bigint(oid), oid.to_bytes(8, "big")) for oid in ids],
        )
        for partition in CORNER_PARTITIONS:
            ((low, high),) = bigint_ranges(partition, partition)
            rows = connection.execute(
                "SELECT oid, data FROM objects WHERE oid BETWEEN %s AND %s ORDER BY oid", (low, high)
            ).fetchall()
            expected = [object_id(partition, local) for local in CORNER_LOCALS]
            assert [from_bigint(number) for number, _ in rows] == expected
            assert [int.from_bytes(data, "big") for _, data in rows] == expected


@pytest.mark.parametrize("groups", [1, 2, 3, 4, 5, 7, 64])
def test_the_id_ranges_of_a_group_hold_exactly_its_objects(postgres: str, groups: int) -> None:
    """Also for groups with partitions 32,767 and 32,768, whose rows lie at both ends of the order."""
    edges = {edge for group in range(groups) for edge in even_groups(groups).partitions(group)}
    partitions = sorted(edges | set(CORNER_PARTITIONS))
    ids = [object_id(*corner) for corner in itertools.product(partitions, CORNER_LOCALS)]
    ensure_schema(postgres, "demo", groups)
    with psycopg.connect(postgres) as connection:
        connection.execute(
            "INSERT INTO objects SELECT oid, 'thing', 1, '' FROM unnest(%s::bigint[]) AS new (oid)",
            ([to_bigint(oid) for oid in ids],),
        )
        for group in range(groups):
            stored_ids = set()
            for low, high in bigint_ranges(*even_groups(groups).partitions(group)):
                rows = connection.execute("SELECT oid FROM objects WHERE oid BETWEEN %s AND %s", (low, high))
                stored_ids |= {from_bigint(number) for (number,) in rows}
            assert stored_ids == {oid for oid in ids if even_groups(groups).of(oid) == group}


def test_check_compares_against_the_connection_limit_of_the_server(postgres: str, tmp_path: Path) -> None:
    wrong = "accepts 197 connections, and this cluster needs 1029"
    for groups, divided, expected in ((4, 4, ""), (1024, 1024, wrong), (1, 1024, wrong)):
        config = ClusterConfig(
            cluster=ClusterSection(name="world", partition_groups=groups),
            nodes=(NodeConfig(name="n1"),),
            storage=StorageConfig(dsn=postgres),
            local=LocalConfig(state_dir=tmp_path / f"{groups}"),
        )
        folder = tmp_path / f"{groups}" / "world" / "n1"
        folder.mkdir(parents=True)
        with closing(NodeFolder(folder)) as opened:
            opened.keep_placement(compute("world", "5" * 16, ["n1"], divided))
        problem, note = storage_problem(config)
        assert expected in problem and bool(problem) == bool(expected) and not note
