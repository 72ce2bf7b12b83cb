"""A stored webhook runs only through a route that shares its keys."""

import pytest

from connserver import Context, HttpRequest, Object, Plugin, secret
from connserver.admin.calls import retry_call
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from partition.features.ledger import entries
from tests.support.operator import operator


def shop(routes: dict[str, str], *, has_keys: bool = True) -> list[Plugin]:
    """Return a game with a route for each path and `key_scope`. Each route logs its path."""
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        sales: int = 0

    def add_route(path: str, scope: str) -> None:
        def pay(ctx: Context, me: Player, request: HttpRequest) -> None:
            me.sales += 1
            ctx.log.info(path)

        pay.__name__ = pay.__qualname__ = path.strip("/")
        options = {"key": lambda request: "k", "key_scope": scope} if has_keys else {}
        plugin.http("POST", path, on="ann", verify=lambda _: True, **options)(pay)

    for path, scope in routes.items():
        add_route(path, scope)

    @plugin.method("shop.redeem", payment=True)
    def redeem(ctx: Context, me: Player) -> None:
        me.sales += 1

    return [plugin]


def restored_after_a_sale(old: list[Plugin], new: list[Plugin], path: str = "/pay") -> TestWorld:
    world = TestWorld(old)
    world.login("ann")
    backup = world.backup()
    world.use(new)
    assert world.http("POST", path).status == 204
    world.restore(backup)
    return world


def sales(world: TestWorld) -> int:
    return world.fields("user:ann")["sales"]


@pytest.mark.parametrize(
    ("routes", "has_keys"),
    [({}, True), ({"/tip": "/tip"}, True), ({"/pay": "/tip"}, True), ({"/pay": ""}, False)],
    ids=["no route", "another route", "another scope", "no key"],
)
def test_a_payment_waits_for_its_route(routes: dict[str, str], has_keys: bool) -> None:
    new = {"/tip": "/tip", "/pay": "/pay"}
    world = restored_after_a_sale(shop(routes, has_keys=has_keys), shop(new))
    (row,) = world.parked
    assert sales(world) == 0 and "has the scope POST /pay" in row.reason
    world.use(shop(new))
    retry_call(operator(world), row.call)
    world.http("POST", "/pay")
    assert sales(world) == 1 and not world.parked


def test_a_payment_to_a_moved_route_runs_once_at_the_former_path() -> None:
    world = restored_after_a_sale(shop({"/pay": ""}), shop({"/checkout": "/pay"}), "/checkout")
    assert sales(world) == 1
    world.http("POST", "/pay")
    assert sales(world) == 1 and not world.parked


def test_of_two_routes_with_one_scope_a_payment_runs_through_its_own() -> None:
    routes = {"/pay": "/pay", "/refund": "/pay"}
    world = restored_after_a_sale(shop(routes), shop(routes), "/refund")
    assert [text for _, text, _ in world.logged] == ["/refund", "/refund"]


def test_a_large_ledger_keeps_a_route_from_losing_its_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(entries, "EXAMINED_ENTRIES", 1)
    world = TestWorld(shop({"/pay": ""}), groups=1)
    ann = world.login("ann")
    for number in range(20):
        ann.call("shop.redeem")
        if number == 10:
            world.http("POST", "/pay")
    with pytest.raises(PluginLoadError, match="add key_scope"):
        world.use(shop({"/checkout": ""}))


def test_an_amount_that_equals_a_short_secret_does_not_change_with_it() -> None:
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        gold: int = 0

    @plugin.http(
        "POST", "/pay", on="ann", verify=lambda _: True, key=lambda request: f"{secret('SHOP_ID')}-1"
    )
    def pay(ctx: Context, me: Player, request: HttpRequest) -> None:
        me.gold += request.json()["gold"]

    world = TestWorld([plugin], secrets={"SHOP_ID": "100"})
    world.login("ann")
    backup = world.backup()
    world.http("POST", "/pay", body={"gold": 100})
    world.secrets["SHOP_ID"] = "900"
    world.restore(backup)
    assert world.fields("user:ann")["gold"] == 100
