"""Plugins change while objects are lent and transactions wait."""

from contextlib import ExitStack

import pytest

from connserver import Context, Object, Plugin, Ref, shared, transient
from connserver.limits import OBJECT_BYTES, STALLED_LOAN_S
from connserver.protocol.ids import even_groups
from connserver.protocol.model import pack
from connserver.world import Avatar, TileMap, World, nearby
from partition.features.transactions.waits import describe_waits
from partition.loading.assembly import assemble
from partition.objects.tracking.edits import Edit, edited_image
from tests.support.overlays import overlaid_images
from tests.unit.partition.features.transactions.market import check, place_in, start
from tests.unit.partition.features.transactions.snapshots import images_of

pytestmark = pytest.mark.filterwarnings("ignore:kind ")

BAG = {f"item{number}": 1 for number in range(100)}
"""Large enough to be edited by key."""


def game(*, schema=1, stored_hp=False, stored_gold=True, item_type=object, has_world=False, prize=0):
    """Schema 2 stores cents instead of gold, and has upper-case items."""
    plugin, unit = Plugin("game", "1.0"), 100 if schema == 2 else 1

    @plugin.kind("player", schema=schema)
    class Player(Object):
        gold: int = shared(10) if stored_gold else transient(10)
        hp: int = 9 if stored_hp else transient(9)
        bag: dict[str, int] = shared({})
        prize: int if item_type is int else int | str = shared(0)

    def to_cents(fields):
        bag = {item.upper(): count for item, count in fields.get("bag", {}).items()}
        return {**fields, "gold": fields["gold"] * 100, "bag": bag, "prize": prize}

    if schema == 2:
        plugin.migrate("player", to=2)(to_cents)

    @plugin.method("game.take")
    def take(ctx: Context, me: Player, other: Object, amount: int = 1):
        other.gold -= amount * unit
        me.gold += amount * unit
        if amount and other.bag:
            other.bag.popitem()
        return me.hp

    @plugin.method("game.award")
    def award(ctx: Context, me: Player, other: Player):
        other.prize = "cup"

    @plugin.internal
    def collect(ctx: Context, me: Player, other: Player):
        take(ctx, me, other)

    @plugin.method("game.bill")
    def bill(ctx: Context, me: Player, other: Ref[Player]):
        ctx.call(me, collect, other=other)

    @plugin.method("game.bleed")
    def bleed(ctx: Context, me: Player):
        me.hp -= 1

    if has_world:
        land = World(plugin, "land", TileMap.from_text("\n".join(["." * 512] * 64)))

        @land.avatar("hero", schema=schema)
        class Hero(Avatar):
            gold: int = nearby(10)
            hp: int = nearby(9, fast=not stored_hp)
            bag: dict[str, int] = {}

        if schema == 2:
            plugin.migrate("hero", to=2)(to_cents)

    return plugin


def begin(**options):
    world, ann, bob = start(plugins=[game(**options)])
    world.put(bob, bag=BAG)
    for player in (ann, bob):
        player.call("game.bleed")
    return world, ann, bob


def use_in(world, group, *plugins):
    """Change one group, and whichever restarts."""
    world._cluster.plugins = assemble(plugins)
    world._cluster.groups[group].use(world._cluster.plugins)
    world._cluster.settle()


def state(world, player):
    fields = world.fields(player)
    return fields["gold"], fields["hp"], len(fields["bag"])


MOVED = {"schema": 2, "stored_hp": True}
CHANGES = {
    "migration": ([{"schema": 2}], 900),
    "becomes stored": ([{"stored_hp": True}], 9),
    "becomes transient": ([{"stored_gold": False}], 9),
    "migration that stores": ([MOVED], 900),
    "migration that makes transient": ([{"schema": 2, "stored_gold": False}], 900),
    "rollback": ([{"stored_hp": True, "stored_gold": False}, {}], 9),
    "two reloads": ([{"stored_gold": False}, MOVED], 900),
}


@pytest.mark.parametrize("crashes", ["never", "before", "after"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_write_back_reaches_an_object_whose_kind_has_changed(change, crashes):
    versions, gold = CHANGES[change]
    world, ann, bob = begin()
    with world.hold(ann.group):
        reply = ann.start("game.take", other=bob)
        if crashes == "before":
            world._cluster._crash(bob.group, [])
        for options in versions:
            use_in(world, bob.group, game(**options))
        if crashes == "after":
            world._cluster._crash(bob.group, [])
    assert reply()["status"] == 0
    assert state(world, bob) == (gold, 8, 99)
    world.restart(0)
    assert state(world, bob) == (gold, 8, 99)
    check(world)


def test_the_sql_views_migrate_a_lent_object_after_its_edits():
    world, ann, bob = begin()
    with ExitStack() as later:
        with world.hold(ann.group):
            ann.start("game.take", other=bob)
            use_in(world, bob.group, game(**MOVED))
            later.enter_context(world.hold(bob.group))
        kind, stored = world._cluster.plugins.kinds.by_name["player"], images_of(world)
        for images, total in ((stored, 2100), (overlaid_images(stored, even_groups(2)), 2000)):
            assert sum(kind.read(image)["gold"] for image in images if image.kind == "player") == total


def test_a_loan_without_edits_completes_the_conversion():
    world, ann, bob = begin()
    with world.hold(ann.group):
        ann.start("game.take", other=bob, amount=0)
        use_in(world, bob.group, game(**MOVED))
    assert state(world, bob) == (1000, 8, 100)


@pytest.mark.parametrize("reloads", [False, True])
def test_a_write_back_needs_no_plugin(reloads):
    world, ann, bob = begin()
    with world.hold(ann.group):
        ann.start("game.take", other=bob)
        if reloads:
            use_in(world, bob.group, game(**MOVED))
        use_in(world, bob.group)
    world.use([game(**MOVED)])
    assert state(world, bob) == (900, 8, 99)
    check(world)


@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_an_edit_that_the_new_version_cannot_read_is_kept():
    world, ann, bob = begin()
    with world.hold(ann.group):
        ann.start("game.award", other=bob)
        use_in(world, bob.group, game(item_type=int))
    world.use([game()])
    assert (world.fields(bob)["prize"], state(world, bob)) == ("cup", (10, 8, 100))


def test_a_converted_loan_follows_its_entity():
    world, ann, bob = begin(has_world=True)
    hero = bob.world("land")
    place_in(world, hero, bob.group)
    world.put(hero, hp=3, bag=BAG)
    body = world._stored_id(hero)
    with world.hold(ann.group):
        ann.start("game.take", other=hero.me["id"])
        use_in(world, bob.group, game(has_world=True, **MOVED))
        while body in world._cluster.groups[bob.group].store:
            hero.steer(1, 0)
            world.advance(1.9)
    world.use([game(has_world=True, **MOVED)])
    assert state(world, hero) == (900, 3, 99)
    check(world)


@pytest.mark.parametrize("first", [0, 1])
def test_a_client_waits_until_both_groups_have_switched(first):
    world, ann, bob = begin()
    use_in(world, first, game(**MOVED))
    reply = ann.start("game.take", other=bob)
    world.advance(1)
    use_in(world, 1 - first, game(**MOVED))
    world.advance(1)
    assert (reply()["status"], state(world, bob)) == (0, (900, 8, 99))
    check(world)


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_lasting_difference_fails_clients_and_postpones_other_calls(is_detached):
    world, ann, bob = begin()
    use_in(world, bob.group, *([] if is_detached else [game(schema=2)]))
    ann.call("game.bill", other=bob)
    reply = ann.start("game.take", other=bob)
    world.advance(STALLED_LOAN_S + 1)
    assert reply()["code"] == "busy"
    (wait,) = [wait for group in world._cluster.groups for wait in describe_waits(group.core)]
    assert (wait.state, wait.oid, wait.method, wait.waiters) == ("postponed", bob.oid, "game.collect", 1)
    world.use([game(schema=2)])
    world.advance(1)
    assert (state(world, ann), state(world, bob)) == ((1100, 8, 0), (900, 8, 99))
    check(world)


def test_a_transaction_whose_plugin_is_detached_returns_its_loans():
    world, ann, bob = begin()
    with world.hold(ann.group):
        reply = ann.start("game.take", other=bob)
        use_in(world, ann.group)
    assert reply()["error"] == "unknown_method"
    check(world)


@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_a_handler_never_sees_its_own_reserved_object_unconverted():
    world, ann, bob = begin()
    with world.hold(ann.group):
        ann.start("game.take", other=bob)
        reply = bob.start("game.take", other=ann)
        lender_down = world.hold(bob.group)
        lender_down.__enter__()
    with world.hold(ann.group):
        lender_down.__exit__(None, None, None)
        (lock,) = world._cluster.groups[bob.group].loans.locks.values()
        assert lock.loan.user == lock.loan.owner
        world.use([game(**MOVED)])
    assert reply()["result"] == 8
    check(world)


def test_edits_that_no_longer_fit_are_an_incident():
    world, ann, bob = begin()
    with world.hold(ann.group):
        ann.start("game.take", other=bob)
        store = world._cluster.groups[bob.group].store
        (body,) = store.lent
        store.overwrite(edited_image(store.image(body), {"bag": Edit(pack({}))}))
    (incident,) = world.incidents.values()
    assert "lost its part of a transaction" in incident
    assert [(row.method, row.object) for row in world.discarded] == [("game.take", bob.oid)]
    assert state(world, bob) == (10, 8, 0) and not store.lent


@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_an_object_that_its_migration_makes_too_large_is_refused():
    world, ann, bob = begin()
    world.use([game(schema=2, prize="x" * OBJECT_BYTES)], allow_harm=True)
    assert ann.call("game.take", other=bob)["error"] == "too_large"
    check(world)
