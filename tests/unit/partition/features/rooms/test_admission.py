"""Admission to locked rooms, and matchmaking after refused joins."""

from functools import partial
from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, Ref, Refused, RoomObject, method
from connserver.cluster.feature_levels import OLDEST
from connserver.protocol.ids import named_id
from connserver.testing import Client, TestWorld
from partition.features.rooms.search import MAX_REFUSALS


def game(**options: Any) -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.room("table", members=(1, 4), **options)
    class Table(RoomObject):
        is_busy: bool = False

        def on_join(self, ctx: Context, member: Member) -> None:
            if self.is_busy:
                raise Refused("busy")

        def on_watch(self, ctx: Context, member: Member) -> None:
            pass

        @method("table.lock")
        def lock(self, ctx: Context, member: Member) -> None:
            ctx.room().lock()

        @method("table.unlock")
        def unlock(self, ctx: Context, member: Member) -> None:
            ctx.room().unlock()

        @method("table.start")
        def start(self, ctx: Context, member: Member) -> None:
            ctx.room().start()

        @method("table.busy")
        def set_busy(self, ctx: Context, member: Member, is_busy: bool = True) -> None:
            self.is_busy = is_busy

        @method("table.bot")
        def move_bot(self, ctx: Context, member: Member, joins: bool = True) -> None:
            bot = ctx.bot("robot")
            (bot.join if joins else bot.leave)(self.named)

    @plugin.method("game.bring")
    def bring(ctx: Context, me: Object, to: str, friends: list[Ref[Object]]) -> Any:
        return ctx.room(to).join(me, *friends)

    @plugin.method("game.lock")
    def lock_from_outside(ctx: Context, me: Object, name: str) -> None:
        ctx.room(name).lock()

    return plugin


def refusal(client: Client, room: str, **fields: Any) -> Any:
    return client.call("room.join", room=room, **fields).get("code")


def members(client: Client, room: str) -> Any:
    return client.call("room.who", room=room)["members"]


def locked_table(world: TestWorld) -> tuple[str, Client, Client]:
    ann, bob = world.login("ann"), world.login("bob")
    room = ann.join("table")
    bob.join(room)
    assert ann.call("table.lock", room=room)["status"] == 0
    return room, ann, bob


def test_a_lock_keeps_newcomers_out_until_it_is_lifted() -> None:
    world = TestWorld([game()])
    room, ann, _ = locked_table(world)
    cleo = world.login("cleo")
    assert refusal(cleo, room) == "locked"
    assert cleo.call("game.bring", to=room, friends=[])["code"] == "locked"
    elsewhere = cleo.join("table")
    assert elsewhere != room
    cleo.call("room.leave", room=elsewhere)
    ann.call("table.unlock", room=room)
    assert cleo.join("table") == room
    world.check()


def test_matchmaking_does_not_list_a_locked_room() -> None:
    world = TestWorld([game()])
    locked_table(world)
    assert not [
        image
        for group in world._cluster.groups
        for image in group.store.images()
        if image.kind == "cs.room.open"
    ]


@pytest.mark.parametrize("gateway", [False, True])
def test_a_lock_survives_a_crash_and_a_restart(gateway: bool) -> None:
    world = TestWorld([game()])
    ann, cleo = world.login("ann"), world.login("cleo")
    room = ann.join("table")
    for step in world.steps_of(lambda: ann.call("table.lock", room=room), gateway=gateway):
        assert refusal(cleo, room) == "locked", step
    world.restart(30)
    assert refusal(cleo, room) == "locked"
    for step in world.steps_of(lambda: ann.call("table.unlock", room=room), gateway=gateway):
        assert cleo.join("table") == room, step
    world.check()


def test_a_locked_room_admits_its_own_players_spectators_and_bots() -> None:
    world = TestWorld([game()])
    room, ann, bob = locked_table(world)
    world.drop(bob)
    world.advance(5)
    world.resume(bob)
    assert world.login("ann").join("table") == room
    bob.call("room.leave", room=room)
    assert refusal(bob, room) is None
    cleo = world.login("cleo")
    assert refusal(cleo, room, watch=True) is None
    assert refusal(cleo, room) == "locked", "watching leads to no seat"
    ann.call("table.bot", room=room)
    assert members(ann, room) == ["ann", "bob", "robot"]
    ann.call("table.bot", room=room, joins=False)
    assert refusal(world.login("robot"), room) == "locked", "the name of a former bot admits no player"


def test_a_player_who_has_left_is_a_newcomer_at_the_next_lock() -> None:
    world = TestWorld([game()])
    room, ann, bob = locked_table(world)
    bob.call("room.leave", room=room)
    ann.call("table.unlock", room=room)
    ann.call("table.lock", room=room)
    assert refusal(bob, room) == "locked"


def test_a_seat_that_was_reserved_before_the_lock_can_be_taken() -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    room = ann.join(next(name for name in map("table:{}".format, range(99)) if is_local(world, name, ann)))
    friend = world.login("friend", apart_from=ann)
    with world.hold(friend.group):
        ann.call("game.bring", to=room, friends=[friend.oid])
        ann.call("table.lock", room=room)
    assert friend.user in members(ann, room)


def is_local(world: TestWorld, room: str, client: Client) -> bool:
    return world.group_of(f"{named_id('room', room):016x}") == client.group


def test_a_member_cannot_lead_a_party_into_a_locked_room() -> None:
    world = TestWorld([game()])
    room, ann, _ = locked_table(world)
    ann.call("game.bring", to=room, friends=[world.login("friend").oid])
    assert members(ann, room) == ["ann", "bob"]


def test_each_start_locks_a_room_without_late_joins() -> None:
    world = TestWorld([game(late=False)])
    ann = world.login("ann")
    room = ann.join("table")
    assert refusal(world.login("bob"), room) == "started"
    ann.call("table.unlock", room=room)
    assert world.login("bob").join("table") == room
    ann.call("table.start", room=room)
    assert refusal(world.login("cleo"), room) == "started"


def test_a_lock_needs_the_room_itself_and_a_finished_upgrade() -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    room = ann.join("table")
    assert ann.call("game.lock", name=room)["error"] == "plugin_error"
    world._cluster.set_level(OLDEST)
    assert "upgrade --finish" in world.incidents[ann.call("table.lock", room=room)["incident"]]


def busy_tables(world: TestWorld, count: int) -> dict[str, Client]:
    """Open several rooms, which then all refuse in `on_join`."""
    hosts = {}
    for number in range(count):
        host = world.login(f"host{number}")
        room = host.join("table")
        host.call("table.lock", room=room)
        hosts[room] = host
    for room, host in hosts.items():
        host.call("table.busy", room=room)
        host.call("table.unlock", room=room)
    return hosts


@pytest.mark.parametrize("count", [MAX_REFUSALS - 1, MAX_REFUSALS, 3 * MAX_REFUSALS])
def test_newcomers_meet_however_many_rooms_refuse_them(count: int) -> None:
    world = TestWorld([game()])
    busy_tables(world, count)
    rooms = {world.login(name).join("table") for name in ("ann", "bob")}
    world.restart(1)
    rooms |= {world.login(name).join("table") for name in ("cleo", "dan")}
    assert len(rooms) == 1
    world.check()


@pytest.mark.parametrize("seed", range(3))
def test_newcomers_who_are_refused_at_the_same_time_meet(seed: int) -> None:
    world = TestWorld([game()], seed=seed)
    busy_tables(world, MAX_REFUSALS + 2)
    players = [world.login(name) for name in ("ann", "bob", "cleo", "dan")]
    assert len(set(world.together(*(partial(player.join, "table") for player in players)))) == 1


def test_a_room_behind_the_refusing_ones_gets_its_turn() -> None:
    world = TestWorld([game()])
    room, host = busy_tables(world, MAX_REFUSALS + 2).popitem()
    host.call("table.busy", room=room, is_busy=False)
    ann = world.login("ann")
    ann.call("table.busy", room=ann.join("table"))
    assert world.login("bob").join("table") == room
