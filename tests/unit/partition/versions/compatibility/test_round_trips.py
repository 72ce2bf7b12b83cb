"""Broken ways back, values in another form, and defaults that have grown."""

import warnings

import pytest

from connserver.cluster.findings import LostField
from connserver.cluster.invisible_fields import invisible
from connserver.testing import TestWorld
from partition.versions.compatibility import round_trips
from tests.support.updates import refusal, update, version

PLAYER = "@plugin.kind('player', user=True, schema={})\nclass Player(Object): {}\n".format
STEPS = """
@plugin.migrate(Player, to=2)
def up(f): {}; return f
@plugin.migrate(Player, to=1, down=True)
def down(f): {}; return f
""".format
TYPES = "from datetime import datetime\nfrom decimal import Decimal\n"
TYPES += "@dataclass\nclass Pair: a: int = 0; b: int = 0\n"
START = "@plugin.method('game.start')\ndef start(ctx, me: Player): {}\n".format


def game(place, name, type_, value="None", options=""):
    """A version that keeps a value in a field, a dataclass or a timer."""
    member = f"{name}: {type_} | None = None"
    source, owner = {
        "field": (PLAYER(1 + bool(options), member) + START(f"me.{name} = {value}"), "Player, to=2"),
        "nested": (
            f"@dataclass\nclass Bag: {member}\n"
            + PLAYER(1, "bags: list[Bag] = []")
            + START(f"me.bags.append(Bag({value}))"),
            "Bag",
        ),
        "timer": (
            PLAYER(1, "...")
            + f"@plugin.internal\ndef later(ctx, me: Player, {member}): ...\n"
            + START(f"ctx.timer('t').set(later, after_s=9, {name}={value})"),
            "later",
        ),
    }[place]
    return TYPES + source + (f"plugin.migrate({owner}, {options})" if options else "")


def played(source, players=1):
    world = TestWorld([version(source).plugin])
    for number in range(players):
        assert world.login(f"p{number}").call("game.start")["status"] == 0
    return world


def assert_says(text, expected):
    assert expected in text if expected else not text


@pytest.mark.parametrize("place", ["field", "nested", "timer"])
@pytest.mark.parametrize(
    ("old", "value", "new", "functions", "expected"),
    [
        ("list[int]", "[1, 2]", "Pair", "lambda v: Pair(*v), lambda p: [p.a, p.b]", "raises AttributeError"),
        ("list[int]", "[1, 5]", "Pair", "lambda v: Pair(*v), lambda p: [p['b'], p['a']]", "another value"),
        ("list[int]", "[1, 2]", "Pair", "lambda v: Pair(*v), lambda p: (p['a'], p['b'])", ""),
        ("int", "5", "Pair", "lambda v: {'a': v}, lambda p: p['a'] + p['b']", ""),
        ("int", "5", "int", "lambda v: v * 100, lambda v: v / 100", "could not read"),
        ("int", "5", "int", "lambda v: v * 100, lambda v: v // 10", "another value"),
        ("int", "5", "int", "lambda v: v + 1, lambda v: v", "another value"),
        ("str", "'5'", "int", "int, lambda v: f'#{v}'", "could not be migrated again"),
        ("int", "550", "int", "lambda v: v // 100, lambda v: v * 100", ""),
        ("int", "5", "int", "lambda v: int(v * 1.5), lambda v: int(v / 1.5)", ""),
        ("float", "3.0", "float", "lambda v: v * 0.1, lambda v: v * 10", ""),
        ("str", "'Ann'", "str", "lambda v: v.lower(), lambda v: v", ""),
    ],
)
def test_conversions(place, old, value, new, functions, expected):
    world = played(game(place, "v", old, value))
    options = f"renamed={{'v': 'w'}}, converted={{'w': ({functions})}}"
    assert_says(refusal(world, game(place, "w", new, options=options)), expected)


@pytest.mark.parametrize(
    ("up", "down", "expected"),
    [
        ("f['total'] = f.pop('a') + f.pop('b')", "f['a'] = f.pop('total')", ""),
        ("f['total'] = f.pop('a'); del f['b']", "f['a'] += f.pop('total')", ""),
        ("f['total'] = f.pop('a'); del f['b']", "pass", "give Player.a another value"),
        ("f['total'] = f.pop('a'); del f['b']", "f['a'] = f['totl']", "raises KeyError"),
    ],
)
def test_functions(up, down, expected):
    world = played(PLAYER(1, "a: int = 0; b: int = 0") + START("me.a = me.b = 5"))
    assert_says(refusal(world, PLAYER(2, "total: int = 0"), START("..."), STEPS(up, down)), expected)


def test_only_a_sample_makes_the_trip(monkeypatch):
    monkeypatch.setattr(round_trips, "FIRST_TRIPS", 2)
    world = played(game("field", "v", "int", "5"), players=5)
    assert "at least 2 player" in refusal(
        world, game("field", "v", "str", options="converted={'v': (str, abs)}")
    )


@pytest.mark.parametrize("place", ["field", "nested", "timer"])
@pytest.mark.parametrize(
    ("old", "value", "new", "expected"),
    [
        ("date", "date(2030, 1, 1)", "datetime", "not in the form"),
        ("dict[str, date]", "{'a': date(2030, 1, 1)}", "dict[str, datetime]", "not in the form"),
        ("str", "'2030-01-01'", "date", ""),
        ("float", "1.5", "Decimal", ""),
        ("dict[str, int]", "{'a': 1}", "Pair", ""),
    ],
)
def test_a_retyped_value_is_written_back_as_it_was(place, old, value, new, expected):
    assert_says(refusal(played(game(place, "v", old, value)), game(place, "v", new)), expected)


@pytest.mark.parametrize("place", ["field", "nested"])
@pytest.mark.parametrize(("old", "value", "new"), [("str", "'ab'", "list[str]"), ("int", "5", "Ref")])
def test_a_value_that_is_coerced_stops_the_update(place, old, value, new):
    assert "changes from" in refusal(played(game(place, "v", old, value)), game(place, "v", new))


@pytest.mark.parametrize("in_factory", [False, True])
@pytest.mark.parametrize(
    ("type_", "old", "new", "expected"),
    [
        ("dict[str, int]", {"a": 0}, {"a": 0, "b": 0}, "now has 'b'"),
        ("dict[str, dict[str, int]]", {"a": {}}, {"a": {"b": 0}}, ".a now has 'b'"),
        ("list[int]", [0], [0, 0], "more items"),
        ("set[str]", {"a"}, {"a", "b"}, "now has 'b'"),
        ("dict[str, int]", {"a": 0, "b": 0}, {"a": 5}, ""),
    ],
)
def test_a_default_that_has_grown(in_factory, type_, old, new, expected):
    def source(default):
        if not in_factory:
            return PLAYER(1, f"v: {type_} = {default}; seen: int = 0") + START("me.seen = 1")
        bag = f"@dataclass\nclass Bag: v: {type_} = field(default_factory=lambda: {default})\n"
        return bag + PLAYER(1, "bags: list[Bag] = []") + START("me.bags.append(Bag())")

    assert_says(refusal(played(source(old)), source(new)), expected)


def test_a_migration_that_adds_the_new_key_ends_the_finding():
    start = START("me.v['a'] = 1")
    world = played(PLAYER(1, "v: dict[str, int] = {'a': 0}") + start)
    steps = STEPS("f['v'].setdefault('b', 0)", "pass")
    assert not update(world, PLAYER(2, "v: dict[str, int] = {'a': 0, 'b': 0}"), start, steps)


@pytest.mark.parametrize("place", ["field", "nested", "timer"])
@pytest.mark.parametrize("name", ["v", "w"])
@pytest.mark.parametrize("extra", [0, 2])
def test_a_rollback_reports_what_its_way_back_loses(place, name, extra):
    older = game(place, "v", "int", "5")
    options = f"converted={{'{name}': (lambda v: dict(a=v), lambda p: p['a'])}}"
    if place == "field":
        options = options.replace("dict(", "Pair(")
    if name == "w":
        options += ", renamed={'v': 'w'}"
    world = played(older)
    update(world, game(place, name, "Pair", f"Pair(1, {extra})", options))
    world.login("later").call("game.start")
    expected = "some values of 1 player" if place == "field" else f".{name} in 1 "
    check = update if place == "field" else refusal  # a kind keeps a remainder, so nothing is lost
    assert_says(check(world, older, rollback=True), expected if extra else "")


LATER = (PLAYER(1, "...") + "@plugin.internal\ndef later(ctx, me: Player, {}): ...\n").format


@pytest.mark.parametrize(
    ("old", "new", "dropped", "deletes", "strands"),
    [
        ("a: int, b: int", "a: int", None, True, True),
        ("a: int, b: int = 2", "a: int", None, True, False),
        ("a: int, b: int", "a: int", ["b"], True, True),
        ("a: int, b: int", "a: int", {"b": 1}, True, False),
        ("a: int, b: int", "a: int, b: int = 0, c: int = 0", None, False, True),
        ("a: int, b: int", "a: int, b: int = 0", None, False, False),
    ],
)
def test_a_removed_argument(old, new, dropped, deletes, strands):
    start = START("ctx.timer('t').set(later, after_s=9, a=1, b=2)")
    migration = f"plugin.migrate(later, dropped={dropped})" if dropped else ""
    newer = LATER(new), START("..."), migration
    stop = refusal(played(LATER(old) + start), *newer)
    said = update(played(LATER(old) + start), *newer, allow_harm=True)
    assert ("deletes it from 1 timer" in (said if dropped else stop)) == deletes
    assert ("lack the required later.b" in said) == strands


@pytest.mark.parametrize(
    ("argument", "value", "expected"),
    [
        ("Job = Job.A", "Job.B", "replaces it with the default of later.v in 1 timer"),
        ("Job | int = 0", "Job.B", "replaces it with the default"),
        ("Job | None = Job.A", "Job.B", "replaces it with None"),
        ("list[Job | None]", "[Job.B]", "replaces it with None"),
        ("list[Job] = []", "[Job.B]", "deletes it"),
    ],
)
def test_what_becomes_of_a_dropped_member(argument, value, expected):
    source = "class Job(StrEnum): A = 'a'; B = 'b'\n" + LATER(f"v: {argument}")
    world = played(source + START(f"ctx.timer('t').set(later, after_s=9, v={value})"))
    assert expected in update(world, source.replace("; B = 'b'", ""), "plugin.migrate(Job, dropped=['B'])")


def test_a_class_is_renamed_after_its_migration():
    older = game("nested", "v", "int", "5")
    newer = game("nested", "v", "str", options="converted={'v': (str, int)}")
    renamed = newer.replace("Bag", "Sack")
    assert "keep the name Bag" in update(played(older), renamed)
    world = played(older)
    assert not update(world, newer)
    assert not update(world, renamed)
    assert not update(world, newer, rollback=True)


@pytest.mark.parametrize(
    ("migration", "expected"),
    [
        ("plugin.migrate(Player, to=2, dropped=['v'])", "That deletes its values"),
        ("@plugin.migrate(Player, to=2)\ndef up(f): return {}", "down=True) is missing"),
    ],
)
def test_a_note_never_fails_a_test(migration, expected):
    world = played(game("field", "v", "int", "5"))
    with warnings.catch_warnings(record=True, action="error") as caught:
        world.use([version(PLAYER(2, "..."), START("..."), migration).plugin])
    assert expected in str(caught[0].message)


@pytest.mark.parametrize("place", ["field", "nested"])
@pytest.mark.parametrize("options", ["", "renamed={'v': 'w.a'}"])
def test_the_advice_leads_to_a_function_that_moves_a_value(place, options):
    world = played(game(place, "v", "int", "5"))
    assert "take it with pop(" in refusal(world, game(place, "w", "int", options=options))


def test_an_invisible_field_offers_the_migration_that_is_not_deployed_yet():
    assert "extend the migration to=3 if" in str(invisible(LostField("player", "v", 3), 1))
