"""The plugins of a worker: loading the group's plugin set, and changes by operators."""

from __future__ import annotations

import os
import re
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgpack
import pytest

from connserver.admin.plugins.check import plugin_problem
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.server import parse_request
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig, load_cluster
from connserver.config.plugin_manifest import Manifest
from connserver.errors import TRY_AGAIN, PluginLoadError, Retryable
from connserver.plugin.package import pack
from partition.features.http.answers import StoredAnswer
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.loading.loader import PACKAGE
from partition.objects.schema.masking import MASK, Masking
from partition.objects.store import Store
from partition.versions import dry_load, dry_run
from partition.versions.compatibility.values import GroupValues
from partition.versions.impact.detached_worlds import detached_worlds
from partition.versions.planning import PlannedChange, PluginChange
from partition.versions.plugin_set import read_code
from partition.versions.version_manager import VersionManager, new_version_manager
from tests.support.plugin_folders import DOWN, UP, pets, plugin_folder

OID = 1 << 20


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    plugin_folder(tmp_path / "pets", "pets", pets(1))
    file = tmp_path / "cluster.toml"
    file.write_text('[cluster]\nname = "test"\n[[nodes]]\nname = "n1"\n[[plugins]]\npath = "pets"\n')
    return load_cluster(file)


def parse_change(arguments: dict[str, Any]) -> PluginChange:
    return PluginChange.of(parse_request("worker.plugin.set", arguments, group=0))


def plan_of(manager: VersionManager, change: PluginChange, store: Store, **options: Any) -> PlannedChange:
    with closing(GroupValues(store, manager.current.table)) as values:
        return manager.plan(
            change, manager.plan_input(store), lambda scope: [[*values.all(scope)]], **options
        )


class World:
    """A group's state and the version manager of its primary."""

    def __init__(self, config: ClusterConfig, node: Path) -> None:
        self.config, self.node = config, node
        self.spare: int | None = None
        self.store = Store()
        self.system_objects = SystemObjects(self.store, TurnBuilder())
        self.manager = self.started()

    def started(self) -> VersionManager:
        """The version manager of a worker that starts from the current state."""
        versions = new_version_manager(self.config, self.node, 0)
        versions.load_from(self.store)
        return versions

    def change(self, action: str, name: str = "", folder: Path | None = None, **more: Any) -> dict[str, Any]:
        """Carry out a change like a primary that has every consent."""
        if folder is not None:
            more |= {"code": pack(folder).data, "folder": str(folder)}
        order = parse_change({"action": action, "name": name, **more})
        plan = plan_of(self.manager, order, self.store, spare=self.spare)
        return to_document(
            self.manager.switch(plan, self.manager.prepare(plan), self.store, self.system_objects)
        )

    def install(self, folder: Path) -> None:
        """Reload `pets` as a setup step. The dry load runs in this process, which is much faster."""
        checker = dry_load.Checker()
        here = nullcontext(lambda request, timeout_s: checker.answer(request))
        with (
            patch.object(dry_run, "separate_process", lambda: here),
            patch("connserver.system.set_memory_limit"),
        ):
            self.change("reload", "pets", folder)

    def refused(self, action: str, name: str = "", folder: Path | None = None, **more: Any) -> str:
        """The error of a change; checks that nothing has changed."""
        before = self.manager.current, list(self.store)
        with pytest.raises(PluginLoadError) as caught:
            self.change(action, name, folder, **more)
        assert (self.manager.current, list(self.store)) == before
        return str(caught.value)

    @property
    def versions(self) -> dict[str, str]:
        return self.manager.current.table.plugins

    def runs(self) -> str:
        """The version whose code runs."""
        version: str = self.manager.current.table.methods["pet.version"].function(None, None)
        return version


@pytest.fixture
def world(config: ClusterConfig, tmp_path: Path) -> Iterator[World]:
    world = World(config, tmp_path / "n1")
    world.manager.store_plugin_set(world.store, world.system_objects)
    yield world
    world.manager.current.plugin_set.check_invariants()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*odd ground")
def test_a_reload_and_a_check_report_the_warnings_of_maps(world: World, tmp_path: Path) -> None:
    load = """
import warnings
from connserver.world import Avatar, TileMap, World
from connserver.world.maps import MapWarning
@World(plugin, "yard", TileMap.from_text("#.")).avatar("hero")
class Hero(Avatar): ...
warnings.warn(__file__.replace("main.py", "a.obj") + ": odd ground", MapWarning)
"""
    folder = plugin_folder(tmp_path / "pets", "pets", pets(1))
    (folder / "main.py").write_text((folder / "main.py").read_text() + load)
    warnings = [each["text"] for each in world.change("reload", "pets", folder)["impacts"]]
    maps: list[str] = []
    assert plugin_problem(world.config, warnings.append, on_map=maps.append) is None
    assert maps == ["world yard, map main: 2 × 1, 1 solid tiles, start points: none (the middle)"]
    files = [text.partition(": odd ground")[0] for text in warnings]
    assert files == [f"{folder}{os.sep}a.obj", "plugin pets: a.obj"]


def modules() -> int:
    return sum(name.startswith(PACKAGE) for name in sys.modules)


def test_a_group_without_a_plugin_set_uses_cluster_toml(world: World, tmp_path: Path) -> None:
    assert world.versions == {"pets": "1.0"} and world.manager.current.plugin_set.revision == 1
    plugin_folder(tmp_path / "pets", "pets", pets(1), version="9.0")
    again = world.started()
    assert again.current.table.plugins == {"pets": "1.0"}  # edited files change nothing
    fresh = new_version_manager(world.config, tmp_path / "another", 0)
    fresh.load_from(world.store)  # a new node gets the code with the state
    assert fresh.current.table.plugins == {"pets": "1.0"}
    assert fresh.describe_plugins()[0]["folder"] == str(tmp_path / "pets")


def test_a_stored_plugin_set_does_not_depend_on_cluster_toml(world: World, tmp_path: Path) -> None:
    (tmp_path / "pets" / "main.py").write_text("def broken(:")
    assert world.started().current.table.plugins == {"pets": "1.0"}
    versions = new_version_manager(world.config, tmp_path / "n9", 0)
    with pytest.raises(PluginLoadError, match=r"pets[/\\]main.py:1: SyntaxError"):
        versions.load_from(Store())
    assert versions.configuration_failed


def test_a_restarted_worker_does_not_import_edited_files(world: World, tmp_path: Path) -> None:
    plugin_folder(tmp_path / "pets", "pets", f"open({str(tmp_path / 'imported')!r}, 'w').close()")
    assert world.started().current.table.plugins == {"pets": "1.0"}
    assert not (tmp_path / "imported").exists()


def test_time_limits_of_cluster_toml_apply_after_a_split(world: World, tmp_path: Path) -> None:
    (plugin,) = world.config.plugins
    config = replace(world.config, plugins=(replace(plugin, groups=(0,), handler_timeout_ms=900),))
    after_split = new_version_manager(config, tmp_path / "n9", 4)
    after_split.load(world.manager.current.plugin_set, read_code(world.store))
    assert after_split.current.table.plugins == {"pets": "1.0"}
    assert after_split.current.time_limits.of("pets") == 0.9


@pytest.mark.slow
def test_attach_and_detach(world: World, tmp_path: Path) -> None:
    code = '@plugin.method("toy.play")\ndef play(ctx: Context, me: Object) -> str: return "squeak"\n'
    toys = plugin_folder(tmp_path / "toys", "toys", code, needs="pets")
    assert world.change("attach", folder=toys)["now"] == "1.0"
    assert set(world.versions) == {"pets", "toys"} and "toy.play" in world.manager.current.table.methods
    assert "toys 1.0 is already attached" in world.refused("attach", folder=toys)
    assert "toys 1.0 needs plugin pets" in world.refused("detach", "pets")
    world.change("detach", "toys")
    assert set(world.versions) == {"pets"} and world.started().current.table.plugins == {"pets": "1.0"}


BAD = {
    "syntax": ("def broken(:", r"bad/main.py:3: SyntaxError"),
    "import": ("import nothing_of_the_kind", r"bad/main.py:3: ModuleNotFoundError"),
    "taken": (
        "@plugin.method('pet.get')\ndef x(ctx, me): pass",
        r"pet.get is already declared by plugin pets",
    ),
    "crash": ("import ctypes\nctypes.string_at(0)", r"killed by SIGSEGV"),
    "abort": ("import os\nos.abort()", r"killed by SIGABRT|aborted"),
    "exit": (
        'import os\nprint(\'{"error": ""}\')\nos._exit(0)',
        r"terminated the process in which it was loaded: exit",
    ),
    "memory": ("x = bytearray(1 << 40)", r"MemoryError"),
}


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("fault", sorted(BAD))
def test_a_plugin_that_cannot_be_loaded_changes_nothing(world: World, tmp_path: Path, fault: str) -> None:
    code, reason = BAD[fault]
    bad = plugin_folder(tmp_path / "bad", "bad", code)
    result = world.refused("attach", folder=bad)
    assert re.search(reason, result), result
    assert str(tmp_path / "n1") not in result  # the message names the original folder, not the copy


@pytest.mark.parametrize(
    ("waited_s", "advice"), [(0.0, "; do less work"), (0.29, ", because this machine is")]
)
def test_a_plugin_that_hangs_while_it_is_loaded_is_refused(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, waited_s: float, advice: str
) -> None:
    waits = iter([5.0, 5.0 + waited_s])
    monkeypatch.setattr("connserver.system.cpu_wait", lambda pid: (next(waits), False))
    monkeypatch.setattr("partition.versions.dry_run.LOAD_TIMEOUT_S", 0.3)
    bad = plugin_folder(tmp_path / "bad", "bad", "import time\ntime.sleep(60)")
    assert f"not loaded within 0.3 s{advice}" in world.refused("attach", folder=bad)


@pytest.mark.slow
def test_only_what_a_version_adds_must_fit_into_the_spare_memory(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = "DATA = bytes(40 << 20)\n"
    (tmp_path / "large_library.py").write_text(large)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    world.change("attach", folder=plugin_folder(tmp_path / "data", "data", large))
    world.change("reload", "pets", plugin_folder(tmp_path / "pets", "pets", "import large_library"))
    world.spare = 20 << 20
    world.change("reload", "pets", plugin_folder(tmp_path / "pets", "pets", "import large_library", "2.0"))
    refusal = world.refused("reload", "pets", plugin_folder(tmp_path / "pets", "pets", large))
    assert "MemoryError" in refusal and "can spare 20 MiB" in refusal


def test_a_promotion_does_not_wait_for_the_import_of_a_new_version(world: World) -> None:
    with ThreadPoolExecutor(1) as pool, world.manager._lock:
        pool.submit(world.manager.load_from, world.store).result(timeout=30)


def stored(world: World, schema: int, **fields: Any) -> None:
    world.store.put(Image(OID, "pet", schema, msgpack.packb(fields)))


@pytest.mark.slow
def test_reload_and_rollback_with_migrations(world: World, tmp_path: Path) -> None:
    stored(world, 1, name="rex", noise=3)
    newer = plugin_folder(tmp_path / "pets", "pets", pets(2), version="2.0")
    assert "@plugin.migrate('pet', to=2) is missing" in world.refused("reload", "pets", newer)
    plugin_folder(newer, "pets", pets(2, UP), version="2.0")
    result = world.change("reload", "pets", newer)
    assert (result["was"], result["now"], world.runs()) == ("1.0", "2.0", "2.0")
    assert "to=1, down=True) is missing" in result["way_back"]
    stored(world, 2, name="rex", loud=True)
    assert "to=1, down=True) is missing" in world.refused("rollback", "pets")
    plugin_folder(newer, "pets", pets(2, UP + DOWN), version="2.1")
    result = world.change("reload", "pets", newer)
    assert result["way_back"] == ""
    world.change("rollback", "pets")
    assert world.runs() == "2.0"


def renaming(folder: Path, schema: int, more: str = "", *, since: int = 2) -> Path:
    """A version whose field is named after its schema. It has the migrations to `since` and later ones."""
    source = f"@plugin.kind('pet', schema={schema})\nclass Pet(Object):\n    f{schema}: int = 0\n"
    for to in range(since, schema + 1):
        source += f"plugin.migrate(Pet, to={to}, renamed={{'f{to - 1}': 'f{to}'}})\n"
    return plugin_folder(folder / "pets", "pets", source + more)


@pytest.mark.parametrize(("since", "way_back"), [(2, [1]), (2, [2, 1]), (3, [2, 1])])
def test_reloads_go_back_over_several_schemas(
    world: World, tmp_path: Path, since: int, way_back: list[int]
) -> None:
    world.install(renaming(tmp_path, 3, since=since))
    stored(world, 3, f3=7)
    for schema in way_back:
        world.install(renaming(tmp_path, schema))
    world.store.bind(world.started().current.table.kinds)
    pet: Any = world.store.live(OID)
    assert pet.f1 == 7


def test_repaired_files_replace_an_unloadable_source_only_if_they_can_read_the_data(
    world: World, tmp_path: Path
) -> None:
    (library := tmp_path / "library").touch()
    world.install(renaming(tmp_path, 2, f"open({str(library)!r}).close()"))
    stored(world, 2, f2=7)
    world.install(renaming(tmp_path, 1))
    library.unlink()
    worker = new_version_manager(world.config, tmp_path / "n2", 0)
    renaming(tmp_path, 1, "# edited")
    with pytest.raises(PluginLoadError, match="down=True"):
        worker.load_from(world.store, last_resort=True)
    renaming(tmp_path, 2)
    worker.load_from(world.store, last_resort=True)


def test_the_http_routes_of_a_new_plugin_are_reported(world: World, tmp_path: Path) -> None:
    code = (
        "from connserver import Context, HttpRequest, Plugin\n"
        'plugin = Plugin("desk", "1.0")\n'
        '@plugin.http("POST", "/ring")\n'
        "def ring(ctx: Context, request: HttpRequest) -> None: ...\n"
    )
    result = world.change("attach", "", plugin_folder(tmp_path / "desk", "desk", code))
    assert result["paths"] == ["POST /ring"]


@pytest.mark.slow
def test_a_rollback_uses_the_down_migrations_of_the_newer_version(world: World, tmp_path: Path) -> None:
    before = modules()
    newer = plugin_folder(tmp_path / "pets", "pets", pets(2, UP + DOWN), version="2.0")
    assert world.change("reload", "pets", newer)["way_back"] == ""
    stored(world, 2, name="rex", loud=True)
    world.change("rollback", "pets")
    world.store.bind(world.manager.current.table.kinds)
    pet: Any = world.store.live(OID)
    assert (world.runs(), pet.noise) == ("1.0", 1)
    restarted = world.started()
    world.store.bind(restarted.current.table.kinds)
    pet = world.store.live(OID)
    assert pet.noise == 1  # also after a restart, as the newer version is loaded for its migrations
    world.change("rollback", "pets")
    assert world.runs() == "2.0"
    for number in range(5):
        plugin_folder(newer, "pets", pets(2, UP + DOWN), version=f"2.{number + 1}")
        world.change("reload", "pets", newer)
    world.manager.drop_unused()
    assert modules() <= before + 2 * 6  # the last versions of this and the other managers, not all
    copies = list((tmp_path / "n1" / "plugins" / "0" / "pets").iterdir())
    assert {copy.name for copy in copies} == world.manager.current.plugin_set.digests


def test_a_version_is_kept_while_a_job_runs_it(world: World, tmp_path: Path) -> None:
    (first,) = (tmp_path / "n1" / "plugins" / "0" / "pets").iterdir()
    world.manager.keep_for_jobs(folders := [str(first)])
    for version in ("2.1", "2.2"):
        world.install(plugin_folder(tmp_path / "pets", "pets", pets(2, UP + DOWN), version=version))
    world.manager.drop_unused()
    assert first.exists()
    folders.clear()
    world.manager.drop_unused()
    assert not first.exists()


def test_a_stored_object_that_cannot_be_migrated_counts_as_harm(world: World, tmp_path: Path) -> None:
    stored(world, 1, name="rex")  # without `noise`, as an even older version may have left it
    newer = plugin_folder(tmp_path / "pets", "pets", pets(2, UP), version="2.0")
    (impact,) = world.change("reload", "pets", newer)["impacts"]
    assert impact["harms"] and "failed on 0000000000100000: KeyError: 'noise'" in impact["example"]


@pytest.mark.slow
def test_a_backup_loads_a_new_plugin_set_or_reports_why_not(world: World, tmp_path: Path) -> None:
    backup = new_version_manager(world.config, tmp_path / "n2", 0)
    backup.load_from(world.store)
    assert not backup.plugin_set_changed(world.store)
    newer = plugin_folder(tmp_path / "pets", "pets", pets(1), version="1.1")
    world.change("reload", "pets", newer)
    assert backup.plugin_set_changed(world.store) and not backup.plugin_set_changed(world.store)
    backup.load(*backup.stored_plugin_set(world.store))
    assert backup.current.table.plugins == {"pets": "1.1"}
    flag = tmp_path / "flag"
    here = (
        f"import pathlib\nif pathlib.Path({str(flag)!r}).exists(): raise RuntimeError('not on this node')\n"
    )
    plugin_folder(newer, "pets", pets(1, here), "1.2")
    world.change("reload", "pets", newer)
    flag.touch()
    with pytest.raises(PluginLoadError, match="not on this node"):
        backup.load(*backup.stored_plugin_set(world.store))
    (row,) = backup.describe_plugins()
    assert row["version"] == "1.2" and "cannot be loaded" in row["state"] and not backup.configuration_failed
    flag.unlink()
    backup.load(*backup.stored_plugin_set(world.store))
    assert backup.describe_plugins()[0]["state"] == "attached"


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_late_thread_does_not_load_a_replaced_plugin_set(
    world: World, tmp_path: Path, is_promoted: bool
) -> None:
    backup = new_version_manager(world.config, tmp_path / "n2", 0)
    load_late = backup.deferred_load(world.store)
    world.change("reload", "pets", plugin_folder(tmp_path / "pets", "pets", pets(1), version="1.1"))
    if is_promoted:
        backup.load_from(world.store)
    else:
        backup.deferred_load(world.store)()
    load_late()
    assert backup.current.table.plugins == {"pets": "1.1"}


@pytest.mark.slow
def test_an_unloadable_plugin_set_is_reloaded_from_its_folders(world: World, tmp_path: Path) -> None:
    needed = tmp_path / "needed"
    needed.touch()
    folder = plugin_folder(
        tmp_path / "pets", "pets", pets(1, f"open({str(needed)!r}).close()\n"), version="1.1"
    )
    world.change("reload", "pets", folder)
    needed.unlink()
    starts = new_version_manager(world.config, tmp_path / "n2", 0)
    for last_resort in (False, True):
        with pytest.raises(PluginLoadError, match="needed"):
            starts.load_from(world.store, last_resort=last_resort)
    plugin_folder(folder, "pets", pets(1), version="1.2")
    with pytest.raises(PluginLoadError, match="needed"):
        starts.load_from(world.store)  # another node may have what it needs
    starts.load_from(world.store, last_resort=True)
    starts.load_from(world.store)  # as it is promoted
    assert starts.current.table.plugins == {"pets": "1.2"} and starts.problem == ""
    starts.store_plugin_set(world.store, world.system_objects)
    assert world.started().current.table.plugins == {"pets": "1.2"}


@pytest.mark.slow
@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_a_blocked_version_is_replaced_without_being_imported(
    world: World, tmp_path: Path, is_rolled_back: bool
) -> None:
    imported = tmp_path / "imported"
    code = pets(2, UP + DOWN) + f"open({str(imported)!r}, 'w').close()\n"
    folder = plugin_folder(tmp_path / "pets", "pets", code, version="1.1")
    digest = world.change("reload", "pets", folder)["digest"]
    if is_rolled_back:
        world.change("rollback", "pets")
    imported.unlink()
    (tmp_path / "local.toml").write_text(f'blocked_plugin = "{digest[:8]}"')
    worker = new_version_manager(load_cluster(tmp_path / "cluster.toml"), tmp_path / "n2", 0)
    with pytest.raises(PluginLoadError, match=r"pets 1\.1 .* is blocked"):
        worker.load_from(world.store, last_resort=True)
    plugin_folder(folder, "pets", pets(1))
    worker.load_from(world.store, last_resort=True)
    worker.store_plugin_set(world.store, world.system_objects)
    assert world.started().current.table.plugins == {"pets": "1.0"}  # without the setting
    assert not imported.exists()


@pytest.mark.slow
@pytest.mark.parametrize("schema", [1, 2])
def test_a_rolled_back_version_is_imported_only_while_its_migrations_are_needed(
    world: World, tmp_path: Path, schema: int
) -> None:
    imported, migrations = tmp_path / "imported", UP + DOWN if schema > 1 else ""
    code = pets(schema, migrations) + f"open({str(imported)!r}, 'w').close()\n"
    world.change("reload", "pets", plugin_folder(tmp_path / "pets", "pets", code, version="1.1"))

    def is_imported_at_start() -> bool:
        imported.unlink(missing_ok=True)
        world.started()
        return imported.exists()

    warnings = world.change("rollback", "pets")["impacts"]
    assert is_imported_at_start() == ("still import version 1.1" in str(warnings)) == (schema > 1)
    assert world.manager.current.plugin_set.revision == 3
    world.change("reload", "pets", plugin_folder(tmp_path / "pets", "pets", pets(1, DOWN), version="1.2"))
    assert not is_imported_at_start()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*unless a decorator")
def test_a_reload_a_check_and_a_start_report_a_warning_with_its_file(world: World, tmp_path: Path) -> None:
    wrapped = """
import functools
def run(handler): return functools.wraps(handler)(lambda *arguments: list(handler(*arguments)))
@plugin.internal
@run
def wind(ctx, me: Pet): yield
"""
    code = pets(1, wrapped)
    folder = plugin_folder(tmp_path / "pets", "pets", code)
    (finding,) = world.change("reload", "pets", folder)["impacts"]
    warnings = [finding["text"], *world.started().describe(None).warnings]
    assert plugin_problem(world.config, warnings.append) is None
    files = [re.split(r":\d+: wind", text)[0] for text in warnings]
    assert files == [f"{folder}{os.sep}main.py", f"{folder}{os.sep}main.py", "plugin pets: main.py"]


PET = """
from connserver import Object, Plugin
plugin = Plugin('pets', '1.0')
@plugin.kind('pet')
class Pet(Object):
    gold: int = 0
"""
DROP_GOLD = "plugin.migrate(Pet, to=2, dropped=['gold'])"


def laps(lowest: bool, schema: int = 1) -> str:
    """A plugin whose kind `pet` has a fixed option."""
    return pets(schema, UP if schema > 1 else "").replace("schema=", f"fixed={{'lowest': {lowest}}}, schema=")


@pytest.mark.slow
def test_a_fixed_option_changes_only_without_objects_or_with_a_migration(
    world: World, tmp_path: Path
) -> None:
    folder = tmp_path / "pets"
    for lowest in (True, False):
        world.change("reload", "pets", plugin_folder(folder, "pets", laps(lowest)))
    world.store.put(Image(OID, "pet", 1, msgpack.packb({"name": "rex", "noise": 1})))
    assert world.manager.fixed_kinds(world.store) == ["pet"]
    refusal = world.refused("reload", "pets", plugin_folder(folder, "pets", laps(True)))
    assert "`lowest` cannot change from False to True" in refusal and "declare it with schema=2" in refusal
    assert world.refused("rollback", "pets") == refusal

    world.change("detach", "pets")
    world.manager = world.started()
    assert world.refused("attach", "", folder) == refusal
    world.change("attach", "", plugin_folder(folder, "pets", laps(True, schema=2)))


def test_repaired_files_cannot_change_a_fixed_option(world: World, tmp_path: Path) -> None:
    needed, folder = tmp_path / "needed", tmp_path / "pets"
    needed.touch()
    world.install(plugin_folder(folder, "pets", laps(False) + f"open({str(needed)!r}).close()\n"))
    world.store.put(Image(OID, "pet", 1, msgpack.packb({"name": "rex", "noise": 1})))
    needed.unlink()
    worker = new_version_manager(world.config, tmp_path / "n2", 0)
    plugin_folder(folder, "pets", laps(True))
    with pytest.raises(PluginLoadError, match="`lowest` cannot change"):
        worker.load_from(world.store, last_resort=True)
    assert "`lowest` cannot change" in worker.problem
    plugin_folder(folder, "pets", laps(False))
    worker.load_from(world.store, last_resort=True)
    assert worker.problem == ""


@pytest.mark.parametrize(
    ("edit", "loss"),
    [
        (PET.replace("gold", "coins"), "Pet.gold"),
        (PET.replace("int = 0", "list[str] = []"), "Pet.gold"),
        (PET.replace("'pet'", "'pet', schema=2").replace("gold", "age") + DROP_GOLD, "removes gold"),
    ],
)
def test_a_group_waits_rather_than_start_with_harmful_files(
    world: World, tmp_path: Path, edit: str, loss: str
) -> None:
    library, folder = tmp_path / "library", tmp_path / "pets"
    library.touch()
    world.change("reload", "pets", plugin_folder(folder, "pets", f"{PET}open({str(library)!r}).close()"))
    world.store.put(Image(OID, "pet", 1, msgpack.packb({"gold": 7})))
    library.unlink()
    plugin_folder(folder, "pets", edit)
    worker = new_version_manager(world.config, tmp_path / "n2", 0)
    with pytest.raises(PluginLoadError, match=f"(?s)cannot ask for consent.*{loss}.*stored version.*library"):
        worker.load_from(world.store, last_resort=True)

    # Either remedy starts the group.
    plugin_folder(folder, "pets", PET)
    new_version_manager(world.config, tmp_path / "n3", 0).load_from(world.store, last_resort=True)
    plugin_folder(folder, "pets", edit)
    library.touch()
    worker.load_from(world.store, last_resort=True)
    assert worker.problem == ""


def test_repaired_files_cannot_delete_data(world: World, tmp_path: Path) -> None:
    needed, folder = tmp_path / "needed", tmp_path / "pets"
    needed.touch()
    board = "\nfrom connserver.parts import Leaderboard\nLeaderboard(plugin, 'top', places={})\n"
    world.install(plugin_folder(folder, "pets", f"{pets(1)}{board.format(3)}open({str(needed)!r})"))
    world.store.put(Image(OID, "top-board", 1, msgpack.packb({"players": ["a", "b", "c"]})))
    needed.unlink()
    plugin_folder(folder, "pets", pets(1) + board.format(1))
    with pytest.raises(PluginLoadError, match="from 3 to 1 deletes at least 2 scores"):
        new_version_manager(world.config, tmp_path / "n2", 0).load_from(world.store, last_resort=True)
    (impact,) = world.change("reload", "pets", folder)["impacts"]
    assert impact["deletes"] and impact["count"] == 2


@pytest.mark.parametrize(
    ("members", "annotation", "rejected"),
    [("HAY OATS", "Food", 2), ("HAY OATS FISH MEAT", "Food", 0), ("HAY OATS FISH", "str", 3)],
)
def test_timers_whose_arguments_no_longer_fit_are_counted(
    world: World, tmp_path: Path, members: str, annotation: str, rejected: int
) -> None:
    def version(members: str, annotation: str) -> Path:
        source = f"{pets(1)}\nfrom enum import Enum\nFood = Enum('Food', {members!r})\n@plugin.internal\n"
        source += f"def feed(ctx, me, food: {annotation}) -> None: ..."
        return plugin_folder(tmp_path / "pets", "pets", source)

    world.install(version("HAY OATS FISH", "Food"))
    for number, food in enumerate((1, 3, 3)):
        timer = {"method": "pets.feed", "arguments": {"food": food}}
        world.store.put(Image(OID + number, "cs.timer", 1, msgpack.packb(timer)))
    impacts = world.change("reload", "pets", version(members, annotation))["impacts"]
    assert sum(impact["count"] for impact in impacts) == rejected


def test_a_change_checked_against_an_older_revision_is_refused(world: World, tmp_path: Path) -> None:
    newer = plugin_folder(tmp_path / "pets", "pets", pets(1), version="1.1")
    assert "were changed by another command" in world.refused("reload", "pets", newer, revision=0)
    with pytest.raises(Retryable, match=TRY_AGAIN):  # a backup that lags behind
        world.change("reload", "pets", newer, revision=2)
    world.change("reload", "pets", newer, revision=1)
    other = plugin_folder(tmp_path / "other", "other", "")
    assert "contains plugin other, not pets" in world.refused("reload", "pets", other)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"action": "burn"}, "action"),
        ({"action": "detach"}, "name"),
        ({"action": "detach", "name": 5}, "name"),
        ({"action": "attach"}, "code"),
        ({"action": "attach", "code": "text"}, "code"),
        ({"action": "attach", "code": b"x" * (4 << 20)}, "code"),
        ({"action": "detach", "name": "a", "code": b"x"}, "code"),
        ({"action": "reload", "name": "a", "code": b"x", "timeout_ms": 1}, "timeout_ms"),
        ({"action": "reload", "name": "a", "code": b"x", "folder": 1}, "folder"),
        ({"action": "detach", "name": "a", "revision": "1"}, "revision"),
        ({"action": "detach", "name": "a", "colour": "red"}, "colour"),
    ],
)
def test_arguments_of_a_change_are_checked(arguments: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        parse_change(arguments)


def test_an_edited_copy_is_replaced(world: World, tmp_path: Path) -> None:
    (copy,) = (tmp_path / "n1" / "plugins" / "0" / "pets").iterdir()
    (copy / "main.py").write_text("raise RuntimeError('edited')")
    assert world.started().current.table.plugins == {"pets": "1.0"}
    assert "edited" not in (copy / "main.py").read_text()


@pytest.mark.slow
def test_a_reload_names_stored_fields_that_become_invisible(world: World, tmp_path: Path) -> None:
    renamed = pets(1).replace("noise: int", "volume: int")
    newer = plugin_folder(tmp_path / "pets", "pets", renamed, version="2.0")
    plan = parse_change({"action": "reload", "name": "pets", "code": pack(newer).data, "folder": "x"})
    assert plan_of(world.manager, plan, world.store).result.findings == []  # nothing is stored
    stored(world, 1, name="rex", noise=3)
    findings = world.change("reload", "pets", newer)["impacts"]
    (invisible,) = (each for each in findings if each["code"] == "invisible")
    lost = invisible["lost"]
    assert (lost["kind"], lost["field"], invisible["count"], lost["successor"]) == (
        "pet",
        "noise",
        1,
        "volume",
    )
    assert 'plugin.migrate("pet", to=2, renamed={"noise": "volume"})' in invisible["text"]
    line = '\nplugin.migrate("pet", to=2, renamed={"noise": "volume"})\n'
    plugin_folder(newer, "pets", renamed.replace("schema=1", "schema=2") + line, version="2.1")
    result = world.change("reload", "pets", newer)
    assert (result["invisible"], result["way_back"]) == ([], "")
    pet: Any = world.manager.current.table.kinds.by_name["pet"].load(next(world.store.images("pet")))
    assert pet.volume == 3


class ReportingLock:
    """A lock that sets `reached` when a thread has to wait for it."""

    def __init__(self, reached: threading.Event) -> None:
        self._lock = threading.Lock()
        self._reached = reached

    def __enter__(self) -> None:
        if not self._lock.acquire(blocking=False):
            self._reached.set()
            self._lock.acquire()

    def __exit__(self, *exception: object) -> None:
        self._lock.release()


@pytest.mark.slow
def test_a_backup_that_follows_a_change_keeps_the_code_of_the_next_one(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next change is checked on the backup while it still loads the one before."""
    backup = new_version_manager(world.config, tmp_path / "n2", 0)
    backup.load_from(world.store)
    toys = plugin_folder(tmp_path / "toys", "toys", "")
    world.change("attach", folder=toys)
    backup.load(*backup.stored_plugin_set(world.store))
    world.change("detach", "toys")
    again = parse_change({"action": "attach", "code": pack(toys).data, "folder": str(toys)})

    reached = threading.Event()
    monkeypatch.setattr(backup, "_lock", ReportingLock(reached))

    def follow() -> None:
        backup.load(*backup.stored_plugin_set(world.store))
        reached.set()

    following = threading.Thread(target=follow)
    copies = backup._loader._staging_folder
    manifest_of = copies._manifest

    def manifest(folder: Path, source: str) -> Manifest:
        """Called when the new copy is written."""
        if following.ident is None:
            following.start()
            assert reached.wait(60)
        return manifest_of(folder, source)

    monkeypatch.setattr(copies, "_manifest", manifest)
    plan = plan_of(backup, again, world.store)
    following.join(60)
    assert plan.describe().now == "1.0"


@pytest.mark.slow
def test_sensitive_fields_stay_hidden_after_their_plugin_is_detached(world: World, tmp_path: Path) -> None:
    source = (
        "from connserver import Object, Plugin, sensitive\n"
        "plugin = Plugin('mail', '1.0')\n"
        "@plugin.kind('address')\n"
        "class Address(Object):\n"
        "    email: str = sensitive('')\n"
    )
    world.change("attach", folder=plugin_folder(tmp_path / "mail", "mail", source))
    world.change("detach", "mail")
    world.change("detach", "pets")
    for manager in (world.manager, world.started()):
        masking = Masking.of(manager.current.table.kinds)
        assert masking.apply("address", {"email": "a@example.com", "since": 5}) == {"email": MASK, "since": 5}


@pytest.mark.slow
def test_neither_a_reload_nor_a_rollback_abandons_idempotency_keys(world: World, tmp_path: Path) -> None:
    def with_route(arguments: str) -> Path:
        route = f"@plugin.http('POST', {arguments}, verify=bool, key=str)\ndef pay(ctx, request): ..."
        code = f"{pets(1)}\nfrom connserver import HttpRequest\n{route}\n"
        return plugin_folder(tmp_path / "pets", "pets", code)

    world.change("reload", "pets", with_route("'/old'"))
    world.change("reload", "pets", with_route("'/pay'"))
    world.system_objects.put(OID, StoredAnswer(1, 0.0))
    assert 'add key_scope="POST /pay"' in world.refused("rollback", "pets")
    assert 'add key_scope="POST /pay"' in world.refused("reload", "pets", with_route("'/new'"))
    world.change("reload", "pets", with_route("'/new', key_scope='/new'"))
    assert world.change("rollback", "pets")["paths"] == ["POST /pay"]


@pytest.mark.slow
def test_the_maps_of_a_detached_world_are_stored_until_it_returns(world: World, tmp_path: Path) -> None:
    land = (
        "from connserver.world import Avatar, TileMap, World\n"
        "land = World(plugin, 'land', TileMap.from_text('...'))\n"
        "@land.avatar('hero')\nclass Hero(Avatar): pass"
    )
    folder = plugin_folder(tmp_path / "pets", "pets", f"{pets(1)}\n{land}\n")
    world.change("reload", "pets", folder)
    world.change("detach", "pets")
    assert list(detached_worlds(world.manager.current.plugin_set.fixed)) == ["land"]
    world.change("attach", "pets", folder)
    assert not detached_worlds(world.manager.current.plugin_set.fixed)
