"""The ledger repeats deliveries and refunds after a restore, and the stores' reports add nothing to them."""

from random import Random

import pytest

from connserver.admin.calls import retry_all_calls, retry_call
from tests.support.operator import operator
from tests.unit.connserver.parts.purchases.game import POLL_S, Game
from tests.unit.partition.features.ledger.shops import Silent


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


def test_a_newcomer_finds_the_purchase(game: Game) -> None:
    backup = game.world.backup()
    receipt = game.google.buy("gems")
    game.redeem(receipt, game.world.login("cleo"))
    game.world.restore(backup)
    cleo = game.world.login("cleo")
    assert game.field(player=cleo) == 100 and not game.world.parked
    assert game.redeem(receipt, cleo) == "already_redeemed"


@pytest.mark.parametrize("is_in_backup", [False, True])
def test_the_goods_of_an_erased_buyer_exist_at_most_once(game: Game, is_in_backup: bool) -> None:
    backup = game.world.backup()
    receipt = game.bought()
    if is_in_backup:
        backup = game.world.backup()
    game.ann.call("game.act", verb="erase")
    game.world.advance(60)
    game.world.restore(backup)
    game.world.advance(2 * POLL_S)
    players = [game.world.login(name) for name in ("bob", "annabel", "cleo")]
    outcomes = [game.redeem(receipt, player) for player in players]
    assert outcomes.count("delivered") == (not is_in_backup)
    assert sum(game.field(player=player) for player in players) == 100 * (not is_in_backup)
    assert not game.world.parked


def test_a_purchase_that_is_refunded_while_it_waits_delivers_nothing(game: Game) -> None:
    game.bought()  # so that the restored game polls the store
    backup = game.world.backup()
    game.world.use([game.plugin(gems=150)])
    receipt = game.bought()
    game.world.restore(backup)
    (parked,) = game.world.parked
    assert "omit gems +150" in parked.reason and game.field() == 100
    game.google.refund(receipt)
    game.world.advance(2 * POLL_S)
    retry_call(operator(game.world), parked.call)
    game.world.advance(POLL_S)
    assert game.field() == 100 and not game.world.parked
    assert sorted(game.records()) == ["delivered", "refunded"]


@pytest.mark.parametrize("allow_harm", [False, True])
def test_a_repeated_refund_never_leaves_the_goods_of_its_waiting_purchase(
    game: Game, allow_harm: bool
) -> None:
    game.bought()
    backup = game.world.backup()
    game.world.use([game.plugin(gems=150)])
    game.google.refund(game.bought())
    game.world.advance(POLL_S)
    game.world.restore(backup)
    assert game.field() == 100
    game.world.use([game.plugin(gems=150)])
    retry_all_calls(operator(game.world), allow_harm, progress=Silent())
    game.world.advance(2 * POLL_S)
    assert game.field() == 100 and not game.world.parked
    assert sorted(game.records()) == ["delivered", "refunded"]


@pytest.mark.parametrize("seed", range(6))
def test_an_unlock_stays_with_its_last_holder(game: Game, seed: int) -> None:
    random = Random(seed)
    names = ["annabel", "bob", "cleo"]
    receipts = [game.google.buy("crown"), game.google.buy("crown", shared=True)]
    backups = [game.world.backup()]

    def holdings() -> list[tuple[bool, int]]:
        players = [game.world.login(name) for name in names]
        result = [(game.owns(player), game.field(player=player)) for player in players]
        for player in players:
            player.call("logout")
        return result

    for _ in range(12):
        player = game.world.login(random.choice(names))
        game.redeem(random.choice(receipts[: 1 + seed % 2]), player)
        player.call("logout")
        game.world.advance(10)
        backups.append(game.world.backup())
        if random.random() < 0.4:
            expected = holdings()
            game.world.restore(random.choice(backups))
            game.world.advance(10)
            assert holdings() == expected and not game.world.parked


def test_a_poll_does_not_overtake_the_purchase_that_it_refunds_in_part(game: Game) -> None:
    game.bought()  # so that the restored game polls the store
    backup = game.world.backup()
    receipts = [game.bought(3) for _ in range(4)]
    for receipt in receipts:
        game.google.refund(receipt, 1)
    game.world.advance(2 * POLL_S)
    assert game.field() == 900
    game.world.restore(backup)
    game.world.advance(POLL_S)
    assert game.field() == 900 and not game.world.parked
