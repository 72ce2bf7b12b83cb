"""Every snapshot of the SQL views has each entity and each coin exactly once."""

from collections.abc import Iterator
from typing import Any

import pytest

from connserver.storage.connection import connect
from connserver.storage.view_schemas import ViewSchemas
from partition.interface.undo import unfinished_actions
from partition.sql_views.declared_kinds import views_of
from partition.sql_views.refresh import BOUNDS, Refresher
from partition.testing import TestWorld
from partition.versions.loading import LoadedPlugins, no_plugins
from tests.compatibility.releases import Release, output_of, run_python
from tests.support.realm import PURSE, enter, realm
from tests.support.recorded import reading, recorded_world

pytestmark = pytest.mark.integration

NAMES = ["ann", "ben", "cat", "dan"]
CORNERS = [(10, 10), (50, 10), (50, 50), (10, 50)]
AUDIT = """
SELECT (SELECT array_agg(entity_id ORDER BY name) FROM world.hero),
    (SELECT sum(gold) FROM world.hero) + (SELECT coalesce(sum(gold), 0) FROM world.loot)
    + (SELECT coalesce(sum((arguments -> 'gold')::bigint), 0) FROM world.cs_in_flight)
"""
REFRESH_AS_RELEASED = """
import sys
from tests.integration.test_sql_views import *
from partition.testing import TestWorld
from tests.support.realm import realm

connection, empty = connect(sys.argv[1], "test", BOUNDS), no_plugins()
plugins = TestWorld([realm().plugin])._cluster.plugins
views = views_of([LoadedPlugins(empty.plugin_set, plugins, empty.time_limits)])
Refresher(connection, ViewSchemas.of(connection), lambda _: views, print).refresh()
"""


class Audit:
    """Four heroes in two groups. Every log entry is a snapshot, in which `results` gets the AUDIT."""

    def __init__(self, world: TestWorld, dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world, self.dsn, self.connection = world, dsn, connect(dsn, "test", BOUNDS)
        self.connection.execute("UPDATE cluster SET round = 0")
        self.clients = [world.login(name) for name in NAMES]
        self.heroes = [client.world("realm") for client in self.clients]
        world.advance(0.5)
        self.ids = [hero.me["id"] for hero in self.heroes]
        self.results: list[Any] = []
        self.in_transit = self.calls = self.overlooked_by_undo = 0
        cluster, empty, schemas = world._cluster, no_plugins(), ViewSchemas.of(self.connection)
        schemas.create(self.connection)
        views = views_of([LoadedPlugins(empty.plugin_set, cluster.plugins, empty.time_limits)])
        self._refresher = Refresher(self.connection, schemas, lambda _: views, lambda objects: None)
        self._store_entry = cluster.store_entry
        monkeypatch.setattr(cluster, "store_entry", self._store_and_audit)

    def _store_and_audit(self, *arguments: Any) -> None:
        self._store_entry(*arguments)
        self._refresher.refresh()
        self.results += self.connection.execute(AUDIT)
        self.in_transit += len(NAMES) - self.count("objects WHERE kind = 'hero'")
        if self.count("world.cs_in_flight WHERE method IS NOT NULL"):
            self.calls += 1
            with reading(self.dsn) as history:
                self.overlooked_by_undo += not unfinished_actions(history)

    def count(self, rows: str) -> int:
        return self.connection.execute(f"SELECT count(*) FROM {rows}").fetchall()[0][0]

    def scatter(self) -> None:
        for hero, (x, y) in zip(self.heroes, CORNERS, strict=True):
            hero.call("realm.jump", x=x, y=y, map="land")
        self.world.advance(0.2)

    def wrong_results(self) -> list[Any]:
        return [each for each in self.results if each != (self.ids, len(NAMES) * PURSE)]


@pytest.fixture
def game() -> Any:
    return realm()


@pytest.fixture
def audit(postgres: str, game: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Audit]:
    with recorded_world(postgres, [game.plugin]) as world:
        audit = Audit(world, postgres, monkeypatch)
        with audit.connection:
            yield audit


def test_entities_appear_once_wherever_they_go(audit: Audit, game: Any) -> None:
    def throw(hero: Any, ctx: Any) -> None:
        for corner in CORNERS:
            hero.gold -= 1
            hero.spawn(game.Loot, at=corner, gold=1)

    game.scripts["throw"] = throw
    world = audit.world
    for x, y in ((30, 10), (10, 30)):
        for hero in audit.heroes:
            hero.call("realm.jump", x=x, y=y)
            world.advance(0.1)
            hero.walk_to(x + 8, y + 8)
        world.advance(3)
    for name, hero in zip(NAMES, audit.heroes, strict=True):
        hero.call("realm.run", script="throw")
        hero.call("realm.jump", x=2, y=2, map="cave", instance=name)
    audit.scatter()
    for client in audit.clients:
        client.call("room.leave", room="realm")
    world.advance(4)
    assert audit.count("world.hero WHERE zone = ''") == len(NAMES), "they are offline"
    for name in NAMES:
        enter(world, name)
    assert audit.in_transit and audit.count("world.loot") == 16 and not audit.wrong_results()


def test_calls_to_entities_are_in_flight_but_requests_of_clients_are_not(audit: Audit) -> None:
    audit.scatter()
    for hero in audit.heroes:
        for target in audit.ids:
            hero.call("realm.give", to=target, gold=3)
    assert audit.calls and not audit.wrong_results() and not audit.overlooked_by_undo


def test_views_that_the_last_release_has_created_show_entities_in_transit(audit: Audit) -> None:
    release = Release.shared("0.4.0")
    output_of(run_python("-c", REFRESH_AS_RELEASED, audit.dsn, folder=release.folder))
    audit.connection.execute("CREATE VIEW rich AS SELECT gold FROM world.hero")
    audit.scatter()
    assert audit.in_transit and not audit.wrong_results() and audit.count("rich") == len(NAMES)
