"""What a world does first on a new primary, and between its ticks."""

import pytest
from msgspec.structs import replace

from connserver.cluster.messages import OutputKind
from partition.features.worlds.records import StoredPlayer
from partition.features.worlds.ticks import CONNECT_SLICES
from partition.testing import TestWorld
from tests.support.realm import enter, realm


def promote(world):
    """Replace the primary, and return the new one before its first tick."""
    world._cluster._crash(0, [])
    return world._cluster.groups[0]


def sends_frames(group):
    group.tick(group.now)
    return any(OutputKind.FRAME in batch.kinds for batch in group.end_turn().outputs)


@pytest.mark.parametrize("slices", [3, CONNECT_SLICES])
def test_the_first_frames_wait_briefly_for_the_gateways(slices):
    world = TestWorld([realm().plugin], 1)
    enter(world, "ann")
    group = promote(world)
    group.worlds.ticks.awaits_gateways = True
    gateway = group.worlds.players.gateways.pop()
    assert not any(sends_frames(group) for _ in range(slices))
    if slices < CONNECT_SLICES:
        group.gateway_connected(gateway)
    assert sends_frames(group)


def test_a_new_primary_repairs_a_controller_that_differs_from_the_session():
    world = TestWorld([realm().plugin], 1)
    ann, objects = enter(world, "ann"), world._cluster.groups[0].system_objects
    ((oid, stored),) = objects.all(StoredPlayer)
    objects.put(oid, replace(stored, controller=None))  # as after the recovery of only one group
    world._cluster.settle()
    promote(world)
    world.advance(0.3)
    ann.walk_to(12, 12)
    world.advance(1)
    assert ann.me["x"] == 12


def test_a_move_reaches_another_group_before_its_next_tick():
    world = TestWorld([realm().plugin], 4)
    ann, bob, cluster = enter(world, "ann", (30, 10)), enter(world, "bob", (38, 12)), world._cluster
    (east,) = (each.worlds.zones for each in cluster.groups if bob._state.zone in each.worlds.zones.awake)
    assert ann._state.zone not in east.awake
    ghost, second = east.awake[bob._state.zone].entries[ann.me["id"]], cluster.now // 1 + 1
    for y, cluster.now in ((11, second), (12, second + 0.08)):
        ann.walk_to(30, y)
        cluster.tick()
        cluster.settle()
        assert ghost.route.position(second + 9) == (30, y)
