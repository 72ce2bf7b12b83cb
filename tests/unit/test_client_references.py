"""The JavaScript and C# reference pages cover every public name of their libraries.

A type must be a heading or appear in code on its page. Its members must appear in code in the same section,
so that documenting `Client.call` does not hide a missing `Room.call`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).parents[2]

PublicNames = dict[str, set[str]]
"""The name of a type or function → the names of its members."""


def typescript_names(paths: Iterable[Path]) -> PublicNames:
    """Exported declarations, with their properties, methods, options and string literals."""
    names: PublicNames = {}
    for path in paths:
        source = re.sub(r"/\*.*?\*/|//[^\n]*", "", path.read_text(encoding="utf-8"), flags=re.DOTALL)
        for declaration in re.split(r"^(?=\w)", source, flags=re.MULTILINE):
            header = re.match(
                r"(?:export|declare) (?:class|interface|type|function|const|enum) (\w+)", declaration
            )
            if header is None:
                continue
            body = declaration[header.end() :]
            members = re.findall(
                r"(?:^ +|[{;] )(?:(?:static|readonly|get) )*(\w+)\??[:(<]", body, re.MULTILINE
            )
            literals = re.findall(r'(?<!\[)"(\w+)"', body)
            names[header[1]] = {*members, *literals} - {"constructor"}
    return names


def csharp_names(paths: Iterable[Path]) -> PublicNames:
    """Public top-level types, with their public members. Nesting is recognized by indentation."""
    names: PublicNames = defaultdict(set)
    for path in paths:
        source = re.sub(r"//.*", "", path.read_text(encoding="utf-8"))
        types = re.findall(
            r"^    public (?:\w+ )*(class|struct|interface|enum) (\w+)(.*?)^    }",
            source,
            re.MULTILINE | re.DOTALL,
        )
        for kind, name, body in types:
            member = (
                r"^ {8}(\w+)" if kind == "enum" else r"^ {8}public [^(={;\n]*?(\w+)(?:<\w+>)? *(?:[(={;]|$)"
            )
            names[name].update(re.findall(member, body, re.MULTILINE))
    return names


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
    return (ROOT / "docs" / name).read_text(encoding="utf-8")


def test_the_javascript_reference_is_complete() -> None:
    names = typescript_names(
        [ROOT / "connserver/client/connserver.d.ts", ROOT / "clients/javascript/react.d.ts"]
    )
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


def test_the_csharp_reference_is_complete() -> None:
    names = csharp_names((ROOT / "clients/unity/Runtime").rglob("*.cs"))
    assert (
        names["Shares"] >= {"Changed", "Shared", "Time", "On", "Smooth"} and "Ready" in names["ClientState"]
    )
    assert "Session" not in names and {"Update", "State"} <= names["Prediction"]
    assert undocumented(names, read_page("csharp-api.md")) == []


def test_a_name_in_another_section_does_not_count() -> None:
    page = "## Client\n\n`call(method)`\n\n## Room\n\n`leave()`, and call in prose\n"
    names = {"Client": {"call"}, "Room": {"call", "leave"}, "Refused": set()}
    assert undocumented(names, page) == ["Room.call", "Refused"]
