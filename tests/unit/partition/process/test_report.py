"""What a worker reports for `status`."""

from __future__ import annotations

from unittest.mock import MagicMock

from connserver import Plugin
from connserver.cluster.admin_api.players import Erasure
from connserver.cluster.admin_api.status import describe_operation
from connserver.testing import TestWorld
from partition.kernel.stops import Maintenance
from partition.process.report import erasure_steps, report


def test_a_primary_counts_players_rather_than_sessions() -> None:
    world = TestWorld([Plugin("game", "1")], groups=1)
    world.drop(world.login("away"))
    for name in ("ann", "ann", "bob"):
        world.login(name)
    state, active = MagicMock(), MagicMock()
    active.primary.group = world._cluster.groups[0]
    state.backup.store = active.primary.group.store
    state.backup.archived = state.archiver.status().archived_op = 0
    assert report(0, [], state, active).players_online == 2
    assert report(0, [], state, None).players_online is None
    assert not report(0, [], state, active).is_closed
    active.primary.group.stops.maintenance = Maintenance(since=0, return_s=10)
    assert report(0, [], state, active).is_closed


def test_erasures_are_reported_by_their_earliest_phase_and_without_names() -> None:
    assert erasure_steps(3, []) == []
    (step,) = erasure_steps(
        3, [Erasure("ann", "history", ""), Erasure("zoe", "objects", "bank.close failed")]
    )
    assert describe_operation(step) == (
        "erase 2 users in group 3, step 2 of 3: deleting the user's objects (waiting: bank.close failed)"
    )
