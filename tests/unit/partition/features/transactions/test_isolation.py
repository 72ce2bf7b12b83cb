"""Nothing gets around a loan: neither a query, nor a read of tiles, nor another loan's write-back."""

from connserver import Context, Object, Plugin, Ref
from connserver.protocol.ids import format_oid, parse_oid
from partition.messages.operations import Address, WriteBack
from partition.objects.schema.kinds import NAME
from tests.unit.partition.features.transactions.market import lent, start
from tests.unit.partition.features.worlds.yard import Yard


def test_the_write_back_of_an_earlier_loan_does_not_end_a_later_one():
    """`cs-cluster recover` releases loans whose own write-backs may still arrive."""
    world, ann, bob = start()
    group, oid = world._cluster.groups[bob.group], parse_oid(bob.oid)
    with lent(world, ann, bob):
        earlier = group.loans.ticket_of(oid)
    with lent(world, ann, bob), group.event(world.now):
        group.router.send(oid, WriteBack(earlier, Address(oid, oid)))
    assert (world.fields(ann)["gold"], world.fields(bob)["gold"]) == (12, 8)


def test_a_query_waits_for_a_lent_object_that_does_not_match_yet():
    plugin = Plugin("court", "1.0")

    @plugin.kind("noble", index=["title"])
    class Noble(Object):
        title: str = ""

    @plugin.kind("herald")
    class Herald(Object):
        pass

    @plugin.method("court.crown")
    def crown(ctx: Context, me: Object, heir: Noble):
        heir.title = "king"

    @plugin.internal
    def count_kings(ctx: Context, me: Herald):
        return len(ctx.objects.where(Noble, title="king"))

    @plugin.method("court.ask")
    def ask(ctx: Context, me: Object, herald: Ref[Herald]):
        return ctx.call(herald, count_kings)

    world, ann, bob = start(plugins=[plugin])
    eve, herald = world.login("eve", apart_from=ann), world.create(Herald, near=bob)
    heir = format_oid(parse_oid(bob.oid) ^ 1)  # a named object in the herald's partition
    world.overwrite(heir, "noble", 1, {NAME: "heir", "title": ""})
    with world.hold(ann.group):
        ann.start("court.crown", heir=heir)
        kings = eve.start("court.ask", herald=herald)
    assert kings()["result"] == 1


def test_a_handler_that_changes_tiles_waits_for_a_lent_chunk_that_it_only_reads():
    yard = Yard("\n".join(["@" + "." * 95, "." * 96]))
    columns = {0: [], 1: []}
    for x in (8, 40, 72):
        columns[yard.world.group_of(yard.spawn("flower", at=(x, 0)))].append(x)
    home = max(columns, key=lambda group: len(columns[group]))
    source, copy = columns[home][:2]
    builder, copier = yard.client_in(1 - home), yard.client_in(home)
    yard.scripts = {
        builder.user: lambda tiles: tiles.set_tile("ground", source, 1, ord("#")),
        copier.user: lambda tiles: tiles.set_tile("ground", copy, 1, tiles.tile("ground", source, 1)),
    }
    with yard.world.hold(builder.group):
        builder.start("game.tiles")
        assert yard.world._cluster.groups[home].store.lent
        copier.start("game.tiles")
    assert yard.world.tile("ground", copy, 1) == ord("#")
