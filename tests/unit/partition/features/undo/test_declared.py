"""What an undo may merge follows from a kind's types, and never from its names."""

from collections import Counter
from dataclasses import dataclass, field

from connserver import Counted, Object, Plugin, shared
from connserver.testing import TestWorld
from partition.features.undo.declared import declared_rules


@dataclass
class Stats:
    kills: Counter[str] = field(default_factory=Counter)
    best: int = 0


def game(version: str, amount: object) -> Plugin:
    plugin = Plugin("game", version)

    class Purse(Object):
        __annotations__ = {"wood": amount}
        wood = shared(5)

    @plugin.kind("player", user=True)
    class Player(Purse):
        gold: int = 0
        inventory: dict[str, int] = {}
        spells: set[str] = set()
        stats: Stats = Stats()

    return plugin


def test_counted_can_be_added_by_a_reload_without_consent():
    world = TestWorld([game("1", int)], groups=1)
    ann = world.login("ann")
    world.put(ann, wood=7)
    world.use([game("2", Counted[int])])
    assert world.fields(ann)["wood"] == 7
    rules = declared_rules(world._cluster.plugins.kinds.by_name["player"])
    assert (rules.declared, rules.sets) == ({"wood", "spells", "stats.kills"}, {"spells"})
