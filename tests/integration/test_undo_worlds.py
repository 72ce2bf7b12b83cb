"""Undo reverses a griefer's changes of entities and tiles. The border between the groups is at x = 32."""

from functools import partial
from random import Random
from unittest.mock import patch

import pytest

from connserver.admin.history.change import fields_of
from connserver.admin.objects import delete_object
from connserver.admin.undo import payments, selection
from connserver.admin.undo.plan import Options
from connserver.admin.undo.summary import summarize
from connserver.cli.game_data.undo import MAX_ROWS, print_plan
from connserver.cluster.admin_api.players import EraseUser
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id, parse_oid
from connserver.world import TileMap
from partition.archive.purge import HistoryPurge, KindNames
from tests.support.builders import GRASS, WALL, WOOD, enter
from tests.support.griefing import COUNTING, LASTS_S, ZONES, griefed, meadow, on_map
from tests.support.realm import field
from tests.support.recorded import reading
from tests.support.undo import moment, put_by_game

pytestmark = pytest.mark.integration


@pytest.fixture
def site(postgres, request):
    with griefed(postgres, getattr(request, "param", None)) as site:
        yield site


# --- entities ---


@pytest.mark.parametrize("then", ["walks", "goes offline", "enters an instance"])
def test_loot_returns_wherever_the_griefer_is(site, then):
    chest, mal = site.put_chest(site.ann, (40, 10), 8), site.mal.me["id"]
    for point in ZONES * 2:
        site.loot(chest, 1)
        site.world.place(mal, point)
    plan = site.plan(Options())  # without a counter, only the exact order works
    if then == "walks":
        site.mal.walk_to(55, 50)
    elif then == "goes offline":
        site.mal.leave()
    else:
        site.world.place(mal, (5, 5), instance="hideout")
    site.world.advance(11)
    assert summarize(site.plan(Options())) == summarize(plan) and not plan.stays
    site.last = site.undos.execute(plan)
    assert site.wood(chest, mal) == [8, WOOD]
    site.revert()
    assert site.wood(chest, mal) == [0, WOOD + 8]


def test_a_plan_includes_an_entity_that_is_between_two_zones(site):
    chest = site.put_chest(site.mal, (20, 10), 3)
    with site.world.hold(1):
        site.world.place(chest, (50, 10))
        plan = site.plan()
    site.undos.execute(plan)
    assert (site.chests(), site.wood(site.mal)) == ({}, [WOOD])


def test_spawns_and_removals_are_reversed_with_their_timers(site):
    chest = site.put_chest(site.ann, (37, 10), 8)
    before = site.chests()
    site.loot(chest, 5, smash=True)
    for point in ZONES:
        site.put_chest(site.mal, point, 1)
    after = site.chests()
    assert (site.undo(), site.chests(), site.wood(site.mal)) == ([], before, [WOOD])
    assert [each["id"] for each in site.ann.entities("chest")] == [chest]
    site.revert()
    assert (site.chests(), site.wood(site.mal)) == (after, [WOOD + 1])
    assert (site.undo(), site.chests()) == ([], before)
    site.world.restart(LASTS_S)
    site.world.advance(1)
    assert site.chests() == {}


def test_a_refused_undo_leaves_entities_where_they_were(site):
    site.world.place(site.put_chest(site.mal, (20, 10), 3), (10, 50))
    site.act(site.mal, "build", 40)
    plan, before = site.plan(), site.chests()
    site.act(site.ann, "demolish", 40)
    with pytest.raises(ClusterError, match=r"nothing was undone.*different tile at ground \(40, 12\)"):
        site.undos.execute(plan)
    assert (site.chests(), site.wood(site.mal)) == (before, [WOOD - 4])
    assert len(site.undo()) == 1 and site.chests() == {}


@on_map(field(start=[(30, 10)], chest=[(28, 10)]))
def test_protected_kinds_and_spawn_points_keep_only_their_own_actions(site):
    (chest,) = site.chests()
    site.act(site.mal, "build", 30)
    site.loot(chest, 1, smash=True)
    site.game.ask(site.mal, lambda me, ctx: me.spawn(site.game.Shrine).ref)
    protected, final = site.undo()
    assert protected.endswith("which is protected") and final.endswith("the entity of a spawn point")
    assert (site.columns(), site.wood(site.mal)) == ([], [WOOD + 1])


def test_a_timer_that_was_set_in_an_earlier_zone_counts_as_a_later_change(site):
    site.act(site.mal, "build", 30)
    site.world.place(site.mal, ZONES[1])
    site.game.ask(site.mal, lambda me, ctx: ctx.timer("nap", me).set(me.echo, after_s=50, value=1))
    site.world.place(site.mal, ZONES[2])
    nap, _ = site.plan(Options()).undone
    plan = site.plan(Options(excluded=frozenset({nap[0].action})))
    assert "has a different timer nap now" in plan.stays[1].reason
    assert site.undo(Options()) == [] and not site.plan().objects


def test_an_avatar_does_not_repay_with_what_was_bought_in_another_zone(site):
    site.loot(site.put_chest(site.ann, (40, 10), 8), 8)
    put_by_game(site.world, site.mal, wood=0)
    site.world.place(site.mal, ZONES[1])
    site.game.ask(site.mal, lambda me, ctx: setattr(me, "wood", 20))
    site.world.place(site.mal, ZONES[2])
    (purchase,) = site.plan().undone[0]
    with patch.object(payments, "is_payment", lambda action: action == purchase.action.bytes):
        assert site.plan().stays[1].reason.endswith("apart from what was paid for later")


def test_a_late_payment_stops_the_undo_of_an_avatar_that_has_moved_on(site):
    site.loot(site.put_chest(site.ann, (40, 10), 8), 8)

    def pay_and_move():
        with patch("partition.kernel.outcomes.is_payment", return_value=True):
            site.game.ask(site.mal, lambda me, ctx: setattr(me, "wood", me.wood + 1))
        site.world.place(site.mal, ZONES[2])

    with pytest.raises(ClusterError, match="has received a payment"):
        site.undos.execute_after(site.plan(), pay_and_move)
    site.undos.execute_after(site.plan(), lambda: site.world.place(site.mal, ZONES[1]))
    assert sum(group.store.count("cs.paid") for group in site.world._cluster.groups) == 1


def test_the_history_of_an_avatar_spans_its_removal(site, postgres):
    oid, wood = site.mal.me["id"], iter(range(20, 30))
    for points in (ZONES, ZONES[::-1]):
        for point in points:
            site.world.place(oid, point)
            site.world.put(oid, wood=next(wood))
            site.world.advance(0.1)
        delete_object(site.undos.admin, oid)
        site.world.advance(0.1)
        enter(site.world, "mal")
    with reading(postgres) as history:
        states = [fields_of(change.after) for change in history.last_changes(parse_oid(oid), 50)[0]]
    expected = [WOOD, 20, 21, 22, 23, None, WOOD, 24, 25, 26, 27, None, WOOD]
    assert [state and state["wood"] for state in states] == expected


# --- tiles ---


@on_map(TileMap.generated(meadow, 64, 64, layers=["ground"], solid={WALL}, start=(30, 10)))
def test_tiles_return_with_their_wood_and_the_ground_stays(site):
    site.act(site.mal, "build", 33)
    site.act(site.ann, "build", 29, 34)
    site.act(site.mal, "demolish", 29, 34)
    site.act(site.ann, "build", 28, 35)
    site.act(site.mal, "build", 30, y=40)
    rows = [row for row in summarize(site.plan()).undone if row.kind == "quarry-chunk"]
    assert (rows[0].title, rows[0].what) == ("quarry-chunk main", f"ground (33, 12) {GRASS} → {WALL}")
    assert (rows[1].before, rows[1].after) == ({"ground (29, 12)": WALL}, {"ground (29, 12)": GRASS})
    site.act(site.mal, "build", 31)
    assert (site.undo(Options()), site.columns(), site.wood(site.mal)) == ([], [28, 29, 34, 35], [WOOD])
    assert [site.ann.map.tile("ground", x, 12) for x in (29, 31, 33, 34)] == [WALL, GRASS, GRASS, WALL]
    assert [bool(chunk["ground"]) for chunk in site.world.all("quarry-chunk").values()] == [True] * 3
    site.revert()
    assert (site.columns(), site.wood(site.mal)) == ([28, 30, 31, 33, 35], [WOOD - 1])


def test_a_wall_that_someone_has_rebuilt_stays_until_that_is_undone(site):
    site.act(site.mal, "build", 33, 34, 35)
    site.act(site.ann, "demolish", 34)
    site.act(site.ann, "build", 34)
    assert site.undo() == ["quarry-chunk main has a later change of ground (34, 12) by ann"]
    assert (site.columns(), site.wood(site.mal)) == ([34], [WOOD - 1])
    site.act(site.ann, "build", 36)
    assert site.undo(user="ann") == site.undo() == site.columns() == []


def test_blocking_entities_return_unless_their_tile_was_built_on(site):
    def put_safe(view, x):
        return site.game.ask(view, lambda me, ctx: me.spawn(site.game.Safe, at=(x, 12)).ref)

    def blocked():
        return [x for x in range(30, 40) if not site.ann.map.is_free(x, 12)]

    for x in (33, 34, 35):
        site.loot(put_safe(site.ann, x), 0, smash=True)
    site.act(site.ann, "build", 34, 36)
    site.act(site.mal, "demolish", 36)
    for view, x in ((site.ann, 35), (site.ann, 36), (site.mal, 37)):
        put_safe(view, x)
    assert [reason.partition("later change of ")[2] for reason in site.undo()] == [
        "the entity at (36, 12) by ann",
        "the entity at (35, 12) by ann",
        "ground (34, 12) by ann",
    ]
    assert blocked() == [33, 34, 35, 36]
    site.revert()
    assert blocked() == [34, 35, 36, 37]


@pytest.mark.parametrize("path", [ZONES[:1], ZONES[1:2], ZONES])
def test_what_the_timers_of_a_bomb_destroyed_returns(site, path):
    site.act(site.ann, "build", 28, 29, 34, 35)
    site.put_bomb(site.ann, path[0], 35)
    bomb = site.put_bomb(site.mal, path[0], 28, 34, 29)
    for point in path[1:]:
        site.world.place(bomb, point)
    site.world.advance(4)
    for _ in range(2):
        assert site.columns() == site.undo() == []
        site.world.advance(4)
        assert (site.columns(), site.wood(site.mal), site.world.all("bomb")) == ([28, 29, 34], [WOOD], {})
        site.revert()


def test_walls_that_an_avatar_took_with_one_timer_return_unless_they_were_rebuilt(site):
    site.act(site.ann, "build", 28, 29, 34, 35)
    for x, seconds in ((28, 2), (34, 0.5), (34, 2), (29, 2), (35, 2)):
        site.game.ask(
            site.mal, lambda me, ctx, x=x: ctx.timer("work", me).set(me.demolish, after_s=1, x=x, y=12)
        )
        site.world.advance(seconds)
    site.act(site.ann, "build", 29)
    site.mal.leave()
    site.world.advance(12)
    site.undo()
    assert (site.columns(), site.wood(site.mal)) == ([28, 29, 34, 35], [WOOD + 1])


def test_an_explosion_stays_with_the_action_that_caused_it(site):
    site.act(site.ann, "build", 28, 29)
    site.put_bomb(site.mal, ZONES[0], 28, 29)
    site.world.advance(3)
    put_by_game(site.world, site.mal, wood=3)
    plan = site.plan(Options())
    assert not plan.objects and [kept.counters for kept in plan.stays] == [(), (), ("wood",)]
    site.undos.execute(selection.plan_action(site.undos.admin, plan.stays[-1].changes[0].action, COUNTING))
    assert site.columns() == [28, 29]


def test_a_timer_that_still_repeats_does_not_fail_the_undo(site):
    site.put_bomb(site.mal, ZONES[0], *range(20))
    site.act(site.mal, "build", 30)
    site.world.advance(2)
    plan = site.plan()
    site.world.advance(2)
    site.undos.execute(plan)
    assert not plan.stays and site.columns() == [] and not site.world.all("bomb")


def test_others_can_build_in_a_chunk_between_the_plan_and_the_undo(site):
    site.act(site.mal, "build", 33)
    plan = site.plan()
    site.act(site.ann, "build", 34)
    site.undos.execute(plan)
    assert site.columns() == [34]


def test_no_wall_returns_to_a_chunk_that_was_reset(site):
    site.act(site.ann, "build", 33)
    site.act(site.mal, "demolish", 33)
    delete_object(site.undos.admin, *site.world.all("quarry-chunk"))
    site.act(site.ann, "build", 34)
    assert [kept.reason for kept in site.plan().stays] == ["quarry-chunk main was reset since"]


def test_wood_that_is_gone_can_be_written_off(site, capsys):
    site.act(site.ann, "build", 33, 34, 35)
    site.act(site.mal, "demolish", 33, 34, 35)
    put_by_game(site.world, site.mal, wood=1)
    print_plan(plan := site.plan())
    assert len(plan.stays) == 2 and "add --write-off" in capsys.readouterr().out
    options = Options(counters=COUNTING.counters, write_off=True)
    assert [row.what for row in summarize(site.plan(options)).skipped] == ["wood 10 → 11", "wood 11 → 12"]
    assert (site.undo(options), site.columns(), site.wood(site.mal)) == ([], [33, 34, 35], [0])


def test_only_the_users_own_debts_are_written_off(site):
    chest = site.put_chest(site.ann, (40, 10), 0)
    site.loot(chest, -5)
    site.world.put(chest, wood=0)
    assert not site.plan(Options(counters=COUNTING.counters, write_off=True)).objects


def test_a_long_plan_is_abridged_and_a_longer_one_is_undone_in_parts(site, capsys):
    site.world.put(site.mal, wood=200)
    site.act(site.mal, "build", *range(60))
    middle = moment(site.world)
    site.act(site.mal, "build", *range(60), y=13)
    print_plan(site.plan())
    output = capsys.readouterr().out
    assert "120 × quarry.build" in output and output.count("quarry.build") == MAX_ROWS + 1
    with patch.object(selection, "MAX_UNDO_ACTIONS", 70):
        with pytest.raises(ClusterError, match="undo a shorter period first"):
            site.plan()
        site.undos.execute(site.undos.plan("mal", middle))
        assert site.undo() == site.columns() == []


@pytest.mark.parametrize("name", ["eve", "main", "ground"])
def test_erasing_a_builder_keeps_the_tiles_and_their_history(site, name):
    world, erased = site.world, []
    for group in world._cluster.groups:
        group.session_services.erasures.purge = erased.extend
    eve = enter(world, name)
    for view, x in ((site.mal, 33), (eve, 34), (site.mal, 35), (eve, 36)):
        site.act(view, "build", x)
    site.undos.admin.call(EraseUser(group=site.undos.admin.groups.of(named_id("user", name)), user=name))
    world.advance(3)
    HistoryPurge(world._cluster.archive, erased, KindNames.of(world._cluster.plugins)).run()
    assert erased and (site.undo(), site.columns()) == ([], [34, 36])


@pytest.mark.parametrize("seed", range(3))
def test_wood_adds_up_after_any_undo(site, seed):
    random = Random(seed)
    for user in ("mal", "ann", "mal"):
        for _ in range(25):
            view, chests = random.choice([site.ann, site.mal]), site.chests()
            x = random.randrange(28, 36)
            view.call("quarry.demolish" if x in site.columns() else "quarry.build", x=x, y=12)
            site.world.place(random.choice([view, *chests]), random.choice(ZONES))
            if chests and random.random() < 0.3:
                chest = random.choice(sorted(chests))
                site.loot(chest, chests[chest][2], smash=random.random() < 0.5)
            elif site.wood(view) != [0] and random.random() < 0.3:
                site.put_chest(view, random.choice(ZONES), 1)
        for step in (partial(site.undo, user=user), site.revert, site.revert):
            step()
            held = site.wood(site.ann, site.mal, *site.chests())
            assert min(held) >= 0 and sum(held) + len(site.columns()) == 2 * WOOD
