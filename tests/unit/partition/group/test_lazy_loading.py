"""A new primary reads timers and empty rooms only when they are needed, and players cannot tell."""

from __future__ import annotations

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, method, shared
from connserver.cluster.messages import Image
from partition.group import Group
from partition.kernel import timers
from partition.objects.kinds import TIMER
from partition.testing import TestWorld

KEPT_S = 100
plugin = Plugin("game", "1")


@plugin.kind("player")
class Player(Object):
    rung: list[str] = []  # noqa: RUF012  # copied for each object


@plugin.method("game.set")
def set_timer(ctx: Context, me: Player, name: str, after_s: float) -> None:
    ctx.timer(name).set(ring, after_s=after_s, text=f"{name} {after_s:g}")


@plugin.method("game.cancel")
def cancel(ctx: Context, me: Player, name: str) -> None:
    ctx.timer(name).cancel()


@plugin.internal
def ring(ctx: Context, me: Player, text: str) -> None:
    me.rung.append(text)


@plugin.room("home", kept_s=KEPT_S)
class Home(RoomObject):
    visits: int = shared(0)
    heat: dict[str, int] = shared({}, fast=True)

    def on_join(self, ctx: Context, member: Member) -> None:
        self.visits += 1

    @method("home.warm")
    def warm(self, ctx: Context, member: Member) -> None:
        self.heat["stove"] = self.heat.get("stove", 0) + 1


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([plugin], partitions=1)


def group_of(world: TestWorld) -> Group:
    return world._cluster.groups[0]


def test_unread_timers_run_in_order_and_can_be_replaced_and_cancelled(world: TestWorld) -> None:
    ann, bob, cat = map(world.login, ("ann", "bob", "cat"))
    for player in (ann, bob, cat):
        player.call("game.set", name="late", after_s=30)
        player.call("game.set", name="early", after_s=20)
    world.restart(1)
    assert not group_of(world).timers._by_oid
    bob.call("game.set", name="early", after_s=40)
    cat.call("game.cancel", name="late")
    world.advance(60)
    rung = [world.fields(player)["rung"] for player in (ann, bob, cat)]
    assert rung == [["early 20", "late 30"], ["late 30", "early 40"], ["early 20"]]


def test_rebuilding_the_queue_keeps_unread_timers(world: TestWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timers, "MAX_STALE_ENTRIES", 0)
    ann, bob = world.login("ann"), world.login("bob")
    ann.call("game.set", name="bell", after_s=20)
    world.restart(1)
    for _ in range(10):
        bob.call("game.set", name="bell", after_s=30)
    assert len(group_of(world).timers._queue) <= 4
    world.advance(60)
    assert [world.fields(player)["rung"] for player in (ann, bob)] == [["bell 20"], ["bell 30"]]


def test_a_damaged_timer_does_not_affect_the_others(world: TestWorld) -> None:
    ann = world.login("ann")
    ann.call("game.set", name="lost", after_s=10)
    ann.call("game.set", name="kept", after_s=20)
    store = group_of(world).store
    store.receive(Image(next(store.images(TIMER)).oid, TIMER, 1, b"\xc1"))
    world.restart(1)
    world.advance(30)
    assert world.fields(ann)["rung"] == ["kept 20"]


def test_dormant_rooms_are_listed_can_be_joined_and_expire(world: TestWorld) -> None:
    ann = world.login("ann")
    for name in ("home:a", "home:b"):
        ann.call("room.join", room=name)
        ann.call("home.warm", room=name)
        ann.call("room.leave", room=name)
    world.advance(1)
    world.restart(1)
    rooms = group_of(world).rooms
    assert (rooms.all(), len(rooms), rooms.names()) == ([], 2, ["home:a", "home:b"])
    home = ann.join("home:a")
    assert ann.shared(home) == {"visits": 2, "heat": {"stove": 1}}
    ann.call("home.warm", room="home:a")
    world.advance(KEPT_S + 2)
    assert ann.shared(home)["heat"] == {"stove": 2}
    assert rooms.names() == ["home:a"] and len(world.all(Home)) == 1
