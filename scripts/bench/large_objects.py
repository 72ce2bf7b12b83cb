"""Measures what a change of an object costs, by the number of entries in its maps and lists.

    python scripts/bench/large_objects.py [--entries 10,100,1000,10000] [--rounds 40]

Prints microseconds of CPU time for one callback on a user object with a map of small maps, a map of numbers,
a list of small maps, and a transient map of small maps. That is the callback itself, the difference for the
user's client, the entry of the log, and the same entry read by a backup. The best of all rounds counts.
"""

from __future__ import annotations

import argparse
import gc
import random
import sys
import time
from collections.abc import Callable
from typing import Any

from connserver import Context, Object, Plugin, Refused, transient
from connserver.cluster.messages import Entry
from connserver.plugin import shared
from connserver.protocol.ids import named_id
from partition.callbacks import policies
from partition.callbacks.assembly import assemble
from partition.callbacks.dispatch import Dispatcher
from partition.callbacks.effects import Caller
from partition.callbacks.invocation import Invocation
from partition.objects.store import Store
from partition.serving.entry_encoding import EntryEncoder, decode_entry

plugin = Plugin("bench", version="1")
Person = dict[str, int]
ME = named_id("user", "ann")


@plugin.kind("player")
class Player(Object):
    people: dict[str, Person] = shared({})
    points: dict[str, int] = shared({})
    board: list[Person] = shared([])
    pawns: dict[str, Person] = transient({})
    number: int = 0


@plugin.method("bench.fill")
def fill(ctx: Context, me: Player, count: int) -> None:
    names = [f"user-{number}" for number in range(count)]
    me.people = {name: {"choice": -1, "points": 0, "place": 0} for name in names}
    me.points = dict.fromkeys(names, 0)
    me.board = [{"choice": -1, "points": 0, "place": 0} for _ in names]
    me.pawns = {name: {"x": 0, "y": 0} for name in names}


@plugin.method("bench.other")
def other(ctx: Context, me: Player, name: str, at: int) -> None:
    me.number += 1


@plugin.method("bench.entry")
def entry(ctx: Context, me: Player, name: str, at: int) -> None:
    me.people[name]["choice"] += 1


@plugin.method("bench.number")
def number(ctx: Context, me: Player, name: str, at: int) -> None:
    me.points[name] += 1


@plugin.method("bench.add")
def add(ctx: Context, me: Player, name: str, at: int) -> None:
    me.number += 1
    me.people[f"new-{me.number % 8}"] = {"choice": me.number, "points": 0, "place": 0}
    me.people.pop(f"new-{(me.number + 4) % 8}", None)


@plugin.method("bench.all")
def iterate(ctx: Context, me: Player, name: str, at: int) -> None:
    me.people[name]["choice"] += 1
    if all(one["choice"] for one in me.people.values()):
        me.number += 1


@plugin.method("bench.list")
def item(ctx: Context, me: Player, name: str, at: int) -> None:
    me.board[at]["choice"] += 1


@plugin.method("bench.read")
def read(ctx: Context, me: Player, name: str, at: int) -> dict[str, int]:
    return {"choice": me.people[name]["choice"]}


@plugin.method("bench.refuse")
def refuse(ctx: Context, me: Player, name: str, at: int) -> None:
    me.people[name]["choice"] += 1
    raise Refused("bench.no")


@plugin.method("bench.pawn")
def pawn(ctx: Context, me: Player, name: str, at: int) -> None:
    me.pawns[name]["x"] += 1


ROWS = {
    "bench.other": "a field beside them",
    "bench.entry": "an entry",
    "bench.number": "a number in a map",
    "bench.add": "add and remove entries",
    "bench.all": "an entry, after reading all",
    "bench.list": "an item of a list",
    "bench.read": "nothing, read an entry",
    "bench.refuse": "an entry, then refuse",
    "bench.pawn": "a transient entry",
}


class World:
    """A player with `count` entries in each map and list, its log and a backup."""

    def __init__(self, count: int, game: Plugin = plugin) -> None:
        self._count = count
        plugins = assemble([game])
        self._kind = plugins.kinds.by_name["player"]
        self._dispatcher = Dispatcher(
            Store(), plugins, random=random.Random(1), on_incident=lambda number, text: sys.exit(text)
        )
        self._dispatcher.open_user(ME, "ann")
        self._caller = Caller(user=ME, session=1, name="ann", roles=frozenset())
        self._encoder, self._backup = EntryEncoder(), Store()
        self._call("bench.fill", {"count": count})

    def _call(self, method: str, fields: dict[str, Any]) -> None:
        store = self._dispatcher.store
        outcome = self._dispatcher.attempt(
            Invocation(
                policies.USER_METHOD, self._dispatcher.plugins.methods[method], ME, self._caller, fields
            ),
            1.0,
        )
        changes, store.shared_changes = store.shared_changes, []
        for change in changes:
            change.difference(self._kind)
        if outcome.images:
            payload = self._encoder.encode(Entry(outcome.images))
            for image in decode_entry(payload, self._backup.image).images:
                self._backup.receive(image)

    def measure(self, method: str, rounds: int) -> float:
        """The minimum CPU time of a call, in µs."""
        fields = [
            {"name": f"user-{at}", "at": at}
            for at in (random.Random(number).randrange(self._count) for number in range(rounds))
        ]
        self._call(method, fields[0])
        return min(self._timed(lambda one=one: self._call(method, one)) for one in fields)  # type: ignore[misc]

    @staticmethod
    def _timed(call: Callable[[], object]) -> float:
        began = time.thread_time_ns()
        call()
        return (time.thread_time_ns() - began) / 1000


def main() -> None:
    """Print a row for each kind of change."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--entries", default="10,100,1000,10000")
    parser.add_argument("--rounds", type=int, default=40)
    options = parser.parse_args()
    counts = [int(count) for count in options.entries.split(",")]
    worlds = [World(count) for count in counts]
    gc.collect()
    gc.disable()
    print(f"{'µs for a change of':30}" + "".join(f"{count:>9,}" for count in counts) + "  entries")
    for method, row in ROWS.items():
        print(f"{row:30}" + "".join(f"{world.measure(method, options.rounds):9.0f}" for world in worlds))


if __name__ == "__main__":
    main()
