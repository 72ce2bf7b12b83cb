"""A player's last move and last deliberate join win."""

import msgpack
import pytest

from connserver import ClientError
from connserver.limits import ROOM_HISTORY
from partition.features.inputs.budgets import InputBudgets
from partition.features.worlds.records import Claim
from tests.support.assembled import assembled_world
from tests.support.realm import enter, shared_realm


@pytest.fixture
def game():
    return shared_realm()


@pytest.fixture
def world(game):
    world = assembled_world([game.plugin], 1)
    yield world
    world.check()


def tremble(view):
    """Exceed the rate limit of `avatar.steer`."""
    for index in range(30):
        view.steer(1, index % 2)


def left_reasons(client):
    return [event["reason"] for event in client.events() if event["msg"] == "room.left"]


def join(world, **fields):
    client = world.login("ann")
    return client, client.call("room.join", room="realm", **fields)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_stop_above_the_rate_limit_stops_the_avatar(world, is_overtaken):
    ann = enter(world, "ann")
    tremble(ann)
    ann.steer(0, 0)
    if is_overtaken:
        ann.input("realm.say", text="hi")
    world.advance(2)
    assert ann.me["x"] < 11.4 and ann._unacknowledged == []


def test_the_last_click_above_the_rate_limit_wins(world):
    ann = enter(world, "ann")
    for index in range(21):
        ann.walk_to(12 + index / 10, 12)
    world.advance(2)
    assert ann.me["x"] == 14


def test_a_click_replaces_a_steer_that_waits(world):
    ann = enter(world, "ann")
    tremble(ann)
    ann.walk_to(8, 8)
    world.advance(2)
    assert ann.me["x"] == 8


def test_a_stop_that_arrives_under_overload_stops_the_avatar(world):
    ann, cluster = enter(world, "ann"), world._cluster
    ann.steer(1, 0)
    stop = msgpack.packb([ann._state.zone, 2, "avatar.steer", {"dx": 0, "dy": 0}])
    refusal = ClientError("overloaded", "the log is full")
    cluster.groups[0].inputs.receive(cluster.gateway.boot, ann._client.connection, stop, refusal)
    world.advance(2)
    assert ann.me["x"] < 11.4


def test_a_move_waits_unacknowledged_while_its_user_is_over_budget(world):
    ann, runs = enter(world, "ann"), world._cluster.groups[0].input_runs
    runs.budgets = InputBudgets()
    runs.budgets.is_exhausted = lambda user, now: True
    ann.walk_to(12, 12)
    world.advance(0.5)
    assert (ann.me["x"], ann._state.ack) == (10.5, 0)
    runs.budgets = None
    world.advance(1)
    assert (ann.me["x"], ann._state.ack) == (12, 1)


def test_a_waiting_move_ends_with_its_sessions_control(world):
    tremble(enter(world, "ann"))
    phone = enter(world, "ann")
    phone.walk_to(8, 8)
    world.advance(2)
    assert phone.me["x"] == 8


def test_a_frame_reports_the_inputs_that_were_lost_since_the_last_move(world):
    ann, frames = enter(world, "ann"), []
    ann._receive = frames.append
    for send in (lambda: ann.input("realm.say", text="hi"), lambda: ann.steer(0, 0)):
        ann._last_input += 2
        send()
        world.advance(0.2)
    assert [(each["ack"], each.get("lost")) for each in frames if "ack" in each] == [(3, [1, 2]), (6, None)]


@pytest.mark.parametrize("has_phone_left", [False, True])
def test_a_tab_that_resumes_learns_that_it_was_replaced(world, has_phone_left):
    laptop, _ = join(world)
    world.drop(laptop)
    phone = enter(world, "ann")
    if has_phone_left:
        phone.leave()
    world.resume(laptop)
    assert left_reasons(laptop) == ["replaced"]


def test_a_rejoin_without_a_claim_yields_to_another_member(world):
    phone, _ = join(world, history=ROOM_HISTORY)
    laptop, _ = join(world, history=ROOM_HISTORY)
    assert (left_reasons(laptop), left_reasons(phone)) == (["replaced"], [])


def test_a_rejoin_without_a_claim_does_not_yield_to_a_session_without_a_client(world):
    restored, _ = join(world)
    world.drop(restored)
    assert "key" in join(world, history=ROOM_HISTORY)[1]


def test_only_the_newest_claim_rejoins_after_all_sessions_have_ended(world):
    (laptop, older), (phone, newer) = join(world), join(world)
    laptop.call("logout")
    phone.call("logout")
    laptop, _ = join(world, claim=older["claim"])
    assert left_reasons(laptop) == ["replaced"]
    assert join(world, claim=newer["claim"])[1]["claim"] == newer["claim"]
    assert "key" in laptop.call("room.join", room="realm")


def test_a_client_rejoins_after_a_restore_and_after_its_reversal(world):
    join(world)
    earlier = world.backup()
    world.advance(5)
    _, reply = join(world)
    later = world.backup()
    for backup in (earlier, later):
        world.restore(backup)
        client, reply = join(world, claim=reply["claim"])
        assert left_reasons(client) == []


def test_a_claim_is_erased_with_its_user(world, game):
    game.scripts["erase"] = lambda me, ctx: ctx.erase_user(me)
    (client, _), store = join(world), world._cluster.groups[0].dispatcher.store
    assert list(store.images(Claim.KIND))
    client.call("game.run", script="erase")
    world.advance(1)
    assert not list(store.images(Claim.KIND))
