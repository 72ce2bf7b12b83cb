"""What is in flight in a snapshot: handovers and write-backs are laid over it, and plain calls are listed."""

import pytest

from connserver.protocol.ids import even_groups
from connserver.protocol.records import replace
from partition.group.messaging.operations import Handover, WriteBack
from partition.objects.stored_form import is_whole, readable
from partition.sql_views.in_flight import InFlight, overlaid_images
from tests.unit.partition.group.transactions import market
from tests.unit.partition.group.transactions.market import SCRIPTS, lent, login_in, place_in, start

GROUPS = even_groups(2)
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
        for player in (self.ann, self.bob):
            world.put(player, mood="ready", log=["ready"])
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


@pytest.fixture(scope="module")
def snapshots():
    return Trades(market.TestWorld([market.plugin], partitions=2)).run()


@pytest.mark.slow
def test_every_snapshot_has_the_same_total(snapshots):
    assert {gold_in(overlaid_images(images, GROUPS)) for images in snapshots} == {TOTAL}
    assert {*map(gold_in, snapshots)} >= {TOTAL + 3, TOTAL + 5}
    in_flight = [InFlight(images, GROUPS) for images in snapshots]
    assert any({*map(type, each.operations)} >= {Handover, WriteBack} for each in in_flight)
    assert not any(list(each.calls()) for each in in_flight)


@pytest.mark.slow
def test_a_write_back_without_its_loan_or_for_a_damaged_object_changes_nothing_else(snapshots):
    images = next(images for images in snapshots if gold_in(images) == TOTAL + 3)
    without_loan = [image for image in images if image.kind != "cs.loan"]
    assert overlaid_images(without_loan, GROUPS) == without_loan
    (edited,) = InFlight(images, GROUPS).overlay(
        lambda oids: [replace(image, data=b"\xc1") for image in images if image.oid in oids]
    )
    assert not is_whole(edited.data)


def test_a_plain_call_that_waits_for_a_loan_is_listed_but_an_input_or_a_transaction_is_not():
    world, ann, bob = start()
    hero, eve = bob.world("land"), login_in(world, bob.group, "eve")
    place_in(world, hero, bob.group)

    def listed():
        images = images_of(world)
        assert any(image.kind == "cs.waiting" for image in images)
        return list(InFlight(images, GROUPS).calls())

    SCRIPTS["plain"] = lambda ctx, me: ctx.call(bob.oid, market.note, text="") and None
    with lent(world, ann, bob):
        eve.call("market.plain")
        eve.start("market.take", other=bob, amount=2)
        assert listed() == [(bob.oid, "market.note", "{}")]
    with lent(world, ann, hero.me["id"]):
        hero.input("land.wear", hat="red")
        world.advance(0.2)
        assert listed() == []
