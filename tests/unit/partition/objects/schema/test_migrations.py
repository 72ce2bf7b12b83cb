"""Migrations to a plugin's next version and back, in a TestWorld."""

from typing import Any, TypedDict

import pytest

from connserver import Context, Object, Plugin, transient
from connserver.cluster.findings import LostField
from connserver.cluster.invisible_fields import invisible
from connserver.errors import PluginLoadError
from partition.loading.assembly import assemble
from partition.testing import Client, TestWorld


def first(*, down: bool = False) -> Plugin:
    plugin = Plugin("purse", version="1.0.0")

    @plugin.kind("player")
    class Player(Object):
        coins: int = 0
        mood: str = transient("calm")

    @plugin.method("purse.put")
    def put(ctx: Context, me: Player, coins: int) -> dict[str, int]:
        me.coins += coins
        me.mood = "glad"
        return {"coins": me.coins}

    if down:

        @plugin.migrate(Player, to=1, down=True)
        def gold_was_coins(fields: dict[str, Any]) -> dict[str, Any]:
            return {"coins": fields["gold"] * 10 + fields["silver"]}

    return plugin


def second(*, up: bool = True) -> Plugin:
    plugin = Plugin("purse", version="2.0.0")

    @plugin.kind("player", schema=2, index=["gold"])
    class Player(Object):
        gold: int = 0
        silver: int = 0
        mood: str = transient("calm")

    @plugin.method("purse.put")
    def put(ctx: Context, me: Player, coins: int) -> dict[str, int]:
        gold, me.silver = divmod(me.gold * 10 + me.silver + coins, 10)
        me.gold = gold
        return {"gold": me.gold, "silver": me.silver}

    @plugin.every(hz=1, kind=Player)
    def report(ctx: Context) -> None:
        for player in ctx.objects.where(Player, gold=1):
            ctx.log.info(player.named)

    if up:

        @plugin.migrate(Player, to=2)
        def coins_become_gold(fields: dict[str, Any]) -> dict[str, Any]:
            gold, silver = divmod(fields["coins"], 10)
            return {"gold": gold, "silver": silver}

    return plugin


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([first()])


def coins(client: Client, put: int) -> int:
    """A player's gold after adding some, with any version of the plugin."""
    reply = client.call("purse.put", coins=put)
    assert reply["status"] == 0, reply
    if "coins" in reply:
        return int(str(reply["coins"]))
    return int(str(reply["gold"])) * 10 + int(str(reply["silver"]))


@pytest.mark.filterwarnings("ignore:A rollback will be refused", "ignore:Released clients can no longer")
def test_objects_migrate_to_a_new_version_and_back(world: TestWorld) -> None:
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    assert coins(ann, 12) == 12 and coins(bob, 30) == 30
    world.use([second()])
    assert world.schemas("player") == {1}, "objects migrate when they are written, not before"
    world.advance(2)
    assert {text for _, text, _ in world.logged} == {"ann"}, "an index sees them in the new schema"
    assert coins(ann, 5) == 17
    assert world.schemas("player") == {1, 2}
    assert world.fields(bob) == {"gold": 3, "silver": 0, "mood": "glad"}, "transient fields go along"
    world.use([first(down=True)])
    assert coins(ann, 1) == 18 and coins(bob, 1) == 31
    assert world.schemas("player") == {1}
    world.check()


@pytest.mark.filterwarnings("ignore:A rollback will be refused", "ignore:Released clients can no longer")
def test_a_migration_survives_a_crash_at_any_commit(world: TestWorld) -> None:
    ann = world.login("ann")
    coins(ann, 12)

    def there_and_back() -> None:
        world.use([second()])
        assert coins(ann, 5) == 17
        world.use([first(down=True)])
        assert coins(ann, 1) == 18

    for step in world.steps_of(there_and_back):
        assert ann.call("purse.put", coins=0) == {"msg": "purse.put", "id": 4, "status": 0, "coins": 18}
        assert world.fields(ann)["coins"] == 18, step
    world.check()


@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_a_version_without_migrations_is_refused_and_the_old_one_stays(world: TestWorld) -> None:
    ann = world.login("ann")
    coins(ann, 12)
    with pytest.raises(PluginLoadError, match=r"schema 2, objects are stored in schema 1: .*to=2\) is mis"):
        world.use([second(up=False)])
    assert coins(ann, 1) == 13
    world.use([second()])
    assert coins(ann, 1) == 14
    with pytest.raises(PluginLoadError, match=r"stored in schema 2: .*to=1, down=True\) is missing"):
        world.use([first()])
    assert coins(ann, 1) == 15
    world.check()


def test_one_group_that_cannot_read_is_enough_to_refuse(world: TestWorld) -> None:
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    world.overwrite(max(ann, bob, key=lambda client: client.group), "player", 7, {"coins": 1})
    with pytest.raises(PluginLoadError, match="stored in schema 7"):
        world.use([second()])
    for client in (ann, bob):
        if client.group == 0:
            assert client.call("purse.put", coins=1)["coins"] == 1


class Trade(TypedDict):
    price: int


class Sale(TypedDict):
    cost: int


def fleet(names: list[str], schema: int, trade: Any = Trade, **changes: Any) -> Plugin:
    """A plugin whose players have fields with these names, each a list of trades."""
    plugin = Plugin("fleet", version="1")
    body = {name: [] for name in names}
    player: Any = type("Player", (Object,), {**body, "__annotations__": dict.fromkeys(names, list[trade])})
    plugin.kind("player", schema=schema)(player)
    if changes:
        plugin.migrate("player", to=schema, **changes)

    def see(ctx: Context, me: Object) -> None:
        getattr(me, names[0]).append({"price": 9} if trade is Trade else {"cost": 9})

    see.__annotations__["me"] = player
    plugin.method("fleet.add")(see)
    return plugin


def test_a_field_is_renamed_in_one_line_and_back() -> None:
    old, new = fleet(["ships"], 1), fleet(["fleet"], 2, renamed={"ships": "fleet"})
    world = TestWorld([old])
    ann, bob = world.login("ann"), world.login("bob")
    world.put(ann, ships=[{"price": 1}])
    world.use([new])
    assert world.fields(ann) == {"fleet": [{"price": 1}]}
    ann.call("fleet.add")
    down = assemble([old], [new])  # as a rollback does
    world._cluster.use(down)
    assert world.fields(ann) == {"ships": [{"price": 1}, {"price": 9}]} and world.fields(bob) == {"ships": []}


def test_a_rename_after_the_new_name_was_used_loses_neither_value() -> None:
    world = TestWorld([fleet(["ships"], 1)])
    ann = world.login("ann")
    world.put(ann, ships=[{"price": 1}])
    with pytest.warns(UserWarning, match=r'renamed=\{"ships": "fleet"\}'):
        world.use([fleet(["fleet"], 1)], allow_harm=True)
    ann.call("fleet.add")
    world.use([fleet(["fleet"], 2, renamed={"ships": "fleet"})])
    assert world.fields(ann) == {"fleet": [{"price": 1}]}
    world.use([fleet(["fleet", "ships"], 2, renamed={"ships": "fleet"})])
    assert world.fields(ann) == {"fleet": [{"price": 1}], "ships": [{"price": 9}]}


def test_members_are_renamed_and_fields_dropped() -> None:
    world = TestWorld([fleet(["ships", "old"], 1)])
    ann = world.login("ann")
    world.put(ann, ships=[{"price": 1}, {"price": 2}], old=[{"price": 3}])
    with pytest.warns(UserWarning, match="deletes its values"):
        world.use([fleet(["ships"], 2, Sale, renamed={"ships.*.price": "cost"}, dropped=["old"])])
    ann.call("fleet.add")
    assert world.fields(ann) == {"ships": [{"cost": 1}, {"cost": 2}, {"cost": 9}]}
    world.use([fleet(["ships", "old"], 2, Sale)])
    assert world.fields(ann)["old"] == []


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ({"renamed": {"a": "b.c"}}, "the new name alone"),
        ({"renamed": {"a": "b"}, "dropped": ["a"]}, "in `renamed` and in `dropped`"),
        ({"renamed": {"a": "b"}, "down": True}, "also migrate back"),
    ],
)
def test_an_invalid_rename_is_refused_with_its_line(arguments: dict[str, Any], words: str) -> None:
    with pytest.raises(PluginLoadError, match=rf"test_migrations.py:\d+: .*{words}"):
        Plugin("p", version="1").migrate("player", to=2, **arguments)


@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_a_migration_that_raises_is_named_with_its_object(world: TestWorld) -> None:
    ann = world.login("ann")
    world.use([second()])
    world.overwrite(ann, "player", 1, {"cs.name": "ann"})
    reply = ann.call("purse.put", coins=1)
    assert reply["error"] == "plugin_error"
    traceback = world.incidents[str(reply["incident"])]
    assert f"purse: migrate('player', to=2) failed on {ann.oid}: KeyError: 'coins'" in traceback
    assert "coins_become_gold" in traceback


def test_two_migrations_to_one_schema_are_refused_with_a_remedy() -> None:
    plugin = second()
    plugin.migrate("player", to=2, dropped=["nick"])
    with pytest.raises(PluginLoadError, match="two migrations to schema 2; give each its own schema"):
        assemble([plugin])


def test_the_warning_about_an_invisible_key_names_its_cost() -> None:
    assert "each write to such an object is slower" in str(
        invisible(LostField("player", "cards.*.seen", 1), 1)
    )
