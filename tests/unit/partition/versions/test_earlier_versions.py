"""How a group treats the plugin versions that an earlier release has stored."""

from __future__ import annotations

import shutil
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock, patch

import msgpack
import pytest

from connserver.admin.plugins.rehearsal import Start, run_rehearsal
from connserver.cluster.feature_levels import KNOWN, OLDEST, FeatureLevel
from connserver.cluster.messages import Image
from connserver.config import load_cluster
from connserver.config.serialization import to_text
from connserver.errors import ClusterError, PluginLoadError
from connserver.plugin.package import pack
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.schema.kinds import PLUGIN_SET_KIND
from partition.objects.store import Store
from partition.versions import dry_load, dry_run
from partition.versions.backup_start import try_start
from partition.versions.planning import PluginChange
from partition.versions.plugin_set import (
    PluginSet,
    Version,
    plugin_set_oid,
    read_plugin_set,
    write_plugin_set,
)
from partition.versions.rehearsal import Findings, Rehearser
from partition.versions.version_manager import VersionManager, new_version_manager
from tests.support.plugin_folders import plugin_folder

OID = 1 << 20
PET = "@plugin.kind('pet')\nclass Pet(Object):\n    gold: int = 0\n"
LENIENT = PET + "@plugin.internal\ndef feed(ctx, me: Pet, mate: Pet | None): ...\n"
TITLES = """
@plugin.kind("pet", schema=2)
class Pet(Object):
    title: str = ""
plugin.migrate(Pet, to=2, converted={"title": str})
"""
NEEDS_EDITS = r"main\.py:\d+: .*let it cancel itself"


class Group:
    """A group's state, whose plugin the last release has stored."""

    def __init__(self, folder: Path, source: str) -> None:
        self.folder = folder
        self.plugin = plugin_folder(folder / "plugin", "pets", source)
        (folder / "cluster.toml").write_text('[cluster]\nname = "test"\n[[plugins]]\npath = "plugin"\n')
        self.config = load_cluster(folder / "cluster.toml")
        self.store = Store()
        self.objects = SystemObjects(self.store, TurnBuilder())
        self.start().store_plugin_set(self.store, self.objects)
        self.rewrite(without="levels")

    @property
    def stored(self) -> PluginSet:
        return read_plugin_set(self.store, 0)

    def rewrite(self, without: str = "", **fields) -> None:
        kept = {name: value for name, value in self.stored.fields().items() if name != without}
        self.objects.write(plugin_set_oid(0), PLUGIN_SET_KIND, kept | fields)

    def edit(self, source: str, *, is_accepted: bool = False) -> None:
        file = plugin_folder(self.plugin, "pets", source) / "main.py"
        if is_accepted:
            file.write_text(file.read_text().replace('"1.0"', '"1.0", edition=2027'))

    def start(self, *, last_resort: bool = False) -> VersionManager:
        versions = new_version_manager(self.config, self.folder / "n1", 0)
        versions.load_from(self.store, last_resort=last_resort)
        return versions

    def reload(self) -> PluginChange:
        return PluginChange("reload", "pets", pack(self.plugin).data, str(self.plugin), None, None)

    def rehearse(self, game: Path | None = None) -> Findings:
        images = list(self.store)
        snapshot = Mock(
            first_partition=0, system_objects=lambda *_: images, read_into=lambda load: [load.add(images)]
        )
        rehearser = Rehearser(self.config, game, self.folder / "code", is_upgrade=True)
        rehearser.add(0, snapshot)
        return rehearser.findings

    def try_start(self) -> Findings:
        return try_start(self.config, self.store, self.folder / "code")


@pytest.mark.parametrize(
    ("keys", "level"),
    [
        ({}, FeatureLevel.CLUSTER_TIME),
        ({"legacy": ["ab"]}, FeatureLevel.CLUSTER_TIME),
        ({"legacy": []}, OLDEST),
        ({"fixed": {"cs.retentions": {}}}, OLDEST),
        ({"legacy": [], "levels": {"ab": int(KNOWN)}}, KNOWN),
    ],
)
def test_the_stored_set_tells_the_level_of_a_version(keys, level):
    chosen = {"version": "1", "digest": "ab", "folder": "/game"}
    row = {"name": "pets", "timeout_ms": 250, "chosen": chosen, "previous": None, "lender": None}
    plugin_set = PluginSet.of({"revision": 1, "rows": [row], **keys})
    assert plugin_set.chosen_levels == {"pets": level}
    assert PluginSet.of(msgpack.unpackb(msgpack.packb(plugin_set.fields()))) == plugin_set


def test_a_directory_with_other_edits_is_held_to_the_same_rules(tmp_path):
    group = Group(tmp_path, LENIENT)
    with pytest.raises(PluginLoadError, match=NEEDS_EDITS):
        group.start()
    group.edit(LENIENT + "# unfinished work")
    with pytest.raises(PluginLoadError, match=NEEDS_EDITS):
        group.start(last_resort=True)
    group.edit(PET)
    group.start(last_resort=True).store_plugin_set(group.store, group.objects)
    assert not group.start().current.table.gates


@pytest.mark.parametrize("is_remembered", [True, False])
@pytest.mark.parametrize(
    ("source", "loss"),
    [
        ("", "The kind pet is removed"),
        (PET.replace("gold", "coins"), "Pet.gold"),
        (
            PET.replace("'pet'", "'pet', schema=2") + "plugin.migrate(Pet, to=2, dropped=['gold'])",
            "removes gold",
        ),
    ],
)
def test_a_start_refuses_a_directory_that_would_lose_values(tmp_path, source, loss, is_remembered):
    group = Group(tmp_path, LENIENT)
    if not is_remembered:
        group.rewrite(without="declarations")
    group.store.put(Image(OID, "pet", 1, msgpack.packb({"gold": 7})))
    group.edit(source)
    with pytest.raises(PluginLoadError, match=f"(?s)cannot ask for consent.*{loss}"):
        group.start(last_resort=True)
    assert loss in group.rehearse(group.folder).start_refusal
    assert loss in group.try_start().refusal


def test_a_repair_cannot_accept_a_conversion_that_no_release_has_tested(tmp_path):
    group = Group(tmp_path, TITLES)
    group.edit(TITLES, is_accepted=True)
    with pytest.raises(PluginLoadError, match=r"plugin.main\.py:\d+: .*lambda value"):
        group.start(last_resort=True)
    group.edit(TITLES.replace(": str}", ": lambda value: str(value)}"))
    group.store.put(image := Image(OID, "pet", 1, msgpack.packb({"title": None})))
    assert group.start(last_resort=True).current.table.kinds.by_name["pet"].load(image).title == "None"


def test_code_that_the_last_release_would_run_differently_waits_for_the_finish(tmp_path):
    group = Group(tmp_path, PET)
    versions = group.start()
    group.edit(LENIENT)
    checker = dry_load.Checker()
    here = nullcontext(lambda request, timeout_s: checker.answer(request))
    with patch.object(dry_run, "separate_process", lambda: here), patch("connserver.system.set_memory_limit"):
        arguments = group.reload(), versions.plan_input(group.store), lambda scope: []
        with pytest.raises(PluginLoadError, match=r"(?s)upgrade --finish.*" + NEEDS_EDITS):
            versions.plan(*arguments, level=lambda: OLDEST)
        plan = versions.plan(*arguments)
    with pytest.raises(PluginLoadError, match="upgrade --finish"):
        versions.prepare(plan, OLDEST)
    versions.switch(plan, versions.prepare(plan), group.store, group.objects)
    assert "pets.feed" in group.start().current.table.internals


def test_a_deployment_finishes_the_upgrade_for_new_code_and_refuses_unedited_code(tmp_path):
    harmless = Group(tmp_path / "harmless", PET)
    harmless.edit(LENIENT)
    findings = harmless.rehearse(harmless.folder)
    assert (findings.level, findings.refusal) == (KNOWN, "")
    affected = Group(tmp_path / "affected", LENIENT)
    findings = affected.rehearse(affected.folder)
    assert not findings.new_loads and "let it cancel itself" in findings.refusal
    assert affected.rehearse().stored_refusals == [findings.refusal]


def test_an_upgrade_finds_values_that_the_same_code_now_reads_differently(tmp_path):
    earlier = Group(tmp_path / "earlier", PET.replace("int = 0", "int | str = 0"))
    group = Group(tmp_path / "now", PET)
    group.store.put(Image(OID, "pet", 1, msgpack.packb({"gold": 7})))
    assert not group.rehearse().of_data
    group.rewrite(declarations=earlier.stored.declarations)
    assert not group.rehearse().of_data
    group.store.put(Image(OID + 1, "pet", 1, msgpack.packb({"gold": "lots"})))
    (harm,) = group.rehearse().of_data
    assert "Pet.gold" in harm.text and harm.count == 1


def test_an_error_in_a_rolled_back_version_names_that_version(tmp_path):
    group = Group(tmp_path, PET)
    group.edit("import connserver.ids")
    package = pack(group.plugin)
    plugin_set = group.stored.with_source("pets", Version("1.0", package.digest, str(group.plugin)))
    write_plugin_set(group.objects, 0, plugin_set, {package.digest: package.data})
    refusal = group.rehearse().stored_refusals[0]
    assert f"replaced version 1.0 ({package.digest[:8]})" in refusal


@pytest.mark.slow
def test_a_check_that_a_plugin_ends_names_the_plugin(tmp_path):
    group = Group(tmp_path, "import os, sys\nif 'pytest' not in sys.modules: os._exit(0)")
    with pytest.raises(ClusterError, match="exit status 0; its last output: importing plugin pets"):
        run_rehearsal(Start(config=to_text(group.config), images=list(group.store)))


def test_a_restore_uses_a_directory_only_for_code_that_needs_edits(tmp_path):
    assert Group(tmp_path / "harmless", PET).try_start() == Findings()
    group = Group(tmp_path / "game", LENIENT)
    assert "let it cancel itself" in group.try_start().refusal
    group.edit(PET)
    assert "may only need a reload" in group.rehearse().stored_refusals[-1]
    assert group.try_start() == Findings(loaded_folders=[str(group.plugin)])


def test_a_restore_does_not_replace_code_that_lacks_a_library(tmp_path, monkeypatch):
    (library := tmp_path / "site").mkdir()
    (library / "dropped_dice.py").touch()
    with monkeypatch.context() as patched:
        patched.syspath_prepend(library)
        group = Group(tmp_path, "import dropped_dice, sys; del sys.modules['dropped_dice']")
    shutil.rmtree(library)
    group.edit(PET)
    assert "No module named 'dropped_dice'" in group.try_start().refusal


def test_the_rehearsal_of_an_upgrade_reads_the_web_files(tmp_path):
    group = Group(tmp_path, PET + '\nfrom connserver.parts import Accounts\nAccounts(plugin, "account")\n')
    (tmp_path / "game.js").write_text('me.signIn("account.enter", fields);')
    assert not group.rehearse().of_data
    group.config = group.config.with_setting("gateway.files", tmp_path)
    assert [each.code for each in group.rehearse().of_data] == ["client"]
