"""Undo, SQL views and generated client types, for seeded values of every supported type."""

from importlib import import_module

import psycopg
import pytest

from connserver.devtools.game_types.description import _Reader
from connserver.devtools.game_types.python import write_python
from connserver.protocol.annotations import Primitive, read_annotation, walk
from connserver.protocol.conversion import converter
from connserver.protocol.plain_values import to_plain
from connserver.testing import TestWorld
from partition.sql_views.definitions import define_view
from tests.support.typed_game import STORED, typed_game
from tests.support.undo import moment, operated

pytestmark = pytest.mark.integration


def play(world, player, seeds):
    for seed in seeds:
        assert player.call("game.change", other=player, seed=seed, names=STORED)["status"] == 0
        world.advance(1)


def test_an_undo_restores_every_type(postgres):
    with operated(postgres, [typed_game()]) as (world, undos):
        ann = world.login("ann")
        for seed in range(0, 100, 20):
            play(world, ann, range(seed, seed + 10))
            before, since = world.fields(ann), moment(world)
            play(world, ann, range(seed + 10, seed + 20))
            assert world.fields(ann) != before
            undos.execute(undos.plan("ann", since))
            assert world.fields(ann) == before


def test_sql_columns_hold_every_type(postgres):
    world = TestWorld([typed_game()], 1)
    ann, store = world.login("ann"), world._cluster.groups[0].store
    view = define_view("player", world._cluster.plugins.kinds.by_name["player"], ("player",), (), "")
    with psycopg.connect(postgres) as connection:
        connection.execute(
            f"CREATE TEMP TABLE t ({', '.join(f'{c.name} {c.sql_type}' for c in view.columns)})"
        )
        for seed in range(0, 100, 5):
            play(world, ann, range(seed, seed + 5))
            with connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write_row(view.row(store.image(int(ann.oid, 16))).cells)
            row, fields = connection.execute("DELETE FROM t RETURNING *").fetchone(), world.fields(ann)
            for column, cell in zip(view.columns, row, strict=True):
                value = fields[column.field.name]
                assert cell == (value if column.name in ("seen", "price", "token") else to_plain(value))


def test_generated_types_describe_what_clients_receive(tmp_path, monkeypatch):
    world = TestWorld([typed_game()], 1)
    (tmp_path / "typed_client.py").write_text(write_python(_Reader(world._cluster.plugins).read()))
    monkeypatch.syspath_prepend(tmp_path)
    described = import_module("typed_client").UserShared
    assert not any(each == Primitive("any") for each in walk(read_annotation(described)))
    ann = world.login("ann")
    for seed in range(60):
        play(world, ann, [seed])
        assert converter(described)(ann.shared()) == ann.shared()
