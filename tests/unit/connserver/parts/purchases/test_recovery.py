"""Purchases that a store has and the cluster lacks, and what support staff see of refusals."""

import io
from dataclasses import replace

import pytest

from connserver import Refused, secret
from connserver.admin.objects import call_object
from connserver.admin.players.details import show_user
from connserver.admin.players.purchases import dismiss_order, list_unclaimed, recover_order
from connserver.cli.game_data.purchases import _read_orders
from connserver.errors import ClusterError, DeliversAgain, NotFound
from connserver.parts import Product, Transaction
from tests.support.idle import skip_time
from tests.support.operator import operator
from tests.support.social_game import kinds_containing
from tests.unit.connserver.parts.purchases.game import POLL_S, Game


def listed(game):
    return {row.id: row.state for row in list_unclaimed(operator(game.world)).purchases}


def recover(game, *arguments):
    return [row.state for row in recover_order(operator(game.world), *arguments).purchases]


def buy_on_steam(game, **options):
    game.steam.pay(order := game.order(**options))
    assert game.redeem(order) == "delivered"
    return order


def lose_orders(game, count):
    """Return orders that only the store knows, as after a restore."""
    other = Game(seed=99)
    orders = [buy_on_steam(other) for _ in range(count)]
    game.steam.transactions |= other.steam.transactions
    buy_on_steam(game)
    return orders


def test_lost_orders_reach_their_buyer_at_the_next_login(game):
    refunded, *orders = lose_orders(game, 25)
    game.steam.refund(refunded)
    game.world.advance(2 * POLL_S)
    assert listed(game) == dict.fromkeys(orders, "waiting")
    assert str(game.world.logged).count(orders[0]) == 1
    game.steam.refund(orders.pop())
    game.world.advance(POLL_S)
    game.world.login("bob")
    assert len(listed(game)) == 23
    game.world.login("annabel")
    game.world.advance(POLL_S)
    assert (game.field(), game.world.all("shop-unclaimed")) == (2400, {})


def test_a_lost_order_is_delivered_once_through_any_crash(game):
    (order,) = lose_orders(game, 1)

    def poll_and_open_the_shop():
        game.world.advance(POLL_S)
        game.account()

    for step in game.world.steps_of(poll_and_open_the_shop):
        poll_and_open_the_shop()
        assert (game.field(), game.redeem(order), listed(game)) == (200, "already_redeemed", {}), step


def test_another_clusters_order_is_left_to_the_operator(game):
    buy_on_steam(game)
    game.steam.transactions["42"] = Transaction(id="42", product="1", buyer="7656")
    game.world.advance(POLL_S)
    game.account()
    assert (listed(game), game.field()) == ({"42": "listed"}, 100)
    dismiss_order(operator(game.world), "steam", "42")
    game.world.advance(POLL_S)
    assert not listed(game) and recover(game, "steam", "42") == ["waiting"]
    game.account()
    assert (recover(game, "steam", "42", "bob"), game.field()) == (["already_redeemed"], 200)
    with pytest.raises(NotFound, match="steam has no order 43"):
        recover(game, "steam", "43")
    with pytest.raises(ClusterError, match="google, steam"):
        recover(game, "stream", "42")


def test_an_unlock_from_before_the_first_known_sale_is_not_sold_again(game):
    buy_on_steam(other := Game(seed=99), product="crown")
    game.steam.transactions |= other.steam.transactions
    game.bob.call("shop.catalog", store="steam")
    game.world.advance(1)
    assert (game.order("crown"), game.owns(), game.field()) == ("already_owned", True, 7)


@pytest.mark.parametrize("downtime_s", [60, 86_400])
def test_the_reports_are_read_right_after_a_start(game, downtime_s):
    buy_on_steam(game)
    game.world.advance(60)
    orders = lose_orders(game, 1)
    game.world.restart(downtime_s)
    game.world.advance(5)
    assert [*listed(game)] == orders


def test_a_store_that_has_sold_nothing_may_lack_its_key(game):
    game.google.refunds = lambda *_: secret("STORE_KEY")
    game.account()
    game.world.advance(10 * POLL_S)
    assert "STORE_KEY" in str(game.world.logged) and not game.world.parked


def test_a_stop_extends_the_wait_of_owed_goods_but_not_that_of_an_erased_players_unlock(game):
    crown, game.failure = buy_on_steam(game, product="crown"), Refused("full")
    game.steam.pay(order := game.order())
    game.redeem(order)
    game.ann.call("game.act", verb="erase")
    game.world.advance(POLL_S)
    assert listed(game) == {crown: "unlock", order: "waiting"}
    game.world.restart(400 * 86_400)
    for days in (1, 363):
        skip_time(game.world, days * 86_400)
        assert listed(game) == {order: "waiting"}
    skip_time(game.world, 2 * 86_400)
    assert not listed(game)


def test_erasure_loses_neither_owed_goods_nor_a_steam_unlock(game):
    crown, game.failure = buy_on_steam(game, product="crown"), Refused("full")
    game.steam.pay(order := game.order())
    receipt = game.google.buy("gems")
    assert game.redeem(order) == game.redeem(receipt) == "full"
    game.ann.call("game.act", verb="erase")
    game.failure = None
    game.world.advance(POLL_S)
    assert listed(game) == {crown: "unlock", order: "waiting", receipt: "listed"}
    for gems in (200, 0):
        game.redeem(receipt, again := game.world.login(f"annabel {gems}"))
        assert (game.owns(again), game.field(player=again), listed(game)) == (True, gems, {})
        again.call("game.act", verb="erase")
        game.world.advance(POLL_S)
    game.steam.refund(crown)
    game.world.advance(POLL_S)
    assert not listed(game)


def test_a_switch_in_the_future_is_an_incident_and_no_reason_to_discard(game):
    game.world.use([game.plugin(not_before=game.world.now + 7200)])
    game.google.transactions["new"] = Transaction(id="new", product="gems", at=game.world.now)
    assert game.redeem("new") == "plugin_error"
    assert "`not_before` is in the future" in game.world.incidents.popitem()[1]


def test_reconciliation_can_be_turned_off(game):
    game.world.use([game.plugin(reconcile=False)])
    lose_orders(game, 1)
    game.world.advance(POLL_S)
    assert not listed(game)


def test_a_consumable_of_the_previous_player_waits_for_them_or_for_support(game):
    given, kept, void = receipts = [game.google.buy("gems", account=game.account()) for _ in range(3)]
    assert {game.redeem(receipt, game.bob) for receipt in receipts} == {"receipt_taken"}
    rows = show_user(operator(game.world), "bob").refusals
    assert [row.purchase["order_number"] for row in rows] == receipts
    assert recover(game, "google", given, "bob") == ["delivered"]
    assert recover_order(operator(game.world), "google", given).purchases[0].player == "bob"
    game.google.transactions[void] = replace(game.google.transactions[void], refunded=1)
    game.world.login("annabel")
    assert (game.field(), game.field(player=game.bob), listed(game)) == (100, 100, {})
    assert game.google.acknowledged == {given, kept}


def test_a_consumable_does_not_wait_forever_for_a_player_who_is_gone(game):
    delivered, lost = receipts = [game.google.buy("gems", account=game.account()) for _ in range(2)]
    for receipt in receipts:
        game.google.transactions[receipt] = replace(game.google.transactions[receipt], at=game.world.now)
    game.redeem(delivered)
    game.world.advance(game.bob.call("shop.redeem", store="google", receipt=lost)["retry_after_ms"] / 1000)
    final = game.bob.call("shop.redeem", store="google", receipt=delivered)
    assert final["code"] == "receipt_taken" and "retry_after_ms" not in final
    assert (game.redeem(lost, game.bob), game.redeem(lost), listed(game)) == (
        "delivered",
        "receipt_taken",
        {},
    )


def test_a_chargeback_is_handed_to_only_one_reader(game):
    game.steam.refund(buy_on_steam(game), chargeback=True)
    game.ann.call("game.act", verb="erase")
    game.world.advance(POLL_S)
    (source,) = game.world.all("shop-unclaimed")
    assert call_object(operator(game.world), source, "game.shop.read-unclaimed")["entries"]
    assert not listed(game)


def test_refusals_are_counted_limited_and_erased(game):
    for number in range(12):
        game.redeem(game.google.buy(f"sword {number}", sandbox=True))
        game.world.advance(1)

    def lag(receipt, sandbox):
        raise Refused("unknown_receipt", "not yet")

    game.google.verify = lag
    for _ in range(40):
        game.world.advance(
            game.ann.call("shop.redeem", store="google", receipt="T0KEN")["retry_after_ms"] / 1000
        )
    rows = show_user(operator(game.world), "annabel").refusals
    assert (len(rows), rows[-1].remarks) == (10, "unknown_receipt, 40 times: not yet")
    assert len(game.world.logged) == 13 and not kinds_containing(game.world, "T0KEN")
    game.ann.call("game.act", verb="erase")
    game.world.advance(60)
    assert not game.world.all("shop-refusal")


def test_a_chargeback_follows_the_steam_account_of_an_erased_player(game):
    refunded, order = buy_on_steam(game), buy_on_steam(game, quantity=2)
    game.ann.call("game.act", verb="erase")
    game.steam.refund(refunded)
    game.steam.refund(order, chargeback=True)
    game.world.advance(2 * POLL_S)
    assert listed(game) == {order: "chargeback"} and refunded in str(game.world.logged)
    for _ in range(2):
        again = game.world.login("annabel again")
        game.world.advance(POLL_S)
        assert (game.field(player=again), game.field("refunds", again)) == (-200, "2 chargeback;")


def test_a_chargeback_stays_listed_until_its_product_is_back_in_the_catalog(game):
    order = buy_on_steam(game)
    game.ann.call("game.act", verb="erase")
    game.world.use([game.plugin(catalog={"hat": Product(ids={"steam": 3}, prices={"USD": 99})})])
    game.steam.refund(order, chargeback=True)
    game.world.advance(2 * POLL_S)
    assert listed(game) == {order: "chargeback"}
    again = game.world.login("annabel again")
    game.world.advance(2 * POLL_S)
    assert (listed(game), game.field(player=again)) == ({order: "chargeback"}, 0)
    game.world.use([game.plugin()])
    for _ in range(2):
        again.call("shop.catalog", store="steam")
        game.world.advance(POLL_S)
        assert (listed(game), game.field(player=again)) == ({}, -100)


def test_a_chargeback_is_collected_even_if_the_games_buyer_function_then_fails(game):
    order = buy_on_steam(game)
    game.ann.call("game.act", verb="erase")
    game.steam.refund(order, chargeback=True)
    game.world.advance(2 * POLL_S)
    answers = ["7656"]  # enough to find the list; a second call raises
    game.world.use([game.plugin(buyer=lambda ctx, me, store: answers.pop())])
    again = game.world.login("annabel again")
    game.world.advance(2 * POLL_S)
    assert (listed(game), game.field(player=again)) == ({}, -100)


def test_a_shop_that_has_sold_cannot_go_back_to_verify(game):
    game.bought()
    unset = dict.fromkeys(("catalog", "stores", "on_refund", "on_unlock", "buyer", "tester_role"))
    with pytest.raises(DeliversAgain, match="would deliver their purchases"):
        game.world.use([game.plugin(verify=print, **unset)])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("text", ["GPA.1\n\n GPA.2", 'Order Number;Title\r\n"GPA.1";"é\r\n9"\r\nGPA.2;x\r\n'])
def test_orders_are_read_from_lists_and_exports(text, encoding):
    assert _read_orders(io.BytesIO(text.encode(encoding))) == ["GPA.1", "GPA.2"]
