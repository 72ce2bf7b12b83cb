"""What a plugin declares takes effect, or is reported with its file and line."""

import re
import warnings
from pathlib import Path
from textwrap import dedent

import pytest

from connserver import ClientError
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from partition.declared.plugin_table import PluginTable
from partition.loading.assembly import assemble
from partition.loading.loader import load_plugin
from tests.support.plugin_folders import plugin_folder

pytestmark = pytest.mark.filterwarnings("ignore:.*unless a decorator runs it")

HEAD = """
import functools, logging, re, typing
from connserver import *
from connserver.parts import Purchases
from connserver.world import *
class Board:
    moves = 0
def logged(function):
    return functools.wraps(function)(lambda *arguments: function(*arguments))
"""


def game(folder: Path, code: str) -> Path:
    return plugin_folder(folder, "game", HEAD + dedent(code))


def loaded(folder: Path) -> PluginTable:
    """Load a plugin as a cluster does, and check that exactly the lines with `# warns` get a warning."""
    plugin, file = load_plugin(folder), folder / "main.py"
    assemble([plugin])  # a worker builds a new table from the same classes when another plugin changes
    with warnings.catch_warnings(record=True, action="always") as caught:
        warnings.simplefilter("ignore", ResourceWarning)
        table = assemble([plugin])
    marked = {f"{file}:{n}" for n, line in enumerate(file.read_text().split("\n"), 1) if "# warns" in line}
    assert {text.partition(": ")[0] for text in table.warnings} == marked, table.warnings
    assert [str(each.message) for each in caught] == table.warnings
    return table


def test_a_new_default_keeps_the_marker_and_its_options(tmp_path: Path) -> None:
    code = """
    @plugin.room("match")
    class Match(RoomObject):
        seconds: int = shared(600)
        hands: dict[str, int] = shared({}, owner=True)
        pin: str = sensitive("")
        heat: int = transient(0)
        hidden: int = shared(0)
    @plugin.room("blitz")
    class Blitz(Match):
        seconds = 180
        hands = {"ann": 1, "bob": 2}
        pin = "1234"
        heat = 5
        hidden = sensitive(1)
    """
    fields = loaded(game(tmp_path, code)).kinds.by_name["blitz"].fields
    assert fields["pin"].sensitive and fields["heat"].transient and fields["heat"].default == 5
    ann = TestWorld([tmp_path]).login("ann")
    assert ann.shared(ann.join("blitz")) == {"seconds": 180, "hands": {"ann": 1}}


@pytest.mark.parametrize("override", ["heat = 1", "hands = {}"])
def test_an_inherited_marker_that_cannot_apply_is_refused(tmp_path: Path, override: str) -> None:
    code = f"""
    class Base(Object):
        heat: int = transient(0)
        hands: dict[str, int] = shared({{}}, owner=True)
    @plugin.kind("thing", index=["heat"])
    class Thing(Base):
        {override}
    """
    with pytest.raises(PluginLoadError, match=r"as in Base: .*; rename the field"):
        TestWorld([game(tmp_path, code)])


def test_entities_inherit_who_sees_a_field(tmp_path: Path) -> None:
    code = """
    land = World(plugin, "land", TileMap.empty(8, 8))
    class Being(Avatar):
        hp: int = nearby(1, fast=True)
        rank: int = nearby(1, fast=True)
        gold: int = own(0)
        role: str = nearby("")
    class Masked(Being):
        role = sensitive("")
    @land.avatar("spy")
    class Spy(Masked):
        hp, gold, role, speed = 9, 9, "spy", 2
        rank = nearby(2)
    """
    spy = loaded(game(tmp_path, code)).worlds["land"].avatar
    assert spy.public == ("hp", "rank") and "gold" in spy.private and spy.kind.fields["role"].sensitive
    assert "hp" in spy.kind.transients and "rank" in spy.kind.stored


def test_mutable_class_attributes_are_refused(tmp_path: Path) -> None:
    code = """
    @plugin.room("table")
    class Table(RoomObject):
        board = Board()
        _log = []
        _seen = [0]
        _costs = {"wall": 1}
        BOOK = Board()
        book: typing.ClassVar[Board] = Board()
        size, corners, word, log, factory = 8, ((0, 0),), re.compile("a"), logging.getLogger(), Board
        @functools.cached_property
        def own_board(self):
            return Board()
        def move(self):
            self._seen.append(self._costs.get("wall"))
            self.board.moves += 1
    """
    with pytest.raises(PluginLoadError, match="cached_property") as refusal:
        TestWorld([game(tmp_path, code)])
    assert re.findall(r"share the one \w+ in '(\w+)'", str(refusal.value)) == ["board", "_log", "_seen"]


@pytest.mark.parametrize("hook", ["on_join(self, ctx, member)", "on_create(self, ctx)"])
@pytest.mark.parametrize("form", ["async def {}: pass", "def {}: yield", "async def {}: yield"])
def test_a_hook_that_has_not_run_admits_nobody(tmp_path: Path, hook: str, form: str) -> None:
    code = f"""
    @plugin.room("club")
    class Club(RoomObject):
        @logged  # warns
        {form.format(hook)}
    """
    loaded(game(tmp_path, code))
    world = TestWorld([tmp_path])
    assert world.login("ann").call("room.join", room="club")["error"] == "plugin_error"
    assert "has not run" in str(world.incidents)


@pytest.mark.parametrize("name", ["guarded", "checked", "hidden"])
def test_a_guard_or_method_that_has_not_run_fails(tmp_path: Path, name: str) -> None:
    code = """
    @plugin.guard("entry")  # warns
    @logged
    async def keep_out(ctx, me):
        raise Refused("no")
    plugin.method("game.guarded", guard="entry")(lambda ctx, me: None)
    plugin.method("game.checked")(lambda ctx, me: ctx.check("entry", me))
    @plugin.method("game.hidden")  # warns
    @(lambda function: lambda ctx, me: function(ctx, me))
    async def hidden(ctx, me): ...
    """
    loaded(game(tmp_path, code))
    world = TestWorld([tmp_path])
    assert world.login("ann").call(f"game.{name}")["error"] == "plugin_error"
    assert "has not run" in str(world.incidents)


PLAYER = '@plugin.kind("player", user=True)\nclass Player(Object):\n    gems: int = shared(3)\n'


def test_a_game_declares_its_user_kind(tmp_path: Path) -> None:
    assert TestWorld([game(tmp_path, PLAYER)]).login("ann").shared() == {"gems": 3}


@pytest.mark.parametrize("option", [", user=True", ""])
def test_another_user_kind_is_refused(tmp_path: Path, option: str) -> None:
    code = f'{PLAYER}@plugin.kind("pet"{option})\nclass Pet(Object): ...\n'
    code += "" if option else "@plugin.on_join\ndef greet(ctx, me: Pet): ..."
    with pytest.raises(PluginLoadError, match=r"main\.py:\d+: .*kind player has user=True"):
        loaded(game(tmp_path, code))


def test_the_callback_of_a_shop_names_the_user_kind(tmp_path: Path) -> None:
    code = """
    @plugin.kind("buyer")
    class Buyer(Object): ...
    def deliver(ctx, me: Buyer, purchase): ...
    Purchases(plugin, "shop", verify=lambda receipt, player: {"id": receipt}, deliver=deliver)
    """
    assert loaded(game(tmp_path / "a", code)).user_kind == "buyer"
    with pytest.raises(PluginLoadError, match="a user object, which is no Buyer"):
        loaded(game(tmp_path / "b", PLAYER + dedent(code)))


def test_internal_methods_with_one_function_name_can_be_named(tmp_path: Path) -> None:
    code = """
    @plugin.internal(name="crops.grow")
    def grow(ctx, me): return "crop"
    grow_crop = grow
    @plugin.internal
    def grow(ctx, me): return "hen"
    plugin.method("game.grow")(lambda ctx, me: ctx.call(me, grow_crop))
    """
    assert TestWorld([game(tmp_path, code)]).login("ann").call("game.grow")["result"] == "crop"


def test_only_the_plugin_creates_the_bare_room_of_a_kind_with_create_false(tmp_path: Path) -> None:
    code = """
    @plugin.room("daily", create=False)
    class Daily(RoomObject): ...
    @plugin.method("game.open")
    def open_daily(ctx, me):
        ctx.room("daily").join(me)
    """
    world = TestWorld([game(tmp_path, code)])
    ann = world.login("ann")
    assert ann.call("room.join", room="daily").get("code") == "closed"
    world.login("bob").call("game.open")
    assert ann.join("daily") == "daily"


def test_errors_about_worlds_use_the_games_own_terms(tmp_path: Path) -> None:
    code = """
    land = World(plugin, "land", TileMap.empty(8, 8))
    @land.avatar("hero")
    class Hero(Avatar): ...
    @plugin.method("game.summon")
    def summon(ctx, me, hero: Hero):
        hero.teleport((1, 1))
    """
    world = TestWorld([game(tmp_path, code)])
    ann = world.login("ann")
    with pytest.raises(ClientError, match="wilds is not a world; the worlds are: land"):
        ann.world("wilds")
    ann.call("game.summon", hero=ann.world("land")._state.avatar)
    assert "a borrowed entity cannot teleport" in str(world.incidents)
