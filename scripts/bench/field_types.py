"""Compares fields of dataclasses, enums and sets with the plain values that they are stored as.

    python scripts/bench/field_types.py

Prints the microseconds of CPU time for one handler, as "plain / with classes". See `large_objects.py` for the
method.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, TypedDict

from large_objects import World

from connserver import Context, Object, Plugin, shared

SIZES = (10, 1_000, 10_000)
ROUNDS = 20


class Rarity(StrEnum):
    COMMON = "common"


@dataclass
class Item:
    rarity: Rarity
    count: int


class PlainItem(TypedDict):
    rarity: str
    count: int


def game(annotation: Any, make: Any, change: Any) -> Plugin:
    plugin = Plugin("bench", version="1")

    @plugin.kind("player")
    class Player(Object):
        value: annotation = shared(make(0))

    @plugin.method("bench.fill")
    def fill(ctx: Context, me: Player, count: int) -> None:
        me.value = make(count)

    @plugin.method("bench.change")
    def run(ctx: Context, me: Player, name: str, at: int) -> None:
        change(me.value, at)

    return plugin


def add_plain(items: Any, at: int) -> None:
    items[at if isinstance(items, list) else str(at)]["count"] += 1


def add(items: Any, at: int) -> None:
    items[at].count += 1


def toggle_plain(numbers: list[int], at: int) -> None:
    (numbers.remove if at in numbers else numbers.append)(at)


PLAIN, ITEM = PlainItem(rarity="common", count=0), Item(Rarity.COMMON, 0)
ROWS = {
    "an entry of a dict": (
        game(dict[str, PlainItem], lambda n: dict.fromkeys(map(str, range(n)), PLAIN), add_plain),
        game(dict[int, Item], lambda n: dict.fromkeys(range(n), ITEM), add),
    ),
    "an item of a list": (
        game(list[PlainItem], lambda n: [PLAIN] * n, add_plain),
        game(list[Item], lambda n: [ITEM] * n, add),
    ),
    "a member of a set": (
        game(list[int], lambda n: list(range(n)), toggle_plain),
        game(
            set[int], lambda n: set(range(n)), lambda numbers, at: numbers.symmetric_difference_update({at})
        ),
    ),
}

if __name__ == "__main__":
    print(f"{'changing':20}" + "".join(f"{size:>18,}" for size in SIZES))
    for label, games in ROWS.items():
        times = ([World(size, each).measure("bench.change", ROUNDS) for each in games] for size in SIZES)
        print(f"{label:20}" + "".join(f"{plain:.0f} / {typed:.0f}".rjust(18) for plain, typed in times))
