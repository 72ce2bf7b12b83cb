"""Workers execute a new undo, and complete one that release 0.5.0 has left unfinished."""

import pytest

from connserver import Context, Counted, Object, Plugin
from connserver.cluster.admin_api.objects import BeginUndo
from connserver.protocol.ids import named_id, object_id
from partition.features.undo.two_phase_undos import GIVE, RETURN, TAKE
from partition.features.undo.undos import UndoRecord
from partition.messages.operations import Reversal, Undo
from partition.objects.stored_form import read_fields
from partition.testing import TestWorld

ACTION = bytes(range(16))
plugin = Plugin("game", "1")


@plugin.kind("player", user=True)
class Player(Object):
    gold: Counted[int] = 0


@plugin.method("game.set")
def set_gold(ctx: Context, me: Player, gold: int) -> None:
    me.gold = gold


def reversal(name: str, present: int, target: int) -> Reversal:
    return Reversal(
        oid=named_id("user", name),
        kind="player",
        schema=1,
        name=name,
        present={"gold": present},
        common={"gold": min(present, target)},
        target={"gold": target},
    )


def after_theft(gold: list[int]):
    """Return a world, its thief and victim with this gold, and the reversals of a theft of 7."""
    world = TestWorld([plugin], 2)
    players = world.login("thief"), world.login("victim")
    for player, amount in zip(players, gold, strict=True):
        player.call("game.set", gold=amount)
    return world, players, [reversal("thief", 17, 10), reversal("victim", 3, 10)]


def begin(world: TestWorld, reversals: list[Reversal]) -> None:
    world._cluster.groups[0].undo(
        BeginUndo(group=0, action=ACTION, until=world.now + 60, actions=[], reversals=reversals)
    )
    world._cluster.settle()


@pytest.mark.parametrize(
    ("gold", "final_gold", "state"), [([18, 3], [11, 10], "done"), ([2, 3], [2, 3], "refused")]
)
def test_a_new_undo_changes_all_objects_or_none(gold, final_gold, state):
    world, players, reversals = after_theft(gold)
    group = world._cluster.groups[0]
    begin(world, reversals)
    assert [world.fields(player)["gold"] for player in players] == final_gold
    assert [row.state for row in group.undos.describe(0).rows] == [state]
    assert not any(each.store.lent for each in world._cluster.groups)


def chest_game(change: str = "") -> Plugin:
    game = Plugin("game", "2" if change else "1")

    @game.kind("player", user=True)
    class Owner(Object):
        gold: Counted[int] = 0

    @game.kind("chest", schema=2 if change == "migration" else 1)
    class Chest(Object):
        coins: Counted[int] = 0
        if change != "removal":
            gems: Counted[int] = 0

    if change == "migration":
        game.migrate("chest", to=2)(lambda fields: {**fields, "coins": 100 * fields["coins"]})
    return game


@pytest.mark.parametrize(
    ("change", "expected"),
    [("migration", {"coins": 700, "gems": 2}), ("removal", {"coins": 7, "gems": 2})],
)
def test_a_deleted_object_returns_although_its_kind_changes_after_the_check(change, expected):
    world = TestWorld([chest_game()], 2)
    player = next(each for each in map(world.login, "abcdefgh") if each.group == 1)
    chest = object_id(0, 0x90_0000)
    reversals = [
        Reversal(chest, "chest", 1, "", present=None, common=None, target={"coins": 7, "gems": 2}),
        reversal(player.user, 0, 1),
    ]
    group = world._cluster.groups[0]
    with world.hold(1):
        begin(world, reversals)
        assert chest in group.store.lent
        world.use([chest_game(change)])
    world.advance(1)
    assert [(row.state, row.problem) for row in group.undos.describe(0).rows] == [("done", "")]
    assert world.fields(player)["gold"] == 1
    assert read_fields(group.store.image(chest)) == expected


@pytest.mark.parametrize(
    ("phase", "at", "gold_at_stop", "final_gold", "state"),
    [
        (TAKE, 0, [17, 3], [10, 10], "done"),
        (TAKE, 1, [10, 3], [10, 10], "done"),
        (GIVE, 1, [10, 3], [10, 10], "done"),
        (RETURN, 0, [10, 3], [17, 3], "refused"),
        pytest.param(TAKE, 0, [2, 3], [2, 3], "refused", id="the loot is spent"),
    ],
)
def test_a_stored_undo_in_two_phases_continues(phase, at, gold_at_stop, final_gold, state):
    world, players, reversals = after_theft(gold_at_stop)
    group = world._cluster.groups[0]
    with group.event():
        record = group.system_objects.allocate(0)
        group.system_objects.put(record, UndoRecord(ACTION, world.now + 60, [], "running"))
        group.router.send_after_commit(reversals[at].oid, Undo(ACTION, record, reversals, at=at, phase=phase))
    world.restart(1)
    world._cluster._resend()  # as the new primaries do when they connect
    world.advance(1)
    assert [world.fields(player)["gold"] for player in players] == final_gold
    assert [row.state for row in world._cluster.groups[0].undos.describe(0).rows] == [state]
