"""A group's plugin set: its changes and its stored form."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from connserver.cluster.feature_levels import OLDEST
from connserver.errors import PluginLoadError
from connserver.limits import PLUGIN_PART_BYTES
from partition.interface.objects import has_earlier_code
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.schema.kinds import PLUGIN_SET_KIND
from partition.objects.store import Store
from partition.versions.plugin_set import (
    CODE,
    PluginSet,
    Version,
    read_code,
    read_plugin_set,
    write_plugin_set,
)

ONE, TWO, THREE = (Version(f"{number}.0", str(number) * 32, f"/world-{number}") for number in (1, 2, 3))
CHAT = Version("1.0", "c" * 32, "/chat")


def test_attach_reload_rollback_and_detach() -> None:
    plugin_set = PluginSet().attached("chat", CHAT, 250).attached("world", ONE, 100)
    assert [row.name for row in plugin_set.plugins] == ["chat", "world"] and plugin_set.revision == 2
    newer = plugin_set.reloaded("world", TWO)
    row = newer.find("world")
    assert row is not None and (row.chosen, row.previous, row.newer, row.timeout_ms) == (TWO, ONE, None, 100)
    back = newer.rolled_back("world").find("world")
    assert back is not None and (back.chosen, back.previous, back.newer) == (ONE, TWO, TWO)
    forward = newer.rolled_back("world").rolled_back("world").find("world")
    assert forward is not None and (forward.chosen, forward.previous) == (TWO, ONE)
    third = newer.rolled_back("world").reloaded("world", THREE).find("world")
    assert third is not None and (third.chosen, third.previous, third.newer) == (THREE, ONE, TWO)
    assert [row.name for row in newer.detached("chat").plugins] == ["world"]
    slower = plugin_set.reloaded("world", ONE, 500).find("world")
    assert slower is not None and (slower.timeout_ms, slower.previous) == (500, None)
    moved = newer.reloaded("world", replace(TWO, folder="/copy")).find("world")
    assert moved is not None and (moved.chosen.folder, moved.previous) == ("/copy", ONE)
    assert newer.digests == {CHAT.digest, ONE.digest, TWO.digest}
    for one in (plugin_set, newer, newer.rolled_back("world"), plugin_set.reloaded("world", ONE, 500)):
        one.check_invariants()
        assert PluginSet.of(one.fields()) == one


def test_impossible_changes_are_refused() -> None:
    plugin_set = PluginSet().attached("world", ONE, 250)
    with pytest.raises(PluginLoadError, match=r"world 1\.0 is already attached"):
        plugin_set.attached("world", TWO, 250)
    with pytest.raises(PluginLoadError, match="chat is not attached; attached: world"):
        plugin_set.detached("chat")
    with pytest.raises(PluginLoadError, match="never reloaded"):
        plugin_set.rolled_back("world")
    with pytest.raises(PluginLoadError, match="exactly this code"):
        plugin_set.reloaded("world", ONE)


def test_the_set_and_its_code_are_stored_and_unused_code_is_deleted() -> None:
    store, turn = Store(), TurnBuilder()
    objects = SystemObjects(store, turn)
    code = {ONE.digest: b"1" * (PLUGIN_PART_BYTES + 5), TWO.digest: b"2", CHAT.digest: b""}
    assert read_plugin_set(store, 7) is None and read_code(store) == {}
    first = PluginSet().attached("world", ONE, 250)
    write_plugin_set(objects, 7, first, code)
    assert read_plugin_set(store, 7) == first and read_code(store) == {ONE.digest: code[ONE.digest]}
    assert len(list(store.images(CODE))) == 2
    turn.finish()
    second = first.reloaded("world", TWO)
    write_plugin_set(objects, 7, second, code)
    assert read_code(store) == {digest: code[digest] for digest in (ONE.digest, TWO.digest)}
    entry = turn.finish().entry
    assert entry is not None and len(entry.images) == 2  # the new code and the set, not the old code
    write_plugin_set(objects, 7, second.detached("world"), code)
    assert read_code(store) == {} and len(store) == 1
    store.check_invariants()


def test_incomplete_code_is_ignored() -> None:
    store = Store()
    objects = SystemObjects(store, TurnBuilder())
    plugin_set = PluginSet().attached("world", ONE, 250)
    write_plugin_set(objects, 0, plugin_set, {ONE.digest: b"1" * (PLUGIN_PART_BYTES + 5)})
    oid = next(iter(store.images(CODE))).oid
    objects.delete(oid, CODE)
    assert read_code(store) == {}


@pytest.mark.parametrize(("old", "expected"), [(ONE, False), (TWO, True)])
def test_only_the_running_version_makes_a_backups_code_that_of_an_earlier_release(old, expected):
    store = Store()
    plugin_set = PluginSet().attached("world", ONE, 100).reloaded("world", TWO)
    plugin_set = replace(plugin_set, levels={old.digest: int(OLDEST)})
    code = dict.fromkeys(plugin_set.digests, b"code")
    write_plugin_set(SystemObjects(store, TurnBuilder()), 0, plugin_set, code)
    assert has_earlier_code(store.images(PLUGIN_SET_KIND)) is expected
