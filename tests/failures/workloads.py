"""Workloads: their clients, and the requests that those send.

Requests are not idempotent, so a duplicate execution is detected. They contain their own ids, so a mismatched
reply is detected. Every partition group has clients.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import count
from random import Random
from typing import Any, Final

from connserver.protocol.ids import even_groups, named_id
from tests.failures.transcript import Part
from tests.failures.wire import BOTH

Request = dict[str, Any]
Seen = Mapping[str, int]
"""The last value that a client received of each register."""

READS: Final = 0.15
"""The share of reads among a writer's requests."""


def home(kind: str, name: str, groups: int) -> int:
    """The partition group of the user or room with this name."""
    return int(even_groups(groups).of(named_id(kind, name)))


def names(kind: str, prefix: str, groups: int) -> list[str]:
    """One name for each group, in the order of the groups, whose user or room is in that group."""
    by_group: dict[int, str] = {}
    for number in count():
        name = f"{prefix}{number}"
        by_group.setdefault(home(kind, name, groups), name)
        if len(by_group) == groups:
            return [by_group[group] for group in range(groups)]
    raise AssertionError


# --- roles: the request with this id ---------------------------------------------------------------


def _write(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "count.get" if random.random() < READS else "count.add"}


def _read(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "count.get"}


def _append(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "list.append", "item": number}


def _talk(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "room.send", "room": part.room, "k": number}


def _give(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "gift.give", "to": random.choice(part.others)}


def _ring(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "bell.set", "item": number}


def _trade(part: Part, number: int, random: Random, seen: Seen) -> Request:
    """Offer or buy one of the items that two traders pass back and forth. Often it is the other trader's
    turn.
    """
    thing = random.choice(things(part) + things_of(part.others[0]))
    price = 1 + int(thing.rpartition("-")[2]) % 5
    if random.random() < 0.5:
        return {"msg": "trade.offer", "thing": thing, "price": price}
    return {"msg": "trade.buy", "seller": f"user:{part.others[0]}", "thing": thing, "price": price}


def _pay(part: Part, number: int, random: Random, seen: Seen) -> Request:
    """Mint some coins, and afterwards only pass them on."""
    if number <= COINS:
        return {"msg": "coin.make", "item": part.number * COINS + number}
    return {"msg": "coin.give", "to": random.choice(part.others)}


def _look(part: Part, number: int, random: Random, seen: Seen) -> Request:
    return {"msg": "cell.read", "cell": random.choice(cells(part.user))}


def _keep(part: Part, number: int, random: Random, seen: Seen) -> Request:
    """Read or write a register of the own user, or compare-and-set one of any user. All values differ."""
    item = part.number + KEEPERS * number
    chance = random.random()
    if chance < 0.6:
        cell = random.choice(cells(part.user))
        return (
            {"msg": "cell.read", "cell": cell}
            if chance < 0.4
            else {"msg": "cell.write", "cell": cell, "item": item}
        )
    user = random.choice((part.user, *part.others))
    cell = random.choice(cells(user))
    return {"msg": "cell.swap", "to": user, "cell": cell, "expected": seen.get(cell, 0), "item": item}


COINS: Final = 16
"""The coins that each payer makes."""
KEEPERS: Final = 1_000
"""More than the clients of a trial."""


def cells(user: str) -> list[str]:
    """The registers of a user."""
    return [f"{user}.{number}" for number in range(3)]


GOLD: Final = 10_000
"""What a trader begins with."""


def things(part: Part) -> list[str]:
    """The items that a trader starts with."""
    return things_of(part.user)


def things_of(user: str) -> list[str]:
    """The items that the trader with this user name starts with."""
    return [f"{user}-{number}" for number in range(3)]


ROLES: Final[dict[str, Callable[[Part, int, Random, Seen], Request]]] = {
    "writer": _write,
    "reader": _read,
    "appender": _append,
    "talker": _talk,
    "giver": _give,
    "ringer": _ring,
    "trader": _trade,
    "payer": _pay,
    "keeper": _keep,
    "looker": _look,
}
AUDITOR: Final = "auditor"
"""Asks only when all others have ended."""


def request(part: Part, number: int, random: Random, seen: Seen) -> Request:
    """A client's request with this id."""
    return {**ROLES[part.role](part, number, random, seen), "id": number}


# --- casts -----------------------------------------------------------------------------------------


def _counter(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    """The reader is another session of the writer's user, at another gateway."""
    for user in names("user", f"{tag}-count", groups):
        yield user, "writer", "", ()
        yield user, "reader", "", ()


def _list(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    for user in names("user", f"{tag}-list", groups):
        yield user, "appender", "", ()


def _room(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    rooms = names("room", f"{tag}-room", groups)
    for room in (rooms[0], rooms[-1]):
        for user in names("user", f"{room}-talk", groups):
            yield user, "talker", room, ()


def _gift(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    users = names("user", f"{tag}-gift", groups)
    for user in users:
        yield user, "giver", "", tuple(users)


def _bell(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    for user in names("user", f"{tag}-bell", groups):
        yield user, "ringer", "", ()


def _coins(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    users = names("user", f"{tag}-coins", groups)
    for user in users:
        yield user, "payer", "", tuple(other for other in users if other != user)


def _circles(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    for circle in "abcd":
        yield from _coins(f"{tag}{circle}", groups)


def _register(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    """Three sessions of each user, at three gateways. One only reads, so that it never waits for a write."""
    users = names("user", f"{tag}-register", groups)
    for group, user in enumerate(users):
        for number in range(3):
            yield user, "looker" if number == group % 3 else "keeper", "", tuple(users)


def _mixed(tag: str, groups: int) -> Iterator[tuple[str, str, str, tuple[str, ...]]]:
    for cast in (_counter, _list, _room, _gift, _bell):
        yield from cast(tag, groups)


WORKLOADS: Final = {
    "counter": _counter,
    "list": _list,
    "room": _room,
    "gift": _gift,
    "bell": _bell,
    "register": _register,
    "coins": _circles,
    "mixed": _mixed,
}


def cast(workload: str, tag: str, groups: int, encodings: tuple[str, ...] = BOTH) -> list[Part]:
    """The clients of a workload, with alternating encodings. `tag`: a prefix for new users and rooms.

    If there are several groups, there are also clients in each that hand coins to those in others.
    """
    rows = [*WORKLOADS[workload](tag, groups)]
    if groups > 1 and workload != "coins":
        rows += _coins(tag, groups)
    return [
        Part(
            number,
            user,
            role,
            encodings[number // 2 % len(encodings)],
            home("user", user, groups),
            room,
            others,
        )
        for number, (user, role, room, others) in enumerate(rows)
    ]
