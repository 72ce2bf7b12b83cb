"""The embedded archive fails over without losing a call, also with a second failure during the switch."""

from itertools import product
from unittest.mock import Mock

import pytest

from partition.process.state_loading import StateLoader
from tests.simulation.whole.archive_failover import FIRST, SILENCE_S, FailoverWorld

pytestmark = pytest.mark.slow

MOMENTS = {
    "proposed": lambda world: world.nodes["n2"].archive.proposal.generation,
    "accepted": lambda world: world.nodes["n3"].archive.proposal.generation,
    "announced": lambda world: world.nodes["n2"].archive.current != FIRST,
    "refilling": lambda world: len(world.databases) > 1 and world.archive.newer,
}
FAULTS = {
    "the successor dies": lambda world: (world.power_off("n2"), world.power_on("n1")),
    "the successor is cut off": lambda world: (world.power_on("n1"), world.isolate("n2")),
    "the other survivor dies": lambda world: (world.power_off("n3"), world.power_on("n1")),
    "both survivors reboot": lambda world: (world.power_off("n2", "n3"), world.power_on("n2", "n3")),
    "the holder returns": lambda world: world.power_on("n1"),
}
CASES = [(seed, *case) for seed, case in enumerate(product(MOMENTS, FAULTS))]


@pytest.mark.parametrize(("seed", "moment", "fault"), CASES)
def test_a_second_failure_during_the_switch(tmp_path, seed, moment, fault):
    with FailoverWorld(seed).playing(tmp_path) as world:
        world.power_off("n1")
        world.until(lambda: MOMENTS[moment](world))
        FAULTS[fault](world)
        if world.cuts:
            world.run_until(world.now + 5 * SILENCE_S)
        else:
            world.until(world.is_archived)
    assert world.archive is not world.databases[FIRST.rank]


@pytest.mark.parametrize("restarted", [(), ("n2", "n3")])
def test_the_new_history_begins_where_the_former_one_ends(tmp_path, restarted):
    world = FailoverWorld(1)
    world.settings.history_days = 1
    with world.playing(tmp_path):
        world.power_off("n1")
        world.run_until(world.now + SILENCE_S / 2)
        world.power_off(*restarted)
        world.power_on(*restarted)
        world.until(world.is_archived)
    for group, former in world.databases[FIRST.rank].rows.items():
        history = world.archive.history[group]
        assert any(causes for _, causes in history)
        assert all(op <= former.archived_op for op, causes in history if causes is None)


def test_a_database_that_the_workers_need_is_not_given_up(tmp_path):
    with FailoverWorld(1).playing(tmp_path) as world:
        world.power_off(*world.nodes)
        for checkpoint in tmp_path.glob("*/checkpoints/*"):
            checkpoint.unlink()
        world.power_on("n2", "n3")
        world.run_until(world.now + 5 * SILENCE_S)
    assert [*world.databases] == [FIRST.rank]


def test_an_unexpected_error_while_loading_is_not_swallowed(tmp_path, monkeypatch):
    monkeypatch.setattr(StateLoader, "_read_archive", Mock(side_effect=KeyError))
    with pytest.raises(RuntimeError, match="could not be loaded"), FailoverWorld(1).playing(tmp_path):
        pass
