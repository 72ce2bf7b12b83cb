"""What players are sent: the cells around them, within the byte budget."""

import random
from math import dist

import msgpack
import pytest

from connserver.protocol.model import pack
from partition.features.worlds.views.frames import Publication
from partition.features.worlds.zone import AROUND
from partition.testing import TestWorld
from tests.support.realm import SIGHT, Options, enter, field, realm, record_frames

MAX_SIGHT = 1.5 * SIGHT + 2.5


def distance(a, b):
    return max(abs(a["x"] - b["x"]), abs(a["y"] - b["y"]))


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


class Model:
    """What each avatar's client must know after a tick, from a scan of its whole zone."""

    def __init__(self, monkeypatch):
        self.rows, self.events, send = {}, {}, Publication.send
        monkeypatch.setattr(Publication, "send", lambda each: (self.scan(each._zone, each._now), send(each)))

    def scan(self, zone, now):
        for me in [player.entry for player in zone.by_binding.values()]:
            cells = {me.cell + offset for offset in AROUND}
            self.rows[me.id] = {
                e.id: msgpack.unpackb(e.row) for e in zone.entries.values() if e.cell in cells
            }
            self.events.setdefault(me.id, []).extend(
                msgpack.unpackb(event.data)[-1]
                for event in zone.events
                if event.entity != me.id
                and zone.cell_at(event.x, event.y) in cells
                and not 0 < event.radius < dist(me.route.position(now), (event.x, event.y))
            )

    def check(self, view, *, is_complete):
        me = view.me["id"]
        rows = {key: entity._row for key, entity in view._state.entities.items()}
        events = [event.fields for event in view.events() if event.entity != me]  # see test_events.py
        expected = self.events.pop(me, [])
        assert rows.keys() <= self.rows[me].keys() and rows[me] == self.rows[me][me]
        assert events == [event for event in expected if is_complete or event in events]
        assert rows == self.rows[me] or not is_complete


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "bytes_per_s"), [(1, 2_000), (2, 4_000), (3, 100_000), (4, 100_000)])
def test_after_every_tick_clients_agree_with_a_model(seed, bytes_per_s, monkeypatch):
    rng, model = random.Random(seed), Model(monkeypatch)
    world = TestWorld([realm(bytes_per_s=bytes_per_s).plugin], 2)
    views = [enter(world, f"hero{number}") for number in range(6)]

    def anywhere():
        return rng.uniform(0, 42), rng.uniform(0, 24)

    def reconnect(view):
        world.drop(view._client)
        world.resume(view._client)

    def kill(view):
        for monster in view.entities("monster")[:1]:
            view.input("realm.hit", target=monster["id"])

    actions = {
        reconnect: 0.2,
        kill: 3,
        lambda view: world.place(view, anywhere()): 1,
        lambda view: view.walk_to(*anywhere()): 3,
        lambda view: view.input("realm.say", text=str(rng.random()), radius=rng.choice([None, 3, 8])): 5,
        lambda view: world.spawn("monster", at=anywhere()): 4,
    }
    for _ in range(2):
        for _ in range(50):
            for action in rng.choices(list(actions), list(actions.values()), k=6):
                action(rng.choice(views))
            world.advance(0.1)
            for view in views:
                model.check(view, is_complete=bytes_per_s == 100_000)
        world.advance(15)
        for view in views:
            model.check(view, is_complete=True)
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


@pytest.mark.slow
def test_in_a_crowd_each_player_gets_its_nearest_at_once_and_all_others_in_turn():
    rng, hp, tick = random.Random(1), {}, 0
    game = realm(field(monster=[(x, y) for x in range(22) for y in range(22)]), sight=16, zone_size=64)

    def think(self, ctx):
        self.hp = hp[self.ref] = tick
        return rng.uniform(0.2, 0.5)

    game.Monster.think = think
    world = TestWorld([game.plugin], 1)
    views = [enter(world, f"hero{x}", (x, x)) for x in (0, 4, 8)]  # in one cell
    world.advance(5)
    recordings = [record_frames(view) for view in views]
    nearest = [[each["id"] for each in view.entities("monster")[:20]] for view in views]
    assert len(hp) == 22 * 22
    for tick in range(1, 81):
        world.advance(0.1)
        for view, keys in zip(views, nearest, strict=True):
            seen = view._state.entities
            assert all(seen[key]["hp"] == hp[key] for key in keys)
            assert all(seen[key]["hp"] > tick - 70 for key in hp)
    for frames in recordings:
        assert 15_000 < sum(len(pack(frame)) for frame in frames[-40:]) / 4 < 16_050


@pytest.mark.slow
def test_in_a_crowd_a_large_neighbor_and_a_burst_of_events_get_through():
    game = realm(field(monster=[(x, y) for x in range(20) for y in range(20)]), sight=16, zone_size=64)
    game.Monster.think = lambda self, ctx: setattr(self, "hp", self.hp + 1) or 0.3
    world = TestWorld([game.plugin], 1)
    ann, boss = enter(world, "ann", (9, 9)), enter(world, "boss", (9.5, 9))
    world.advance(4)
    for digit in "01234":
        world.put(boss, name=digit * 400)
        for _ in range(8):
            ann.input("realm.say", text="x" * 200)
        world.advance(1)
        assert ann.entities("hero")[0]["name"] == digit * 400 and len(ann.events()) == 8


def test_private_fields_above_the_budget_do_not_freeze_the_view():
    world = TestWorld([realm(bytes_per_s=2_000).plugin])
    ann, bob = enter(world, "ann"), enter(world, "bob")
    for hp in range(10):
        world.put(ann, visits=[str(hp) * 900])
        world.put(bob, hp=hp)
        world.advance(0.1)
        assert ann.entities()[0]["hp"] == hp and ann.me["visits"] == [str(hp) * 900]


def test_state_and_tracked_entities_are_sent_when_they_change_and_with_each_snapshot():
    world = TestWorld([realm().plugin], 1)
    ann, bob = enter(world, "ann"), enter(world, "bob")
    worlds, frames = world._cluster.groups[0].worlds, record_frames(ann)
    zone = worlds.zones.loaded[ann._state.zone]
    zone.state = pack({"night": True})
    world.advance(0.2)
    zone.players[ann.me["id"]].tracked = pack({"cy": ["cave", "", 150, 200]})
    world.advance(0.2)
    worlds.gateway_connected(world._cluster.gateway.boot)
    world.advance(0.2)
    assert [frame.keys() & {"state", "tracked"} for frame in frames] == [
        {"state"},
        {"tracked"},
        {"state", "tracked"},
    ]
    assert ann.state == bob.state == {"night": True} and not bob.tracked
    assert ann.tracked == {"cy": {"map": "cave", "instance": "", "x": 1.5, "y": 2}}
    zone.players[ann.me["id"]].tracked = b""
    world.advance(0.1)
    assert not ann.tracked
