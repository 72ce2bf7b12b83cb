"""Measures how rooms scale: the worker's CPU time per operation, in this process, without sockets.

    python scripts/bench/rooms.py [NAME …]

Each row shows the cost at two sizes. If the cost depends only on what changes, the two are nearly equal.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Any, TypedDict

from connserver import Context, Member, Object, Plugin, RoomObject, method, shared
from partition.testing import TestWorld
from partition.testing.cluster import Cluster
from partition.testing.invariants import TrackingStore

plugin = Plugin("game", version="1")


class Pawn(TypedDict):
    x: float
    y: float


@plugin.room("shop")
class Shop(RoomObject):
    """A map with many entries, of which one changes."""

    stock: dict[str, dict[str, int]] = shared({})

    @method("shop.fill")
    def fill(self, ctx: Context, member: Member, count: int) -> None:
        self.stock = {f"k{number}": {"price": number, "left": 5} for number in range(count)}

    @method("shop.buy")
    def buy(self, ctx: Context, member: Member, key: str) -> None:
        self.stock[key]["left"] += 1


@plugin.room("lobby")
class Lobby(RoomObject):
    """Lists its members."""

    names: dict[str, int] = shared({})

    def on_join(self, ctx: Context, member: Member) -> None:
        self.names[member.key] = 0


@plugin.room("quiz")
class Quiz(RoomObject):
    """Keeps something private for each member."""

    hands: dict[str, dict[str, int]] = shared({}, owner=True)
    answers: int = 0

    def on_join(self, ctx: Context, member: Member) -> None:
        self.hands[member.key] = {"choice": -1, "points": 0, "place": 0}

    @method("quiz.answer")
    def answer(self, ctx: Context, member: Member) -> None:
        self.answers += 1


@plugin.room("field")
class Field(RoomObject):
    """Members see what is near them, and all of them move."""

    pawns: dict[str, Pawn] = shared({}, fast=True, at=("x", "y"))

    @method("field.go")
    def go(self, ctx: Context, member: Member, x: float, y: float) -> None:
        self.pawns[member.key] = {"x": x, "y": y}
        ctx.view((x, y), 10.0)


@plugin.method("meadow.go")
def go(ctx: Context, me: Object, x: float, y: float) -> None:
    """Move in a room without an object."""
    ctx.room("meadow").update("pawn", {"x": x, "y": y}, at=(x, y))
    ctx.view((x, y), 10.0)


@plugin.room("duel", members=(2, 2))
class Duel(RoomObject):
    """A room for two players."""


def world() -> TestWorld:
    """A world in which only the worker costs time."""
    return TestWorld([plugin], partitions=1)


def cost(action: Callable[[], Any], times: int) -> float:
    """The mean CPU time per repetition, in microseconds."""
    deliver, Cluster._deliver = Cluster._deliver, lambda self, outputs: None  # type: ignore[method-assign]
    started = time.process_time()
    try:
        for _ in range(times):
            action()
    finally:
        Cluster._deliver = deliver  # type: ignore[method-assign]
    return (time.process_time() - started) / times * 1e6


def ask(client: Any, msg: str, **fields: Any) -> None:
    """Send a request, and do not wait for the reply."""
    client._last_id += 1
    client.unanswered = {client._last_id: {"msg": msg, "id": client._last_id, **fields}}
    client._cluster.ask(client, client._last_id)


def members(made: TestWorld, room: str, count: int) -> list[Any]:
    """Create a room with the given number of clients."""
    clients = [made.login(f"u{number}") for number in range(count)]
    cost(lambda: [ask(client, "room.join", room=room) for client in clients], 1)
    return clients


def entry(size: int) -> float:
    """One entry of a shared map changes."""
    made = world()
    (ann,) = members(made, "shop", 1)
    ask(ann, "shop.fill", room="shop", count=size)
    ask(ann, "shop.buy", room="shop", key="k7")
    return cost(lambda: ask(ann, "shop.buy", room="shop", key="k7"), 30)


def joins(size: int) -> float:
    """Users join a lobby that lists its members, twenty at the same moment."""
    made = world()
    members(made, "lobby", size)
    fresh = [made.login(f"new{number}") for number in range(100)]
    settle, held = made._cluster.settle, fresh[:]

    def twenty() -> None:
        made._cluster.settle = lambda: None  # type: ignore[method-assign]
        for _ in range(20):
            ask(held.pop(), "room.join", room="lobby")
        made._cluster.settle = settle  # type: ignore[method-assign]
        settle()

    return cost(twenty, 5) / 20


def private(size: int) -> float:
    """A field changes beside a map with an entry for each member."""
    made = world()
    clients = members(made, "quiz", size)
    return cost(lambda: ask(clients[0], "quiz.answer", room="quiz"), 50)


def views(size: int) -> float:
    """All members move on a large field and receive their area of interest. The cost is per member."""
    made = world()
    clients = members(made, "field", size)
    side = int(size**0.5) + 1

    def place(number: int, step: int) -> dict[str, float]:
        return {"x": number % side * 5.0 + step, "y": number // side * 5.0}

    def move(step: int) -> None:
        for number, client in enumerate(clients):
            ask(client, "field.go", room="field", **place(number, step))

    move(0)
    made.advance(0.1)
    spent = 0.0
    for step in (1, 2, 3):
        move(step)
        spent += cost(lambda: made.advance(0.06), 1)
    return spent / 3 / size


def near(size: int) -> float:
    """One member moves on a field, and nearby members receive the change."""
    return one_moves(size, "field", "field.go", room="field")


def values(size: int) -> float:
    """One member changes its volatile value in a room without an object, and nearby members receive it."""
    return one_moves(size, "meadow", "meadow.go")


def one_moves(size: int, at: str, method: str, **fields: str) -> float:
    """Members stand in a row in the room `at`, and one in the middle moves with this method."""
    made = world()
    clients = members(made, at, size)
    for number, client in enumerate(clients):
        ask(client, method, **fields, x=number * 5.0, y=0.0)
    made.advance(0.1)
    steps = iter(range(1_000_000))

    def one() -> None:
        ask(clients[size // 2], method, **fields, x=size * 2.5 + next(steps) % 2, y=0.0)
        made.advance(0.06)

    made.advance(1.0)
    one()
    return cost(one, 20)


def search(size: int) -> float:
    """Users ask for a duel while many others wait in rooms of their own."""
    made = world()
    for number in range(size):
        ask(made.login(f"u{number}"), "room.join", room=f"duel:{number}")
    seekers = [made.login(f"s{number}") for number in range(40)]
    return cost(lambda: ask(seekers.pop(), "room.join", room="duel"), 40)


ROWS: dict[str, tuple[Callable[[int], float], int, int]] = {
    "entry": (entry, 1_000, 10_000),
    "joins": (joins, 500, 5_000),
    "private": (private, 50, 500),
    "views": (views, 50, 1_000),
    "near": (near, 50, 2_000),
    "values": (values, 50, 2_000),
    "search": (search, 50, 1_000),
}


def main() -> None:
    """Print the table."""
    TrackingStore.check_event = lambda self, group: None  # type: ignore[method-assign]
    for name in sys.argv[1:] or ROWS:
        measure, small, large = ROWS[name]
        few, many = measure(small), measure(large)
        what = (measure.__doc__ or "").strip()
        print(
            f"{name:8} {small:>6}: {few:8.0f} µs  {large:>6}: {many:8.0f} µs  × {many / few:5.1f}  {what}",
            flush=True,
        )


if __name__ == "__main__":
    main()
