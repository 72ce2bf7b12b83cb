"""Commands, clocks and timeouts cross a replay, and the last decision about access counts."""

from unittest.mock import patch

import pytest

from connserver import Context, Object, Plugin, Ref
from connserver.admin.players.privacy import erase_user
from connserver.cluster.admin_api.objects import CallMethod, RetryCall
from connserver.cluster.admin_api.players import ChangeRoles, EraseUser
from connserver.errors import Retryable
from connserver.parts.mentions import is_pseudonym
from connserver.parts.moderation.penalties import Penalties
from connserver.protocol.names import JUDGE
from connserver.testing import TestWorld
from tests.support.operator import operator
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


def restore_with_a_failing_ban(shop: Shop, backup: object) -> None:
    ensure_conduct = Penalties.ensure_conduct
    errors = [RuntimeError("the first entry fails")]

    def fail_once(*arguments):
        if errors:
            raise errors.pop()
        return ensure_conduct(*arguments)

    with patch.object(Penalties, "ensure_conduct", fail_once):
        shop.world.restore(backup)
    assert [call.kind for call in shop.world.parked] == ["ban"]


@pytest.mark.parametrize("is_replayed", [True, False])
def test_the_retry_of_a_ban_does_not_undo_a_later_pardon(is_replayed: bool) -> None:
    shop = Shop()
    backup = shop.world.backup()
    ban(shop, "bob")
    shop.world.advance(1)
    if is_replayed:
        ban(shop, "bob", for_s=0)
    restore_with_a_failing_ban(shop, backup)
    if not is_replayed:
        ban(shop, "bob", for_s=0)
    shop.on_parked(RetryCall)
    assert not shop.world.parked
    assert login(shop, "bob") == "ok"


@pytest.mark.parametrize(("erased_for_s", "later_for_s", "expected"), [(None, 0, "ok"), (0, None, "banned")])
def test_the_retry_of_an_erased_players_penalties_does_not_undo_a_later_verdict(
    erased_for_s: float | None, later_for_s: float | None, expected: str
) -> None:
    shop = Shop()
    backup = shop.world.backup()
    ban(shop, "bob", for_s=erased_for_s)
    shop.on_user(EraseUser, "bob")
    conduct = Penalties.conduct

    def fail_for_a_pseudonym(self, ctx, player):
        assert not is_pseudonym(player), "the entry fails"
        return conduct(self, ctx, player)

    with patch.object(Penalties, "conduct", fail_for_a_pseudonym):
        shop.world.restore(backup)
    assert [call.kind for call in shop.world.parked] == ["ban"]
    shop.world.login("bob")
    ban(shop, "bob", for_s=later_for_s)
    shop.on_parked(RetryCall)
    assert not shop.world.parked
    assert login(shop, "bob") == expected


def test_a_short_ban_by_the_restored_game_does_not_displace_a_permanent_one() -> None:
    shop = Shop()
    backup = shop.world.backup()
    ban(shop, "bob")
    shop.world.advance(1)
    restore_with_a_failing_ban(shop, backup)
    order = {"penalty": "ban", "for_s": 1, "by": "game", "sent_at": shop.cluster.now}
    shop.on_user(CallMethod, "bob", method=f"game.mod.{JUDGE}", fields=order)
    shop.on_parked(RetryCall)
    shop.world.advance(2)
    assert login(shop, "bob") == "banned"


def test_a_ban_that_a_backup_has_in_flight_does_not_undo_a_later_pardon() -> None:
    shop = Shop()
    bob = shop.world.login("bob")
    moderator = shop.world.login("moderator", roles=["moderator"], apart_from=bob)
    with shop.world.hold(bob.group):
        moderator.start("mod.ban", name="bob", minutes=60)
        backup = shop.world.backup()
    assert login(shop, "bob") == "banned"
    shop.world.advance(1)
    ban(shop, "bob", for_s=0)
    shop.world.advance(1)
    for _ in range(2):  # the second restore also replays what the first has recorded
        shop.world.restore(backup)
        shop.world.advance(5)
        assert login(shop, "bob") == "ok"


def test_a_repeated_erasure_removes_a_decision_that_the_backup_had_in_flight() -> None:
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        rank: str = ""

    @plugin.internal
    def set_rank(ctx: Context, me: Player, rank: str) -> None:
        me.rank = rank
        ctx.record("access", "rank", set_rank, rank=rank)

    @plugin.method("game.promote")
    def promote(ctx: Context, me: Player, other: Ref[Player]) -> None:
        ctx.call(other, set_rank, rank="captain")

    world = TestWorld([plugin], groups=3)
    bob = world.login("bob")
    ann = world.login("ann", apart_from=bob)
    with world.hold(bob.group):
        ann.start("game.promote", other=bob.oid)
        before = world.backup()
    world.advance(1)
    erase_user(operator(world), "bob")
    world.login("bob")
    after = world.backup()
    for backup in (before, after):
        world.advance(1)
        world.restore(backup)
        world.login("bob")
        assert world.fields("user:bob")["rank"] == ""
