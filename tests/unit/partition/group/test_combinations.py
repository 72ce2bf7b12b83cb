"""Combinations of features: many sends in a full turn, a name that is used again, a timer with a changed
callback."""

from __future__ import annotations

import pytest

from connserver import Context, Object, Plugin, transient
from connserver.errors import PluginLoadError
from connserver.limits import CALLBACK_SENDS_BYTES
from partition.kernel.call_routing import MAX_HOPS_PER_TURN
from partition.kernel.timers import MAX_STALE_ENTRIES
from partition.kernel.turn import TURN_BYTES
from partition.testing import Client, TestWorld

plugin = Plugin("meet", version="1.0.0")


@plugin.kind("person")
class Person(Object):
    gold: int = 100


@plugin.kind("boss", reuse_names=True)
class Boss(Object):
    hp: int = transient(100)
    wounds: int = 0


@plugin.method("meet.flood")
def flood(ctx: Context, me: Person, count: int, size: int) -> None:
    for number in range(count):
        ctx.room("hall").send(number=number, data="x" * size)


@plugin.method("meet.enter")
def enter(ctx: Context, me: Person, room: str) -> None:
    ctx.room(room).join(me)


@plugin.method("meet.boss")
def boss(ctx: Context, me: Person, act: str) -> None:
    ctx.call(ctx.objects.named(Boss, "dragon"), {"hurt": hurt, "kill": kill, "wake": wake}[act])


@plugin.internal(create=True)
def wake(ctx: Context, me: Boss) -> None:
    me.wounds += 1


@plugin.internal
def hurt(ctx: Context, me: Boss) -> None:
    me.hp = 1


@plugin.internal
def kill(ctx: Context, me: Boss) -> None:
    ctx.objects.delete(me)


@plugin.method("meet.move")
def move(ctx: Context, me: Person) -> None:
    ctx.timer("away").set(doze, after_s=60)


@plugin.internal
def doze(ctx: Context, me: Person) -> None:
    me.gold = 0


def numbers(client: Client) -> list[int]:
    """The numbers of the events that this client has received."""
    return [event["number"] for event in client.events() if event["msg"] == "room.message"]


def test_calls_of_one_callback_stay_in_order_when_the_turn_is_full() -> None:
    world = TestWorld([plugin], groups=1, open_rooms=True)
    ann = world.login("ann")
    ann.call("room.join", room="hall")
    count = MAX_HOPS_PER_TURN + 200
    size = 2 * TURN_BYTES // MAX_HOPS_PER_TURN - 2_000
    assert ann.call("meet.flood", count=count, size=size)["status"] == 0
    assert numbers(ann) == list(range(count))


def test_a_callback_that_sends_more_than_an_entry_can_hold_fails() -> None:
    world = TestWorld([plugin], groups=1, open_rooms=True)
    ann = world.login("ann")
    ann.call("room.join", room="hall")
    assert ann.call("meet.flood", count=3, size=CALLBACK_SENDS_BYTES // 2)["error"] == "plugin_error"
    assert "spread them over several" in next(iter(world.incidents.values()))
    assert numbers(ann) == []


def test_a_later_object_with_the_same_name_gets_no_transient_fields() -> None:
    world = TestWorld([plugin], groups=1)
    ann = world.login("ann")
    ann.call("meet.boss", act="wake")
    ann.call("meet.boss", act="hurt")
    world.advance(6)
    ann.call("meet.boss", act="kill")
    ann.call("meet.boss", act="wake")
    world.crash_after(1)
    ann.call("meet.boss", act="wake")
    assert [boss["hp"] for boss in world.all(Boss).values()] == [100]


def test_a_user_moved_into_a_room_gets_its_volatile_values() -> None:
    world = TestWorld([plugin], groups=2, open_rooms=True)
    ann, bob = world.login("ann"), world.login("bob")
    ann.call("room.join", room="hall")
    ann.call("room.update", room="hall", key="pos", value=[1, 2])
    world.advance(1)
    bob.call("meet.enter", room="hall")
    world.advance(1)
    updates = [event for event in bob.events() if event["msg"] == "room.state"]
    assert [change["value"] for event in updates for change in event["changes"]] == [[1, 2]]


@pytest.mark.filterwarnings("ignore:.* is no longer the kind of users")
@pytest.mark.filterwarnings("ignore:Released clients can no longer")
def test_a_timer_is_held_while_its_callback_takes_other_arguments() -> None:
    newer = Plugin("meet", version="2.0.0")
    newer.kind("person")(Person)

    def doze(ctx: Context, me: Person, hours: int) -> None: ...

    newer.internal(doze)

    world = TestWorld([plugin], groups=1)
    ann = world.login("ann")
    ann.call("meet.move")
    with pytest.raises(PluginLoadError, match="hours is now required"):
        world.use([newer])
    world.use([newer], allow_harm=True)
    world.advance(61)
    assert world.fields(ann)["gold"] == 100
    with pytest.warns(UserWarning, match="doze.hours"):
        world.use([plugin])
    world.advance(1)
    assert world.fields(ann)["gold"] == 0


def test_replacing_a_timer_often_does_not_grow_the_queue() -> None:
    world = TestWorld([plugin], groups=1)
    ann = world.login("ann")
    for _ in range(MAX_STALE_ENTRIES + 100):
        ann.call("meet.move")
    assert len(world._cluster.groups[0].timers._queue) < MAX_STALE_ENTRIES
