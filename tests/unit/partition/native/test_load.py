"""Libraries with wrong tables or wrong calls to the host: each fails with its reason."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from connserver.errors import PluginLoadError
from connserver.plugin.registry import Plugin
from partition.loading.loader import load_plugin, load_plugins
from partition.testing import TestWorld
from tests.support.native import KEPT_APART, folder, library

pytestmark = pytest.mark.slow  # needs a compiler

SOURCE = Path(__file__).with_name("hostile.c")


@pytest.fixture(scope="module")
def hostile() -> Path:
    return library(folder() / "hostile", SOURCE.read_text(), *KEPT_APART)


@pytest.fixture(scope="module")
def plugin(hostile: Path) -> Plugin:
    return load_plugin(hostile)


@pytest.fixture
def world(plugin: Plugin) -> Iterator[TestWorld]:
    world = TestWorld([plugin])
    yield world
    world.incidents.clear()
    world.check()


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("null", "cannot work with this version"),
        ("size", "the table has a wrong `size`"),
        ("short", "shorter than its ABI requires"),
        ("future", "the plugin needs ABI 99 to 99, and this ConnServer has ABI 1"),
        ("past", "the plugin needs ABI 0 to 0"),
        ("unnamed", "the plugin's name: the string is NULL"),
        ("endless", "the plugin's name: the string is longer than 1024 bytes"),
        ("bytes", "the plugin's name must be a UTF-8"),
        ("badname", "'Small Plugin' is not a valid plugin name"),
        ("other", "describes plugin small 1.0.0, but .* creates small 9.9.9"),
        ("kinds", "the plugin's kinds: there are [0-9]+, and at most 1024"),
        ("nokinds", "the plugin's kinds: the count is not 0, but the array is NULL"),
        ("unaligned", "the plugin's methods: the array is not aligned"),
        ("stride", "the plugin's kinds: an item has a wrong `size`"),
        ("strides", "the plugin's methods: an item has a wrong `size`"),
        ("norun", "a method: `run` is NULL"),
        ("sort", "unknown method type 77"),
        ("flags", "small.wrong: a method of this type cannot have the flags 0x1"),
        ("roles", "later: only client methods can require roles"),
        ("rate", "small.wrong: the rate must be finite"),
        ("topic", "'small' is not a valid method"),
        ("taken", "'session.end' is not a valid method"),
        ("dotted", "'small.later' is not a valid function name"),
        ("me", "small.wrong: the library does not declare the kind 'ghost'"),
        ("type", "kind purse, field 'gold': unknown type 'integers'"),
        ("types", "kind purse, field 'gold': the type is nested more than 8 levels"),
        ("default", "kind purse, field 'gold': the default does not match"),
        ("packed", "kind purse, field 'gold': invalid default: the 1 bytes are not a valid"),
        ("field", "kind purse, field 'oid': every object has an attribute of this name"),
        ("twice", "kind purse, field 'gold': two fields have this name"),
        ("transient", "kind purse, field 'friends': a transient field needs a default"),
        ("index", "kind purse: field 'friends' cannot be indexed"),
        ("reserved", "small.wrong: the argument name `msg` is reserved"),
        ("ctx", "small.wrong: two arguments are named 'ctx'"),
        ("argument", "small.wrong: argument `what`: unknown type ''"),
        ("migration", "migrate: plugin small does not declare the kind 'ghost'"),
        ("beyond", "this migration leads to schema 3"),
        ("door", "room den: unknown flags in 0x6"),
        ("same", "kind purse is already declared"),
    ],
)
def test_an_invalid_table_is_refused_with_the_reason(
    hostile: Path, monkeypatch: pytest.MonkeyPatch, fault: str, message: str
) -> None:
    monkeypatch.setenv("FAULT", fault)
    with pytest.raises(PluginLoadError, match=message) as caught:
        load_plugins([hostile])
    assert "libsmall.so" in str(caught.value)
    assert "partition" not in str(caught.value)


@pytest.mark.parametrize("variant", ["reusing", "shorter"])
def test_a_kind_reuses_names_if_it_says_so_or_cannot_choose(
    hostile: Path, plugin: Plugin, monkeypatch: pytest.MonkeyPatch, variant: str
) -> None:
    assert plugin.kinds[0].reuse_names is None
    monkeypatch.setenv("FAULT", variant)
    assert load_plugin(hostile).kinds[0].reuse_names is True


def test_a_table_of_an_earlier_version_has_no_rooms(
    hostile: Path, plugin: Plugin, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert [(room.name, room.open) for room in plugin.rooms] == [("den", False)]
    monkeypatch.setenv("FAULT", "earlier")
    assert load_plugin(hostile).rooms == []


@pytest.mark.parametrize(
    ("what", "message"),
    [
        (1, "the method returned 42 without a reason"),
        (2, "the method returned 3 without a reason"),
        (3, "the method returned 2 without a reason"),
        (4, "RuntimeError: it said so \N{REPLACEMENT CHARACTER}"),
        (6, "the 1 bytes are not a valid MessagePack value"),
        (7, "extension type 5 is not supported"),
        (8, "int is not allowed for map key"),
        (9, "kind purse, field 'gold': must be an integer, not 'x'"),
        (10, "kind purse has no field 'glory'"),
        (11, "WrongPartition: 0000000000000001 is in partition 0"),
        (12, "object is NULL"),
        (13, "a view has a size, but its data is NULL"),
        (14, "a view has 1099511627776 bytes, and at most 16777216"),
        (15, "the reply must be a map, not int"),
        (16, "which XML 1.0 does not allow"),
        (17, "reply is that of call 3, but only 0 were made"),
        (18, "it was not called as `then`"),
        (19, "small.none is not an internal method"),
        (20, "UnicodeDecodeError"),
        (21, "no attached plugin declares the kind 'ghost'"),
        (23, "alloc: 68157440 bytes are not available"),
        (25, "WrongPartition"),
        (28, "after_s is not finite"),
        (29, "log: the level must be from 0 to 3, not 9"),
        (30, "set about->size"),
        (31, re.escape("must be an array of [oid, fields]")),
        (32, "kind purse has no field 'glory'"),
        (33, "the 100000 bytes are not a valid"),
        (34, "the coordinates of a position must be within"),
        (35, r"the radius must be from 0 to 2\^53-1, not -1.0"),
    ],
)
def test_an_invalid_call_fails_with_the_reason_and_changes_nothing(
    world: TestWorld, what: int, message: str
) -> None:
    ann = world.login("ann")
    world.put(ann, gold=5)
    assert ann.call("small.wrong", what=what)["error"] == "plugin_error"
    (incident,) = world.incidents.values()
    assert re.search(message, incident), incident
    assert "small.wrong of plugin small 1.0.0 failed" in incident
    assert world.fields(ann) == {"gold": 5, "friends": []}
    assert ann.call("small.wrong", what=0)["status"] == 0


def test_a_refusal_reaches_the_client_as_it_is(world: TestWorld) -> None:
    ann = world.login("ann")
    refused = ann.call("small.wrong", what=5)
    assert (refused["error"], refused["code"], refused["reason"]) == ("refused", "small.no", "because")
    assert ann.call("small.wrong", what=24)["status"] == 0
    assert ann.call("small.wrong", what="x")["error"] == "bad_argument"


def test_the_context_of_an_ended_call_is_refused(world: TestWorld) -> None:
    ann = world.login("ann")
    assert [ann.call("small.wrong", what=what)["status"] for what in (26, 27)] == [0, 0]


def test_a_migration_has_no_context(world: TestWorld) -> None:
    ann = world.login("ann")
    world.overwrite(ann, "purse", 1, {"gold": 1, "friends": [], "cs.name": "ann"})
    assert ann.call("small.wrong", what=0)["error"] == "plugin_error"
    assert "a migration has no context" in str(world.incidents)
    world.overwrite(ann, "purse", 2, {"gold": 1, "friends": [], "cs.name": "ann"})


def test_a_file_that_is_not_a_library_is_refused(hostile: Path, tmp_path: Path) -> None:
    entry = tmp_path / "libsmall.so"
    (tmp_path / "plugin.toml").write_text((hostile / "plugin.toml").read_text())
    whole = (hostile / "libsmall.so").read_bytes()
    with pytest.raises(PluginLoadError, match="cs-cluster plugin build"):
        load_plugins([tmp_path])
    for content, message in [
        (b"", "shorter than its headers say"),
        (b"#!/bin/sh\n" * 100, "the file is not a shared library"),
        (whole[:1000], "damaged"),
        (whole[:18] + b"\x28\x00" + whole[20:], "the library is for a different CPU architecture"),
        (whole[:4] + b"\x01" + whole[5:], "must be for a 64-bit little-endian machine"),
        (whole[:16] + b"\x02\x00" + whole[18:], "the file is not a shared library; link it"),
    ]:
        entry.write_bytes(content)
        with pytest.raises(PluginLoadError, match=message):
            load_plugins([tmp_path])


def test_a_library_without_the_entry_point_is_refused(tmp_path: Path) -> None:
    with pytest.raises(PluginLoadError, match="the library has no function connserver_plugin"):
        load_plugins([library(tmp_path, "int nothing(void) { return 0; }\n")])


def test_a_library_with_an_undefined_symbol_is_refused(tmp_path: Path) -> None:
    source = "int missing_here(void); int nothing(void) { return missing_here(); }\n"
    with pytest.raises(PluginLoadError, match="undefined symbol: missing_here"):
        load_plugins([library(tmp_path, source, "-fvisibility=hidden", "-Wl,-u,nothing")])


def test_a_library_is_replaced_while_it_is_loaded(hostile: Path, tmp_path: Path) -> None:
    """Some compilers write into the existing file."""
    for name in ("plugin.toml", "libsmall.so"):
        (tmp_path / name).write_bytes((hostile / name).read_bytes())
    world = TestWorld([tmp_path])
    ann = world.login("ann")
    with (tmp_path / "libsmall.so").open("r+b") as file:
        file.truncate(0)
    assert ann.call("small.wrong", what=24)["status"] == 0


def test_an_invalid_room_name_is_a_client_error(world: TestWorld) -> None:
    reply = world.login("ann").call("small.wrong", what=22)
    assert reply["error"] == "bad_argument" and not world.incidents
