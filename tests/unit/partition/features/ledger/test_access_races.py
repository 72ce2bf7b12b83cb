"""Commands, clocks and timeouts cross a replay, and nobody regains access."""

import pytest

from connserver.cluster.admin_api.players import ChangeRoles, EraseUser
from connserver.errors import Retryable
from tests.unit.partition.features.ledger.game import Shop, ban, login


def test_operators_cannot_decide_during_a_replay() -> None:
    shop = Shop()
    shop.on_user(ChangeRoles, "bob", add=["moderator"], remove=[])
    backup = shop.world.backup()
    shop.on_user(ChangeRoles, "bob", add=[], remove=["moderator"])
    shop.cluster.load_backup(backup, [])
    with pytest.raises(Retryable):
        shop.on_user(ChangeRoles, "bob", add=["tester"], remove=[])
    with pytest.raises(Retryable):
        ban(shop, "bob")
    with pytest.raises(Retryable):
        shop.on_user(EraseUser, "bob")
    shop.cluster.finish_replay()
    assert shop.on_user(ChangeRoles, "bob", add=["tester"], remove=[])["roles"] == ["tester"]


def test_a_ban_outlasts_an_earlier_pardon_that_was_recorded_with_a_later_time() -> None:
    shop = Shop()
    backup = shop.world.backup()
    start = shop.cluster.now
    shop.world.advance(30)
    ban(shop, "bob", for_s=0)
    shop.cluster.now = start  # the next primary's clock is behind
    shop.world.restart(0)
    ban(shop, "bob")
    shop.world.restore(backup)
    assert login(shop, "bob") == "banned"


def test_a_ban_is_applied_after_many_timeouts() -> None:
    shop = Shop()
    backup = shop.world.backup()
    ban(shop, "bob")
    shop.cluster.load_backup(backup, [])
    with shop.world.faults(timeouts=1.0) as injected:
        shop.world.advance(2)
    assert len(injected) > 4
    shop.cluster.finish_replay()
    assert login(shop, "bob") == "banned"
