"""Rollbacks that switch before they have checked every object, on the simulator."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count, islice
from unittest.mock import Mock

import pytest

from connserver.admin.client import Admin
from connserver.admin.objects import call_object
from connserver.admin.plugins import rollout
from connserver.admin.plugins.consent import ConsentMissing
from connserver.admin.plugins.operations import attach_plugin, check_reload, reload_plugin, roll_back_plugin
from connserver.admin.plugins.rollback_target import AmbiguousRollback
from connserver.cluster.findings import unaccepted
from connserver.errors import PluginLoadError
from connserver.protocol.ids import named_id
from partition.process.deferred_check import DeferredCheck
from partition.versions.compatibility import sampling
from partition.versions.version_manager import VersionManager
from tests.simulation.pairs.cluster import running_cluster
from tests.simulation.pairs.releases import game_folder
from tests.support.plugin_folders import plugin_folder

CARTS = 24
NAMES = list(islice((name for name in map(str, count()) if named_id("cart", name) >> 56 == 0), CARTS))
"""In one block of partitions, because a sample has an object of each block."""
OLD = """
from enum import StrEnum
Ore = StrEnum("Ore", "IRON")
@plugin.kind("cart")
class Cart(Object):
    ore: Ore = Ore.IRON
@plugin.internal(create=True)
def load(ctx, me: Cart, ore: str = ""):
    me.ore = Ore(ore or me.ore)
    return {"ore": me.ore}
"""
NEW = OLD.replace('"IRON"', '"IRON GOLD"').replace("Ore.IRON\n", "Ore.IRON\n    wheels: int = 4\n")


def with_gold_in_all_carts(scenario: Callable[[Admin, pytest.MonkeyPatch], None]):
    def test(tmp_path, monkeypatch) -> None:
        monkeypatch.setattr(sampling, "SAMPLED_OBJECTS", 2)
        monkeypatch.setattr(rollout, "LONG_CHECK_OBJECTS", CARTS)

        def run() -> None:
            admin = cluster.admin
            attach_plugin(admin, str(plugin_folder(tmp_path / "old", "mine", OLD)))
            reload_plugin(admin, "mine", str(plugin_folder(tmp_path / "new", "mine", NEW)))
            for name in NAMES:
                call_object(admin, f"cart:{name}", "mine.load", {"ore": "gold"})
            scenario(admin, monkeypatch)

        with running_cluster(1, trace=False) as cluster:
            cluster.run(run)

    return test


@with_gold_in_all_carts
def test_the_switch_follows_a_sample_but_all_harm_is_reported_and_stays_stored(admin, monkeypatch):
    approve = Mock()
    report = roll_back_plugin(admin, "mine", allow_harm=True, approve=approve)
    assert not report.invisible, "only the sample cannot rule out that a readable cart has wheels"
    (harm,) = report.harms
    (sampled,) = unaccepted(approve.call_args.args[0].findings)
    assert sampled.count < harm.count == len(harm.affected) == CARTS
    assert "at least" not in harm.text
    roll_back_plugin(admin, "mine")
    assert {call_object(admin, f"cart:{name}", "mine.load")["ore"] for name in NAMES} == {"gold"}


@with_gold_in_all_carts
def test_the_check_is_complete_unless_the_operator_accepts_the_offer(admin, monkeypatch):
    for offer in None, Mock(return_value=False):
        with pytest.raises(ConsentMissing, match=f"makes {CARTS} cart objects"):
            roll_back_plugin(admin, "mine", switch_at_once=offer)
    offer.assert_called_once_with(CARTS)
    approve = Mock()
    roll_back_plugin(admin, "mine", approve=approve, switch_at_once=lambda objects: True)
    assert "at least" in approve.call_args.args[0].describe_losses()[0]


@with_gold_in_all_carts
def test_a_check_that_ends_early_says_so(admin, monkeypatch):
    monkeypatch.setattr(VersionManager, "complete_check", Mock(side_effect=PluginLoadError("it hangs")))
    report = roll_back_plugin(admin, "mine", allow_harm=True)
    assert "at least" in report.harms[0].text
    assert any("only a sample" in text and "it hangs" in text for text in report.warnings)


@with_gold_in_all_carts
def test_repeating_a_rollback_during_its_check_does_not_bring_the_bad_version_back(admin, monkeypatch):
    def interrupt(step: str) -> None:
        if step.startswith("rolled back"):
            raise KeyboardInterrupt

    monkeypatch.setattr(DeferredCheck, "_conclude", Mock())
    with pytest.raises(KeyboardInterrupt, match="The rollback is done"):
        roll_back_plugin(admin, "mine", allow_harm=True, show=interrupt)
    with pytest.raises(AmbiguousRollback, match="completing its check"):
        roll_back_plugin(admin, "mine", allow_harm=True)


@with_gold_in_all_carts
def test_only_a_dry_run_reads_everything(admin, monkeypatch):
    depths = []
    plan = VersionManager.plan

    def observed(versions, change, *arguments):
        depths.append(change.depth)
        return plan(versions, change, *arguments)

    monkeypatch.setattr(VersionManager, "plan", observed)
    check_reload(admin, "game", game_folder("0"))
    reload_plugin(admin, "game", game_folder("0"))
    assert depths == ["full", "full", "needed", "needed"]
