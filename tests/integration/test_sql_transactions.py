"""A plain sum is exact in every snapshot of the SQL views, wherever a transaction is."""

import pytest

from connserver.storage.connection import connect
from connserver.storage.view_schemas import ViewSchemas
from partition.sql_views.declared_kinds import views_of
from partition.sql_views.refresh import BOUNDS, Refresher
from partition.versions.loading import LoadedPlugins, no_plugins
from tests.support.recorded import recorded_world
from tests.unit.partition.group.transactions import market
from tests.unit.partition.sql_views.test_in_flight import TOTAL, Trades, gold_in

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
