"""The short commit of transient scalars gives the same result as the general one."""

from random import Random
from unittest.mock import patch

from connserver import Plugin, Ref, transient
from connserver.limits import NEARBY_BYTES
from connserver.world import Avatar, Entity, TileMap, World, nearby, own
from partition.objects.transaction import Transaction
from tests.unit.partition.stages import HERE, Stage

plugin = Plugin("stage", version="1")
world = World(plugin, "field", TileMap.empty(8, 8))


@world.avatar("hero")
class Hero(Avatar):
    pass


@world.entity("wolf")
class Wolf(Entity):
    hp: int = nearby(0, fast=True)
    mood: str = nearby("", fast=True)
    heat: float = own(0.0, fast=True)
    trail: list[int] = transient([])
    gold: int = 0
    rest: float = transient(0.0)


VALUES = {
    "hp": [0, 1, 1.0, True, 2**60, "1"],
    "mood": ["", "calm", "x" * NEARBY_BYTES, "\0", None],
    "heat": [0, 0.0, 1, 1.0, float("nan")],
    "rest": [0.0, 1.0, 1],
    "speed": [4.0, 5.0],
    "trail": [[], [1]],
    "gold": [0, 1],
    "unknown": [0.0],
}


def history():
    """Run seeded transactions, and yield all that each has done."""
    stage, random = Stage(plugin), Random(1)
    store, kinds = stage.store, stage.run.plugins.kinds
    creation = Transaction(store, kinds, HERE)
    oid = creation.create(kinds.of_class(Wolf), {"entity_id": Ref(1)})._oid
    creation.finish()
    reports = store.unsaved_transients, store.changed_entities, store.changed_visible
    for _ in range(400):
        for report in reports:
            report.clear()
        transaction = Transaction(store, kinds, HERE)
        wolf = transaction.get(oid)
        for name in random.sample([*VALUES], random.randrange(4)):
            if random.random() < 0.15:
                vars(wolf).pop(name, None)
            if random.random() < 0.95:
                setattr(wolf, name, random.choice(VALUES[name]))
        if random.random() < 0.1:
            transaction.refuse_changes("read-only")
        try:
            result = transaction.finish()
        except ValueError as error:
            transaction.roll_back()
            result = str(error)
        yield repr((result, wolf, wolf._draft, transaction.is_applied, reports[:2])), dict(reports[2])


def test_both_commits_agree():
    short = list(history())
    with patch.object(Transaction, "_finish_in_memory", return_value=False):
        for step, general in zip(short, history(), strict=True):
            assert step == general
