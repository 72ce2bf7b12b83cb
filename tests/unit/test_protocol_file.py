"""connserver/protocol.json says the same as the code and the page."""

from __future__ import annotations

import json
import re
from pathlib import Path

from connserver import limits
from connserver.cluster.messages.inputs import InputFrame
from connserver.errors import ERROR_CODES, NOT_NOW
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.model import RESERVED
from gateway.connection.input_frames import MAX_INPUT_BYTES
from partition.features.sessions.builtins import BUILTINS
from scripts.generate import protocol_tables

ROOT = Path(__file__).parents[2]
SPECIFICATION = json.loads((ROOT / "connserver/protocol.json").read_text())


def test_errors() -> None:
    errors = {one["error"]: one for one in SPECIFICATION["errors"]}
    assert errors.keys() == ERROR_CODES
    assert {
        name for name, one in errors.items() if one["executed"] == "no" and one["again"] == "same id"
    } == NOT_NOW


def test_close_codes() -> None:
    codes = {one["code"]: one["name"].upper() for one in SPECIFICATION["close_codes"]}
    assert codes == {int(code): code.name for code in CloseCode if code is not CloseCode.NORMAL}


def test_methods_and_names() -> None:
    assert {one["msg"] for one in SPECIFICATION["methods"]} == {*BUILTINS, "login", "session.resume"}
    assert set(SPECIFICATION["reserved"]) == RESERVED


def test_the_items_of_an_input() -> None:
    assert tuple(SPECIFICATION["input"]) == InputFrame.__struct_fields__


def test_limits() -> None:
    given = SPECIFICATION["limits"]
    assert given["largest_integer"] == limits.LARGEST_INTEGER
    assert given["name_characters"] == limits.NAME_CHARS
    assert given["key_characters"] == limits.KEY_CHARS
    assert given["room_name_characters"] == limits.ROOM_NAME_CHARS
    assert given["user_name_characters"] == limits.USER_NAME_CHARS
    assert given["kept_replies"] == limits.MAX_CACHED_REPLIES
    assert given["history_events"] == limits.ROOM_HISTORY
    assert given["input_bytes"] == MAX_INPUT_BYTES


def test_the_netcode_page_names_every_constant() -> None:
    documented = set(re.findall(r"\b[A-Z][A-Z_]{2,}\b", (ROOT / "docs/reference/netcode.md").read_text()))
    constants = SPECIFICATION["netcode"] | SPECIFICATION["world"]
    assert documented - {"CAPITALS"} == {name.upper() for name in constants}


def test_generated_files_are_current() -> None:
    files = protocol_tables.generated_files()
    outdated = [path for path, text in files.items() if path.read_text(encoding="utf-8") != text]
    assert not outdated, "run scripts/generate/protocol_tables.py, then scripts/generate/minify"
