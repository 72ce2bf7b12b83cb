"""The tiles that the players of an editable world are sent, and which clients can join one."""

import random
from copy import deepcopy
from itertools import product

import pytest

from connserver.errors import ClientError
from connserver.protocol.model import pack
from connserver.world import Entity, TileMap
from gateway.connection.delivery import Broadcast, LatestChanges
from partition.features.worlds.records import Claim
from partition.testing import TestWorld
from tests.support.realm import SIGHT, enter, field, realm, record_frames

WALL, GRASS = ord("#"), ord(".")
NEAR, FAR = int(1.5 * SIGHT) + 4, int(1.5 * SIGHT) + 44


class Site:
    """An editable world. `built` has the tiles that were set on its first map."""

    def __init__(self, tiles=None, groups=1, **options):
        self.game = realm(tiles or field(160, 64, start=[(10, 10)]), editable=True, **options)
        self.world = TestWorld([self.game.plugin], groups)
        self.built = {}
        self._builder = self.world.login("builder")

    def build(self, tiles, *place):
        def script(me, ctx):
            for (x, y), tile in tiles.items():
                self.game.world.tiles(*place).set_tile("ground", x, y, tile)

        self.game.scripts["build"] = script
        assert self._builder.call("game.run", script="build")["status"] == 0
        self.built |= {} if place else tiles

    def assert_is_current(self, view):
        me, seen = view.me, view.map
        for (x, y), tile in self.built.items():
            distance = max(abs(x - me["x"]), abs(y - me["y"]))
            allowed = [(tile, tile != WALL)] * (distance < FAR) + [(None, None)] * (distance > NEAR)
            assert (seen.tile("ground", x, y), seen.is_free(x, y)) in allowed, (x, y)


def speckled(size=96):
    """A map whose chunks take 2 KB each."""
    return TileMap.from_text("\n".join([".," * (size // 2)] * size))


def squares(frames):
    return [tuple(patch[:3]) for frame in frames for patch in frame.get("tiles", ())]


def test_a_change_is_sent_as_one_tile_at_the_next_tick_and_only_nearby():
    site = Site()
    ann, eve = enter(site.world, "ann"), enter(site.world, "eve", (12 + FAR, 10))
    near, far = record_frames(ann), record_frames(eve)
    site.build({(12, 11): WALL})
    site.world.advance(0.1)
    assert (ann.map.tile("ground", 12, 11), ann.map.is_free(12, 11)) == (WALL, False)
    site.world.advance(1)
    assert [frame["tiles"] for frame in near] == [[[12, 11, 1, [1], [[WALL, 1]]]]]
    assert not far and eve.map.tile("ground", 12, 11) is None
    assert eve._client.call("realm.chunk", map="land", x=0, y=0)["code"] == "no_chunk"


def test_chunks_come_nearest_first_within_the_budget_and_changes_overtake_them():
    site = Site(speckled(), bytes_per_s=2_000)
    ann = site.world.login("ann").world("realm")
    frames = record_frames(ann)
    assert ann.map.is_free(48, 48) and ann.map.is_free(10, 10) is None
    site.build({(50, 50): WALL})
    site.world.advance(0.1)
    assert ann.map.is_free(50, 50) is False
    site.world.advance(4)
    assert sum(len(pack(frame)) for frame in frames) < 5 * 2_000
    site.world.advance(6)
    assert set(squares(frames)[-4:]) == set(product((0, 64), (0, 64), [32]))


def test_pacing_does_not_resend_chunks():
    site = Site()
    ann = enter(site.world, "ann", (13, 5))
    frames = record_frames(ann)
    for x in (10.5, 13) * 3:
        ann.walk_to(x, 5)
        site.world.advance(1)
    assert not squares(frames)


def test_instances_share_no_tiles():
    site = Site()
    ann = enter(site.world, "ann")
    site.build({(8, 8): WALL}, "cave", "mine")
    for instance, tile in ("mine", WALL), ("yours", GRASS), ("mine", WALL):
        site.world.place(ann, (2, 2), map="cave", instance=instance)
        site.world.advance(0.2)
        assert ann.map.tile("ground", 8, 8) == tile


def test_a_new_primary_sends_entities_first_while_clients_keep_their_tiles():
    site = Site()
    ann = enter(site.world, "ann")
    site.build({(12, 11): WALL})
    frames, worlds = record_frames(ann), site.world._cluster.groups[0].worlds
    worlds.load()
    worlds.ticks.awaits_gateways = True
    site.world.advance(0.3)
    assert frames[0]["all"] and "tiles" not in frames[0] and ann.map.is_free(12, 11) is False
    ann._receive(frames[0])
    assert ann.map.is_free(12, 11) is False


@pytest.mark.slow
def test_a_flood_of_changes_stays_within_the_budget_and_all_arrive_in_the_end():
    site, rng = Site(speckled(), bytes_per_s=4_000), random.Random(1)
    ann = enter(site.world, "ann")
    site.world.advance(10)
    frames = record_frames(ann)
    for _ in range(100):
        site.build({(rng.randrange(96), rng.randrange(96)): rng.randrange(65, 91) for _ in range(100)})
        site.world.advance(0.1)
    assert sum(len(pack(frame)) for frame in frames) < 13 * 4_000
    site.world.advance(10)
    site.assert_is_current(ann)


@pytest.mark.slow
def test_tiles_get_through_a_crowd_that_uses_the_whole_budget():
    site = Site(speckled(), bytes_per_s=4_000)
    site.game.Monster.think = lambda self, ctx: setattr(self, "hp", self.hp + 1) or 0.1
    site.world.use([site.game.plugin])
    for x, y in product(range(41, 56), repeat=2):
        site.world.spawn("monster", at=(x, y))
    ann = enter(site.world, "ann")
    site.world.advance(8)
    assert all(ann.map.is_free(*point) for point in [(48, 10), (10, 48), (80, 48), (48, 80)])
    site.build({(60, 60): WALL})
    site.world.advance(0.1)
    site.assert_is_current(ann)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_clients_have_exactly_the_current_tiles_near_them_whatever_happens(seed):
    site, rng = Site(groups=2), random.Random(seed)
    world = site.world
    views = [enter(world, f"hero{number}") for number in range(3)]
    slow, missed, gateway = deepcopy(views[0]._state), record_frames(views[0]), LatestChanges()

    def anywhere():
        return rng.randrange(160), rng.randrange(64)

    def build(view):
        site.build({anywhere(): rng.choice([WALL, GRASS, 2**31 + 9]) for _ in range(5)})

    def pave(view):
        left, tile = rng.randrange(140), rng.randrange(65, 91)
        site.build(dict.fromkeys(product(range(left, left + 20), range(40, 60)), tile))

    def miss_a_change(view):
        world.drop(view._client)
        build(view)
        world.advance(0.2)
        world.resume(view._client)

    actions = {
        build: 8,
        pave: 0.5,
        miss_a_change: 0.5,
        lambda view: world.place(view, anywhere()): 1,
        lambda view: view.steer(rng.choice([-1, 1]), rng.choice([-1, 0, 1])): 4,
        lambda view: world.use([site.game.plugin]): 0.2,
        lambda view: world.restart(0.1): 0.2,
    }
    for _ in range(25):
        for action in rng.choices(list(actions), list(actions.values()), k=8):
            action(rng.choice(views))
            world.advance(0.1)
        world.advance(0.4)
        for view in views:
            site.assert_is_current(view)
        while missed:
            assert gateway.keep(Broadcast(pack(missed.pop(0))))
        gateway.check_invariants()
        for frame in gateway.take():
            slow.apply(frame)
        assert slow.chunks == views[0]._state.chunks
    world.check()


def test_a_bot_gets_no_tiles():
    world = Site().world
    bot = enter(world, "bot")
    frames = record_frames(bot)
    bot._client.join("realm", chunks=False)
    world.advance(0.3)
    assert frames[0]["all"] and not squares(frames)
    assert bot._client.call("room.join", room="realm", chunks=[])["error"] == "bad_argument"


def test_an_earlier_library_is_refused_without_taking_the_avatar():
    world = Site().world
    ann = enter(world, "ann")
    with pytest.raises(ClientError, match=r"world realm uses editable .* update its ConnServer library"):
        world.login("ann").join("realm")
    assert ann.call("realm.alarm", after_s=9)["status"] == 0


def test_a_reload_that_makes_a_world_editable_removes_only_earlier_libraries():
    world = TestWorld([realm().plugin], 2)
    ann, old = enter(world, "ann"), world.login("old")
    old.join("realm")
    assert ann.map == "land" and ann.map.tile("ground", 60, 60) == GRASS
    world.use([realm(editable=True).plugin])
    assert [event["reason"] for event in old.events() if event["msg"] == "room.left"] == ["outdated"]
    world.advance(0.5)
    assert (ann.map.tile("ground", 5, 5), ann.map.tile("ground", 60, 60)) == (GRASS, None)


def test_a_member_stored_without_a_claim_can_join_an_editable_world_again():
    world = TestWorld([realm().plugin])
    ann = world.login("ann")
    ann.join("realm", chunks=True)
    home = world._cluster.groups[ann.group]
    ((claim, _),) = home.system_objects.all(Claim)
    home.system_objects.delete(claim, Claim.KIND)  # release 0.4.0 stored none
    world.use([realm(editable=True).plugin])
    assert [event["reason"] for event in ann.events() if event["msg"] == "room.left"] == ["outdated"]
    view = ann.world("realm")
    world.advance(0.5)
    assert view.map.tile("ground", 5, 5) == GRASS


def test_a_feature_that_clients_never_see_admits_earlier_libraries():
    game = realm()

    @game.world.entity("courier")
    class Courier(Entity):
        def on_arrive(self, ctx):
            self.remove()

    world = TestWorld([game.plugin])
    assert world.login("old").join("realm") == "realm"
