"""What a player's timers and entities do belongs to that player, and is undone after life has gone on."""

from datetime import timedelta
from unittest.mock import patch

import pytest

from connserver import Context, Object, Plugin
from connserver.admin.history.consequences import last_actions
from connserver.admin.history.declarations import Declarations
from connserver.admin.objects import delete_object
from connserver.admin.undo import selection
from connserver.admin.undo.plan import Options
from connserver.cli.game_data.undo import describe_result, print_plan
from connserver.devtools.scaffold import Game, scaffold
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id, parse_oid
from tests.support.builders import WOOD
from tests.support.griefing import COUNTING, ZONES, griefed
from tests.support.recorded import reading
from tests.support.undo import moment, operated, put_by_game

pytestmark = pytest.mark.integration

WRITE_OFF = Options(counters=COUNTING.counters, write_off=True)


@pytest.fixture
def site(postgres):
    with griefed(postgres) as site:
        yield site


def authors(postgres, undos, oids, method):
    """Return who the history says has changed these objects in a handler."""
    with reading(postgres, Declarations.read(undos.admin)) as history:
        changes = [change for oid in oids for change in history.last_changes(parse_oid(oid), 99)[0]]
    return [each.user for each in sorted(changes, key=lambda each: each.at) if each.called.endswith(method)]


def kinds(site):
    return [kind for kind in ("safe", "door", "sprinkler", "fire", "bomb") if site.world.all(kind)]


# --- the survival template ---

TREE, FENCES = (488, 500), [(491, 500), (491, 501), (491, 502)]


class Wilds:
    """The owner has built three fences, and the griefer has taken them."""

    def __init__(self, world, undos):
        self.world, self.undos = world, undos
        self.owner, self.griefer = (world.login(name).world("wilds") for name in ("owner", "griefer"))
        self.gather(self.owner, TREE)
        for at in FENCES:
            self.build(self.owner, "fence", at)
        self.since = moment(world)
        for at in FENCES:
            self.gather(self.griefer, at)

    def build(self, view, piece, at):
        assert view.call("wilds.build", piece=piece, x=at[0], y=at[1])["status"] == 0

    def gather(self, view, at):
        self.world.place(view, (at[0] + 1.5 - 2 * (at[0] > 491), at[1] + 0.5))
        self.world.advance(0.1)
        assert view.call("wilds.gather", x=at[0], y=at[1])["status"] == 0
        self.world.advance(1.6)
        assert not self.world.tile("props", *at)

    def undo(self, **options):
        plan = self.undos.plan("griefer", self.since, Options(**options))
        return describe_result(plan, self.undos.execute(plan))

    def fences(self):
        return sum(bool(self.world.tile("props", *at)) for at in FENCES)


@pytest.fixture
def wilds(postgres, tmp_path):
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "survival")
    with operated(postgres, [tmp_path / "game/plugin"], check_logins=False) as (world, undos):
        yield Wilds(world, undos)


def test_fences_return_after_unrelated_changes_of_the_griefer(wilds, postgres):
    assert authors(postgres, wilds.undos, wilds.world.all("wilds-chunk"), "harvest") == [
        "owner",
        *["griefer"] * 3,
    ]
    with reading(postgres) as history:
        changes, _ = last_actions(history, named_id("user", "griefer"), wilds.since, 50)
    assert [change.user for change in changes if change.kind == "wilds-chunk"] == ["griefer"] * 3
    put_by_game(wilds.world, wilds.griefer, level=2)
    assert wilds.undo().startswith("done")
    assert (wilds.fences(), wilds.world.fields(wilds.griefer)["bag"]["wood"]) == (3, 0)
    assert wilds.undos.plan("griefer", wilds.since).is_complete


def test_a_write_off_restores_fences_where_junk_has_come_and_gone(wilds, capsys):
    for at in (FENCES[0], (493, 501), (493, 502)):
        wilds.build(wilds.griefer, "torch", at)
        wilds.gather(wilds.owner, at)
    print_plan(plan := wilds.undos.plan("griefer", wilds.since))
    assert "add --write-off" in capsys.readouterr().out and not plan.objects
    assert sum(kept.reason.endswith("by owner") for kept in plan.stays) == 3
    assert wilds.undo(write_off=True).startswith("partly reversed")
    assert (wilds.fences(), wilds.world.fields(wilds.griefer)["bag"]["wood"]) == (3, 0)


def test_a_walk_belongs_to_its_player_after_a_disconnect(wilds):
    world, fence = wilds.world, (491, 499)
    wilds.build(wilds.owner, "fence", fence)
    world.place(wilds.griefer, (495.5, 501.5))
    world.advance(0.5)
    wilds.since = moment(world)
    wilds.griefer.call("wilds.gather", x=fence[0], y=fence[1])
    wilds.griefer.leave()
    world.restart(0.1)
    world.advance(4)
    assert not world.tile("props", *fence)
    assert wilds.undo().startswith("done") and world.tile("props", *fence)


def test_a_tree_that_is_due_to_regrow_returns(wilds):
    wilds.undos.execute(wilds.undos.plan("griefer", wilds.since))
    wilds.undos.execute(wilds.undos.plan("owner", wilds.since - timedelta(hours=1)))
    assert wilds.world.tile("props", *TREE) and not wilds.world.all("stump")


# --- timers ---


def test_a_timer_keeps_its_player_across_handovers_and_runs(site, postgres):
    site.act(site.ann, "build", 28, 29, 34)
    bomb = site.put_bomb(site.mal, ZONES[0], 28, 34, 29)
    for point in ZONES[1:3]:
        site.world.place(bomb, point)
        site.world.advance(0.7)
    site.world.advance(3)
    assert authors(postgres, site.undos, site.world.all("quarry-chunk"), "explode") == ["mal"] * 3


def test_undoing_a_run_undoes_the_action_that_set_its_timer(site):
    site.act(site.ann, "build", 28)
    site.put_bomb(site.mal, ZONES[0], 28)
    site.world.advance(2)
    run = site.plan().undone[0][0].action
    site.undos.execute(selection.plan_action(site.undos.admin, run, COUNTING))
    site.world.advance(2)
    assert (site.columns(), site.wood(site.mal), kinds(site)) == ([28], [WOOD], [])


@pytest.mark.parametrize("then", ["idles", "counts", "is deleted"])
def test_a_sprinkler_gives_way_to_what_it_replaced(site, then):
    site.loot(site.spawn(site.ann, "Safe", (33, 12)), 0, smash=True)
    sprinkler = site.spawn(site.mal, "Sprinkler", (33, 12), counts=then == "counts")
    site.world.advance(10)
    if then == "is deleted":
        delete_object(site.undos.admin, sprinkler)
    with patch.object(selection, "MAX_UNDO_ACTIONS", 20 if then == "counts" else 6):
        plan = site.plan()
    site.world.advance(2)
    site.last = site.undos.execute(plan)
    assert ([kept.reason for kept in plan.stays], plan.remaining, kinds(site)) == ([], [], ["safe"])
    site.revert()
    assert kinds(site) == ["sprinkler"] * (then != "is deleted")
    if then == "counts":
        site.world.advance(2)
        assert site.world.fields(sprinkler)["sprays"] == 14
    if then != "is deleted":
        site.world.advance(2)
        assert (site.undo(), kinds(site)) == ([], ["safe"]), "again, after the undo was reverted"


def test_an_action_with_too_many_runs_keeps_only_itself(site):
    site.spawn(site.mal, "Sprinkler", (33, 12), counts=True)
    site.act(site.mal, "build", 30)
    site.world.advance(6)
    with patch.object(selection, "MAX_UNDO_ACTIONS", 5):
        assert site.undo() == ["has led to too many other actions; restore the area instead"]
    assert site.columns() == []


def test_a_rebuilt_wall_keeps_the_others_of_its_bomb_only_without_a_write_off(site):
    site.act(site.ann, "build", 28, 29, 34)
    site.put_bomb(site.mal, ZONES[0], 28, 29, 34)
    site.world.advance(4)
    site.act(site.ann, "build", 29)
    plan = site.plan()
    assert not plan.objects and any(kept.can_write_off for kept in plan.stays)
    assert (site.undo(WRITE_OFF), site.columns(), kinds(site)) == ([], [28, 29, 34], [])


def test_a_write_off_restores_the_tiles_of_one_action_that_were_not_rebuilt(site):
    site.act(site.ann, "build", 28, 29)
    site.game.ask(site.mal, lambda me, ctx: me.demolish(ctx, 28, 12) or me.demolish(ctx, 29, 12))
    site.act(site.ann, "build", 29)
    plan = site.plan(WRITE_OFF)
    site.undos.execute(plan)
    assert (len(plan.skipped), site.columns(), site.wood(site.mal)) == (1, [28, 29], [WOOD])


clock = Plugin("clock", "1")


@clock.kind("player")
class Keeper(Object):
    hunger: int = 0


@clock.kind("tower")
class Tower(Object):
    hour: int = 0


@clock.internal(create=True)
def strike(ctx: Context, me: Tower) -> None:
    me.hour += 1
    ctx.timer("strike").set(strike, after_s=1)


@clock.method("clock.start")
def start(ctx: Context, me: Keeper) -> None:
    ctx.call(ctx.objects.named(Tower, "town"), strike)


@clock.method("clock.fast")
def fast(ctx: Context, me: Keeper) -> None:
    me.hunger += 1
    ctx.timer("fast").set(starve, after_s=1, every_s=1)


@clock.internal
def starve(ctx: Context, me: Keeper) -> None:
    me.hunger += 1


def test_whoever_starts_a_shared_clock_does_not_own_it(postgres):
    with operated(postgres, [clock]) as (world, undos):
        since = moment(world)
        world.login("ann").call("clock.start")
        world.advance(3.5)
        assert authors(postgres, undos, world.all("tower"), "strike") == ["ann", "ann", "", ""]
        plan = undos.plan("ann", since, Options(counters=frozenset({"hour"})))
        assert plan.stays and not plan.objects


def test_a_timer_that_keeps_changing_its_user_is_cancelled_whenever_it_is_due(postgres):
    with operated(postgres, [clock]) as (world, undos):
        ann, since = world.login("ann"), moment(world)
        ann.call("clock.fast")
        world.advance(2.5)
        plan = undos.plan("ann", since)
        world.advance(2)
        undos.execute(plan)
        world.advance(2)
        assert world.fields(ann)["hunger"] == 0


def test_a_run_whose_timer_is_restored_is_not_called_done(postgres):
    with operated(postgres, [clock]) as (world, undos):
        world.login("ann").call("clock.fast")
        since = moment(world)
        world.advance(1.5)
        assert "is restored and runs again" in undos.plan("ann", since).remaining[0]


# --- entities ---


@pytest.mark.parametrize("then", ["burns on", "is put out"])
def test_what_a_fire_has_burnt_returns(site, postgres, then):
    site.act(site.ann, "build", 28, 29, 34, 35)
    site.spawn(site.ann, "Fire", (30, 11), columns=[35])
    site.world.advance(0.5)
    fire = site.spawn(site.mal, "Fire", (30, 11), columns=[28, 29, 34])
    site.world.advance(4)
    assert authors(postgres, site.undos, site.world.all("quarry-chunk"), "think") == ["ann", *["mal"] * 3]
    if then == "is put out":
        site.game.ask(site.ann, lambda me, ctx: ctx.call(fire, site.game.Fire._remove))
    assert (site.undo(), site.columns(), len(site.world.all("fire"))) == ([], [28, 29, 34], 1)


def test_what_burns_after_the_plan_is_reported_and_undone_next(site):
    site.act(site.ann, "build", 28, 29, 30)
    site.spawn(site.mal, "Fire", (30, 11), columns=[28, 29, 30])
    site.world.advance(0.5)
    plan = site.plan()
    site.world.advance(3)
    assert describe_result(plan, site.undos.execute(plan)).startswith("partly reversed")
    assert "2 more actions" in plan.remaining[0] and (site.columns(), kinds(site)) == ([30], [])
    assert (site.undo(), site.columns(), kinds(site)) == ([], [28, 29, 30], [])


@pytest.mark.parametrize("cause", ["fire", "bomb", "run of a bomb"])
def test_repeating_the_undo_of_one_action_undoes_what_followed_its_plan(site, cause):
    built = [28, 29, 30, 31]
    site.act(site.ann, "build", *built)
    if cause == "fire":
        site.spawn(site.mal, "Fire", (30, 11), columns=built)
    else:
        site.put_bomb(site.mal, ZONES[0], *built)
    site.world.advance(0.5 if cause == "fire" else 2.2)
    action = site.plan().undone[-2 if cause == "run of a bomb" else -1][0].action

    def plan():
        return selection.plan_action(site.undos.admin, action, COUNTING)

    first = plan()
    site.world.advance(1)
    site.undos.execute(first)
    assert "run the command again" in first.remaining[0] and site.columns() != built
    site.undos.execute(plan())
    assert (site.columns(), site.wood(site.mal), kinds(site)) == (built, [WOOD], [])
    with pytest.raises(ClusterError, match="has already been undone"):
        plan()


def test_flames_that_spread_after_the_plan_do_not_cancel_the_undo(site):
    site.act(site.ann, "build", 28, 29, 30, 31)
    site.spawn(site.mal, "Flame", (28, 11))
    site.world.advance(1.2)
    plan = site.plan()
    site.world.advance(1)
    assert describe_result(plan, site.undos.execute(plan)).startswith("partly reversed")
    assert site.columns() == [28, 29] and "restore the area" in plan.remaining[0]


@pytest.mark.parametrize("later", ["wall", "safe", None])
def test_a_reverted_undo_returns_no_building_on_later_ones(site, later):
    site.spawn(site.mal, "Barn", (33, 11))
    assert site.undo() == []
    if later == "wall":
        site.act(site.ann, "build", 35)
    elif later:
        site.spawn(site.ann, "Safe", (35, 12))
    plan = site.undos.plan_action(site.last)
    assert ["cannot return" in kept.reason for kept in plan.stays] == [True] * bool(later)


def test_an_undo_is_refused_if_a_player_uses_a_restless_entity_after_the_plan(site):
    sprinkler = site.spawn(site.mal, "Sprinkler", (33, 12), counts=True)
    site.world.advance(2)
    plan = site.plan()
    site.game.ask(site.ann, lambda me, ctx: ctx.call(sprinkler, site.game.Sprinkler.spray))
    with pytest.raises(ClusterError, match="a player changed sprinkler"):
        site.undos.execute(plan)


def test_a_door_goes_although_others_have_used_it_but_not_a_chest_that_they_have_filled(site):
    door, chest = site.spawn(site.mal, "Door", (33, 12)), site.put_chest(site.mal, (34, 12), 1)
    for view in (site.ann, site.mal, site.ann):
        site.use(view, door)
    site.game.ask(
        site.ann, lambda me, ctx: ctx.call(chest, site.game.Chest.loot, by=me, wood=-2, smash=False)
    )
    assert (site.undo(), kinds(site), site.wood(chest)) == ([f"chest {chest} was changed"], [], [3])


def test_the_use_of_a_door_that_stays_is_neither_undone_nor_listed(site):
    door = site.spawn(site.mal, "Door", (33, 12))
    site.use(site.ann, door)
    spawn = site.plan().undone[-1][0].action
    plan = site.plan(Options(excluded=frozenset({spawn})))
    assert [kept.cause for kept in plan.stays] == ["excluded"] and not plan.objects
