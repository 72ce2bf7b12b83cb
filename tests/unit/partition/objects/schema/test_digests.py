"""A migration counts as unchanged only if all that it uses is."""

import sys

import pytest

from connserver.plugin.imports.names import ROOT
from partition.loading.loader import load_plugin
from partition.objects.schema.identity import Identity, identity_of
from tests.support.plugin_folders import plugin_folder

HEAD = """
import functools, json, re
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum, StrEnum
from typing import NamedTuple
from . import tables
from .tables import helper
@plugin.kind("pet", schema=2)
class Pet(Object): ...
"""
TABLES = "RATE = X\ndef helper(): return RATE\n"


def identity(folder, setup, expression, x, more=""):
    source = f"{HEAD}{setup}\n@plugin.migrate(Pet, to=2)\ndef up(f): return {expression}\n{more}"
    plugin_folder(folder, "pets", source.replace("X", x))
    (folder / "tables.py").write_text(TABLES.replace("X", x))
    (migration,) = load_plugin(folder).migrations
    return identity_of(migration.function)


@pytest.mark.parametrize(
    ("setup", "expression"),
    [
        ("", "f['a'] in {'queen', 'knightX'}"),
        ("", "f['a'][:X]"),
        ("", "Xj"),
        ("", "tables.RATE"),
        ("", "helper()"),
        ("T = {'a': [X]}", "T"),
        ("T = defaultdict(int, a=X)", "T"),
        ("T = slice(X)", "T"),
        ("T = Decimal(X)", "T"),
        ("T = date(2030, 1, X)", "T, json.dumps(f), Counter(f)"),
        ("T = re.compile('X')", "T"),
        ("get = {'a': X}.get", "get('a')"),
        ("def rate(*, x=X): return x", "rate()"),
        ("@functools.cache\ndef rate(): return X", "rate()"),
        ("def make(t): return lambda: t\nrate = make([X])", "rate()"),
        ("class Ore(Enum): IRON = X", "Ore(f['a'])"),
        ("class Ore(StrEnum): IRON = 'X'", "Ore.IRON"),
        ("class At(NamedTuple): x: int = X", "At()"),
        ("@dataclass\nclass Card: xp: list = field(default_factory=lambda: [X])", "Card()"),
        ("class Rules:\n    @property\n    def rate(self): return X\nR = Rules()", "R.rate"),
    ],
)
def test_the_digest_changes_with_what_a_migration_uses(tmp_path, setup, expression):
    first = identity(tmp_path / "a", setup, expression, "2")
    assert first.digest
    assert first == identity(tmp_path / "b", setup, expression, "2", "def fixed(): ...")
    assert first.differs_from(identity(tmp_path / "c", setup, expression, "3"))


@pytest.mark.parametrize(
    ("setup", "expression"),
    [
        ("", "getattr(tables, 'RATE')"),
        ("", "open('rates.json')"),
        ("", "globals()['RATE']"),
        ("from pathlib import Path\nT = Path('rates.json')", "T.read_text()"),
        ("def rate():\n    from .tables import RATE\n    return RATE", "rate()"),
        ("T = (x for x in [1])", "T"),
    ],
)
def test_what_cannot_be_inspected_has_no_digest(tmp_path, setup, expression):
    assert not identity(tmp_path, setup, expression, "2").digest


def test_the_identity_that_0_9_0_has_stored_does_not_look_edited(tmp_path):
    now = identity(tmp_path, "T = {'a': 1}", "f['a'] in {1, 2}, T", "2")
    assert now.is_same_as(Identity(now.title, now.fingerprint))


def test_an_edit_shows_when_the_server_is_installed_from_a_wheel(tmp_path, monkeypatch):
    before = identity(tmp_path / "before", "", "f['rank'] in {X, 9}", "1")
    monkeypatch.setattr(sys.modules[ROOT], "__file__", f"/venv/site-packages/{ROOT}.py", raising=False)
    digests = [identity(tmp_path / x, "", "f['rank'] in {X, 9}", x).digest for x in "12"]
    assert before.digest == digests[0] != digests[1]
