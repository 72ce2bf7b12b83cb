"""A banking game whose total balance must survive a change of groups."""

from __future__ import annotations

from connserver import Context, Object, Plugin, Ref, Reply, Result
from connserver.protocol.ids import format_oid, named_id, parse_oid
from partition.loading.assembly import assemble
from partition.objects.stored_form import readable
from tests.support.partition_mesh import Mesh

plugin = Plugin("bank", version="1")


@plugin.kind("purse")
class Purse(Object):
    coins: list[int] = []
    receipts: list[int] = []


@plugin.method("bank.mint")
def mint(ctx: Context, me: Purse, coin: int) -> None:
    me.coins.append(coin)


@plugin.method("bank.give")
def give(ctx: Context, me: Purse, coin: int, to: Ref[Purse]) -> Reply:
    me.coins.remove(coin)
    return ctx.call(to, receive, coin=coin, then=received)


@plugin.internal(create=True)
def receive(ctx: Context, me: Purse, coin: int) -> None:
    me.coins.append(coin)


@plugin.internal
def received(ctx: Context, me: Purse, result: Result, coin: int) -> Result:
    me.receipts.append(coin)
    return result


class Bank:
    """A world whose users keep passing numbered coins to each other."""

    def __init__(self, seed: int, groups: int = 4) -> None:
        self.mesh = Mesh(assemble([plugin]), groups, seed)
        self.players = [self.mesh.enter(f"user{number}") for number in range(9)]
        self.oids = [format_oid(named_id("user", player.user)) for player in self.players]
        for coin, player in enumerate(self.players):
            self.mesh.ask(player, "bank.mint", coin=coin)
        self.mesh.drain()

    def purses(self) -> list[dict[str, list[int]]]:
        """Return the stored fields of all purses."""
        images = [image for group in self.mesh.members for image in group.store.images("purse")]
        return [fields for _, fields in readable(images)]

    def give_all(self) -> None:
        """Give each coin to a random user."""
        for player, purse in zip(self.players, self.owned(), strict=True):
            for coin in purse:
                self.mesh.ask(player, "bank.give", coin=coin, to=self.mesh.dice.choice(self.oids))

    def owned(self) -> list[list[int]]:
        """Return the coins of each player."""
        stores = [group.store for group in self.mesh.members]
        images = [next(filter(None, (store.image(parse_oid(oid)) for store in stores))) for oid in self.oids]
        return [fields["coins"] for _, fields in readable(images)]
