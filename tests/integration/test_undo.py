"""Undoing a player's actions in a trading world, with every coin and item accounted for.

The plan comes from a real PostgreSQL. A worker crashes after each commit of the undo.
"""

from __future__ import annotations

from unittest.mock import patch

import pytest

from connserver.admin.calls import abandon_job
from connserver.admin.objects import delete_object
from connserver.admin.undo.plan import UNFINISHED, Options
from connserver.errors import ClusterError, Refused
from connserver.plugin import Context, Counted, Object, Plugin, Reply, Result
from partition.testing import Client, TestWorld
from tests.support.job_game import Service, job_game
from tests.support.undo import moment, operated, put_by_game
from tests.support.villages import OAK, village_game

pytestmark = pytest.mark.integration

GOLD = 100
CRAFT_S = 60

smithy = Plugin("smithy", version="1")


@smithy.kind("player")
class Smith(Object):
    bag: Counted[list[str]] = []
    rest: int = 0
    gold: Counted[int] = 0


@smithy.method("smithy.forge")
def forge(ctx: Context, me: Smith) -> None:
    me.bag.remove("ore")
    ctx.timer("forge").set(forged, after_s=CRAFT_S)


@smithy.internal
def forged(ctx: Context, me: Smith) -> None:
    me.bag.append("sword")


@smithy.method("smithy.sleep")
def sleep(ctx: Context, me: Smith) -> None:
    ctx.timer("rest").set(rested, after_s=5)


@smithy.internal
def rested(ctx: Context, me: Smith) -> None:
    me.rest += 1
    ctx.timer("rest").set(rested, after_s=5)


@smithy.method("smithy.order")
def order(ctx: Context, me: Smith) -> Reply:
    me.rest -= 1
    return ctx.call(me, forged, then=paid)


@smithy.internal
def paid(ctx: Context, me: Smith, result: Result) -> None:
    raise RuntimeError


@smithy.method("smithy.earn")
def earn(ctx: Context, me: Smith, gold: int) -> None:
    me.gold += gold


@smithy.method("smithy.give")
def give(ctx: Context, me: Smith, to: str, gold: int) -> None:
    me.gold -= gold
    ctx.call(ctx.objects.user(to), receive, gold=gold)


@smithy.internal
def receive(ctx: Context, me: Smith, gold: int) -> None:
    if me.named == "proud":
        raise Refused("no_thanks")
    if me.named == "clumsy":
        raise RuntimeError
    me.gold += gold


def total(world: TestWorld) -> tuple[int, list[str]]:
    """All gold, and all things wherever they are."""
    players = world.all("player").values()
    things = [thing for player in players for thing in (*player["bag"], *player["offers"])]
    things += [thing for zone in world.all("zone").values() for thing in zone["ground"]]
    return sum(player["gold"] for player in players), sorted(things)


def has(world: TestWorld, client: Client) -> tuple[int, list[str]]:
    fields = world.fields(client)
    return fields["gold"], [*fields["bag"], *fields["offers"]]


def buy(buyer: Client, seller: Client, thing: str, price: int) -> None:
    seller.call("trade.offer", thing=thing, price=price)
    buyer.call("trade.buy", seller=seller.oid, thing=thing, price=price)


def test_a_trade_is_reverted_on_both_sides(postgres: str) -> None:
    with operated(postgres) as (world, undos):
        ann = world.login("ann")
        bob = world.login("bob", apart_from=ann)
        world.put(ann, gold=GOLD)
        world.put(bob, gold=GOLD, bag=["sword", "shield"])
        since = moment(world)
        buy(ann, bob, "sword", 30)
        world.advance(1)
        ann.call("world.drop", thing="sword")
        world.advance(1)
        counted = total(world)
        plan = undos.plan("ann", since)
        assert not plan.stays
        crashes = 0
        for step in world.steps_of(lambda: undos.execute(plan)):
            crashes += 1
            assert total(world) == counted, step
            assert has(world, ann) == (GOLD, []), step
            assert has(world, bob) == (GOLD, ["shield", "sword"]), step
        assert crashes > 3


def test_items_that_others_have_passed_on_are_kept(postgres: str) -> None:
    """A bug duplicated an item, and the player sold both copies."""
    with operated(postgres) as (world, undos):
        ann = world.login("ann")
        bob, cy = world.login("bob", apart_from=ann), world.login("cy")
        for one in (ann, bob, cy):
            world.put(one, gold=GOLD)
        world.put(ann, bag=["gem"])
        since = moment(world)
        put_by_game(world, ann, bag=["gem", "gem"])
        world.advance(1)
        for buyer in (bob, cy):
            buy(buyer, ann, "gem", 40)
            world.advance(1)
        for method in ("drop", "take", "drop"):
            bob.call(f"world.{method}", thing="gem")
            world.advance(1)
        counted = total(world)
        plan = undos.plan("ann", since)
        assert [one.reason for one in plan.stays] == [
            f"player {bob.user} no longer has 'gem' in bag",
            "player ann has a different offers.gem now",
        ]
        done = [(one.user, one.called) for one in plan.others]
        assert done == [(bob.user, "world.taken"), (bob.user, "world.drop")], "each only once"
        undos.execute(plan)
        assert has(world, cy) == (GOLD, []), "who still has it gives it back, and gets the price back"
        assert has(world, bob) == (GOLD - 40, [])
        assert has(world, ann) == (GOLD + 40, []), "the doubled one is gone"
        assert total(world) == (counted[0], counted[1][1:])


def test_an_undo_can_be_undone_and_repeated(postgres: str) -> None:
    with operated(postgres) as (world, undos):
        ann = world.login("ann")
        bob = world.login("bob", apart_from=ann)
        world.put(ann, gold=GOLD)
        world.put(bob, bag=["sword"])
        since = moment(world)
        buy(ann, bob, "sword", 30)
        traded = has(world, ann), has(world, bob)
        undo = undos.execute(undos.plan("ann", since))
        again = undos.plan("ann", since)
        assert not (again.objects or again.undone or again.stays), "it is undone already"
        redo = undos.execute(undos.plan_action(undo))
        assert (has(world, ann), has(world, bob)) == traded
        with pytest.raises(ClusterError, match="has already been undone"):
            undos.plan_action(undo)
        undos.execute(undos.plan_action(redo))
        assert has(world, ann) == (GOLD, [])


def test_nothing_is_undone_if_an_item_was_passed_on_since_planning(postgres: str) -> None:
    """The item moves after the operator has seen the plan."""
    with operated(postgres) as (world, undos):
        ann = world.login("ann")
        bob = world.login("bob", apart_from=ann)
        world.put(ann, gold=GOLD, bag=["gem"])
        world.put(bob, gold=GOLD)
        since = moment(world)
        buy(bob, ann, "gem", 30)
        plan = undos.plan("ann", since)
        bob.call("world.drop", thing="gem")
        left = (has(world, ann), has(world, bob), total(world))

        def refused() -> None:
            with pytest.raises(
                ClusterError, match=f"nothing was undone, because player {bob.user} no longer has 'gem'"
            ):
                undos.execute(plan)

        for step in world.steps_of(refused):
            assert (has(world, ann), has(world, bob), total(world)) == left, step


def test_timers_are_undone_with_the_action_that_set_them(postgres: str) -> None:
    with operated(postgres, [smithy]) as (world, undos):
        ann = world.login("ann")
        world.put(ann, bag=["ore", "ore"])
        since = moment(world)
        ann.call("smithy.forge")
        undos.execute(undos.plan("ann", since))
        world.advance(2 * CRAFT_S)
        assert world.fields(ann)["bag"] == ["ore", "ore"], "the sword does not come as well"
        ann.call("smithy.forge")
        since = moment(world)
        world.advance(2 * CRAFT_S)
        assert world.fields(ann)["bag"] == ["ore", "sword"]
        undos.execute(undos.plan("ann", since))
        world.advance(1)
        assert world.fields(ann)["bag"] == ["ore", "sword"], "its ore was used before, so it is forged again"


def test_a_repeating_timer_continues(postgres: str) -> None:
    with operated(postgres, [smithy]) as (world, undos):
        ann = world.login("ann")
        ann.call("smithy.sleep")
        since = moment(world)
        world.advance(50)
        rest = world.fields(ann)["rest"]
        plan = undos.plan("ann", since, Options(counters=frozenset({"rest"})))
        world.advance(5)
        undos.execute(plan)
        assert (rest, world.fields(ann)["rest"]) == (10, 1)
        world.advance(50)
        assert world.fields(ann)["rest"] == 11


def test_a_trade_in_flight_is_not_partially_undone(postgres: str) -> None:
    with operated(postgres) as (world, undos):
        ann = world.login("ann")
        bob = world.login("bob", apart_from=ann)
        world.put(ann, gold=GOLD)
        world.put(bob, bag=["sword"])
        bob.call("trade.offer", thing="sword", price=30)
        since = moment(world)
        with patch.object(world._cluster, "_outbox_message"), pytest.raises(Exception, match="no reply"):
            ann.call("trade.buy", seller=bob.oid, thing="sword", price=30)
        assert has(world, ann) == (GOLD - 30, [])
        plan = undos.plan("ann", since)
        assert [entry.reason for entry in plan.stays] == [UNFINISHED] and not plan.objects


def test_a_trade_with_a_parked_last_step_is_not_partially_undone(postgres: str) -> None:
    with operated(postgres, [smithy]) as (world, undos):
        ann = world.login("ann")
        since = moment(world)
        assert ann.call("smithy.order")["error"] == "plugin_error"
        plan = undos.plan("ann", since)
        assert [entry.reason for entry in plan.stays] == [UNFINISHED] and not plan.objects


@pytest.mark.parametrize("receiver", ["proud", "absent", "clumsy"])
def test_a_lost_gift_is_not_both_undone_and_listed_for_compensation(postgres: str, receiver: str) -> None:
    with operated(postgres, [smithy]) as (world, undos):
        ann, *_ = map(world.login, ("ann", "proud", "clumsy"))
        ann.call("smithy.earn", gold=GOLD)
        since = moment(world)
        ann.call("smithy.give", to=receiver, gold=10)
        delete_object(undos.admin, "user:clumsy")  # which discards the parked call
        world.advance(1)
        (row,) = world.discarded
        plan = undos.plan("ann", since)
        assert not plan.objects and f"parked remove {row.call}" in plan.stays[0].reason
        abandon_job(undos.admin, row.call)
        undos.execute(undos.plan("ann", since))
        assert world.fields(ann)["gold"] == GOLD


def test_a_plan_says_that_a_cheater_can_end_up_richer(postgres: str) -> None:
    with operated(postgres, [smithy]) as (world, undos):
        ann, bob, _ = map(world.login, ("ann", "bob", "cy"))
        since = moment(world)
        ann.call("smithy.earn", gold=500)
        ann.call("smithy.give", to="bob", gold=300)
        ann.call("smithy.give", to="cy", gold=200)
        bob.call("smithy.earn", gold=-1)
        plan = undos.plan("ann", since)
        assert "can end up richer" in plan.remaining[0]
        undos.execute(plan)
        assert world.fields(ann)["gold"] == 200
        undos.execute(undos.plan_action(plan.others[0].action))
        plan = undos.plan("ann", since)
        undos.execute(plan)
        assert plan.is_complete and not any(smith["gold"] for smith in world.all("player").values())


def test_a_misspelt_user_or_counter_is_refused(postgres: str) -> None:
    with operated(postgres, [smithy]) as (world, undos):
        world.login("ann")
        since = moment(world)
        assert undos.plan("ann", since, Options(counters=frozenset({"rest"}))).is_complete
        with pytest.raises(ClusterError, match="no user anne"):
            undos.plan("anne", since)
        with pytest.raises(ClusterError, match="--counter glod"):
            undos.plan("ann", since, Options(counters=frozenset({"glod"})))


def test_an_action_is_undone_only_after_its_job_has_ended(postgres: str) -> None:
    with operated(postgres, [job_game(Service(TimeoutError()), retries=1)]) as (world, undos):
        ann = world.login("ann")
        since = moment(world)
        ann.call("game.order")
        plan = undos.plan("ann", since)
        assert [entry.reason for entry in plan.stays] == [UNFINISHED] and not plan.objects
        world.advance(2)
        undos.execute(undos.plan("ann", since))
        assert (world.fields(ann)["paid"], world.fields(ann)["results"]) == (0, [])


def test_objects_stored_by_an_earlier_plugin_version_are_kept(postgres: str) -> None:
    """The fields of its objects can have another meaning now."""
    with operated(postgres, [smithy]) as (world, undos):
        ann = world.login("ann")
        since = moment(world)
        put_by_game(world, ann, bag=["ore"])
        with patch.object(world._cluster.plugins.kinds.by_name["player"], "schema", 2):
            plan = undos.plan("ann", since)
        assert [entry.reason for entry in plan.stays] == [
            "player ann was stored by another version of its plugin"
        ]


def test_objects_created_on_demand_are_reset_to_their_defaults(postgres: str) -> None:
    """They are not deleted, so that the next undo finds them."""
    with operated(postgres) as (world, undos):
        since = moment(world)
        ann, ben = world.login("ann", roles=["builder"]), world.login("ben")
        ann.call("world.place", thing="crown")
        world.advance(1)
        ann.call("world.place", thing="ring")
        world.advance(1)
        ben.call("world.take", thing="ring")
        plan = undos.plan("ann", since)
        assert [entry.reason for entry in plan.stays] == ["zone z0 no longer has 'ring' in ground"]
        undos.execute(plan)
        assert total(world) == (0, ["ring"])
        for user in ("ben", "ann"):
            undos.execute(undos.plan(user, since))
        assert total(world) == (0, []) and len(world.all("zone")) == 1 and len(world.all("player")) == 2


flags = Plugin("flags", version="1")


@flags.kind("flag", unique=["color"])
class Flag(Object):
    color: str = ""


@flags.method("flags.replace")
def replace_flag(ctx: Context, me: Object) -> None:
    for flag in ctx.objects.query(Flag, order_by="color", limit=9):
        ctx.objects.delete(flag)
    ctx.objects.create(Flag, near=me, color="red")


def test_a_unique_value_returns_to_its_object_unless_another_has_taken_it(postgres: str) -> None:
    with operated(postgres, [flags]) as (world, undos):
        ann = world.login("ann")
        first = world.create("flag", near=ann, color="red")
        since = moment(world)
        assert ann.call("flags.replace")["status"] == 0
        undos.execute(undos.plan("ann", since))
        assert [*world.all("flag")] == [first]
        world.put(first, color="blue")
        since = moment(world)
        ann.call("flags.replace")
        other = world.create("flag", near=ann, color="blue")
        with pytest.raises(ClusterError, match=r"nothing was undone.*'blue' is already taken"):
            undos.execute(undos.plan("ann", since))
        assert sorted(flag["color"] for flag in world.all("flag").values()) == ["blue", "red"]
        assert other in world.all("flag")


def test_an_undo_reaches_watchers_and_takes_back_their_access(postgres: str) -> None:
    with operated(postgres, [village_game()]) as (world, undos):
        ann = world.login("ann")
        mal = world.login("mal")
        ann.call("village.visit", village=OAK)
        room = ann.watch(OAK)
        since = moment(world)
        mal.call("village.visit", village=OAK)
        mal.watch(OAK)
        mal.call("army.raid", villages=[OAK])
        assert ann.shared(room)["news"] == ["raid"]
        undos.execute(undos.plan("mal", since))
        assert ann.shared(room)["news"] == []
        assert {"msg": "room.left", "room": room, "reason": "removed"} in mal.events()
