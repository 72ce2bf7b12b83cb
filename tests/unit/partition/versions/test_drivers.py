"""Every way of making an update decides alike."""

from __future__ import annotations

import asyncio
import warnings
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from connserver.admin.plugins.consent import ConsentMissing, Risks
from connserver.admin.plugins.operations import reload_plugin
from connserver.cli import confirmation, plugins
from connserver.config import load_cluster
from connserver.devtools.reloader import HarmRefused, sync_plugins
from connserver.errors import PluginLoadError
from partition.loading.assembly import assemble
from partition.loading.loader import load_plugin
from partition.versions.compatibility.declarations import declarations_of
from partition.versions.rehearsal import Rehearser
from partition.versions.repairs import check_repaired
from tests.support.plugin_cluster import PluginCluster
from tests.support.plugin_folders import plugin_folder
from tests.support.plugin_worker import CHECK, PRELOAD, Worker

pytestmark = pytest.mark.slow

GAME = """
from dataclasses import dataclass
from datetime import date, datetime
from connserver import shared
@dataclass
class Sword: name: str; level: int = {level}
@plugin.kind("player", user=True, schema={schema})
class Player(Object):
    bag: dict[str, int] = {bag}
    seen: {seen} | None = None
    swords: list[Sword] = []
    gold: int = {gold}
@plugin.method("mine.{method}")
def dig(ctx, me: Player, {argument}: int): ...
{more}
"""
STEPS = """
@plugin.migrate(Player, to=2)
def up(f): return f | dict(gold=f["gold"] * 100)
@plugin.migrate(Player, to=1, down=True)
def down(f): return f | dict(gold=f["gold"] // {})
""".format
FIRST = {
    "level": 5, "schema": 1, "bag": {"wood": 0}, "seen": "date", "method": "dig", "argument": "depth",
    "gold": "0", "more": "",
}  # fmt: skip
STORED = {"bag": {"wood": 1}, "seen": "2030-01-01", "swords": [{"name": "edge"}], "gold": 7}
EDITS = {
    "a hotfix": ({"more": "# fixed"}, None),
    "a removed method": ({"method": "delve"}, None),
    "a migration": ({"schema": 2, "more": STEPS(100)}, None),
    "a broken way back": ({"schema": 2, "more": STEPS(10)}, "way_back"),
    "a grown default": ({"bag": {"wood": 0, "iron": 0}}, "grown_default"),
    "a date as a time": ({"seen": "datetime"}, "misread"),
    "an unreadable value": ({"seen": "int"}, "unreadable"),
    "a dataclass's default": ({"level": 1}, "record_default"),
    "a renamed argument": ({"argument": "meters"}, "client"),
    "a private field that is shared": ({"gold": "shared(0)"}, "revealed"),
}


def raises(error, function, *arguments):
    try:
        function(*arguments)
    except error:
        return True
    return False


@pytest.mark.parametrize("edit", EDITS)
def test_all_drivers_decide_alike(edit, tmp_path, monkeypatch):
    changes, code = EDITS[edit]
    source = GAME.format(**FIRST | changes)
    folder = plugin_folder(tmp_path / "staged" / "mine", "mine", source, version="2")
    stops = {}
    with asyncio.Runner() as runner:
        worker = Worker(tmp_path, runner.get_loop(), GAME.format(**FIRST))
        store, running = worker.group.store, worker.group.plugins
        worker.ask(CHECK, source)
        store.put(worker.image_with(STORED))
        stops["live scan"] = bool(worker.ask(PRELOAD, source).error)
        plan = worker.ask(CHECK, source).result
    assert {each["code"] for each in plan["impacts"] if each["severity"] != "note"} == {code} - {None}

    def cluster():
        fake = PluginCluster(mine="old")
        fake.plan_extras = {"impacts": plan["impacts"]}
        return fake

    stops["console"] = raises(ConsentMissing, reload_plugin, cluster(), "mine", str(folder))
    monkeypatch.setattr(plugins, "admin", lambda context: cluster())
    for driver in ("script", "terminal"):
        monkeypatch.setattr(confirmation, "at_terminal", lambda driver=driver: driver == "terminal")
        result = CliRunner().invoke(plugins.plugin_command, ["reload", "mine", str(folder)], input="n")
        stops[driver] = bool(result.exit_code)
    is_for_released_games = code in ("client", "record_default", "revealed")
    assert raises(HarmRefused, sync_plugins, cluster(), {folder: 250}) == bool(
        code and not is_for_released_games
    )

    images = list(store)
    snapshot = Mock(
        first_partition=0, system_objects=lambda *_: images, read_into=lambda load: [load.add(images)]
    )
    (folder.parent / "cluster.toml").write_text((tmp_path / "cluster.toml").read_text())
    rehearser = Rehearser(load_cluster(folder.parent / "cluster.toml"), tmp_path.resolve(), tmp_path / "code")
    rehearser.add(0, snapshot)
    stops["deploy"] = bool(Risks(rehearser.findings.of_data).missing_flags())

    repaired = worker.versions.current.plugin_set, assemble([load_plugin(folder)])
    stops["last resort"] = raises(PluginLoadError, check_repaired, *repaired, store, declarations_of(running))
    with warnings.catch_warnings(action="ignore"):
        stops["TestWorld"] = raises(PluginLoadError, worker.world.use, [folder])
    if code == "revealed":  # no value is at risk, so the worker has no later writes to test
        del stops["live scan"]
    assert stops == dict.fromkeys(stops, bool(code))
