"""An update needs consent exactly if an existing field becomes visible to more clients."""

from dataclasses import dataclass
from itertools import product

import pytest

from connserver import Object, Plugin, RoomObject, sensitive, shared, transient
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from connserver.world import Avatar, TileMap, World, nearby, own

pytestmark = pytest.mark.filterwarnings("ignore")


@dataclass
class Card:
    holder: str = ""
    finder: str = ""


# Each declaration has the viewers who may receive a value under it.
PRIVATE = {"private": (dict, set()), "sensitive": (lambda: sensitive({}), set())}
ENTRY_VIEWERS = ("owner", "holder", "finder", "other")


def viewers(entry_viewers=ENTRY_VIEWERS, roles=("judge", "staff", "none")):
    return set(product(entry_viewers, roles))


DECLARATIONS = {
    "user": {**PRIVATE, "shared": (lambda: shared({}), {"user"})},
    "avatar": {
        "private": PRIVATE["private"],
        "own": (lambda: own({}), {"player"}),
        "nearby": (lambda: nearby({}), {"player", "other"}),
    },
    "room": {
        **PRIVATE,
        "shared": (lambda: shared({}), viewers()),
        "owner": (lambda: shared({}, owner=True), viewers(["owner"])),
        "holder": (lambda: shared({}, seen_by="holder"), viewers(["holder"])),
        "finder": (lambda: shared({}, seen_by="finder"), viewers(["finder"])),
        "both": (lambda: shared({}, owner=True, seen_by="holder"), viewers(["owner", "holder"])),
        "judge": (lambda: shared({}, roles=["judge"]), viewers(roles=["judge"])),
        "staff": (lambda: shared({}, roles=["judge", "staff"]), viewers(roles=["judge", "staff"])),
    },
}


def game(place, fields, *, type_=dict[str, Card], **migration):
    schema = 2 if migration else 1
    plugin = Plugin("game", str(schema))
    body = {"__module__": __name__, "__annotations__": dict.fromkeys(fields, type_), **fields}
    if place == "user":
        kind = plugin.kind("player", user=True, schema=schema)(type("Player", (Object,), body))
    elif place == "room":
        kind = plugin.room("table", schema=schema)(type("Table", (RoomObject,), body))
    else:
        realm = World(plugin, "realm", TileMap.empty(8, 8))
        kind = realm.avatar("hero", schema=schema)(type("Hero", (Avatar,), body))
    if migration:
        plugin.migrate(kind, to=2, **migration)
    return plugin


def asks(world, plugin, **options):
    try:
        world.use([plugin], **options)
    except PluginLoadError as error:
        assert "becomes visible to more clients" in str(error)
        return True
    return False


@pytest.mark.parametrize(
    ("place", "before", "after"),
    [(place, *pair) for place, names in DECLARATIONS.items() for pair in product(names, repeat=2)],
)
def test_an_update_asks_if_a_field_gains_a_viewer(place, before, after):
    old, old_viewers = DECLARATIONS[place][before]
    new, new_viewers = DECLARATIONS[place][after]
    type_ = dict[str, Card] if place == "room" else dict[str, int]
    world = TestWorld([game(place, {"cards": old()}, type_=type_)], groups=1)
    assert asks(world, game(place, {"cards": new()}, type_=type_)) == bool(new_viewers - old_viewers)


@pytest.mark.parametrize("declare", [str, sensitive, transient])
def test_a_secret_reaches_no_client_without_consent(declare):
    world = TestWorld([game("room", {"word": declare("giraffe")}, type_=str)])
    ann = world.login("ann")
    ann.join("table")
    public = game("room", {"word": shared("giraffe")}, type_=str)
    assert asks(world, public)
    assert "giraffe" not in str(ann.events())
    world.use([public], allow_harm=True)
    assert ann.shared("table") == {"word": "giraffe"}


@pytest.mark.parametrize(
    ("fields", "migration", "is_revealed"),
    [
        ({"word": "", "hint": shared(""), "score": shared("")}, {}, False),
        ({"answer": shared(""), "hint": shared("")}, {"renamed": {"word": "answer"}}, True),
        ({"answer": "", "hint": shared("")}, {"renamed": {"word": "answer"}}, False),
        ({"word": "", "hint": shared("")}, {"renamed": {"word": "hint"}}, True),
        ({"word": "", "hint": shared("")}, {"renamed": {"hint": "word"}}, True),
        ({"word": shared(""), "hint": shared(""), "old": ""}, {"renamed": {"word": "old"}}, False),
        ({"hint": "", "clue": shared("")}, {"renamed": {"hint": "clue", "word": "hint"}}, False),
        ({"word": shared(""), "hint": ""}, {"renamed": {"word": "hint"}}, False),
    ],
)
def test_the_check_follows_a_value_to_its_new_name(fields, migration, is_revealed):
    first = game("room", {"word": "", "hint": shared("")}, type_=str)
    second = game("room", fields, type_=str, **migration)
    world = TestWorld([first], groups=1)
    assert asks(world, second) == is_revealed
    if not is_revealed:
        assert not asks(world, second), "a migration that has run counts no more"
        assert not asks(world, first, rollback=True)


def test_a_rollback_asks_only_if_it_reveals():
    public = game("room", {"word": shared("")}, type_=str)
    world = TestWorld([public], groups=1)
    assert not asks(world, game("room", {"answer": ""}, type_=str, renamed={"word": "answer"}))
    assert asks(world, public, rollback=True)

    private = game("room", {"word": ""}, type_=str)
    world = TestWorld([private], groups=1)
    world.use([public], allow_harm=True)
    assert not asks(world, private, rollback=True)


def test_a_rollback_follows_renames_in_reverse_order():
    first = game("room", {"word": "", "hint": shared("")}, type_=str)
    second = game("room", {"hint": "", "clue": ""}, type_=str, renamed={"hint": "clue", "word": "hint"})
    world = TestWorld([first], groups=1)
    assert not asks(world, second)
    assert asks(world, first, rollback=True)
