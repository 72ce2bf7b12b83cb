"""Orders after an outage or a closed overlay, wallets, and the limits on a player's requests."""

import pytest

from connserver import Refused
from connserver.parts import Product, ProviderUnavailable


def test_retrying_through_an_outage_leaves_the_shop_open(game):
    game.steam.is_down = True
    for _ in range(130):
        assert game.order("crown") == "provider_unavailable"
        game.world.advance(5)
    game.steam.is_down = False
    assert game.order("crown").isdigit() and len(game.records()) <= 21


def test_failing_orders_are_throttled(game):
    game.steam.is_down = True
    assert [game.order() for _ in range(110)].count("provider_unavailable") == 101


def test_a_new_order_replaces_an_unapproved_one_through_any_crash(game):
    first = game.order("crown")
    game.world.advance(15)
    for step in game.world.steps_of(lambda: game.order("crown")):
        (second,) = game.steam.transactions.keys() - {first}
        game.steam.pay(first)
        game.steam.pay(second)
        assert [*map(game.redeem, (first, second, first))] == ["cancelled", "delivered", "cancelled"], step


def test_an_order_that_may_have_been_charged_is_not_replaced(game):
    order = game.order("crown")
    game.world.advance(15)
    game.steam.pay(order)
    game.steam.is_down = True
    assert game.order("crown") == "provider_unavailable"
    game.steam.is_down = False
    assert (game.order("crown"), len(game.steam.transactions), game.field()) == ("already_owned", 1, 7)


def test_a_replaced_order_can_be_approved_if_its_replacement_is_void(game):
    first = game.order("crown")
    game.world.advance(15)
    game.steam.cancel(second := game.order("crown"))
    game.steam.pay(first)
    assert (game.redeem(second), game.redeem(first)) == ("cancelled", "delivered")


def test_an_order_stays_open_while_the_store_refuses_to_replace_it(game):
    def refuse(order):
        raise Refused("order_pending")

    first, game.steam.create_order = game.order("crown"), refuse
    for _ in range(25):
        game.world.advance(15)
        assert game.order("crown") == "order_pending"
    game.steam.pay(first)
    game.world.advance(11)
    assert game.owns()


@pytest.mark.parametrize("is_reply_lost", [True, False])
def test_a_stale_check_does_not_replace_an_order_that_another_has_charged(game, is_reply_lost):
    order, verify = game.order("crown"), game.steam.verify
    game.world.advance(15)
    stale = verify(order, False)

    def charge(receipt, sandbox):
        game.steam.pay(receipt)
        game.steam.verify = lambda *_: stale
        if is_reply_lost:
            raise ProviderUnavailable("Steam")
        return verify(receipt, sandbox)

    game.steam.verify = charge
    with game.world.hold():
        for _ in range(2):
            game.ann.start("shop.order", store="steam", product="crown")
        game.world.advance(1)
    game.world.advance(1)
    assert [*game.steam.transactions] == [order]


def test_closed_overlays_do_not_pile_up(game):
    for _ in range(25):
        assert game.order().isdigit()
        game.world.advance(31)
    assert game.records().count("pending") == 10


def test_the_catalog_names_the_currency_that_each_product_is_sold_in(game):
    prices = {"gems": {"USD": 199, "JPY": 30000}, "hat": {"EUR": 99, "USD": 99}}
    game.world.use([game.plugin(catalog={key: Product(prices=each) for key, each in prices.items()})])

    def currencies(player):
        catalog = player.call("shop.catalog", store="steam")
        return [each["currency"] for each in (catalog, *catalog["products"].values())]

    game.steam.currency = "JPY"
    assert currencies(game.ann) == ["JPY", "JPY", "USD"]
    game.steam.is_down = True
    assert (currencies(game.ann), currencies(game.bob)) == (["JPY", "JPY", "USD"], ["", "USD", "USD"])


def test_simultaneous_invalid_receipts_stay_within_the_limit(game):
    asked, verify = [], game.google.verify
    game.google.verify = lambda *arguments: asked.append(arguments) or verify(*arguments)
    with game.world.hold():
        for number in range(100):
            game.ann.start("shop.redeem", store="google", receipt=f"forged {number}")
    game.world.advance(10)
    assert len(asked) == 30


def test_many_unlocks_can_be_restored_at_once(game):
    with game.world.hold():
        for _ in range(30):
            game.ann.start("shop.redeem", store="google", receipt=game.google.buy("crown"))
    game.world.advance(1)
    game.bought()
    assert game.records() == 31 * ["delivered"]
