"""The JavaScript and C# reference pages cover every public name of their libraries.

A type must be a heading or appear in code on its page. Its members must appear in code in the same section,
so that documenting `Client.call` does not hide a missing `Room.call`.
"""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.clients.mono import compiled, needs_mono
from tests.integration import npm
from tests.integration.client_drivers import LIBRARY

pytestmark = pytest.mark.integration

HERE = Path(__file__).parent
ROOT = HERE.parents[1]

PublicNames = dict[str, set[str]]
"""The name of a type or function → the names of its members."""


@pytest.fixture(scope="module")
def javascript() -> Any:
    """The output of public_names.mjs."""
    files = [LIBRARY, LIBRARY.with_suffix(".d.ts"), ROOT / "clients/javascript/react.d.ts"]
    command = ["node", str(HERE / "javascript/public_names.mjs"), *map(str, files)]
    return json.loads(subprocess.check_output(command, cwd=npm.installed_project()))


def words_in_code(text: str) -> set[str]:
    return set(re.findall(r"\w+", " ".join(re.findall(r"`([^`]+)`", text))))


def undocumented(names: PublicNames, page: str) -> list[str]:
    """The names that the page lacks. A type without a heading needs a table row of its own."""
    text = re.sub(r"^```.*?^```$", "", page, flags=re.MULTILINE | re.DOTALL)
    missing = []
    for name, members in names.items():
        section = re.search(rf"^#+ {name}\n.*?(?=^#|\Z)", text, re.MULTILINE | re.DOTALL) or re.search(
            rf"^\| [^|\n]*`{name}\b.*", text, re.MULTILINE
        )
        if section is None:
            missing.append(name)
        else:
            missing += [f"{name}.{member}" for member in sorted(members - words_in_code(section[0]))]
    return missing


def read_page(name: str) -> str:
    return (ROOT / "docs/reference" / name).read_text(encoding="utf-8")


def test_every_exported_class_has_types(javascript: Any) -> None:
    assert sorted(javascript["classes"]) == javascript["exported"]


def test_the_javascript_reference_is_complete(javascript: Any) -> None:
    names = {name: set(members) for name, members in javascript["names"].items()}
    assert (
        {"open", "oid"} <= names["Client"]
        and "fields" in names["SmoothOptions"]
        and "onEvent" in names["useRoom"]
    )
    assert {"RoomLeft", "changes"} <= names["RoomEvent"] and "patienceMs" in names["Options"]
    for permissive in ("AnyGame", "AnyRoom"):  # they only repeat the members of GameTypes and RoomTypes
        names[permissive] -= names["GameTypes"] | names["RoomTypes"]
    names["AnyWorld"] -= names["WorldTypes"]
    assert undocumented(names, read_page("javascript-api.md")) == []


@needs_mono
def test_the_csharp_reference_is_complete(tmp_path: Path) -> None:
    command = compiled(tmp_path / "names.exe", ROOT / "clients/unity/Runtime", HERE / "unity/names")
    lines = subprocess.check_output(command, text=True).splitlines()
    names = {name: set(members) for name, *members in map(str.split, lines)}
    assert (
        names["Shares"] >= {"Changed", "Shared", "Time", "On", "Smooth"} and "Ready" in names["ClientState"]
    )
    assert "Session" not in names and {"Update", "State"} <= names["Prediction"]
    assert undocumented(names, read_page("csharp-api.md")) == []


def test_a_name_in_another_section_does_not_count() -> None:
    page = "## Client\n\n`call(method)`\n\n## Room\n\n`leave()`, and call in prose\n"
    names = {"Client": {"call"}, "Room": {"call", "leave"}, "Refused": set()}
    assert undocumented(names, page) == ["Room.call", "Refused"]
