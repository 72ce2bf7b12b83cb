"""Loading plugins: errors with file, line and reason, no effect after an error, and separate modules."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from textwrap import dedent
from types import ModuleType

import pytest

from connserver.config.plugin_manifest import Manifest, read_manifest
from connserver.errors import PluginLoadError
from connserver.plugin import Plugin
from partition.loading.loader import HOSTS, PACKAGE, load_plugin, load_plugins

HEAD = """
from __future__ import annotations
from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result, transient
plugin = Plugin("game", version="1.0")
"""
"""Four lines: what follows begins at line 5."""


def folder(
    tmp_path: Path, code: str, name: str = "game", version: str = "1.0", head: str = HEAD, **more: str
) -> Path:
    """A plugin's folder; `more`: further files (name without .py → code), or keys of plugin.toml."""
    place = tmp_path / name
    place.mkdir(parents=True)
    keys = {"name": name, "version": version, "language": "python", "entry": "main.py"}
    for key, value in more.items():
        if key in keys:
            keys[key] = value
        else:
            (place / f"{key}.py").write_text(dedent(value))
    (place / "plugin.toml").write_text("".join(f'{key} = "{value}"\n' for key, value in keys.items()))
    head = head.replace('"game"', f'"{name}"').replace('"1.0"', f'"{version}"')
    (place / "main.py").write_text(head + dedent(code))
    return place


def refusal(*folders: Path) -> str:
    """The error when these are loaded; checks that no module stays."""
    before = set(sys.modules)
    with pytest.raises(PluginLoadError) as caught:
        load_plugins(folders)
    assert {name for name in set(sys.modules) - before if name.startswith(PACKAGE)} == set()
    return str(caught.value)


METHOD = """
    @plugin.method("game.play")
    def play(ctx: Context, me: Object) -> str:
        return WORD
    WORD = "one"
"""


def test_two_plugins_can_have_files_of_the_same_name(tmp_path: Path) -> None:
    code = """
        from . import rules
        from .rules import WORD
        @plugin.method("{0}.play")
        def play(ctx: Context, me: Object) -> str:
            return WORD + rules.WORD
    """
    one = folder(tmp_path, code.format("one"), "one", rules="WORD = 'one'")
    two = folder(tmp_path, code.format("two"), "two", rules="WORD = 'two'")
    table = load_plugins([one, two])
    assert [table.methods[f"{name}.play"].function(None, None) for name in ("one", "two")] == [
        "oneone",
        "twotwo",
    ]
    assert table.plugins == {"one": "1.0", "two": "1.0"}
    assert "main" not in sys.modules and "rules" not in sys.modules


def test_a_file_saved_twice_within_a_second_is_read_again(tmp_path: Path) -> None:
    place = folder(tmp_path, METHOD)
    assert load_plugins([place]).methods["game.play"].function(None, None) == "one"
    (place / "main.py").write_text((place / "main.py").read_text().replace("one", "two"))
    assert load_plugins([place]).methods["game.play"].function(None, None) == "two"
    assert not (place / "__pycache__").exists()


@pytest.mark.parametrize(
    ("code", "line", "reason"),
    [
        ("def broken(:\n    pass", 5, "SyntaxError"),
        ("import nothing_of_the_kind", 5, "ModuleNotFoundError"),
        ("\n\nraise RuntimeError('no')", 7, "RuntimeError: no"),
        ("raise SystemExit(1)", 5, "SystemExit"),
        ("@plugin.method('game.x')\nasync def x(ctx, me): pass", 5, "async def.*ctx.background"),
        ("@plugin.internal\ndef x(ctx, me):\n    yield 1", 5, "yield"),
        ("@plugin.method('hello')\ndef x(ctx, me): pass", 5, "topic.action"),
        ("@plugin.method('room.x')\ndef x(ctx, me): pass", 5, "with a topic other than cs, room, session"),
        ("@plugin.method('game.x')\ndef x(ctx): pass", 5, "first parameters must be ctx, me"),
        ("@plugin.method('game.x')\ndef x(ctx, me, *args): pass", 5, "passed by name"),
        ("@plugin.method('game.x')\ndef x(ctx, me, id: int): pass", 5, "`id` is reserved"),
        ("@plugin.method('game.x')\ndef x(ctx, me, a: set): pass", 5, "argument `a`.*cannot be sent"),
        ("@plugin.method('game.x')\ndef x(ctx, me, a: dict[str, Object]): pass", 5, r"write Ref\[Object\]"),
        (
            "@plugin.method('game.x')\ndef x(ctx, me, a: Nope): pass",
            5,
            "annotation cannot be evaluated.*Nope",
        ),
        ("@plugin.method('game.x')\ndef x(ctx, me: int): pass", 5, "a class declared with @plugin.kind"),
        (
            "class P(Object): pass\n@plugin.method('game.x')\ndef x(ctx, me: P): pass",
            6,
            "P, which is not a declared kind",
        ),
        ("@plugin.internal\ndef x(ctx, me, then: str): pass", 5, "`then` is reserved"),
        ("@plugin.internal(create=True)\ndef x(ctx, me): pass", 5, "the kind to create"),
        (
            "for _ in 1, 2:\n    @plugin.internal\n    def x(ctx, me): pass",
            6,
            "two internal methods have this name",
        ),
        ("for _ in 1, 2:\n    @plugin.method('game.x')\n    def x(ctx, me): pass", 6, "already declared"),
        ("@plugin.kind('a')\nclass A(Object):\n    b: complex = 1j", 5, "field 'b'.*cannot be stored"),
        (
            "@plugin.kind('a')\nclass A(Object):\n    b: int = 'x'",
            5,
            "default does not match the annotation: ",
        ),
        (
            "@plugin.kind('a')\nclass A(Object):\n    b = transient(1.5)",
            7,
            r"field 'b': its type is missing; write b: float = transient\(",
        ),
        ("@plugin.kind('a')\nclass A(Object):\n    oid: int = 1", 5, "has an attribute of this name"),
        ("@plugin.kind('a')\nclass A(Object):\n    _b: int = 1", 5, "begins with a letter"),
        ("@plugin.kind('a')\nclass A(Object):\n    def __init__(self): pass", 5, "must not define __init__"),
        ("@plugin.kind('user')\nclass A(Object): pass", 5, "not 'user'"),
        ("@plugin.kind('A b')\nclass A(Object): pass", 5, "is not a valid kind name"),
        ("@plugin.kind('a', schema=0)\nclass A(Object): pass", 5, "must be at least 1"),
        ("@plugin.kind('a')\nclass A: pass", 5, r"write class A\(Object\)"),
        ("@plugin.kind('a', index=['b'])\nclass A(Object): pass", 5, "'b', which is not a field"),
        ("@plugin.kind('a', index='b')\nclass A(Object):\n    b: list = []", 5, "cannot be indexed"),
        (
            "@plugin.kind('a', unique=['b'])\nclass A(Object):\n    b: int = transient(1)",
            5,
            "cannot be indexed",
        ),
        ("@plugin.kind('a')\n@plugin.kind('b')\nclass A(Object): pass", 5, "declared as two kinds"),
        ("@plugin.migrate('a', to=2)\ndef up(fields): return fields", 5, "does not declare the kind 'a'"),
        (
            "@plugin.kind('a')\nclass A(Object): pass\n@plugin.migrate(A, to=2)\ndef up(f): return f",
            7,
            "leads to schema 2",
        ),
        ("@plugin.every(hz=0)\ndef x(ctx): pass", 5, "hz"),
        ("@plugin.every(hz=1)\ndef x(ctx): pass", 5, "declares no kind"),
        ("@plugin.every(hz=1, where={'a': 1})\ndef x(ctx): pass", 5, "without `kind`"),
        (
            "@plugin.kind('a')\nclass A(Object):\n    b: int = 0\n"
            "@plugin.every(hz=1, kind=A, where={'b': 1})\ndef x(ctx): pass",
            8,
            "not an indexed field",
        ),
        (
            "@plugin.kind('a')\nclass A(Object): pass\n@plugin.every(hz=1)\ndef x(ctx, me: A, a): pass",
            7,
            r"parameter \(ctx\), or \(ctx, me\)",
        ),
        (
            "@plugin.kind('a')\nclass A(Object): pass\n@plugin.every(hz=1)\ndef x(ctx, me): pass",
            7,
            "annotate `me` with the class",
        ),
        (
            "from connserver import every\n@plugin.kind('a')\nclass A(Object):\n"
            "    @every(hz=1)\n    def x(self, ctx): pass",
            8,
            "@every is for rooms, so nothing calls x",
        ),
        ("@plugin.on_join\ndef x(ctx, me, a): pass", 5, r"parameters \(ctx, me\) only"),
        (
            "@plugin.kind('a')\nclass A(Object):\n    b: int\n"
            "@plugin.method('game.x')\ndef x(ctx, me: A): pass",
            5,
            "'b' needs a default",
        ),
    ],
)
def test_a_load_error_has_file_line_and_reason(tmp_path: Path, code: str, line: int, reason: str) -> None:
    place = folder(tmp_path, "", head=HEAD + code + "\n")
    error = refusal(place)
    assert f"{place}{os.sep}main.py:{line}: " in error, error
    with pytest.raises(PluginLoadError, match=reason):
        load_plugins([place])


ROOM_HEAD = HEAD.replace("Refused", "Refused, RoomObject, every, method, shared").replace(
    "from __future__ import annotations",
    "from __future__ import annotations; from collections import Counter; from dataclasses import field",
)


@pytest.mark.parametrize(
    ("arguments", "body", "line", "reason"),
    [
        ("", "def on_join(self, ctx): pass", 7, "the first parameters must be self, ctx, member"),
        ("", "def on_leave(self, ctx, member, why): pass", 7, r"must be \(self, ctx, member\)"),
        ("", "def on_start(self, ctx, member): pass", 7, r"must be \(self, ctx\)"),
        ("", "@every(hz=1)\n    def tick(self, ctx, x): pass", 7, r"must be \(self, ctx\)"),
        (
            "",
            "@method('game.a')\n    def a(self, ctx): pass",
            7,
            "the first parameters must be self, ctx, mem",
        ),
        (
            "",
            "@method('game.taken')\n    def a(self, ctx, member): pass",
            7,
            "already declared by plugin game",
        ),
        ("", "def on_strat(self, ctx): pass", 7, "never calls on_strat; write on_start, or"),
        ("", "def on_message(self, ctx): pass", 7, 'write on_create or on_join or .*helper method with "_"'),
        ("", "traps = shared([])", 7, r"'traps': its type is missing; write traps: list\[...\] = shared\("),
        (
            "",
            "@plugin.method('game.a')\n    def a(self, ctx, member): pass",
            7,
            r"@plugin.… is for functions outside .* write @method\(…\)",
        ),
        ("", "moves: list[str] = field()", 5, r"'moves': write \[\] or {} instead of field\(…\)"),
        ("", "moves = []", 7, r"'moves': its type is missing; write moves: list\[...\] = \[\], or MOVES if"),
        ("", "x = 1\n    seen = set()", 8, r"write seen: set\[...\] = set\(\), or"),
        ("", "wins = Counter(a=1)", 7, r"write wins: dict\[str, ...\] = ..., or"),
        ("", "seed: int", 5, "'seed' needs a default"),
        ("members=(1, 2), by='mode'", "seed: int = 1", 5, "`by` names 'mode', which is not a field of Match"),
        ("members=(1, 2), by='a'", "a: list[int] = []", 5, "cannot be matched `by` 'a'"),
        ("members=(1, 2), by='room'", "room: str = ''", 5, "room.join has an argument of this name"),
        ("by='mode'", "mode: str = ''", 5, "need `members`"),
        ("members=(3, 2)", "mode: str = ''", 5, "must be \\(minimum, maximum\\)"),
    ],
)
def test_what_does_not_fit_a_kind_of_room_is_refused(
    tmp_path: Path, arguments: str, body: str, line: int, reason: str
) -> None:
    code = f"@plugin.room('match', {arguments})\nclass Match(RoomObject):\n    {body}\n"
    taken = "@plugin.method('game.taken')\ndef taken(ctx, me): pass\n"
    place = folder(tmp_path, "", head=ROOM_HEAD + code + taken)
    with pytest.raises(PluginLoadError, match=f"main.py:{line}: .*{reason}"):
        load_plugins([place])


def test_methods_of_a_room_may_begin_with_on_if_something_calls_them(tmp_path: Path) -> None:
    code = """
        @plugin.room("match")
        class Match(RoomObject):
            @method("match.hit")
            def on_hit(self, ctx, member): self._on_end()
            @every(hz=1)
            def on_tick(self, ctx): pass
            def _on_end(self): pass
    """
    place = folder(tmp_path, code, head=ROOM_HEAD)
    assert "match.hit" in load_plugins([place]).methods


UNTYPED = """
    from typing import ClassVar

    class Rules:
        sizes = [8, 10]

    class Game(Object):
        {0}

    @plugin.kind("chess")
    class Chess(Rules, Game):
        COLORS = ["white", "black"]
        names: ClassVar = {{}}
        _costs = [1]
        first = ("white", 1)
        title = "Chess"
        squares: list[str] = []
        def moves(self): return []
"""


def test_constants_in_a_class_need_no_type(tmp_path: Path) -> None:
    assert list(load_plugins([folder(tmp_path, UNTYPED.format("pass"))]).kinds.by_name["chess"].fields) == [
        "squares"
    ]


def test_an_error_in_another_file_of_the_plugin_names_that_file(tmp_path: Path) -> None:
    place = folder(tmp_path, "from . import rules", rules="WORD = 1\nWORD.upper()\n")
    assert f"{place}{os.sep}rules.py:2: AttributeError" in refusal(place)


def test_a_failed_import_of_an_own_file_names_the_right_import(tmp_path: Path) -> None:
    place = folder(tmp_path, "from random import WORD", random="WORD = 1")
    assert "`random` is an installed module, so import the plugin's own files from" in refusal(place)


def test_plugins_that_do_not_fit_together_are_refused(tmp_path: Path) -> None:
    one = folder(tmp_path / "a", METHOD)
    two = folder(tmp_path / "b", METHOD, "other")
    assert "method game.play is already declared by plugin game" in refusal(one, two)
    assert "game is listed twice" in refusal(one, one)
    kind = "@plugin.kind('pet')\nclass Pet(Object): pass\n"
    use = "@plugin.method('{0}.x')\ndef x(ctx, me: {1}): pass\n"
    three = folder(tmp_path / "c", "", "three", head=HEAD + kind)
    four = folder(tmp_path / "d", "", "four", head=HEAD + kind)
    assert "kind pet is already declared by plugin three" in refusal(three, four)
    five = folder(tmp_path / "e", "", "five", head=HEAD + kind + use.format("five", "Pet"))
    six = folder(tmp_path / "f", "", "six", head=HEAD + kind.replace("pet", "dog") + use.format("six", "Pet"))
    error = refusal(five, six)
    assert "all user objects have the same kind" in error and "kind pet" in error and "kind dog" in error
    seven = folder(tmp_path / "g", "", "seven", head=HEAD + use.format("seven", "Object"))
    assert load_plugins([five, seven]).user_kind == "pet" and load_plugins([seven]).user_kind == "user"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("name = ", "Invalid value|at line 1"),
        ('name = "x"', "missing key `version`"),
        ('colour = "red"', "unknown key 'colour'"),
        ('name = "x"\nversion = "1"\nlanguage = "c++"\nentry = "a.so"', "cs-cluster plugin build"),
        ('name = "x"\nversion = "1"\nlanguage = "classic"\nentry = "a.py"', "no such file"),
        ('name = "x"\nversion = "1"\nlanguage = "c++"\nentry = "../a.so"', "must be a shared library"),
        ('name = "x"\nversion = "1"\nlanguage = "lua"\nentry = "a.lua"', "unknown language 'lua'"),
        ('name = "x"\nversion = "1"\nlanguage = "python"\nentry = "../a.py"', "must be a Python file"),
        ('name = "x"\nversion = "1"\nlanguage = "python"\nentry = "a.py"', "no such file"),
        (
            'name = "x"\nversion = "1"\nlanguage = "python"\nentry = "a.py"\nneeds = "b"',
            "list of plugin names",
        ),
        ("#" * 70_000, "larger than"),
    ],
)
def test_the_manifest_is_checked(tmp_path: Path, text: str, reason: str) -> None:
    (tmp_path / "plugin.toml").write_text(text)
    with pytest.raises(PluginLoadError, match=reason) as caught:
        read_manifest(tmp_path)
    assert str(tmp_path / "plugin.toml") in str(caught.value)


@pytest.mark.parametrize("language", sorted(HOSTS))
def test_another_language_is_loaded_by_its_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, language: str
) -> None:
    place = folder(tmp_path, "", language=language)
    host = ModuleType("a_host")
    made: list[str] = []

    def load(manifest: Manifest) -> Plugin:
        made.append(manifest.entry)
        return Plugin(manifest.name, version="2.0" if len(made) > 1 else manifest.version)

    vars(host)[HOSTS[language][1]] = load
    monkeypatch.setitem(sys.modules, HOSTS[language][0], host)
    assert load_plugin(place).name == "game"
    with pytest.raises(PluginLoadError, match=r"describes plugin game 1.0, but .* creates game 2.0"):
        load_plugin(place)
    monkeypatch.setitem(sys.modules, HOSTS[language][0], None)
    with pytest.raises(PluginLoadError, match="not supported by this installation"):
        load_plugin(place)
    assert made == ["main.py", "main.py"]


def test_manifest_and_code_must_agree(tmp_path: Path) -> None:
    place = folder(tmp_path, METHOD)
    (place / "plugin.toml").write_text((place / "plugin.toml").read_text().replace("1.0", "1.1"))
    assert "describes plugin game 1.1, but" in refusal(place)
    none = folder(tmp_path / "none", "", head="x = 1\n")
    assert "exactly one Plugin, and it creates 0" in refusal(none)
    missing = tmp_path / "missing"
    assert f"{missing}{os.sep}plugin.toml: cannot be read" in refusal(missing)
    needy = folder(tmp_path / "needy", METHOD, "needy")
    with (needy / "plugin.toml").open("a") as manifest:
        manifest.write('needs = ["base"]\n')
    assert "needs plugin base" in refusal(needy)


def test_a_module_in_utf16_is_named(tmp_path: Path) -> None:
    (tmp_path / "plugin.toml").write_text(
        'name = "game"\nversion = "1.0.0"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (tmp_path / "main.py").write_text("from . import score")
    (tmp_path / "score.py").write_text("POINTS = 1", "utf-16")
    with pytest.raises(PluginLoadError, match=r"score\.py:1: .*save it as UTF-8"):
        load_plugins([tmp_path])
