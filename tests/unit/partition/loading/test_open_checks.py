"""Access checks that say `return True` and otherwise fall through."""

import warnings
from textwrap import indent

import pytest

from connserver.errors import PluginWarning
from connserver.testing import TestWorld

HEAD = """\
from contextlib import suppress
from connserver import *
from connserver.parts import Chat
from connserver.world import Avatar, TileMap, World
plugin = Plugin("game", "1")
"""
OPEN = "if ctx.user_name == 'ann':\n    return True\n"
ROOM = '@plugin.room("club")\nclass Club(RoomObject):\n    def {}:\n'
AVATAR = (
    '@World(plugin, "town", {{"street": TileMap.empty(8, 8)}}).avatar("citizen")\n'
    "class Citizen(Avatar):\n    def {}(self, ctx):\n"
)
VILLAGE = (
    '@plugin.kind("village")\nclass Village(Object):\n    troops: int = shared(7)\n    def on_watch{}:\n'
)
SITES = {
    "gate": "@plugin.gate\ndef gate(ctx, method: str, room: str):\n",
    "guard": '@plugin.guard("speech")\ndef guard(ctx, me):\n',
    "admit": "@plugin.admit\ndef admit(ctx, user: str):\n",
    "room on_create": ROOM.format("on_create(self, ctx)"),
    "room on_join": ROOM.format("on_join(self, ctx, member)"),
    "room on_watch": ROOM.format("on_watch(self, ctx, member)"),
    "object on_watch": VILLAGE.format("(self, ctx)"),
    "avatar on_spawn": AVATAR.format("on_spawn"),
    "avatar on_join": AVATAR.format("on_join"),
    "chat check_speech": "class Talk(Chat):\n    def check_speech(self, ctx, me, text):\n",
    "route verify": 'def verify(request):\n        request.verify_hmac("KEY", header="signature")\n',
}
ENDS = {
    "chat check_speech": 'Talk(plugin, "chat")\n',
    "route verify": '@plugin.http("POST", "/pay", verify=verify)\ndef pay(ctx, request):\n    pass\n',
}


def warnings_of(folder, declaration, body, end=""):
    (folder / "plugin.toml").write_text(
        'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (folder / "main.py").write_text(HEAD + declaration + indent(body, " " * 8) + end)
    with warnings.catch_warnings(record=True, action="always", category=PluginWarning) as caught:
        TestWorld([folder])
    return [str(each.message) for each in caught]


@pytest.mark.parametrize("site", SITES)
def test_every_kind_of_check_is_reported_with_its_last_line(tmp_path, site):
    (warning,) = warnings_of(tmp_path, SITES[site], OPEN, ENDS.get(site, ""))
    last_line = (HEAD + SITES[site] + OPEN).count("\n")
    assert f"main.py:{last_line}: {site.split()[-1]} returns True in some cases and None in others" in warning
    assert "add `return False` as its last line" in warning


@pytest.mark.parametrize(
    ("body", "is_open"),
    [
        (OPEN + "return False\n", False),
        (OPEN + "raise Refused('no')\n", False),
        ("return True if ctx.roles else None\n", True),
        ("return True if ctx.roles else False\n", False),
        (OPEN + "else:\n    return False\n", False),
        (OPEN + "elif ctx.roles:\n    return False\n", True),
        ("if ctx.roles:\n    raise Refused('no')\nself.troops = int(True)\n", False),
        ("def helper():\n    return True\nif helper() is not True:\n    raise Refused('no')\n", False),
        ("for role in ctx.roles:\n    return True\n", True),
        ("for role in ctx.roles:\n    return True\nelse:\n    return False\n", False),
        ("for role in ctx.roles:\n    break\nelse:\n    return True\n", True),
        ("while True:\n    return True\n", False),
        ("try:\n    return True\nexcept KeyError:\n    pass\n", True),
        ("try:\n    return True\nexcept KeyError:\n    return False\n", False),
        ("with suppress():\n    return True\n", False),
        ("match ctx.user_name:\n    case 'ann':\n        return True\n", True),
        (
            "match ctx.user_name:\n    case 'ann':\n        return True\n    case _:\n        return False\n",
            False,
        ),
    ],
)
def test_only_a_reachable_end_counts(tmp_path, body, is_open):
    assert len(warnings_of(tmp_path, SITES["object on_watch"], body)) == is_open


def test_a_bare_return_is_named(tmp_path):
    declaration = SITES["object on_watch"]
    (warning,) = warnings_of(tmp_path, declaration, "if not ctx.roles:\n    return\nreturn True\n")
    assert f"main.py:{(HEAD + declaration).count(chr(10)) + 2}: " in warning
    assert "write `return False` here" in warning


def test_a_predicate_refuses_when_it_falls_through(tmp_path):
    assert warnings_of(tmp_path, VILLAGE.format("(self, ctx) -> bool"), OPEN) == []
