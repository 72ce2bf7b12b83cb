"""A mistake that can give a wrong result is refused with its line, and the advised edit makes it load."""

import re
from textwrap import dedent

import pytest

from connserver.cluster.feature_levels import OLDEST
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from partition.loading.assembly import assemble
from partition.loading.loader import load_plugin
from tests.support.plugin_folders import plugin_folder

HEAD = """
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar, Literal
import connserver
from connserver import *
from connserver.parts import Rounds
from connserver.world import Avatar, TileMap, World
@plugin.kind("player", user=True)
class Player(Object):
    gold: int = shared(0)
class TooPoor(Refused): ...
class Scored(RoomObject):
    def on_join(self, ctx, member):
        super().on_join(ctx, member)
"""
BUY = '@plugin.method("shop.buy")\ndef buy(ctx, me):\n    {}  # here'
EGG = BUY.format('ctx.timer("egg").set("game.ring", {})')
CLUB = '@plugin.room("club")\nclass Club(RoomObject):\n    '
CARD = "@dataclass\nclass Card:\n    audience: str\n"

# Each case has the code, a part of the message, and the edit. `# here` marks the line in the message.
CASES = {
    "Refused without raise": (BUY.format('Refused("poor")'), "write `raise`", ("Ref", "raise Ref")),
    "a subclass without raise": (BUY.format("TooPoor"), "write `raise`", ("Too", "raise Too")),
    "a dotted name": (BUY.format('connserver.Refused("poor")'), "write `raise`", ("conn", "raise conn")),
    "a built-in exception": (BUY.format('ValueError("poor")'), "write `raise`", ("Val", "raise Val")),
    "a helper that returns its refusal": (
        BUY.format("afford(me)") + "\ndef afford(me):\n    if me.gold < 5: return Refused('poor')",
        "ignores the Refused that afford returns",
        ("return Ref", "raise Ref"),
    ),
    "a refusal that its own handler catches": (
        BUY.format("try: raise Refused('poor')\n    except Exception: pass"),
        "also catches the Refused above it",
        ("pass", "raise"),
    ),
    "a decorator above the declaration": (
        """
        def for_staff(handler):
            return lambda ctx, me: handler(ctx, me) if ctx.roles else None
        @for_staff  # here
        @plugin.method("game.reset")
        def reset(ctx, me): ...
        """,
        "this decorator never runs",
        ('@for_staff  # here\n@plugin.method("game.reset")', '@plugin.method("game.reset")\n@for_staff'),
    ),
    "a hook in camel case": (
        CLUB + "def onJoin(self, ctx, member): ...  # here",
        "rename it to on_join",
        ("onJoin", "on_join"),
    ),
    "a misspelt topic": (BUY.format('ctx.check("speach", me)'), "guard for 'speach'", ("speach", "speech")),
    "a misspelt guard": (
        '@plugin.method("shop.buy", guard="trade")  # here\ndef buy(ctx, me): ...',
        "@plugin.guard('trade'), which may be empty",
        ("...", "...\n@plugin.guard('trade')\ndef allow(ctx, me): ..."),
    ),
    "a path from the working directory": (
        BUY.format('open("plugin/plugin.toml")'),
        "not the deployed file",
        ('"plugin/plugin.toml"', 'Path(__file__).parent / "plugin.toml"'),
    ),
    "a search beside the plugin, which finds nothing on a node": (
        'HERE = Path(__file__).resolve().parent\nLEVELS = [*(HERE.parent / "web").glob("*.json")]  # here',
        "../web is outside the plugin's directory",
        ("HERE.parent", "HERE"),
    ),
    "a handler that reads beside the plugin": (
        "import os\n" + BUY.format('open(os.path.join(os.path.dirname(__file__), "..", "rules.json"))'),
        "../rules.json is outside",
        ('"..", ', ""),
    ),
    "a recipient for a broadcast": (
        BUY.format('drawer = "ann"; ctx.room("club").send(to=drawer, word="giraffe")'),
        "send(to=…) reaches every member",
        ("to=drawer", '**{"to": drawer}'),
    ),
    "a duration as a timer's time": (EGG.format("at=30"), "write after_s=", ("at=", "after_s=")),
    "a named duration as a timer's time": (
        "MINUTE_S = 60\n" + EGG.format("at=2.5 * MINUTE_S"),
        "write after_s=",
        ("at=", "after_s="),
    ),
    "a duration for a timer in a variable": (
        BUY.format('timer = ctx.timer("egg"); timer.set("game.ring", at=30)'),
        "write after_s=",
        ("at=", "after_s="),
    ),
    "a duration as the end of roles": (
        BUY.format('return Login(roles=["gm"], until=3600)'),
        "write until=ctx.now + ",
        ("until=", "until=ctx.now + "),
    ),
    "a duration as the time to rewind to": (
        BUY.format('ctx.rewind("ships", at=0.1)'),
        "write at=ctx.now - ",
        ("at=", "at=ctx.now - "),
    ),
    "a base class that ends the chain": (
        """
        class Timed(RoomObject):
            def on_join(self, ctx, member): pass  # here
        @plugin.room("club")
        class Club(Timed, Scored): ...
        """,
        "Timed.on_join keeps Scored.on_join from running; call super().on_join(ctx, member)",
        ("pass", "super().on_join(ctx, member)"),
    ),
    "an avatar's base class": (
        """
        class Armed(Avatar):
            def on_spawn(self, ctx): pass  # here
        class Named(Avatar):
            def on_spawn(self, ctx): ...
        @World(plugin, "town", TileMap.empty(8, 8)).avatar("hero")
        class Hero(Armed, Named): ...
        """,
        "call super().on_spawn(ctx)",
        ("pass", "super().on_spawn(ctx)"),
    ),
    "an override of Rounds": (
        """
        @plugin.room("club", members=(1, 2))
        class Club(Rounds):
            def on_leave(self, ctx, member): pass  # here
        """,
        "keeps Rounds.on_leave from running",
        ("pass", "super().on_leave(ctx, member)"),
    ),
    "a helper with the name of a client method of Rounds": (
        """
        @plugin.room("club", members=(1, 2))
        class Club(Rounds):
            def remove(self, ctx, member, player: str): pass  # here
        """,
        "clients can call it as round.remove",
        ("pass", "super().remove(ctx, member, player)"),
    ),
    "a base class after Rounds": (
        '@plugin.room("club", members=(1, 2))  # here\nclass Club(Rounds, Scored): ...',
        "list Scored before Rounds",
        ("Rounds, Scored", "Scored, Rounds"),
    ),
    "a mixin after RoomObject": (
        """
        class Private:
            def on_join(self, ctx, member): raise Refused("closed")
        @plugin.room("club")  # here
        class Club(RoomObject, Private): ...
        """,
        "list Private before RoomObject",
        ("RoomObject, Private", "Private, RoomObject"),
    ),
    "me from a client": (
        CLUB + '@method("club.bet")  # here\n    def bet(self, ctx, member, me: Player): ...',
        "name it `caller`",
        ("me:", "caller:"),
    ),
    "caller in place of member": (
        CLUB + '@method("club.bet")  # here\n    def bet(self, ctx, caller: Player): ...',
        "put `member: Member` before it",
        ("caller", "member: Member, caller"),
    ),
    "an argument in place of member": (
        CLUB + '@method("club.bet")  # here\n    def bet(self, ctx, amount: int = 1): ...',
        "put `member: Member` before it",
        ("amount", "member: Member, amount"),
    ),
    "an audience without seen_by": (
        CARD
        + '@plugin.room("club")  # here\nclass Club(RoomObject):\n    cards: dict[str, Card] = shared({})',
        "everybody would see them",
        ("shared({})", 'shared({}, seen_by="audience")'),
    ),
    "an audience in a public list": (
        CARD + '@plugin.room("club")  # here\nclass Club(RoomObject):\n    cards: list[Card] = shared([])',
        "make it a Literal",
        ("audience: str", 'audience: Literal["kids", "adults"]'),
    ),
    "one object for all rooms": (
        f"class Deck: ...\n{CLUB}deck = Deck()  # here",
        "write DECK if sharing is intended",
        ("deck =", "DECK ="),
    ),
    "__post_init__": (CLUB + "def __post_init__(self): ...  # here", "no dataclass", ("def __", "def ")),
    "a redeclared shared field": (
        """
        class Quiz(RoomObject):
            answer: str = shared("")
        @plugin.room("club")
        class Club(Quiz):
            answer: str = "42"  # here
        """,
        "so clients receive it; remove its annotation",
        (': str = "42"', ' = "42"'),
    ),
    "a value that is renamed twice": (
        """
        @plugin.kind("pet", schema=2)
        class Pet(Object):
            b: int = 0
            c: int = 0
        plugin.migrate(Pet, to=2, renamed={"a": "b", "b": "c"})  # here
        """,
        "the value of 'a' moves on to 'c'; list 'b' first",
        ('"a": "b", "b": "c"', '"b": "c", "a": "b"'),
    ),
    "a payment from anybody": (
        '@plugin.http("POST", "/pay", on="ann", key=str)  # here\ndef pay(ctx, me, request): ...',
        "check its signature in `verify`",
        ("key=", 'verify=lambda request: request.verify_hmac(secret("PAY"), "X-Signature"), key='),
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_a_mistake_is_refused_until_it_is_edited(tmp_path, case):
    code, message, edit = CASES[case]
    folder = plugin_folder(tmp_path / "wrong", "game", HEAD + dedent(code))
    lines = (folder / "main.py").read_text().split("\n")
    line = next(number for number, text in enumerate(lines, 1) if "# here" in text)
    with pytest.raises(PluginLoadError, match=rf"main\.py:{line}: .*{re.escape(message)}"):
        TestWorld([folder], groups=1)
    TestWorld([plugin_folder(tmp_path / "right", "game", HEAD + dedent(code).replace(*edit))], groups=1)


@pytest.mark.parametrize(
    "code",
    [
        # It replaces a hook of its own base class.
        '@plugin.room("club")\nclass Club(Scored):\n    def on_join(self, ctx, member): ...',
        """
        class Timed(RoomObject):
            def on_join(self, ctx, member): ...
        @plugin.room("club")
        class Club(Timed, Scored):
            def on_join(self, ctx, member):
                Timed.on_join(self, ctx, member)
                Scored.on_join(self, ctx, member)
        """,
        'if __name__ == "__main__":\n    (Path(__file__).parents[1] / "web" / "map.json").touch()',
        "GAME = Path(__file__).parent.parent",
        EGG.format("at=0"),
        EGG.format("at=1_800_000_000"),
        EGG.format("at=me.boiled_at + 3600"),  # due at once while the field has its default of 0
        "due = 30\n" + BUY.format('due = ctx.now; ctx.timer("egg").set("game.ring", at=due)'),
        BUY.format("me.cursor.set(at=3)"),
        CLUB + '@method("club.say")\n    def say(self, ctx, member, me: bool = False): ...',
        CLUB + '@method("club.say")\n    def say(self, ctx, who: Any): ...',
        CARD + CLUB + "hands: dict[str, list[Card]] = shared({}, owner=True)",
        f"class Rules: ...\n{CLUB}rules: ClassVar[Rules] = Rules()",
        '@plugin.http("POST", "/buy", key=str)\ndef buy(ctx, me: Player, request): ...',
    ],
)
def test_similar_correct_code_loads(tmp_path, code):
    TestWorld([plugin_folder(tmp_path, "game", HEAD + dedent(code))], groups=1)


def test_a_file_that_is_imported_under_a_condition_may_be_left_out(tmp_path):
    folder = plugin_folder(tmp_path, "game", "if plugin.version == 'test':\n    from . import cheats")
    (folder / "cheats.py").write_text(
        "from .main import plugin\n@plugin.method('win')\ndef win(ctx, me): ..."
    )
    TestWorld([folder], groups=1)


def test_a_version_that_0_9_0_has_stored_keeps_its_duration_as_a_time(tmp_path):
    plugin = load_plugin(plugin_folder(tmp_path, "game", HEAD + EGG.format("at=30")))
    assemble([plugin], levels={"game": OLDEST})
    with pytest.raises(PluginLoadError, match="write after_s="):
        assemble([plugin])
