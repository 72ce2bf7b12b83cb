"""Each way to write a shop, against each thing that can happen to a payment."""

from random import Random

import pytest

from tests.support.idle import skip_time
from tests.unit.partition.features.ledger.shops import GIFTS, STYLES, Provider

pytestmark = pytest.mark.parametrize("style", STYLES)


def restore(provider: Provider, backup: object) -> None:
    """A stored order goes back with the data, so support enters it again for the payments that wait."""
    provider.restore(backup)
    if provider.style == "stored order" and provider.world.parked:
        for order in provider.orders:
            provider.check_out(order)
        provider.retry()


def test_duplicates(style: str) -> None:
    provider = Provider(style)
    provider.counts_attempts = False  # or the late ones would be listed as possible renewals
    provider.sell("ann", "purse")
    provider.sell("bob", "purse")
    provider.resend_all()
    skip_time(provider.world, 40 * 86_400)
    provider.world.advance(4_000)
    provider.resend_all()
    provider.assert_books_balance()


def test_refunds(style: str) -> None:
    provider = Provider(style)
    early = provider.sell("ann", "purse")
    backup = provider.world.backup()
    late = provider.sell("ann", "purse")
    provider.sell("ann", "purse")
    provider.refund(early)
    provider.refund(late)
    provider.assert_books_balance()
    restore(provider, backup)
    provider.assert_books_balance()
    provider.resend_all()
    provider.assert_books_balance()


def test_a_restore_gives_the_same_goods_also_to_a_newcomer(style: str) -> None:
    provider = Provider(style)
    backup = provider.world.backup()
    for name in ("ann", "cleo", "cleo"):
        provider.sell(name, "purse")
    goods = {name: each for name, each in provider.goods().items() if name != "cashier"}
    for _ in range(2):
        restore(provider, backup)
        provider.assert_books_balance()
        assert provider.goods().items() >= goods.items()


@pytest.mark.parametrize("by_resend", [False, True])
def test_a_restore_to_older_code(style: str, by_resend: bool) -> None:
    provider = Provider(style)
    backup = provider.world.backup()
    provider.deploy(2)
    provider.sell("ann", "purse")
    chest = provider.sell("ann", "chest")
    goods = provider.goods()[chest.receiver]
    restore(provider, backup)
    for _ in range(2):  # neither a hurried retry nor a resend uses the payment up
        assert provider.missing_gold() == {chest.receiver: 1_000}
        (row,) = provider.world.parked
        assert "gold +1000" in row.reason
        assert provider.states() == {"applied": 1, "failed": 1}
        provider.retry()
        provider.resend_all()
    provider.deploy(2)
    if by_resend:
        provider.resend_all()
    provider.retry()
    provider.assert_books_balance()
    assert sorted(provider.goods()[chest.receiver][1]) == sorted(goods[1])
    provider.resend_all()
    provider.assert_books_balance()


def test_a_refund_that_older_code_ignores(style: str) -> None:
    provider = Provider(style, release=2)
    chest = provider.sell("ann", "chest")
    provider.deploy(1)
    backup = provider.world.backup()
    provider.deploy(2)
    provider.refund(chest)
    provider.restore(backup)
    assert provider.missing_gold() == {chest.receiver: -1_000}
    (row,) = provider.world.parked
    assert "gold -1000" in row.reason
    provider.deploy(2)
    provider.retry()
    provider.world.advance(60)
    provider.assert_books_balance()


def test_an_operator_can_accept_the_difference(style: str) -> None:
    provider = Provider(style)
    backup = provider.world.backup()
    provider.deploy(2)
    chest = provider.sell("ann", "chest")
    provider.restore(backup)
    provider.retry(allow_harm=True)
    assert provider.states() == {"applied": 1} and not provider.world.parked
    provider.deploy(2)
    provider.resend_all()
    assert provider.missing_gold() == {chest.receiver: 1_000}
    provider.restore(backup)  # what was accepted is now the record
    assert not provider.world.parked


def test_an_undone_restore(style: str) -> None:
    provider = Provider(style)
    backup = provider.world.backup()
    provider.deploy(2)
    provider.sell("ann", "chest")
    before_restore = provider.world.backup()
    provider.restore(backup)
    provider.sell("bob", "purse")
    while_waiting = provider.world.backup()
    restore(provider, before_restore)
    provider.assert_books_balance()
    provider.restore(while_waiting)
    assert provider.missing_gold() and provider.world.parked
    provider.deploy(2)
    if style == "stored order":
        provider.check_out(provider.orders[0])
    provider.retry()
    provider.assert_books_balance()


@pytest.mark.parametrize("erased", ["ann", "cleo"])
def test_an_erased_buyer_stays_erased(style: str, erased: str) -> None:
    provider = Provider(style)
    backup = provider.world.backup()
    order = provider.sell(erased, "purse")
    provider.sell("bob", "purse")
    for name in {order.payer, order.receiver}:
        provider.erase(name)
    for _ in range(2):
        restore(provider, backup)
        provider.assert_books_balance()
        assert not provider.has_player(order.payer) and not provider.has_player(order.receiver)
        stores = (group.store for group in provider.world._cluster.groups)
        ledger = b"".join(image.data for store in stores for image in store if "cs.ledger" in image.kind)
        assert erased.encode() not in ledger


def test_the_erasure_of_a_payer_leaves_a_gift_listed(style: str) -> None:
    provider = Provider(style)
    backup = provider.world.backup()
    order = provider.sell("ann", "purse")
    provider.erase("ann")
    provider.restore(backup)
    if style in GIFTS:
        (row,) = provider.world.parked
        assert row.reason.endswith(f"{order.receiver}: gold +100")
    else:
        provider.assert_books_balance()


def test_after_any_sequence_the_books_balance_or_a_payment_is_listed(style: str) -> None:
    random = Random(style)
    provider = Provider(style, seed=STYLES.index(style))
    backups = [provider.world.backup()]
    for _ in range(24):
        match random.choice(["sell", "sell", "refund", "resend", "backup", "restore", "restore", "retry"]):
            case "sell":
                provider.deploy(2)
                provider.sell(random.choice(["ann", "bob", "cleo"]), random.choice(["purse", "chest"]))
            case "refund" if provider.orders and not provider.missing_gold():
                provider.deploy(2)
                provider.refund(random.choice(provider.orders))
            case "resend":
                provider.resend_all()
            case "backup":
                provider.deploy(random.choice((1, 2)))
                backups.append(provider.world.backup())
            case "restore":
                backups.append(provider.world.backup())
                provider.restore(random.choice(backups))
            case "retry":
                provider.retry()
        assert provider.world.parked or not provider.missing_gold()
    provider.deploy(2)
    if style == "stored order":
        for order in provider.orders:
            provider.check_out(order)
    provider.retry()
    provider.world.advance(4_000)
    provider.assert_books_balance()
