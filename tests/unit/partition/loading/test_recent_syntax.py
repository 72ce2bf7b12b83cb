"""Plugins can use type statements, type parameters and lazy annotations."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.errors import PluginLoadError
from partition.testing import TestWorld

HEAD = """
from typing import Literal, TypedDict
from connserver import Context, Object, Plugin, RoomObject, shared
plugin = Plugin("game", "1.0.0")
"""


def plugin_with(code: str, directory: Path) -> Path:
    (directory / "plugin.toml").write_text(
        'name = "game"\nversion = "1.0.0"\nlanguage = "python"\nentry = "main.py"'
    )
    (directory / "main.py").write_text(HEAD + code)
    return directory


def test_type_aliases_are_checked_like_what_they_name(tmp_path: Path) -> None:
    code = """
type Suit = Literal["hearts", "spades"]
type ByName[T] = dict[str, T]
type Same[T] = T
@plugin.kind("player")
class Player(Object):
    hands: ByName[ByName[list[Suit]]] = {}
@plugin.method("game.take")
def take(ctx: Context, me: Player, suit: Same[Suit] | None) -> None:
    me.hands = {"left": {"top": [suit]}}
"""
    world = TestWorld([plugin_with(code, tmp_path)])
    ann = world.login("ann")
    assert ann.call("game.take", suit="hearts")["status"] == 0
    assert ann.call("game.take", suit="cups")["error"] == "bad_argument"
    assert world.fields(ann)["hands"] == {"left": {"top": ["hearts"]}}


@pytest.mark.parametrize(
    ("alias", "use"), [("Tree = list[Tree]", "Tree"), ("Tree[T] = list[Tree[T]]", "Tree[int]")]
)
def test_a_recursive_alias_is_refused(alias: str, use: str, tmp_path: Path) -> None:
    code = f"type {alias}\n@plugin.kind('wood')\nclass Wood(Object):\n    tree: {use} = []"
    with pytest.raises(PluginLoadError, match="contains itself"):
        TestWorld([plugin_with(code, tmp_path)])


def test_a_check_can_name_a_type_that_is_never_imported(tmp_path: Path) -> None:
    code = """
def verify(request: HttpRequest) -> bool:
    return request.body == b"real"
@plugin.http("POST", "/news", verify=verify)
def news(ctx, request): ...
"""
    world = TestWorld([plugin_with(code, tmp_path)])
    assert [world.http("POST", "/news", body=body).status for body in (b"real", b"fake")] == [204, 403]


def test_a_room_can_name_a_type_that_is_defined_later(tmp_path: Path) -> None:
    code = """
@plugin.room("table")
class Table(RoomObject):
    lead: Play | None = shared(None)
class Play(TypedDict):
    card: str
"""
    ann = TestWorld([plugin_with(code, tmp_path)]).login("ann")
    assert ann.call("room.join", room="table")["status"] == 0
