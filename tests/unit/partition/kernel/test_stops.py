"""Stops do not expire guests, rooms or instances, and reloads and restarts do not keep them forever."""

from functools import cache
from math import inf

import pytest

from connserver import Context, Object, Plugin, Refused, RoomObject
from connserver.parts import Accounts
from connserver.protocol.ids import object_id
from connserver.world import Avatar, Instance, TileMap, World
from partition.features.worlds.records import StoredInstance
from partition.kernel import stops
from partition.kernel.stops import STOPS_LOCAL, StoredStops
from tests.support.assembled import assembled_world
from tests.support.idle import skip_time

DAY_S = 86_400
KEPT_DAYS = 10
ALL = {"player", "guild", "farm"}


@cache
def game(instance_days=KEPT_DAYS):
    plugin = Plugin("game", "1.0")
    Accounts(plugin, "account", guest_days=KEPT_DAYS)
    maps = {"town": TileMap.empty(8, 8), "farm": TileMap.empty(8, 8)}
    land = World(plugin, "land", maps, instance_kept_s=instance_days * DAY_S)

    @plugin.kind("player")
    class Player(Object):
        pass

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Player) -> None:
        ctx.erase_user(me)

    @plugin.room("guild", kept_s=KEPT_DAYS * DAY_S)
    class Guild(RoomObject):
        pass

    @land.instance("farm")
    class Farm(Instance):
        pass

    @land.avatar("farmer", linger_s=0)
    class Farmer(Avatar):
        pass

    return plugin


def enter(world, name="ann"):
    guest = world.guest(name)
    guest.join(f"guild:{name}")
    world.place(guest.world("land"), map="farm", instance=name)
    world.advance(0.3)
    return guest


def leave(world, guest):
    guest.call("logout")
    world.advance(2)


def visit(world, name="ann"):
    leave(world, enter(world, name))


def kept_after(world, days):
    skip_time(world, max(days * DAY_S, 1))
    world.advance(2)
    return {kind for kind in ALL if world.all(kind)}


def assert_days_left(world, days):
    assert kept_after(world, 0) == ALL
    assert kept_after(world, days - 0.1) == ALL
    assert kept_after(world, 0.2) == set()


def idle(world, seconds):
    """Unlike `advance`, this does not store the time at its end."""
    until = world.now + seconds
    while world.now < until:
        world._cluster.step_clock(until)


def record_of(group):
    return group.system_objects.get(object_id(group.first_partition, STOPS_LOCAL), StoredStops)


def test_maintenance_expires_nothing_and_a_stop_in_it_counts_once():
    door = Plugin("door", "1.0")

    @door.gate
    def shut(ctx: Context) -> None:
        raise Refused("maintenance")

    world = assembled_world([game()])
    visit(world)
    kept_after(world, 4)
    world.use([game(), door])
    assert kept_after(world, 20) == ALL
    world.restart(5 * DAY_S)
    world.use([game()])
    skip_time(world, 80)
    assert_days_left(world, KEPT_DAYS - 4)


@pytest.fixture
def world():
    world = assembled_world([game()], 1)
    visit(world)
    yield world
    world.check()


@pytest.mark.parametrize("stop_days", [[], [0], [5.9], [92], [3, 400, 7]], ids=str)
def test_a_stop_leaves_the_remaining_time(world, stop_days):
    kept_after(world, 4)
    for days in stop_days:
        world.restart(days * DAY_S)
        assert kept_after(world, 1) == ALL
    assert_days_left(world, 6 - len(stop_days))


@pytest.mark.parametrize("stops_s", [[61], [130], [DAY_S], [600, 600]], ids=str)
@pytest.mark.parametrize("returns", [True, False])
def test_a_shutdown_keeps_a_match_for_the_rest_of_the_resume_window(stops_s, returns):
    plugin = Plugin("game", "1.0")

    @plugin.room("table", members=(1, 2), wait_s=None)
    class Table(RoomObject):
        pass

    world = assembled_world([plugin])
    ann = world.login("ann")
    ann.join("table:one")
    world.drop(ann)  # a shutdown stops the gateways first
    for seconds in stops_s:
        world.restart(seconds)
        world.advance(40)
    assert world.all("table")
    if returns:
        world.resume(ann)
    world.advance(125)
    assert bool(world.all("table")) == returns
    world.check()


def test_a_stop_before_the_last_visit_adds_nothing(world):
    world.restart(92 * DAY_S)
    visit(world)
    world.restart(0)
    assert_days_left(world, KEPT_DAYS)


def test_a_long_visit_counts_until_its_end(world):
    guest = enter(world)
    kept_after(world, 20)
    leave(world, guest)
    world.restart(DAY_S)
    assert_days_left(world, KEPT_DAYS)


def test_the_parts_of_a_split_group_know_its_stops(world):
    for number in range(5):
        visit(world, f"guest{number}")
    world.restart(92 * DAY_S)
    kept_after(world, 4)
    world._cluster.split(0)
    kept_after(world, 5)
    assert [len(world.all(kind)) for kind in ALL] == [6] * 3
    assert_days_left(world, 1)


def test_a_clock_that_was_briefly_a_year_ahead_changes_nothing(world):
    kept_after(world, 4)
    world.restart(365 * DAY_S)
    assert kept_after(world, 0) == ALL
    world.restart(-365 * DAY_S)
    assert_days_left(world, 6)


@pytest.mark.parametrize(("has_session", "days"), [(True, 6), (False, KEPT_DAYS)])
def test_data_without_a_record_was_running_at_its_last_login(world, has_session, days):
    kept_after(world, 4)
    online = [world.guest("bob")] if has_session else []
    world._cluster.groups[0].system_objects.delete(object_id(0, STOPS_LOCAL), StoredStops.KIND)
    world.restart(92 * DAY_S)
    for guest in online:
        guest.start("game.erase")
    assert_days_left(world, days)


def test_many_stops_keep_their_total_in_a_bounded_record(world, monkeypatch):
    monkeypatch.setattr(stops, "MAX_STOPS", 3)
    for days in (92, 1, 5, 2, 30, 1, 1, 8):
        world.restart(days * DAY_S)
        assert kept_after(world, 1) == ALL
    assert len(record_of(world._cluster.groups[0]).stops) == 3
    assert_days_left(world, 2)


@pytest.mark.parametrize("run_s", [20, 50, 100, 230])
def test_at_least_half_of_an_idle_run_counts(run_s):
    world = assembled_world([game()], 1)
    world.guest("ann").call("logout")
    began = world.now
    for _ in range(10):
        idle(world, run_s)
        world.restart(0)
    assert world._cluster.groups[0].stops.seconds_since(began) <= 10 * run_s / 2


def test_a_busy_group_stores_the_time_with_its_entries():
    world = assembled_world([game()], 1)
    world.guest("ann").call("logout")
    world.advance(DAY_S)
    idle(world, 3600)
    world.guest("bob")
    assert record_of(world._cluster.groups[0]).at == world.now


def test_an_idle_group_stores_the_time_rarely_and_only_while_data_can_expire():
    world = assembled_world([game()], 1)
    (group,) = world._cluster.groups
    world.guest("ann").call("logout")
    world.advance(DAY_S)
    writes, steps = group.turn.writes, len(world.steps)
    idle(world, 2 * DAY_S)
    assert (group.turn.writes - writes, len(world.steps)) == (8, steps)
    world.advance(KEPT_DAYS * DAY_S)
    assert not world.all("player") and group.stops.next_due() == inf


def test_instances_expire_in_their_order_through_reloads(world):
    for number in range(5):
        kept_after(world, 1)
        visit(world, f"guest{number}")
    kept_after(world, 4.5)
    for remaining in reversed(range(6)):
        world.use([game()])
        kept_after(world, 1)
        assert len(world.all("farm")) == remaining


def test_a_visit_counts_although_the_instance_could_not_expire_then(world):
    world.use([game(inf)])
    kept_after(world, 9)
    visit(world)
    world.use([game()], delete_data=True)
    assert_days_left(world, KEPT_DAYS)


def test_an_old_instance_without_a_stored_time_gets_one_when_it_is_loaded():
    world = assembled_world([game()], 1)
    visit(world)
    objects = world._cluster.groups[0].system_objects
    ((oid, fields),) = objects.of_kind(StoredInstance.KIND)
    del fields["used_until"]  # release 0.6.0 did not store it
    objects.write(oid, StoredInstance.KIND, fields)
    world.restart(92 * DAY_S)
    assert kept_after(world, 0) == ALL
    kept_after(world, 4)
    world.restart(0)
    assert_days_left(world, 6)
