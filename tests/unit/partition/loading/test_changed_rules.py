"""A version that an earlier release has stored is refused where this one would run it differently."""

from __future__ import annotations

import re
from pathlib import Path
from textwrap import dedent
from unittest.mock import patch

import pytest

from connserver import Plugin
from connserver.cluster.feature_levels import KNOWN, OLDEST, FeatureLevel
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from partition.loading.assembly import assemble
from partition.loading.changed_rules import broken_sign_ins, client_notes
from partition.loading.loader import load_plugin
from tests.support.plugin_folders import plugin_folder

BEFORE_CONVERSIONS = FeatureLevel.CLUSTER_TIME
HEAD = """
from typing import Annotated
from msgspec import Meta
from connserver import *
from connserver.parts import *
from connserver.world import *

@plugin.kind("house")
class House(Object):
    rent: int = 1
"""
PLAYER = """
@plugin.kind("player", user=True)
class Player(Object):
    gold: int = shared(0)
"""

# In each case, `# here` marks the lines that the refusal must name. The edit replaces the first string.
SAFE_RULES = {
    "caller": (
        """
        @plugin.method("game.pay")  # here
        def pay(ctx, me, caller: Player): ...
        @plugin.room("table")
        class Table(RoomObject):
            @method("table.bet")  # here
            def bet(self, ctx, member, caller: Player): ...
        """,
        ("caller:", "payer:"),
    ),
    "watched user": ("    def on_watch(self, ctx): ...  # here\n", ("on_watch", "_watch")),
    "caller among fields": (
        """
        @plugin.method("game.tell")  # here
        def tell(ctx, me, **fields): return fields.get("caller")
        """,
        ('"caller"', '"sender"'),
    ),
    "private room": (
        """
        @plugin.room("duel", members=(1, 2))
        class Duel(RoomObject): ...
        Invitations(plugin, "friends", "duel")  # here
        """,
        ("Invitations(", "# ("),
    ),
    "timer": (
        """
        @plugin.internal  # here
        def charge(ctx, me: Player, house: House | None): ...
        """,
        ("House | None", "House"),
    ),
    "webhook": (
        """
        @plugin.http("POST", "/pay", verify=lambda request: True, on="ann", key=lambda request: "k")  # here
        def pay(ctx, me: Player, request): ...
        """,
        ("key=", "merge=True, key="),
    ),
    "conversion": (
        """
        @plugin.kind("pet", schema=2)
        class Pet(Object):
            name: str = ""
            age: int = 0
        plugin.migrate(Pet, to=2, converted={"name": str, "age": int})  # here
        """,
        ('"name": str', '"name": lambda value: str(value)'),
    ),
}
NEVER_OPTIONAL = {
    "context": (
        """
        @plugin.room("match")
        class Match(RoomObject):
            def on_start(self, context): ...
            def score(self, player): ...
            def finish(self, context): ...  # here
        """,
        ("context", "ctx"),
    ),
    "on_leave": (
        """
        @plugin.on_leave  # here
        def clean_up(ctx, me): ...
        """,
        ("@plugin.on_leave", "@plugin.on_expire\n        @plugin.on_leave"),
    ),
    "deleted name": (
        """
        @plugin.kind("zone")  # here
        class Zone(Object):
            size: int = 0
            @method("zone.open", create=True)
            def open(self, ctx): ...
            def close(self, ctx): ctx.objects.delete(self)
        @plugin.kind("bank")
        class Bank(Object):
            @method("bank.open", create=True)
            def open(self, ctx): ...
        @plugin.internal
        def demolish(ctx, me: House): ctx.objects.delete(me)
        """,
        ('"zone")', '"zone", reuse_names=True)'),
    ),
    "query": (
        """
        @plugin.method("game.count")
        def count(ctx, me):
            ctx.objects.where(House)
            return len(ctx.objects.where(Player))  # here
        """,
        ("where(Player)", "where(House)"),
    ),
}
CONVERSIONS = {
    "tuple": (
        """
        @plugin.method("game.dig")  # here
        def dig(ctx, me, at: tuple[int, int]): ...
        @plugin.background  # here
        def think(at: tuple[int, int]): ...
        """,
        ("tuple[int, int]", "list[int]"),
    ),
    "constraint": (
        """
        @plugin.kind("pet")
        class Pet(Object):
            age: Annotated[int, Meta(ge=0)] = 0  # here
        @plugin.method("game.buy")  # here
        def buy(ctx, me, count: Annotated[int, Meta(ge=0)]): ...
        """,
        ("Annotated[int, Meta(ge=0)]", "int"),
    ),
    "object method": (
        """
        @plugin.kind("safe")
        class Safe(Object):
            @method("safe.open")  # here
            def open(self, ctx): ...
        """,
        ("@method", "#"),
    ),
}


def write(folder: Path, code: str, *, is_accepted: bool = False) -> Path:
    body = code if code.startswith("    def") else dedent(code)
    file = plugin_folder(folder, "game", HEAD + PLAYER + body) / "main.py"
    if is_accepted:
        file.write_text(file.read_text().replace('version="1.0"', 'version="1.0", edition=2027'))
    return folder


def refusal(folder: Path, level: int) -> str:
    try:
        assemble([load_plugin(folder)], levels={"game": level})
    except PluginLoadError as error:
        return str(error)
    return ""


def named_lines(text: str) -> set[int]:
    """The lines in a refusal, without that of `Plugin(…)`."""
    return {int(line) for line in re.findall(r"main\.py:(\d+): (?!once)", text)}


def marked_lines(folder: Path) -> set[int]:
    lines = (folder / "main.py").read_text().splitlines()
    return {number for number, line in enumerate(lines, 1) if line.endswith("# here")}


@pytest.mark.parametrize(
    ("level", "code", "edit"),
    [
        *(pytest.param(OLDEST, *case, id=name) for name, case in SAFE_RULES.items()),
        *(pytest.param(BEFORE_CONVERSIONS, *case, id=name) for name, case in CONVERSIONS.items()),
    ],
)
def test_each_affected_line_is_named_until_it_is_edited(tmp_path, level, code, edit):
    stored = write(tmp_path / "stored", code)
    assert named_lines(refusal(stored, level)) == marked_lines(stored)
    assert not refusal(stored, level + 1)
    assert not refusal(write(tmp_path / "edited", code.replace(*edit)), level)
    assert not refusal(write(tmp_path / "accepted", code, is_accepted=True), level)


@pytest.mark.parametrize("name", NEVER_OPTIONAL)
def test_a_rule_that_was_never_optional_applies_to_every_earlier_version(tmp_path, name):
    code, edit = NEVER_OPTIONAL[name]
    stored = write(tmp_path / "stored", code, is_accepted=True)
    assert named_lines(refusal(stored, OLDEST)) == marked_lines(stored)
    assert not refusal(stored, KNOWN)
    assert not refusal(write(tmp_path / "edited", code.replace(*edit)), OLDEST)


def test_callers_that_cannot_load_are_listed_together(tmp_path):
    stored = write(tmp_path, SAFE_RULES["caller"][0].replace("caller: Player", "caller: str"))
    assert named_lines(refusal(stored, OLDEST)) == marked_lines(stored)


def test_refused_declarations_are_listed_with_the_changed_rules(tmp_path):
    rooms = """
        @plugin.room("bomb")
        class Bomb(RoomObject):
            on_end: int = 0  # here
            wires = []  # here
        @plugin.room("tower")
        class Tower(RoomObject):
            on_watch: str = shared("")  # here
    """
    stored = write(tmp_path, rooms + "    " + SAFE_RULES["caller"][0].lstrip(" "))
    assert named_lines(refusal(stored, OLDEST)) == marked_lines(stored)


def test_the_servers_own_code_needs_no_edit(tmp_path):
    parts = """
    Accounts(plugin, "account"); Chat(plugin, "chat"); Presence(plugin, "friends"); Blocks(plugin, "blocks")
    Profiles(plugin, "profile", unique=True, searchable=True); Leaderboard(plugin, "best")
    Ranking(plugin, "week"); RoomList(plugin, "rooms")
    @plugin.room("match", members=(1, 4))
    class Match(Rounds): ...
    @World(plugin, "realm", TileMap.empty(8, 8)).avatar("hero")
    class Hero(Avatar): ...
    """
    assert not refusal(write(tmp_path, parts), BEFORE_CONVERSIONS)


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (
            """
            @plugin.room("bomb")
            class Bomb(RoomObject):
                @method("bomb.end")
                def on_end(self, ctx, member): ...
            """,
            "the server calls on_end, so it cannot be a field, or have @method",
        ),
        (
            """
            class Boat:
                def launch(self): ...
            @World(plugin, "realm", TileMap.empty(8, 8)).avatar("hero")
            class Hero(Avatar, Boat): ...
            """,
            "Avatar.launch hides this method",
        ),
    ],
)
def test_a_member_with_one_of_the_servers_names_is_refused(tmp_path, code, message):
    with pytest.raises(PluginLoadError, match=message):
        TestWorld([write(tmp_path, code)])


def test_a_native_plugin_confirms_its_edits_in_its_manifest(tmp_path: Path) -> None:
    def load(edition: str) -> None:
        plugin = Plugin("game", "1")

        @plugin.method("game.pay")
        def pay(ctx, me, **fields):
            return fields["caller"]

        manifest = f'name = "game"\nversion = "1"\nlanguage = "c++"\nentry = "game.so"\n{edition}'
        (tmp_path / "plugin.toml").write_text(manifest)
        (tmp_path / "game.so").touch()
        with patch("partition.native.load_library", return_value=plugin):
            assemble([load_plugin(tmp_path)], levels={"game": OLDEST})

    with pytest.raises(PluginLoadError, match=r"plugin\.toml of a C\+\+ plugin"):
        load("")
    load("edition = 2027")


def test_what_changes_for_the_clients_of_accounts_is_noted(tmp_path):
    table = assemble([load_plugin(write(tmp_path, 'Accounts(plugin, "account")'))])
    sign_in, export = client_notes(table, {"game": OLDEST})
    assert "has_progress" in sign_in and "account.export" in export
    assert not list(client_notes(table, {"game": KNOWN}))


def test_a_page_whose_sign_in_would_fail_stops_the_upgrade(tmp_path):
    table = assemble([load_plugin(write(tmp_path, 'Accounts(plugin, "account")'))])
    web = tmp_path / "web"
    web.mkdir()
    (web / "guests.js").write_text('me.call("account.show");')
    assert not list(broken_sign_ins(table, {"game": OLDEST}, web))
    (web / "game.js").write_text('me.signIn("account.enter", fields);')
    [finding] = broken_sign_ins(table, {"game": OLDEST}, web)
    assert finding.severity == "harm" and "game.js does not handle" in finding.text
    assert not list(broken_sign_ins(table, {"game": KNOWN}, web))
    (web / "errors.js").write_text('if (error.code === "has_progress") ask();')
    assert not list(broken_sign_ins(table, {"game": OLDEST}, web))
