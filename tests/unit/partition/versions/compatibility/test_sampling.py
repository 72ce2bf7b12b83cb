"""When a check reads only a sample, and what becomes of the objects that it leaves out."""

from functools import partial

import pytest

from connserver.cluster.messages import Image
from connserver.testing import TestWorld
from partition.loading.assembly import assemble
from partition.objects.tables.image_tables import ImageTables
from partition.testing import updates
from partition.versions.compatibility import sampling
from partition.versions.compatibility.declarations import declarations_of
from partition.versions.compatibility.sampling import Depth
from partition.versions.compatibility.scan import Scan
from tests.support.updates import refusal, update, version

GAME = """
@plugin.kind('player', user=True, schema={})
class Player(Object): seen: int = 0; {}
@plugin.method('game.touch')
def touch(ctx, me: Player): me.seen += 1
""".format
STEPS = """
@plugin.migrate(Player, to=2)
def up(f): return {{**f, 'v': {}}}
@plugin.migrate(Player, to=1, down=True)
def down(f): return {{**f, 'v': {}}}
""".format
FIRST = GAME(1, "v: int = 0")
SECOND = GAME(2, "v: int = 0") + STEPS("f['v'] * 100", "f['v'] // 100")
CONVERTED = (
    "@dataclass\nclass Card: xp: str\nplugin.migrate(Card, converted={'xp': (lambda v: str(v), int)})"
    + GAME(1, "v: list[Card] = []")
    + "@plugin.internal\ndef give(ctx, me: Player, card: Card): ...\n"
)
LISTED = SECOND.replace("* 100", "in {1, 2}")
READS_FILE = SECOND.replace("* 100", "* len(open('rate').read())")
CONVERTED_BY_TABLE = CONVERTED.replace("str(v)", "TABLE[v]") + "TABLE = {1: 'a'}\n"


def sampled(old, new, depth, count=10**6):
    running = version(old).plugin
    table = assemble([version(new).plugin], [running] if new == FIRST else [])
    declared = declarations_of(assemble([running]))
    return Scan(
        declared, table, {"player": {1: count}}, depth=depth, pending={"cs.timer": count}
    ).scope.sampled


@pytest.mark.parametrize(
    ("old", "new", "depth", "expected"),
    [
        (SECOND, SECOND.replace("+= 1", "+= 2"), Depth.NEEDED, {"player"}),
        (SECOND, SECOND, Depth.FULL, set()),
        (SECOND, SECOND.replace("* 100", "* 10"), Depth.NEEDED, set()),
        (SECOND, SECOND.replace("seen: int = 0", "seen: int = 1"), Depth.NEEDED, set()),
        (CONVERTED, CONVERTED, Depth.NEEDED, {"player", "cs.timer"}),
        (CONVERTED, CONVERTED.replace("str(v)", "hex(v)"), Depth.NEEDED, set()),
        (LISTED, LISTED, Depth.NEEDED, {"player"}),
        (LISTED, LISTED.replace("{1, 2}", "{1, 3}"), Depth.NEEDED, set()),
        (READS_FILE, READS_FILE, Depth.NEEDED, set()),
        (CONVERTED_BY_TABLE, CONVERTED_BY_TABLE + "TABLE[1] = 'b'", Depth.NEEDED, set()),
        (SECOND, FIRST, Depth.NEEDED, set()),
        (SECOND, FIRST, Depth.SAMPLE, {"player"}),
        (FIRST, SECOND, Depth.SAMPLE, set()),
        (GAME(1, "v: list[int] = []"), GAME(1, "v: set[int] = set()"), Depth.SAMPLE, set()),
        (GAME(1, "v: list[str] | str = []"), GAME(1, "v: list[str] = []"), Depth.SAMPLE, set()),
    ],
    ids=range(15),
)
def test_what_is_sampled(old, new, depth, expected):
    assert sampled(old, new, depth) == expected
    assert not sampled(old, new, depth, count=2_000)


@pytest.mark.parametrize("partitions", [1, 20_000])
def test_a_sample_is_small_and_spread_over_objects_and_schemas(partitions):
    tables = ImageTables()
    tables.put(Image((n % partitions) << 48 | n, "player", 1 if n else 2, b"x") for n in range(20_000))
    images = list(sampling.draw(tables.snapshot(), {"player"})[1])
    assert 500 <= len(images) <= 1_300
    assert {image.schema for image in images} == {1, 2}
    assert len({(image.oid & 0xFFFF) // 1_000 for image in images}) == 20


@pytest.fixture
def unlucky(monkeypatch):
    """Rollbacks only take a sample, and it has no object."""
    monkeypatch.setattr(sampling, "SAMPLED_OBJECTS", 0)
    monkeypatch.setattr("partition.objects.tables.columns.Column.sample", lambda *_: ())
    monkeypatch.setattr(updates, "Scan", partial(Scan, depth=Depth.SAMPLE))


def played(source, value):
    world = TestWorld([version(source).plugin])
    ann = world.login("ann")
    world.put(ann, v=value)
    return world, ann


@pytest.mark.parametrize(
    ("newer", "value"),
    [
        (GAME(1, "v: int | None = 0"), None),
        (SECOND, 550),
        (SECOND.replace("// 100", "// 0"), 550),
        (SECOND.replace("f['v'] // 100", "'text'"), 550),
        (SECOND.replace("f['v'] // 100", "None"), 550),
    ],
    ids=["unreadable", "rounded", "fails", "misfits", "cannot return"],
)
def test_what_a_sampled_rollback_misses_returns_with_the_newer_version(unlucky, newer, value):
    world, ann = played(newer, value)
    update(world, FIRST, rollback=True)
    world.advance(3)
    ann.call("game.touch")
    world.incidents.clear()
    update(world, newer, allow_harm=True)  # its way back is broken
    assert world.fields(ann)["v"] == value


@pytest.mark.parametrize("age_s", [0, 3])
def test_a_sample_misses_no_reset(unlucky, age_s):
    world, _ = played(GAME(1, "v: float = transient(0)"), 0.5)
    world.advance(age_s)
    assert "do not fit" in refusal(world, GAME(1, "v: int = transient(0)"), rollback=True)


def test_a_sample_misses_no_deletion(unlucky):
    world, _ = played(GAME(2, "v: int = 0") + "plugin.migrate(Player, to=2, renamed={'typo': 'v'})", 5)
    assert "delete_data" in refusal(world, GAME(1, "w: int = 0"), rollback=True)


def test_a_sample_misses_no_loss_on_the_way_back_of_a_type(unlucky):
    world, _ = played(CONVERTED, [{"xp": "007"}])
    older = "@dataclass\nclass Card: xp: int" + GAME(1, "v: list[Card] = []")
    assert "deletes part of" in refusal(world, older, rollback=True)


def test_a_count_from_a_sample_is_a_lower_bound(unlucky, monkeypatch):
    monkeypatch.setattr("partition.objects.tables.columns.Column.sample", lambda column, _: column.images())
    world, _ = played(GAME(1, "v: int | None = 0"), None)
    assert "at least 1 player object" in refusal(world, FIRST, rollback=True)
