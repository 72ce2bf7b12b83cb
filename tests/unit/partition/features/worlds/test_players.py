"""A session joins a world, controls its avatar, and leaves."""

import pytest

from connserver import ClientError
from tests.support.assembled import assembled_world
from tests.support.realm import PURSE, enter, shared_realm


@pytest.fixture
def game():
    return shared_realm()


@pytest.fixture
def world(game):
    world = assembled_world([game.plugin], 4)
    yield world
    world.check()


def names(view):
    return [hero["name"] for hero in view.entities("hero")]


def test_an_avatar_starts_at_the_start_object_and_walks(world):
    ann = enter(world, "ann")
    assert (ann.me["x"], ann.me["y"], ann.me["gold"]) == (10.5, 10.5, PURSE)
    ann.walk_to(18.5, 10.5)
    world.advance(1)
    assert ann.me["x"] == pytest.approx(14.5)
    world.advance(2)
    assert ann.me["x"] == world.fields(ann.me["id"])["x"] == 18.5


def test_others_see_only_public_fields(world):
    ann, bob = enter(world, "ann"), enter(world, "bob")
    assert bob.entities() == [
        {"id": ann.me["id"], "kind": "hero", "name": "ann", "hp": 100, "x": 10.5, "y": 10.5}
    ]


def test_an_avatar_lingers_and_goes_offline_where_it_stood(world):
    ann, bob = enter(world, "ann", (12, 12)), enter(world, "bob")
    ann.leave()
    world.advance(1.5)
    assert names(bob) == ["ann"]
    world.advance(2)
    assert names(bob) == []
    again = world.login("ann").world("realm")
    fields = world.fields(again.me["id"])
    assert (fields["x"], fields["joins"], fields["leaves"]) == (12, 2, 1)


def test_a_player_who_reconnects_in_time_never_leaves(world):
    client = world.login("ann")
    ann = client.world("realm")
    world.drop(client)
    world.advance(1)
    world.resume(client)
    world.advance(5)
    assert (world.fields(ann.me["id"])["joins"], world.fields(ann.me["id"])["leaves"]) == (1, 0)


def test_a_resumed_session_brings_its_offline_avatar_back(world):
    client, bob = world.login("ann"), enter(world, "bob")
    ann = client.world("realm")
    world.drop(client)
    world.advance(5)
    assert names(bob) == []
    world.resume(client)
    ann.walk_to(12, 12)
    world.advance(2)
    assert (names(bob), ann.me["x"]) == (["ann"], 12)


def test_a_second_tab_takes_over_the_avatar(world):
    first = world.login("ann")
    old = first.world("realm")
    for _ in range(3):
        old.walk_to(11, 11)
    new = world.login("ann").world("realm")
    assert {"msg": "room.left", "room": "realm", "reason": "replaced"} in first.events()
    new.walk_to(14, 14)
    old.walk_to(5, 5)
    world.advance(3)
    assert len(world.all("hero")) == 1 and new.me["x"] == 14


def test_on_join_can_refuse(world):
    client = world.login("ann")
    world.put(client, banned=True)
    with pytest.raises(ClientError) as refusal:
        client.world("realm")
    assert refusal.value.code == "banned"
    assert client.call("realm.say", room="realm", text="hi")["error"] == "forbidden"


def test_an_offline_avatar_takes_calls(world):
    ann, bob = enter(world, "ann"), enter(world, "bob")
    bob.leave()
    world.advance(4)
    assert ann.call("realm.give", to=bob.me["id"], gold=7)["status"] == 0
    assert world.fields(bob.me["id"])["gold"] == PURSE + 7


def test_erasing_a_user_removes_the_avatar(world, game):
    game.scripts["erase"] = lambda me, ctx: ctx.erase_user(me)
    client, bob = world.login("ann"), enter(world, "bob")
    client.world("realm")
    client.call("game.run", script="erase")
    world.advance(1)
    assert [hero["name"] for hero in world.all("hero").values()] == ["bob"] and names(bob) == []


def test_an_export_includes_the_avatar(world, game):
    game.scripts["export"] = lambda me, ctx: ctx.export_user(me)
    client = world.login("ann")
    client.world("realm")
    assert "'gold': 100" in str(client.call("game.run", script="export"))


def test_a_removed_avatar_ends_the_membership_and_a_join_creates_a_new_one(world, game):
    game.scripts["die"] = lambda me, ctx: me.remove()
    client = world.login("ann")
    ann = client.world("realm")
    ann.call("realm.drop", gold=10)
    ann.call("realm.run", script="die")
    assert {"msg": "room.left", "room": "realm", "reason": "removed"} in client.events()
    assert client.world("realm").me["gold"] == PURSE


@pytest.mark.parametrize(
    ("method", "fields", "error"),
    [
        ("realm.nothing", {}, "unknown_method"),
        ("realm.drop", {"gold": 1}, "bad_argument"),
        ("avatar.steer", {"dx": 101, "dy": 0}, "bad_argument"),
    ],
)
def test_a_bad_input_is_rejected_and_acknowledged(world, method, fields, error):
    client = world.login("ann")
    ann = client.world("realm")
    ann.input(method, **fields)
    world.advance(0.2)
    assert [event["error"] for event in client.events() if event["msg"] == "room.rejected"] == [error]
    assert ann._unacknowledged == []


def test_a_click_from_before_a_teleport_is_ignored(world):
    client = world.login("ann")
    ann = client.world("realm")
    ann.call("realm.jump", x=20, y=20)
    client._cluster.send_input(
        client, [ann._state.zone, 1, "avatar.walk", {"x": 12, "y": 12}, world.now - 0.1]
    )
    world.advance(1)
    assert ann.me["x"] == 20


def test_steering_cannot_gain_distance_by_claiming_earlier_times(world):
    client = world.login("ann")
    ann = client.world("realm")
    world.advance(1)
    for number in range(1, 41):
        client._cluster.send_input(
            client, [ann._state.zone, number, "avatar.steer", {"dx": 1, "dy": 0}, world.now - 2]
        )
        world.advance(0.05)
    assert 8 <= world.fields(ann.me["id"])["x"] - 10.5 <= 4 * 2.3 + 0.01


@pytest.mark.parametrize("message", [{"msg": "room.send", "text": "hi"}, {"msg": "room.who"}])
def test_a_world_is_not_a_chat_room(world, message):
    client = world.login("ann")
    client.world("realm")
    assert client.call(message.pop("msg"), room="realm", **message)["error"] == "forbidden"


def test_a_zone_cannot_be_joined_as_a_room(world):
    ann = enter(world, "ann")
    assert world.login("eve").call("room.join", room=ann._state.zone)["error"] == "forbidden"


def test_clients_load_the_map_in_chunks(world):
    client = world.login("ann")
    assert len(client.call("realm.chunk", map="land", x=1, y=1)["solid"]) == 32
    assert client.call("realm.chunk", map="land", x=2, y=0)["code"] == "no_chunk"
