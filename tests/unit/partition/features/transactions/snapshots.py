"""Snapshots of the market's objects in the middle of its transactions."""

from partition.objects.stored_form import readable
from tests.unit.partition.features.transactions import market
from tests.unit.partition.features.transactions.market import SCRIPTS, lent, login_in, place_in

TOTAL = 35


def images_of(world):
    return [image for group in world._cluster.groups for image in group.store.images()]


def gold_in(images):
    return sum(fields.get("gold", 0) for _, fields in readable(images))


def walk_into(world, hero, group):
    """Move an avatar to a held group as an input does, which is possible while it is lent."""
    cluster = world._cluster
    for x in range(16, 512, 32):
        if any(cluster.groups[1 - group].store.images("hero")):
            hero.input("land.jump", x=x)
            world.advance(0.1)


class Trades:
    """Transactions across two groups, with a snapshot and a call of `on_commit` after every log entry."""

    def __init__(self, world, on_commit=lambda: None):
        self.world, self.on_commit, self.snapshots = world, on_commit, []
        self.ann, self.bob = login_in(world, 0, "ann"), login_in(world, 1, "bob")
        self.hero, self.coin = self.bob.world("land"), world.spawn("coin", at=(1, 1))
        for entity in (self.hero, self.coin):
            place_in(world, entity, 1)
        self._committed = {image.oid: image for image in images_of(world)}
        self._commit, world._cluster._commit = world._cluster._commit, self._record

    def _record(self, number, turn):
        if turn.entry is not None:
            self._committed.update((image.oid, image) for image in turn.entry.images)
            self.snapshots.append([image for image in self._committed.values() if image.data is not None])
        self._commit(number, turn)
        if turn.entry is not None:
            self.on_commit()

    def run(self):
        """Take from a user, fail, delete an entity, and take from one that is being handed over."""
        world, ann = self.world, self.ann
        assert ann.call("market.take", other=self.bob, amount=3)["result"] == 13
        assert ann.call("market.take", other=self.bob, amount=30)["code"] == "poor"
        SCRIPTS["run"] = lambda ctx, me, coin: (market.move(coin, me, 5), coin.remove())[0]
        assert ann.call("market.run", other=self.coin)["status"] == 0
        with lent(world, ann, self.hero.me["id"]):
            walk_into(world, self.hero, ann.group)
        return self.snapshots
