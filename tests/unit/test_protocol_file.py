"""connserver/protocol.json says the same as the code and the page."""

from __future__ import annotations

import json
import re
from pathlib import Path

from connserver import limits
from connserver.client import clock, inputs, smoothing, timeline
from connserver.client.worlds import inputs as avatar_inputs
from connserver.client.worlds import tiles, trajectory, world
from connserver.cluster.messages.inputs import InputFrame
from connserver.errors import ERROR_CODES, NOT_NOW
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.model import RESERVED
from gateway.connection.input_frames import MAX_INPUT_BYTES
from partition.group.sessions.builtins import BUILTINS
from scripts import protocol_tables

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


def test_netcode_constants_of_the_python_client() -> None:
    """The constants have the same names in the libraries, in capitals. Python has no prediction."""
    defined = vars(clock) | vars(timeline) | vars(smoothing) | vars(inputs)
    for name, value in SPECIFICATION["netcode"].items():
        if not name.startswith(("pending_", "stall_", "blend_", "catch_up_", "drift_")):
            assert defined[name.upper()] == value, name
    assert SPECIFICATION["limits"]["input_bytes"] == inputs.MAX_INPUT_BYTES
    defined = vars(world) | vars(trajectory) | vars(avatar_inputs) | vars(tiles)
    for name, value in SPECIFICATION["world"].items():
        assert name == "steer_s" or defined[name.upper()] == value, name


def test_netcode_constants_of_the_javascript_client_and_the_specification() -> None:
    source = Path(smoothing.__file__).with_name("connserver.js").read_text()
    constants = SPECIFICATION["netcode"] | SPECIFICATION["world"]
    for name, value in constants.items():
        assert [float(text) for text in re.findall(rf"\b{name.upper()} = ([\d.]+)", source)] == [value]
    documented = set(re.findall(r"\b[A-Z][A-Z_]{2,}\b", (ROOT / "docs/netcode.md").read_text()))
    assert documented - {"CAPITALS"} == {name.upper() for name in constants}


def test_constants_of_the_python_client() -> None:
    pauses = limits.CLIENT_BACKOFF_S
    assert SPECIFICATION["client"] == {
        "calls_in_flight": limits.CLIENT_IN_FLIGHT,
        "say_open_every_ids": limits.CLIENT_REPORT_PENDING_EVERY,
        "connections_per_call": limits.CLIENT_CONNECTIONS,
        "silence_ms": limits.CLIENT_SILENCE_S * 1000,
        "live_silence_ms": limits.CLIENT_LIVE_SILENCE_S * 1000,
        "first_pause_ms": pauses.first * 1000,
        "longest_pause_ms": pauses.longest * 1000,
        "unread_events": limits.CLIENT_EVENTS,
        "rooms": limits.CLIENT_ROOMS,
    }


def test_constants_of_the_javascript_client() -> None:
    source = Path(smoothing.__file__).with_name("connserver.js").read_text()
    written = {
        "calls_in_flight": "inFlight: ",
        "say_open_every_ids": "SAY_OPEN_IDS = ",
        "connections_per_call": "CONNECTIONS = ",
        "silence_ms": r"\bSILENCE_MS = ",
        "live_silence_ms": "LIVE_SILENCE_MS = ",
        "first_pause_ms": r"longest = min\(5000, ",
        "longest_pause_ms": r"longest = min\(",
        "unread_events": "events: ",
        "rooms": "ROOMS = ",
    }
    found = {name: re.findall(rf"{before}(\d+)", source) for name, before in written.items()}
    assert found == {name: [str(value)] for name, value in SPECIFICATION["client"].items()}


def test_constants_of_the_library_for_godot() -> None:
    scripts = ROOT.glob("clients/godot/addons/connserver/*.gd")
    found = re.findall(r"^const (\w+) := ([\d.]+)", "\n".join(map(Path.read_text, scripts)), re.MULTILINE)
    given = {name: float(value) for name, value in found}
    for name, value in (SPECIFICATION["netcode"] | SPECIFICATION["client"] | SPECIFICATION["world"]).items():
        assert given[name.upper()] == value, name
    assert given["MAX_INPUT_BYTES"] == SPECIFICATION["limits"]["input_bytes"]


def test_constants_of_the_library_for_unity() -> None:
    sources = ROOT.glob("clients/unity/Runtime/*.cs")
    found = re.findall(r"const \w+ (\w+) = ([\d.]+);", "\n".join(map(Path.read_text, sources)))
    given = {name: float(value) for name, value in found}
    for name, value in (SPECIFICATION["netcode"] | SPECIFICATION["client"] | SPECIFICATION["world"]).items():
        assert given[name.title().replace("_", "")] == value, name


def test_constants_of_the_library_for_cpp() -> None:
    source = (ROOT / "clients/cpp/connserver.hpp").read_text()
    given = dict(re.findall(r"^constexpr \w+ (\w+) = ([\d.]+);", source, re.MULTILINE))
    for name, value in (SPECIFICATION["netcode"] | SPECIFICATION["client"]).items():
        renamed = "FAR_STEPS" if name == "far" else name.upper()  # FAR is a macro on Windows
        is_for_prediction = name.startswith(("pending_", "stall_", "blend_", "catch_up_", "drift_"))
        assert is_for_prediction or float(given[renamed]) == value, name


def test_the_page_has_present_tables() -> None:
    text = protocol_tables.PAGE.read_text()
    assert protocol_tables.page(text) == text, "run scripts/protocol_tables.py"
