"""`ctx.objects.query` agrees with filtering and sorting every object, and reads only what it returns."""

from __future__ import annotations

import operator
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import nan
from random import Random
from typing import Any

import msgpack
import pytest

from connserver import Context, Object, Plugin, Ref, Refused
from connserver.cluster.messages import Image
from connserver.plugin.context import Objects
from partition.kernel.handlers import policies
from partition.kernel.handlers.invocation import Invocation
from partition.objects.search import indexes, orders, queries
from partition.objects.search.indexes import KindIndex
from partition.objects.store import Store
from partition.testing import TestWorld
from tests.unit.partition.stages import ANN, ELSEWHERE, Stage, caller

plugin = Plugin("auction", version="1")
actions: list[Callable[[Objects], object]] = []

VALUES: dict[str, list[Any]] = {
    "item": ["axe", "bow"],
    "price": [None, True, -3, 0, 1, 1.0, 2.5, 7, "", "7", "é", b"7"],
    "level": [1, 2, 3],
    "limit": [None, 2, 3],
}
OPERATORS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
TYPES = [(int, float), str, bytes]

Model = dict[int, dict[str, Any]]


@plugin.kind("lot", index=["item", "price", "level"])
class Lot(Object):
    item: str = "axe"
    price: bool | int | float | str | bytes | None = None
    level: int = 1
    limit: int | None = None


@plugin.method("auction.act")
def act(ctx: Context, me: Object) -> None:
    actions.pop()(ctx.objects)


@plugin.method("auction.browse")
def browse(ctx: Context, me: Object, after: tuple[int, Ref[Lot]] | None = None) -> list[Any]:
    return [[lot.price, lot.ref] for lot in ctx.objects.query(Lot, order_by="price", limit=2, after=after)]


def play(stage: Stage, action: Callable[[Objects], object]) -> Any:
    results = []
    actions.append(lambda objects: results.append(action(objects)))
    stage.run.attempt(
        Invocation(policies.USER_METHOD, stage.run.plugins.methods["auction.act"], ANN, caller(), {}), 1
    )
    assert not stage.incidents, stage.incidents[0]
    return results[0] if results else None


def prices(stage: Stage, order_by: str = "price", **options: Any) -> list[Any]:
    return [
        lot.price for lot in play(stage, lambda objects: objects.query(Lot, order_by=order_by, **options))
    ]


def stocked(count: int) -> Stage:
    """The cheaper half of the lots are axes, and the others bows."""
    stage = Stage(plugin)
    lots = [{"item": "axe" if price < count / 2 else "bow", "price": price} for price in range(count)]
    play(stage, lambda objects: [objects.create(Lot, **lot) for lot in lots])
    return stage


def meets(fields: dict[str, Any], condition: str, bound: Any) -> bool:
    name, _, symbol = condition.partition(" ")
    try:
        return bool(OPERATORS.get(symbol, operator.eq)(fields[name], bound))
    except TypeError:
        return False


def naive_query(
    model: Model, where: dict[str, Any], order_by: str, limit: int | None, after: Any
) -> list[int]:
    rows = [
        (fields[order_by.lstrip("-")], oid)
        for oid, fields in model.items()
        if all(meets(fields, *condition) for condition in where.items())
    ]
    if after is not None and after not in rows:
        rows.append(after)
    ordered = []
    for types in TYPES:
        ordered += sorted(row for row in rows if isinstance(row[0], types))
    ordered += sorted(row for row in rows if row[0] is None)
    if order_by.startswith("-"):
        ordered.reverse()
    return [oid for _, oid in ordered[ordered.index(after) + 1 if after else 0 :][:limit]]


def random_query(random: Random, model: Model) -> dict[str, Any]:
    where = {}
    for name in random.choices(list(VALUES), k=random.randrange(4)):
        value = random.choice(VALUES[name])
        is_equality = value is None or random.random() < 0.5
        where[name if is_equality else f"{name} {random.choice(list(OPERATORS))}"] = value
    name = random.choice(list(VALUES))
    return {
        "where": where,
        "order_by": random.choice(["", "-"]) + name,
        "limit": random.choice([None, None, 0, 1, 5]),
        "after": random.choice([None, (random.choice(VALUES[name]), random.choice([ANN, *model]))]),
    }


def random_fields(random: Random) -> dict[str, Any]:
    return {name: random.choice(values) for name, values in VALUES.items()}


def random_handler(random: Random, model: Model, objects: Objects) -> Model:
    for action in random.choices(["create", "change", "delete", "query"], [2, 2, 1, 4], k=6):
        fields = random_fields(random)
        if action == "query":
            query = random_query(random, model)
            assert [lot.oid for lot in objects.query(Lot, **query)] == naive_query(model, **query), query
        elif action == "create" or not model:
            model[objects.create(Lot, **fields).oid] = fields
        elif action == "change":
            oid, name = random.choice(list(model)), random.choice(list(VALUES))
            setattr(objects.get(oid), name, fields[name])
            model[oid] = model[oid] | {name: fields[name]}
        else:
            objects.delete(oid := random.choice(list(model)))
            del model[oid]
    if random.random() < 0.2:
        raise Refused("rolled_back")
    return model


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 20))])
def test_queries_agree_with_a_naive_model(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(indexes, "FEW_IDS", 2)
    monkeypatch.setattr(orders, "READ_BATCH_OBJECTS", 3)
    monkeypatch.setattr(queries, "SORTED_OBJECTS", 8)
    monkeypatch.setattr(queries, "LOAD_COST", 4)
    random, stage, model = Random(seed), Stage(plugin), Model()
    for step in range(120):
        committed = play(stage, partial(random_handler, random, dict(model)))
        model = model if committed is None else committed
        oid, fields = random.choice([ELSEWHERE + step] * 9 + list(model)), random_fields(random)
        stage.store.receive(Image(oid, "lot", 1, msgpack.packb(fields)))
        if oid in model:
            model[oid] = fields
        if step == 60:
            successor = Store()
            successor.load(stage.store)
            stage = Stage(plugin, store=successor)
    stage.store.check_invariants()


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [0, 1]),
        ({"order_by": "-price"}, [199, 198]),
        ({"where": {"item": "bow"}}, [100, 101]),
        ({"where": {"price>": 150}}, [151, 152]),
        ({"after": (149.5, ANN)}, [150, 151]),
    ],
)
def test_a_query_reads_only_its_page(
    monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], expected: list[int]
) -> None:
    stage = stocked(200)
    stage.store.drop_live()
    assert prices(stage, limit=2, **options) == expected
    monkeypatch.delattr(KindIndex, "_read_batch")
    assert prices(stage, limit=2, **options) == expected
    assert stage.store.live_count == 3  # with the user


@pytest.mark.parametrize(("order_by", "sorted_objects"), [("level", 9), ("level", 0), ("limit", 9)])
def test_a_range_on_another_field_loads_only_its_objects(monkeypatch, order_by, sorted_objects) -> None:
    monkeypatch.setattr(queries, "SORTED_OBJECTS", sorted_objects)
    stage = stocked(200)
    stage.store.drop_live()
    assert prices(stage, order_by, where={"item >": "a", "price >": 197}, limit=20) == [198, 199]
    assert stage.store.live_count == 3


@dataclass
class Card:
    title: str
    level: int


def test_nested_fields_and_prefixes_see_the_handler_s_changes() -> None:
    game = Plugin("game", "1")

    @game.kind("deck")
    class Deck(Object):
        card: Card

    @game.method("cards.find")
    def find(ctx: Context, me: Object) -> list[int]:
        ctx.objects.where(Deck)[0].card.title = "Owl"
        wanted = {"card.title starts": "oW", "named": ""}, {"card.title starts": "f"}, {"card.level >": 1}
        return [len(ctx.objects.query(Deck, where=where, order_by="card.level")) for where in wanted]

    world = TestWorld([game])
    world.create(Deck, near=(ann := world.login("ann")), card=Card("Fox", 1))
    assert ann.call("cards.find")["result"] == [1, 0, 0]


def test_an_interrupted_sort_continues_and_follows_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orders, "READ_BATCH_OBJECTS", 10)
    stage, read, batches = stocked(80), KindIndex._keys, []

    def interrupt_once(*arguments: Any) -> Any:
        batches.append(arguments)
        if len(batches) == 3:
            raise Refused("interrupted")
        return read(*arguments)

    def change(objects: Objects) -> None:
        lots = objects.where(Lot)
        lots[0].price, lots[39].price, lots[38].item = 99, -1, "bow"
        objects.delete(lots[37])

    monkeypatch.setattr(KindIndex, "_keys", interrupt_once)
    assert play(stage, lambda objects: objects.query(Lot, where={"item": "axe"}, order_by="price")) is None
    play(stage, change)
    assert prices(stage, where={"item": "axe"}) == [-1, *range(1, 37), 99]
    assert len(batches) == 5
    stage.store.check_invariants()


@pytest.mark.parametrize("end", ["deleted", "split"])
def test_only_large_orders_are_kept_and_only_while_they_have_objects(end: str) -> None:
    stage = stocked(80)
    kept = stage.store.index(stage.run.plugins.kinds.of_class(Lot))._orders
    assert prices(stage, where={"item": "unknown"}) == [] and not kept
    assert prices(stage) and any(kept.values())
    if end == "split":
        stage.store.keep(0, 0)
    else:
        play(stage, lambda objects: list(map(objects.delete, objects.where(Lot))))
        assert prices(stage) == []
    assert not any(kept.values())


def test_nan_is_ordered_like_none() -> None:
    def check(objects: Objects) -> None:
        first, *others = objects.where(Lot)
        first.price = nan
        assert objects.query(Lot, order_by="price") == [*others, first]
        assert objects.query(Lot, where={"price >=": 0}, order_by="price") == others
        first.price = 0

    play(stocked(3), check)


def test_where_treats_limit_as_a_field() -> None:
    stage = stocked(4)
    lot = play(stage, lambda objects: objects.create(Lot, limit=3))
    assert play(stage, lambda objects: objects.where(Lot, limit=3)) == [lot]


def test_a_client_pages_through_ties() -> None:
    world = TestWorld([plugin])
    ann = world.login("ann")
    lots = [[price, world.create(Lot, near=ann, price=price)] for price in (5, 5, 1, 5)]
    first = ann.call("auction.browse")["result"]
    assert first + ann.call("auction.browse", after=first[-1])["result"] == sorted(lots)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"order_by": "-cost"}, "no field 'cost'; its fields: item"),
        ({"where": {"cost <": 1}}, "no field 'cost'"),
        ({"where": {"price <>": 1}}, "invalid condition 'price <>'"),
        ({"where": {"price <": None}}, "'price <' needs a number"),
        ({"where": {"price <": nan}}, "'price <' needs a number"),
        ({"limit": -1}, "`limit` must be a non-negative"),
        ({"after": 5}, "`after` must be a pair"),
    ],
)
def test_mistakes_are_explained(options: dict[str, Any], message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        prices(stocked(0), **options)
