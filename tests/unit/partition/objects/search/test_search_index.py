"""A scan of a search index agrees with filtering and sorting every object, and examines few of them."""

import operator
from itertools import islice
from random import Random

import msgpack
import pytest

from connserver import Object, Plugin
from connserver.cluster.messages import Image
from connserver.protocol.titles import caseless
from partition.loading.assembly import assemble
from partition.objects.search import sorted_keys
from partition.objects.search.keys import encoded, id_in, key_range
from partition.objects.search.selection import Scan, select
from partition.objects.store import Store

ALL = range(65_536)
VALUES = {
    "item": ["", "a", "A\0", "AB", "b", "é"],
    "price": [None, True, -(2**53) + 1, -2.5, -0.0, 0, 1.0, 255, 2**53 - 1, b"", b"\xff"],
    "level": [1, 2, 3],
}
OPERATORS = {"": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def kinds(default=1):
    plugin = Plugin("auction", "1")

    @plugin.kind("lot", search=["level", ("item", "price")])
    class Lot(Object):
        item: str = ""
        price: bool | int | float | bytes | None = None
        level: int = default

    return assemble([plugin]).kinds


class Lots:
    def __init__(self, lots):
        self.store, self.model = Store(), {}
        for number, fields in enumerate(lots):
            self.put(number % 40 << 48 | 1 << 30 | number, fields)
        self.bind(kinds())

    def bind(self, table):
        self.store.bind(table)
        self.kind = table.by_name["lot"]
        self.index = self.store.search_index(self.kind)

    def put(self, oid, fields):
        self.model[oid] = fields
        self.store.receive(Image(oid, "lot", 1, fields and msgpack.packb(fields)))

    def scan(self, where, order_by, partitions=ALL, wanted=3):
        while self.store.read_search_indexes(100):
            pass
        return iter(Scan(self.index, select(self.kind, where, order_by), partitions, wanted))


def comparable(value):
    return value.lower() if isinstance(value, str) else value


def meets(fields, condition, bound):
    name, _, symbol = condition.partition(" ")
    try:
        return OPERATORS.get(symbol, str.startswith)(comparable(fields[name]), comparable(bound))
    except TypeError:
        return False


def expected(model, where, order_by):
    def position(oid):
        value = comparable(model[oid][order_by.lstrip("-")])
        return value is None, isinstance(value, bytes), value, oid

    oids = [
        oid for oid, fields in model.items() if fields and all(meets(fields, *each) for each in where.items())
    ]
    return sorted(oids, key=position, reverse=order_by.startswith("-"))


@pytest.mark.parametrize("seed", range(3))
def test_scans_agree_with_a_naive_model_while_objects_change(monkeypatch, seed):
    monkeypatch.setattr(sorted_keys, "CHUNK_KEYS", 4)
    random = Random(seed)

    def fields():
        return {name: random.choice(values) for name, values in VALUES.items()}

    def change():
        lots.put(oid := random.choice(list(lots.model)), random.choice([None, fields(), fields(), fields()]))
        return oid

    lots = Lots(fields() for _ in range(80))
    while lots.index.build(2):
        change()
    for _ in range(150):
        where, order_by = {}, random.choice(["", "-"]) + random.choice(list(VALUES))
        for name in random.choices(list(VALUES), k=random.randrange(4)):
            value = random.choice(VALUES[name])
            symbols = [""] if value is None else ["", "", *OPERATORS, *["starts"] * 2 * (name == "item")]
            where[f"{name} {random.choice(symbols)}".strip()] = value
        found, changed = [], set()
        for key in lots.scan(where, order_by, wanted=random.choice([0, 3, 100])):
            if key is not None:
                assert all(meets(lots.model[id_in(key)], *each) for each in where.items())
                found.append(id_in(key))
            if random.random() < 0.1:
                changed.add(change())
        stable = {oid: lot for oid, lot in lots.model.items() if oid not in changed}
        assert [oid for oid in found if oid in stable] == expected(stable, where, order_by), (where, order_by)
        assert len(set(found)) == len(found)
    lots.store.check_invariants()


@pytest.mark.parametrize(
    ("where", "order_by", "most"),
    [
        ({"price >=": 2_995}, "level", 10),
        ({"price >=": 5}, "level", 10),
        ({"item": "b"}, "price", 3),
        ({"price >=": 2_800}, "level", 500),
    ],
    ids=["narrow", "wide", "compound", "all matches come last"],
)
def test_a_page_examines_few_objects(monkeypatch, where, order_by, most):
    lots = Lots({"item": "ab"[n >= 1_500], "price": n, "level": n} for n in range(3_000))
    scan, row, examined = lots.scan(where, order_by), lots.index.row, []
    monkeypatch.setattr(lots.index, "row", lambda oid: examined.append(oid) or row(oid))
    assert list(map(id_in, islice(filter(None, scan), 3))) == expected(lots.model, where, order_by)[:3]
    assert len(examined) <= most


def test_a_search_without_matches_pauses_and_leaves_tables_packed():
    lots = Lots({"price": n, "level": n} for n in range(2_000))
    lots.store.mark_idle()
    lots.store.pack_idle(10_000)
    steps = list(lots.scan({"price <": 1_000, "level >=": 1_000}, "level"))
    assert steps.count(None) == len(steps) >= 1_000 / sorted_keys.CHUNK_KEYS
    assert not lots.store.unpacked_bytes


@pytest.mark.parametrize("built", [10, 100])
def test_a_split_hides_its_objects_at_once_and_frees_them_later(built):
    lots = Lots({"price": n} for n in range(40))
    lots.index.build(built)
    lots.store.keep(0, 19)
    assert len(list(filter(None, lots.scan({}, "price", range(20))))) == 20
    lots.store.check_invariants()


def test_a_reload_keeps_an_index_unless_its_keys_would_differ():
    lots = Lots([{"price": 1}])
    first = lots.index
    first.build(9)
    lots.bind(kinds())
    assert lots.index is first
    lots.bind(kinds(default=2))
    assert any(lots.scan({"level": 2}, "price"))


def test_equality_is_exact_and_prefixes_ignore_case_and_encoding():
    assert encoded("Ann") != encoded("ann") and encoded("a" * 999) != encoded("a" * 998)
    assert len(encoded("a" * 999)) < 150
    for prefix, text in [("ist", "İstanbul"), ("e\u0301", "École"), ("ΟΔΟΣ", "οδοστρωτήρας")]:
        low, high = key_range("starts", prefix)
        assert low <= encoded(text) < high and caseless(text).startswith(caseless(prefix))
