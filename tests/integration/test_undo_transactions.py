"""The history shows a transaction as one action, and undo reverses all of it or nothing."""

from contextlib import ExitStack
from unittest.mock import patch

import pytest

from connserver.admin.recovery.loans import release_orphaned_loans
from connserver.admin.undo import execution
from connserver.admin.undo.plan import UNFINISHED
from connserver.cluster.admin_api.objects import ListUndos
from connserver.cluster.admin_api.players import CloseRoom
from connserver.errors import ClusterError
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import named_id, parse_oid
from partition.archive.in_flight import users_in_transactions
from partition.archive.purge import HistoryPurge, KindNames, ready_to_purge
from partition.messages.operations import Address, Loan, WriteBack
from tests.support.overlays import overlaid_images
from tests.support.undo import moment, operated, put_by_game
from tests.unit.partition.features.transactions import market
from tests.unit.partition.features.transactions.market import (
    SCRIPTS,
    check,
    lent,
    login_in,
    name_in,
    place_in,
)
from tests.unit.partition.features.transactions.snapshots import Trades, gold_in, images_of, walk_into

pytestmark = pytest.mark.integration


either_group = pytest.mark.parametrize("group", [0, 1], ids=["local", "remote"])


class Game:
    """Ann, in the first group, acts. An operator undoes what she has done."""

    def __init__(self, world, undos):
        self.world, self.undos = world, undos
        self.ann, self.bob = login_in(world, 0, "ann", ["king"]), login_in(world, 1, "bob")
        self.since = moment(world)

    def run(self, other, script):
        SCRIPTS["run"] = lambda ctx, me, other: script(ctx, me, other) and None
        assert self.ann.call("market.run", other=other)["status"] == 0

    def plan(self):
        return self.undos.plan(self.ann.user, self.since)

    def reasons(self):
        return [kept.reason for kept in self.plan().stays]

    def begin_undo(self, plan):
        with patch.object(execution, "_wait_for_result"):
            self.undos.execute(plan)

    def result(self):
        (undo,) = (undo for group in (0, 1) for undo in self.undos.admin.rows(ListUndos(group=group)))
        return undo.state, undo.problem

    def gold(self, *objects):
        return [self.world.fields(each)["gold"] for each in objects]

    def hero_in(self, group):
        hero = self.bob.world("land")
        place_in(self.world, hero, group)
        return hero

    def then_hold(self, group, action):
        """Run `action`, and return a block in which its answers to `group` are still on their way."""
        later = ExitStack()
        with self.world.hold(1 - group):
            action()
            self.world.advance(0.01)
            later.enter_context(self.world.hold(group))
        return later


@pytest.fixture
def game(postgres):
    with operated(postgres, [market.plugin]) as (world, undos):
        yield Game(world, undos)
        check(world)


@either_group
def test_a_transaction_is_one_action_and_is_undone_as_a_whole(game, group):
    eve, vault = login_in(game.world, group, "eve"), name_in(game.world, group, "vault")
    vault = game.bob.call("market.deposit", vault=vault)["vault"]
    game.ann.call("market.tax", subjects=[eve.oid], vault=vault)
    game.run(vault, lambda ctx, me, other: (market.move(other, me, 2), ctx.objects.delete(other)))
    plan = game.plan()
    assert [[(row.user, row.called, row.depth) for row in rows] for rows in plan.undone] == [
        [(game.ann.user, method, 0)] * 2 for method in ("market.run", "market.tax")
    ]
    game.undos.execute(plan)
    assert game.gold(game.ann, eve, vault) == [10, 10, 1]


@either_group
def test_a_transaction_that_removed_or_changed_an_entity_is_undone(game, group):
    hero, coin = game.hero_in(group), game.world.spawn("coin", at=(1, 1))
    place_in(game.world, coin, group)
    game.run(coin, lambda ctx, me, other: (market.move(other, me, 5), other.remove()))
    game.run(hero.me["id"], lambda ctx, me, other: market.move(other, me, 2))
    game.undos.execute(game.plan())
    assert game.gold(game.ann, hero, coin) == [10, 10, 5]


def test_an_undo_waits_for_a_lent_entity_that_has_left_its_zone(game):
    hero = game.hero_in(1)
    game.run(hero.me["id"], lambda ctx, me, other: market.move(other, me, 2))
    place_in(game.world, hero, 0)
    plan = game.plan()
    with lent(game.world, game.bob, hero.me["id"]):
        game.begin_undo(plan)
        assert game.result()[0] == "running"
    assert (game.result(), game.gold(game.ann, hero)) == (("done", ""), [10, 9])


def test_a_transaction_whose_write_back_is_on_its_way_stays(game):
    with game.then_hold(1, lambda: game.ann.start("market.take", other=game.bob)):
        assert game.gold(game.ann, game.bob) == [11, 10] and game.reasons() == [UNFINISHED]
    assert len(game.plan().undone) == 1


@pytest.mark.parametrize("state", ["call waits", "transaction waits", "transaction travels"])
def test_an_action_stays_until_its_calls_have_run(game, state):
    eve = login_in(game.world, 0, "eve")

    def pay(ctx, me):
        me.gold -= 1
        if state == "call waits":
            ctx.call(eve.oid, market.note, text="paid")
        else:
            vault = name_in(game.world, int(state == "transaction travels"), "vault")
            ctx.call(
                ctx.objects.named(market.Vault, vault),
                market.collect,
                payer=eve.oid if "waits" in state else me,
            )

    SCRIPTS["plain"] = pay
    with lent(game.world, game.bob, eve):
        game.ann.call("market.plain")
        assert game.reasons() == [UNFINISHED]
    assert UNFINISHED not in game.reasons()


@pytest.mark.parametrize(("left", "state", "gold"), [(4, "done", [10, 0]), (3, "refused", [7, 2])])
def test_an_undo_waits_for_a_loan_and_checks_what_the_transaction_has_left(game, left, state, gold):
    eve = login_in(game.world, 0, "eve")
    game.ann.call("market.take", other=eve, amount=-3)
    put_by_game(game.world, eve, gold=left)
    plan = game.plan()
    with lent(game.world, game.bob, eve):
        game.begin_undo(plan)
        assert game.result()[0] == "running"
    assert (game.result()[0], game.gold(game.ann, eve)) == (state, gold)


def test_an_undo_follows_an_entity_that_leaves_between_taking_and_giving(game):
    hero = game.hero_in(0)
    SCRIPTS["run"] = lambda ctx, me, other: market.move(other, me, 2)
    eve = login_in(game.world, 1, "eve")
    eve.call("market.run", other=hero.me["id"])
    plan = game.undos.plan(eve.user, game.since)
    with game.world.hold(1):
        game.begin_undo(plan)
        walk_into(game.world, hero, 1)
    assert (game.result(), game.gold(eve, hero)) == (("done", ""), [10, 10])


@either_group
def test_nobody_sees_or_changes_half_of_an_undo(game, group):
    world, victim, thief = game.world, *(game.ann, game.bob)[:: 1 - 2 * group]
    thief.call("market.take", other=victim, amount=4)
    plan = game.undos.plan(thief.user, game.since)
    with world.hold(1):
        game.begin_undo(plan)
        first = game.ann.start("market.gold")
        assert game.gold(victim, thief) == [6, 14] and world._cluster.groups[0].store.lent
        later = ExitStack()
        later.enter_context(world.hold(0))
    with later:
        assert game.gold(game.bob) == [10] and game.result()[0] == "running"
    assert (first()["result"], game.result(), game.gold(victim, thief)) == (10, ("done", ""), [10, 10])


def test_no_snapshot_has_half_of_an_undo(game):
    trades = Trades(game.world)
    SCRIPTS["run"] = lambda ctx, me, coin: (market.move(coin, me, 5), coin.remove())[0]
    trades.ann.call("market.run", other=trades.coin)
    trades.ann.call("market.take", other=trades.bob, amount=3)
    total, groups = gold_in(images_of(game.world)), game.undos.admin.groups
    plan = game.plan()
    trades.snapshots.clear()
    game.undos.execute(plan)
    assert {gold_in(snapshot) for snapshot in trades.snapshots} != {total}
    assert {gold_in(overlaid_images(snapshot, groups)) for snapshot in trades.snapshots} == {total}


def test_an_undo_gives_way_to_an_older_transaction_that_needs_its_objects(game):
    """Ann's transaction holds Eve, and returns for Ann. The undo holds Ann, and then needs Eve."""
    world, eve = game.world, login_in(game.world, 1, "eve")
    game.ann.call("market.take", other=eve, amount=2)
    plan = game.plan()
    with game.then_hold(0, lambda: game.ann.start("market.take", other=eve)):
        world.advance(0.1)
        game.begin_undo(plan)
    assert (game.result(), game.gold(game.ann, eve)) == (("done", ""), [11, 9])


def test_an_undo_keeps_its_loans_while_it_waits_for_a_younger_one_until_that_stalls(game):
    world, (first, second), bob = game.world, game.world._cluster.groups, parse_oid(game.bob.oid)
    game.ann.call("market.take", other=game.bob, amount=2)
    plan, loan = game.plan(), Loan(bob, bob, (world.now + 1, 0), "market.take", bob, bob)
    with second.event(world.now):
        second.loans.begin(bob, loan)
    game.begin_undo(plan)
    assert first.store.lent
    world.advance(STALLED_LOAN_S + 1)
    assert not first.store.lent and game.result()[0] == "running"
    with second.event(world.now):
        second.router.send(bob, WriteBack(loan.ticket, Address(bob)))
    world.advance(0.1)
    assert (game.result(), game.gold(game.ann, game.bob)) == (("done", ""), [10, 10])


def test_an_undo_is_refused_rather_than_hold_loans_for_a_group_that_is_down(game):
    game.ann.call("market.take", other=game.bob, amount=2)
    plan, outbox = game.plan(), game.world._cluster.groups[0].outbox
    with patch.object(outbox, "is_unreachable", lambda group: group == 1):
        game.begin_undo(plan)
    assert (game.result(), game.gold(game.ann)) == (("refused", "group 1 is not responding"), [12])


def test_a_second_undo_is_refused_while_one_holds_loans(game):
    game.ann.call("market.take", other=game.bob, amount=2)
    plan = game.plan()
    with game.world.hold(1):
        game.begin_undo(plan)
        with (
            patch.object(execution, "list_undos", return_value=[]),  # both commands have checked at once
            pytest.raises(ClusterError, match="nothing was undone, because another undo was running"),
        ):
            game.undos.execute(plan)
    assert game.gold(game.ann, game.bob) == [10, 10]


def test_a_room_closes_only_after_the_undo_has_returned_its_object(game):
    room = next(
        f"table:{n}" for n in range(99) if game.undos.admin.groups.of(named_id("room", f"table:{n}")) == 0
    )
    game.bob.call("room.join", room=room)
    game.since = moment(game.world)
    game.bob.call("table.bet", room=room, payer=game.bob)
    plan = game.undos.plan(game.bob.user, game.since)
    # A hook that waits for the object would keep the room open too.
    with patch.dict(game.world._cluster.plugins.rooms["table"].hooks, clear=True), game.world.hold(1):
        game.begin_undo(plan)
        game.undos.admin.call(CloseRoom(group=0, room=room))
        game.world.advance(0.5)
    game.world.advance(0.5)
    assert (game.result(), game.gold(game.bob), game.world.all("table")) == (("done", ""), [10], {})


def test_a_recall_of_all_loans_refuses_an_undo_that_has_not_committed(game):
    game.ann.call("market.take", other=game.bob, amount=2)
    plan = game.plan()
    with game.world.hold(1):
        game.begin_undo(plan)
        assert len(list(release_orphaned_loans(game.undos.admin))) == 1
    assert (game.result()[0], game.gold(game.ann, game.bob)) == ("refused", [12, 8])


def test_an_interrupted_command_says_that_the_undo_goes_on(game):
    game.ann.call("market.take", other=game.bob, amount=2)
    plan, interrupt = game.plan(), patch.object(execution, "_wait_for_result", side_effect=KeyboardInterrupt)
    with (
        game.world.hold(1),
        interrupt,
        pytest.raises(KeyboardInterrupt, match="completes it or changes nothing"),
    ):
        game.undos.execute(plan)
    assert (game.result(), game.gold(game.ann, game.bob)) == (("done", ""), [10, 10])


def test_the_purge_waits_for_a_transaction_that_outlasts_its_erased_caller(game):
    world, ann, erased = game.world, game.ann, []
    eve, archive = login_in(world, 0, "eve"), world._cluster.archive
    erasures = world._cluster.groups[0].session_services.erasures
    erasures.purge = erased.extend
    # Without rooms to visit, the erasure does not need the group that is held.
    with lent(world, game.bob, eve), patch("partition.features.sessions.erasures.PARTITIONS", 0):
        ann.call("market.deposit", vault=name_in(world, 0, "vault"), payer=eve, awaited=False)
        SCRIPTS["plain"] = lambda ctx, me: ctx.erase_user(me)
        ann.start("market.plain")
        world.advance(3)
        assert erased and not ready_to_purge(archive, erased, users_in_transactions)
    assert ready_to_purge(archive, erased, users_in_transactions) == erased and game.gold(eve) == [8]
    HistoryPurge(archive, erased, KindNames.of(world._cluster.plugins)).run()
    assert not archive.execute("SELECT FROM history WHERE user_name = %s", (ann.user,)).fetchall()
