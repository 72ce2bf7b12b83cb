"""A plain sum is exact in every snapshot of the SQL views, wherever a transaction is."""

import pytest

from connserver.admin.backup.loading import load_as
from connserver.admin.backup.write import dump_database
from connserver.storage.account import current_account
from connserver.storage.backup_file import BackupFile
from connserver.storage.connection import connect
from connserver.storage.ownership import drop_tables
from connserver.storage.programs import find_programs
from connserver.storage.view_schemas import ViewSchemas
from partition.sql_views.declared_kinds import views_of
from partition.sql_views.refresh import BOUNDS, Refresher
from partition.versions.loading import LoadedPlugins, no_plugins
from tests.support.recorded import recorded_world
from tests.unit.partition.features.transactions import market
from tests.unit.partition.features.transactions.snapshots import TOTAL, Trades, gold_in

pytestmark = pytest.mark.integration

AUDIT = """
SELECT (SELECT sum(gold) FROM world.player) + (SELECT sum(gold) FROM world.hero)
    + (SELECT coalesce(sum(gold), 0) FROM world.coin),
    (SELECT count(*) FROM world.cs_in_flight WHERE method IS NOT NULL), unreadable_objects
FROM world.cs_snapshot
"""


def refresher_for(world, connection):
    empty, schemas = no_plugins(), ViewSchemas.of(connection)
    schemas.create(connection)
    views = views_of([LoadedPlugins(empty.plugin_set, world._cluster.plugins, empty.time_limits)])
    return Refresher(connection, schemas, lambda _: views, lambda objects: None)


def test_every_incremental_refresh_has_the_same_total(postgres):
    with recorded_world(postgres, [market.plugin]) as world, connect(postgres, "test", BOUNDS) as connection:
        connection.execute("UPDATE cluster SET round = 0")
        refresher, results = refresher_for(world, connection), set()

        def audit():
            refresher.refresh()
            results.update(connection.execute(AUDIT))

        snapshots = Trades(world, audit).run()
        assert results == {(TOTAL, 0, 0)} and max(map(gold_in, snapshots)) > TOTAL


def test_a_backup_with_a_write_back_in_flight_is_restored_with_the_same_total(postgres, tmp_path):
    file, programs = tmp_path / "game.backup", find_programs(current_account(), tmp_path)

    def back_up():
        if gold_in(trades.snapshots[-1]) > TOTAL and not file.exists():
            with file.open("wb") as stream:
                dump_database(programs, postgres, stream)

    with recorded_world(postgres, [market.plugin]) as world:
        trades = Trades(world, back_up)
        trades.run()
    backup = BackupFile.open(file, programs)
    for groups in (1, 3):
        with connect(postgres, "test", BOUNDS) as connection:
            drop_tables(connection)
            load_as(postgres, backup, name="copy", groups=groups, cluster_id="d" * 16, on_progress=print)
            assert refresher_for(world, connection).refresh()
            assert connection.execute(AUDIT).fetchall() == [(TOTAL, 0, 0)]
