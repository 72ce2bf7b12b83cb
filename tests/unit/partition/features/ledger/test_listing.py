"""The ledger is listed by time, and in plain words."""

from typing import Any

import pytest

from connserver import Context, Object, Plugin, parts
from connserver.admin.ledger import list_entries
from connserver.admin.players.moderation import ban_user, mute_user, unban_user
from connserver.admin.players.users import change_roles
from connserver.errors import ClusterError
from connserver.testing import TestWorld
from partition.serving.commands import ledger_requests
from tests.support.operator import WorldAdmin, operator

ORDERS = [f"order-{number}" for number in range(30)]


class Earlier(WorldAdmin):
    """Its workers ignore the bounds on the time."""

    def answer(self, command: str, arguments: dict[str, Any]) -> Any:
        return super().answer(command, {key: arguments[key] for key in arguments.keys() - {"since", "until"}})


@pytest.fixture
def world() -> TestWorld:
    plugin = Plugin("game", "1")
    parts.Moderation(plugin, "chat")

    @plugin.internal(payment=True)
    def credit(ctx: Context, me: Object, order: str) -> None:
        ctx.record("payment", order, credit, order=order)

    @plugin.method("shop.buy")
    def buy(ctx: Context, me: Object, order: str) -> None:
        credit(ctx, me, order)

    return TestWorld([plugin], groups=4)


@pytest.mark.parametrize("connect", [WorldAdmin, Earlier])
@pytest.mark.parametrize("pause_s", [0, 1])
def test_pages_continue_in_time_order_across_groups(world, monkeypatch, connect, pause_s):
    monkeypatch.setattr(ledger_requests, "EXAMINED_SETTLED", 3)
    for order in ORDERS:
        world.login(f"buyer-of-{order}").call("shop.buy", order=order)
        world.advance(pause_s)
    pages = [list_entries(connect(world), limit=4)]
    while pages[-1].next:
        pages.append(list_entries(connect(world), after=pages[-1].next, limit=4))
    entries = [entry for page in pages for entry in page.entries]
    assert [entry.at for entry in entries] == sorted((entry.at for entry in entries), reverse=True)
    assert sorted(entry.summary for entry in entries) == sorted(f"payment: {order}" for order in ORDERS)


def test_an_invalid_cursor_is_refused(world):
    with pytest.raises(ClusterError, match="not a valid cursor"):
        list_entries(operator(world), after="0.x")


def test_decisions_are_described_without_their_keys(world):
    admin = operator(world)
    world.login("ann")
    for decide in (mute_user, ban_user, unban_user, lambda admin, user: change_roles(admin, user, ["staff"])):
        decide(admin, "ann")
        world.advance(1)
    summaries = [entry.summary for entry in list_entries(admin).entries]
    assert summaries == ["roles changed", "ban lifted", "ban imposed", "mute imposed"]
