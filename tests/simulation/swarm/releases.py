"""The versions of the game, which form a tree, and their folders."""

from __future__ import annotations

import shutil
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.support import shared

GAME = Path(__file__).with_name("game")
PLUGIN = "swarm"


class Release(NamedTuple):
    """A version has its parent's edits and its own. The game's modules find them in `EDITS`."""

    parent: str
    edits: tuple[str, ...]


RELEASES = {
    "1": Release("", ()),
    "2": Release("1", ("gems",)),  # a new field and a new index
    "3": Release("2", ("types",)),  # migrations of a dataclass, an enum and an argument
    "4.0": Release("3", ("mills",)),  # schema 2, with a wrong factor
    "4.1": Release("3", ("cents",)),  # schema 2, corrected
    "4.2": Release("3", ("fame",)),  # schema 2, for something unrelated
    "5": Release("4.1", ("shards", "names")),  # schema 3 by functions; renamed kinds and a renamed map
    "6": Release("5", ("one_way",)),  # an entity's schema without a migration back
}
FAULTY = "4.0"
REPLACEMENTS = ("4.1", "4.2")
ONE_WAY = "6"


def lineage(version: str) -> list[str]:
    """Return the versions from the first one to this one."""
    return [*lineage(RELEASES[version].parent), version] if version else []


def edits_of(version: str) -> tuple[str, ...]:
    return tuple(edit for each in lineage(version) for edit in RELEASES[each].edits)


def successors(version: str) -> list[str]:
    """Return the next versions from which a rollback is possible."""
    return [name for name, release in RELEASES.items() if release.parent == version and name != ONE_WAY]


@cache
def folder_of(version: str) -> Path:
    """Write a version of the game into a temporary folder."""
    manifest = f'name = "{PLUGIN}"\nversion = "{version}"\nlanguage = "python"\nentry = "main.py"\n'

    def write(folder: Path) -> None:
        for source in GAME.glob("*.py"):
            shutil.copy(source, folder)
        (folder / "release.py").write_text(f"VERSION = {version!r}\nEDITS = {edits_of(version)!r}\n")
        (folder / "plugin.toml").write_text(manifest)

    return shared.once(f"swarm-{version.replace('.', '-')}", write)
