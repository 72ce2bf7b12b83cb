"""A game that sells in two fake stores."""

from typing import Any, ClassVar

from connserver import Context, Object, Plugin
from connserver.parts import (
    Accounts,
    OrderingStore,
    Product,
    Purchases,
)
from connserver.testing import Client, FakeStore
from tests.support.assembled import assembled_world
from tests.unit.connserver.parts.shared_plugins import shared_plugin

POLL_S = 601


class FakeSteam(FakeStore, OrderingStore):
    pass


class Game:
    """`failure`: what the handlers that deliver and take back goods raise."""

    current: ClassVar[Game]
    """The game whose `failure` the handlers read, because games share their plugin."""

    def __init__(self, *, has_accounts: bool = False, **options: Any) -> None:
        self.google, self.steam = FakeStore("google"), FakeStore("steam")
        self.has_accounts = has_accounts
        self.failure: Exception | None = None
        Game.current = self
        plugin = shared_plugin(Game._define, has_accounts=has_accounts)
        self.world = assembled_world([plugin], fakes=[self.google, self.steam], check_logins=False, **options)
        self.ann = self.world.login("annabel")
        self.bob = self.world.login("bob", apart_from=self.ann)

    def plugin(self, **changes: Any) -> Plugin:
        return self._define(self.has_accounts, **changes)

    @staticmethod
    def _define(has_accounts: bool, gems: int = 100, **changes: Any) -> Plugin:
        plugin = Plugin("game", "1.0")

        @plugin.kind("player")
        class Player(Object):
            gems: int = 0
            payments: int = 0
            refunds: str = ""
            has_crown: bool = False

        def deliver(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
            me.gems += purchase["goods"].pop("gems", 0) * purchase["quantity"]
            if Game.current.failure:
                raise Game.current.failure

        def take_back(ctx: Context, me: Player, purchase: dict[str, Any]) -> None:
            me.refunds += f"{purchase['quantity']} {purchase['reason']};"
            deliver(ctx, me, {**purchase, "quantity": -purchase["quantity"]})

        @plugin.on_payment
        def paid(ctx: Context, me: Player) -> None:
            me.payments += 1

        @plugin.method("game.act")
        def act(ctx: Context, me: Player, verb: str) -> Any:
            return shop.owns(ctx, me, "crown") if verb == "owns" else getattr(ctx, f"{verb}_user")(me)

        @plugin.method("game.gift")
        def gift(ctx: Context, me: Player, friend: Player) -> None:
            friend.gems += 1

        if has_accounts:
            Accounts(plugin, "account", guest_days=0.01)
        options = {
            "catalog": {
                "gems": Product(goods={"gems": gems}, ids={"steam": 1}, prices={"USD": 199}),
                "crown": Product(goods={"gems": 7}, permanent=True, ids={"steam": 2}, prices={"USD": 499}),
                "no_ads": Product(permanent=True),
            },
            "stores": [FakeStore("google"), FakeSteam("steam")],
            "on_refund": take_back,
            "on_unlock": lambda ctx, me, product, owned: setattr(me, "has_crown", owned),
            "buyer": lambda ctx, me, store: {"unlinked": "", "bob": "8"}.get(me.named, "7656"),
            "tester_role": "tester",
        }
        shop = Purchases(plugin, "shop", deliver=deliver, **options | changes)
        return plugin

    def redeem(self, receipt: str, player: Client | None = None) -> str:
        store = "steam" if receipt.isdigit() else "google"
        reply = (player or self.ann).call("shop.redeem", store=store, receipt=receipt)
        return reply.get("code") or reply.get("error") or "delivered"

    def order(self, product: str = "gems", player: Client | None = None, **fields: Any) -> str:
        reply = (player or self.ann).call("shop.order", store="steam", product=product, **fields)
        return reply.get("receipt") or reply.get("code") or reply["error"]

    def bought(self, quantity: int = 1) -> str:
        receipt = self.google.buy("gems", quantity)
        assert self.redeem(receipt) == "delivered"
        return receipt

    def owns(self, player: Client | None = None) -> bool:
        return (player or self.ann).call("game.act", verb="owns")["result"]

    def account(self, player: Client | None = None) -> str:
        return (player or self.ann).call("shop.catalog", store="google")["account"]

    def field(self, name: str = "gems", player: Client | None = None) -> Any:
        return self.world.fields(player or self.ann)[name]

    def records(self, field: str = "state") -> list[Any]:
        return [record[field] for record in self.world.all("shop-purchase").values()]
