"""What players are sent: the cells around them, within the byte budget."""

import random

import pytest

from connserver.protocol.model import pack
from partition.testing import TestWorld
from tests.support.realm import SIGHT, Options, enter, field, realm

MAX_SIGHT = 1.5 * SIGHT + 2.5


def distance(a, b):
    return max(abs(a["x"] - b["x"]), abs(a["y"] - b["y"]))


def record_frames(view):
    frames, receive = [], view._receive
    view._receive = lambda frame: (frames.append(frame), receive(frame))
    return frames


def assert_sees_its_surroundings(world, view):
    everything = {key: each for kind in ("hero", "monster") for key, each in world.all(kind).items()}
    me, seen = everything.pop(view.me["id"]), {each["id"]: each for each in view.entities()}
    assert seen.keys() >= {key for key, each in everything.items() if distance(each, me) <= SIGHT}
    for key, each in seen.items():
        assert distance(each, everything[key]) < 0.01 and distance(each, me) <= MAX_SIGHT


@pytest.mark.slow
@pytest.mark.parametrize("bytes_per_s", [2_000, 100_000])
def test_after_any_walk_a_player_sees_exactly_its_surroundings(bytes_per_s):
    rng = random.Random(1)
    monsters = {(rng.randrange(64), rng.randrange(64)) for _ in range(150)}
    world = TestWorld([realm(field(monster=monsters), bytes_per_s=bytes_per_s).plugin], 2)
    views = [enter(world, f"hero{number}") for number in range(12)]
    for _ in range(4):
        for _ in range(40):
            view = rng.choice(views)
            x, y = (min(max(view.me[axis] + rng.uniform(-15, 15), 0), 63) for axis in "xy")
            view.input("realm.jump" if rng.random() < 0.2 else "avatar.walk", x=x, y=y)
            world.advance(0.1)
        world.advance(10)
        for view in views:
            assert_sees_its_surroundings(world, view)
    world.check()


def test_a_walk_is_sent_once_and_a_quiet_world_sends_nothing():
    world = TestWorld([realm().plugin])
    ann, bob = enter(world, "ann"), enter(world, "bob")
    frames = record_frames(bob)
    ann.walk_to(12.5, 10.5)
    world.advance(5)
    assert len(frames) == 1 and bob.entities()[0]["x"] == 12.5


def test_pacing_at_the_edge_of_the_view_does_not_flicker():
    world = TestWorld([realm().plugin])
    ann, bob = enter(world, "ann", (2, 2)), enter(world, "bob", (13, 2))
    for x in (13.9, 13.1) * 3:
        bob.walk_to(x, 2)
        world.advance(0.5)
        assert len(ann.entities()) == 1


def test_private_and_hidden_fields_are_in_no_frame_of_another_player():
    world = TestWorld([realm(field(start=[(10, 10)], monster=[(11, 11)])).plugin])
    eve = enter(world, "eve", (40, 40))
    frames, ann = record_frames(eve), enter(world, "ann")
    world.put(ann.me["id"], gold=987_654)
    eve.input("realm.jump", x=10, y=10)
    world.advance(1)
    assert ann.me["gold"] == 987_654 and len(eve.entities()) == 2
    assert "987654" not in str(frames) and "hidden" not in str(frames)


def test_events_reach_players_within_their_radius_also_across_a_border():
    world = TestWorld([realm().plugin], 4)
    ann, near, far = (
        enter(world, "ann", (30, 10)),
        enter(world, "near", (33, 10)),
        enter(world, "far", (35, 10)),
    )
    ann.input("realm.say", text="psst", radius=4)
    ann.input("realm.say", text="hello")
    world.advance(0.3)
    heard = [sorted(event.fields["text"] for event in view.events()) for view in (ann, near, far)]
    assert heard == [["hello", "psst"], ["hello", "psst"], ["hello"]]


def test_one_player_cannot_drown_out_the_events_of_another():
    world = TestWorld([realm().plugin])
    eve, bob, ann = enter(world, "eve"), enter(world, "bob"), enter(world, "ann", (12, 12))
    for _ in range(10):
        for _ in range(5):
            eve.input("realm.say", text="x" * 900)
        ann.input("realm.say", text="hi")
        world.advance(0.1)
    assert [event.fields["text"] for event in bob.events()].count("hi") >= 9


@pytest.mark.slow
def test_a_crowd_stays_within_the_budget_and_the_nearest_are_updated_most():
    budget, rng = 4_000, random.Random(1)
    crowd = {(x, y) for x in range(4, 20) for y in range(4, 20)} - {(10, 10)}
    game = realm(field(start=[(10, 10)], monster=crowd), options=Options(), bytes_per_s=budget)
    game.Monster.think = lambda self, ctx: setattr(self, "hp", rng.randrange(100)) or 0.1
    world = TestWorld([game.plugin], 1)
    ann = enter(world, "ann")
    world.advance(5)
    frames = record_frames(ann)
    world.advance(5)
    assert 0.7 * budget < sum(len(pack(frame)) for frame in frames) / 5 <= budget
    updates = [key for frame in frames for key in frame["set"]["near"]]
    counts = [updates.count(monster["id"]) for monster in ann.entities()]
    assert len(counts) > 150 and sum(counts[:10]) > 2.5 * sum(counts[-10:])
