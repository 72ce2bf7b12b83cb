"""The ledger repeats deliveries and refunds after a restore, and the stores' reports add nothing to them."""

from connserver.admin.calls import retry_call
from tests.support.operator import operator
from tests.unit.connserver.parts.purchases.game import POLL_S, Game


def test_purchases_and_refunds_count_once(game: Game) -> None:
    refunded = game.bought(2)
    backup = game.world.backup()
    receipt = game.bought(3)
    order = game.order("crown")
    game.steam.pay(order)
    assert game.redeem(order) == "delivered"
    game.google.refund(refunded)
    game.world.advance(POLL_S)
    expected = game.world.fields(game.ann)
    assert expected["gems"] == 307
    for _ in range(2):
        game.world.restore(backup)
        assert game.world.fields(game.ann) == expected
        game.world.advance(2 * POLL_S)
        assert game.redeem(receipt, game.world.login("annabel")) == "already_redeemed"
        assert game.world.fields(game.ann) == expected and not game.world.parked


def test_a_newcomers_purchase_is_listed_until_it_is_delivered(game: Game) -> None:
    backup = game.world.backup()
    receipt = game.google.buy("gems")
    game.redeem(receipt, game.world.login("cleo"))
    game.world.restore(backup)
    assert [row.user for row in game.world.parked] == ["cleo"]
    assert game.redeem(receipt, game.world.login("cleo")) == "delivered"
    assert not game.world.parked


def test_a_newcomers_refunded_purchase_is_listed_until_a_retry_that_delivers_nothing(game: Game) -> None:
    game.bought()  # so that the restored game polls the store
    backup = game.world.backup()
    receipt = game.google.buy("gems")
    assert game.redeem(receipt, game.world.login("cleo")) == "delivered"
    game.world.restore(backup)
    game.google.refund(receipt)
    game.world.advance(POLL_S)
    cleo = game.world.login("cleo")
    game.world.advance(POLL_S)
    (parked,) = game.world.parked
    assert (parked.kind, parked.reason) == ("payment", "there is no user 'cleo'")
    before = game.world.fields(cleo)
    retry_call(operator(game.world), parked.call)
    game.world.advance(POLL_S)
    assert not game.world.parked
    assert game.world.fields(cleo) == before
    assert sorted(game.records()) == ["delivered", "refunded"]
