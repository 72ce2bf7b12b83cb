"""Worlds run the modules that a test imports and patches, and still start with clean globals."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module, reload
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from tests.support.plugin_folders import plugin_folder, write_files

RULES = """
import collections, dataclasses, enum, functools, itertools, os, random, types
Color = enum.Enum("Color", "RED")
PRICES = {"axe": 1}
class Broken(Exception): pass
class Die:
    def roll(self): return 1
def fetch(): return 1
"""
MAIN = """
import os
from . import rules
{setup}
@plugin.method("game.go")
def go(ctx, me):
    try:
        {body}
    except rules.Broken:
        return "broken"
"""


@pytest.fixture(autouse=True)
def in_a_game(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] in ("arcade", "meters")]:
        del sys.modules[name]


def write(body: str, setup: str = "", rules: str = "") -> None:
    folder = plugin_folder(Path("arcade"), "arcade", MAIN.format(body=body, setup=setup))
    write_files(folder, {"rules.py": RULES + rules})


def start() -> TestWorld:
    return TestWorld(["arcade"], 1)


def go(world: TestWorld) -> Any:
    reply = world.login("ann").call("game.go")
    world.check()
    return reply["result"]


@pytest.mark.parametrize("imports_late", [False, True])
@pytest.mark.parametrize("setup", ["", "import threading; LOCK = threading.Lock()"])
def test_mocks_reach_every_worker(imports_late: bool, setup: str) -> None:
    write("return [rules.fetch() is rules.Color.RED, rules.PRICES['axe'], rules.Die().roll()]", setup)
    earlier = start() if imports_late else None
    rules = import_module("arcade.rules")
    with (
        patch("arcade.rules.fetch", return_value=rules.Color.RED) as fetch,
        patch.dict(rules.PRICES, axe=2),
        patch.object(rules.Die, "roll", return_value=3),
    ):
        world = earlier or start()
        assert go(world) == [True, 2, 3]
        world.restart(1)
        assert go(world) == go(start()) == [True, 2, 3] and fetch.call_count == 3
        fetch.side_effect = rules.Broken
        assert go(world) == "broken"
    assert go(world) == go(start()) == [False, 1, 1]


@pytest.mark.parametrize(
    ("state", "change"),
    [
        ("A = 0", "global A; A += 1; return A"),
        ("A = {'a': ([],)}", "A['a'][0].append(0); return len(A['a'][0])"),
        ("A = set()", "A.add(len(A)); return len(A)"),
        ("A = collections.Counter()", "A[0] += 1; return A[0]"),
        ("A = collections.UserList()", "A.append(0); return len(A)"),
        ("A = types.SimpleNamespace(n=0)", "A.n += 1; return A.n"),
        ("class A: n = 0", "A.n += 1; return A.n"),
        ("@dataclasses.dataclass(slots=True)\nclass B: n: int\nA = B(0)", "A.n += 1; return A.n"),
        ("def f(seen=[]): return seen", "f().append(0); return len(f())"),
        ("f = (lambda seen: lambda: seen)([])", "f().append(0); return len(f())"),
        ("f = functools.cache(lambda: [])", "f().append(0); return len(f())"),
        ("A = itertools.count(1)", "return next(A)"),
        ("A = random.Random(1)", "return A.random()"),
        ("import numpy; A = numpy.zeros(2)", "A[0] += 1; return float(A[0])"),
        ("import argparse; A = argparse.Namespace(n=0)", "A.n += 1; return A.n"),
    ],
)
def test_imported_modules_lose_what_handlers_have_changed(state: str, change: str) -> None:
    write("return rules.change()", rules=f"{state}\ndef change(): {change}")
    import_module("arcade.rules")
    first = go(world := start())
    assert go(world) != first
    world.restart(1)
    assert go(world) == go(start()) == first


def test_a_patch_does_not_preserve_a_handlers_change() -> None:
    write("rules.PRICES['axe'] += 1; return rules.PRICES['axe']")
    prices = import_module("arcade.rules").PRICES
    assert go(start()) == prices["axe"] == 2
    with patch.dict(prices, axe=10):
        assert go(start()) == go(start()) == 11
    assert go(start()) == 2


def test_state_that_cannot_be_restored_is_imported_again() -> None:
    write("return next(A)", "A = iter(range(9))")
    import_module("arcade.rules")
    assert go(start()) == go(start()) == 0


@pytest.mark.parametrize("change", ["source", "data", "variable", "library"])
def test_a_new_world_sees_changed_inputs(monkeypatch: pytest.MonkeyPatch, change: str) -> None:
    setup = "from getpass import getuser; from pathlib import Path\n"
    setup += "A = [os.getenv('MODE'), Path(__file__).with_name('a.txt').read_text(), getuser()]"
    write("return [*A, rules.fetch()]", setup)
    Path("arcade/a.txt").touch()
    import_module("arcade.main")
    monkeypatch.setattr("arcade.rules.fetch", lambda: "patched")
    old = start()
    if change == "source":
        write("return ['new', rules.fetch()]")
    elif change == "data":
        Path("arcade/a.txt").write_text("new")
    elif change == "variable":
        monkeypatch.setenv("MODE", "new")
    else:
        monkeypatch.setattr("getpass.getuser", lambda: "new")
    with patch("arcade.main.Path"), pytest.warns(UserWarning, match="main.Path has no effect"):
        assert {"new", "patched"} <= set(go(start()))
    assert "new" not in go(old)


def test_a_failed_load_leaves_the_tests_modules_usable(monkeypatch: pytest.MonkeyPatch) -> None:
    write("return rules.fetch()", "os.environ['ARCADE_KEY']")
    rules = import_module("arcade.rules")
    with pytest.raises(PluginLoadError, match="ARCADE_KEY"):
        start()
    monkeypatch.setenv("ARCADE_KEY", "1")
    monkeypatch.setattr(rules, "fetch", lambda: 2)
    assert go(start()) == 2
    assert reload(rules) is rules and go(start()) == 1


def test_an_import_that_cannot_be_repeated() -> None:
    Path("meters.py").write_text("FREE = ['calls']")
    write("A.append(0); return len(A)", "import meters; meters.FREE.pop(); A = []")
    world = start()
    assert go(world) == 1
    world.restart(1)
    assert go(world) == go(start()) == 1


def test_threads_find_the_classes_of_their_world() -> None:
    setup = "import pickle; from concurrent.futures import ThreadPoolExecutor as Pool"
    write("with Pool() as pool: return len(pool.submit(pickle.dumps, rules.Die()).result())", setup)
    assert all(map(go, [start(), start()]))


@pytest.mark.parametrize(
    "statement", ["from arcade import main, rules", "sys.path += ['arcade']; import rules"]
)
def test_modules_that_were_imported_before_the_test_tools(statement: str) -> None:
    write("rules.PRICES['axe'] += 1")
    script = f"""import importlib, sys; {statement}
from connserver.testing import TestWorld
for _ in range(2):
    TestWorld(['arcade']).login('ann').call('game.go')
    assert rules.PRICES['axe'] == 2
assert importlib.reload(rules).PRICES['axe'] == 1
"""
    subprocess.run([sys.executable, "-c", script], check=True)
