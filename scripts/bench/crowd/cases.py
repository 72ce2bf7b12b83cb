"""What scripts/bench/crowd_costs.py measures.

A case is a generator. After each step, it yields how many actions that had, or 0 if it is not to be measured.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from crowd.games import market, social, template
from crowd.workers import Workers

from connserver import Plugin

Steps = Iterator[float]

PLAYERS = 2_048
CALLS_PER_GROUP = 4
"""In one turn, on average, so that the load grows with the groups and their batches stay alike."""


class Case(NamedTuple):
    """`groups` applies when trees are compared."""

    title: str
    game: Callable[[Path], Plugin]
    play: Callable[[Workers], Steps]
    groups: int = 4


def log_in(workers: Workers, count: int, room: str = "") -> list[str]:
    """Return the names of new players."""
    users = [f"player{number}" for number in range(count)]
    for user in users:
        workers.login(user)
    workers.step()
    if room:
        for user in users:
            workers.call(user, "room.join", room=room)
        workers.step()
    return users


def friends(workers: Workers, count: int, stride: int, *, is_long_absence: bool = False) -> Steps:
    """All are friends of each other, and one in `stride` is online."""
    me, *others = users = log_in(workers, count + 1)
    online = others[::stride]
    for user in sorted({*others} - {*online}):
        workers.call(user, "logout")
    workers.step()
    workers.call(me, "game.befriend", statuses={user: user in (me, *online) for user in users})
    workers.step()
    yield 0
    for visit in range(1, 6 if count > 50 else 31):
        share = 0.5 if visit > 1 else 0
        workers.call(me, "logout")
        workers.step()
        yield share
        if is_long_absence:
            for user in online:
                workers.call(user, "logout")
            online = others[visit % stride :: stride]
            for user in online:
                workers.login(user)
            workers.step()
            yield 0
        workers.login(me)
        workers.step()
        yield share
        workers.call(me, "friends.list")
        workers.step()
        assert [each["name"] for each in workers.replies[me]["friends"] if each["online"]] == online
        yield 0


def state(workers: Workers) -> Steps:
    """Change a counter for three seconds, and wait for the last event."""
    users = log_in(workers, 10_000)
    yield 0
    for user in users[:300]:
        workers.call(user, "game.count")
        workers.step(0.01)
        if user == users[299]:
            workers.step(1)
        yield 1


def lobby(workers: Workers) -> Steps:
    """For 200 seconds, a player leaves or arrives each second, in a random order."""
    users = log_in(workers, 500, "lobby")
    workers.step(5)
    yield 0
    for number, arrives in enumerate(Random(1).sample([False, True] * 100, 200)):
        if arrives:
            workers.login(f"newcomer{number}")
            workers.step(0)
            workers.call(f"newcomer{number}", "room.join", room="lobby", history=30)
        else:
            workers.call(users.pop(), "logout")
        workers.step(1)
        yield 0.5


def search(workers: Workers, sellers: int = 512) -> Steps:
    """Read pages of 20 among 10,240 lots."""
    random, users = Random(1), log_in(workers, 512)
    prices = random.sample(range(1_000_000), 10_240)
    for number in range(512):
        workers.call(users[number % sellers], "game.offer", prices=prices[number::512])
    workers.step()
    prices.sort()
    for number, user in enumerate(users[:66]):
        least = random.randrange(500_000)
        workers.call(user, "game.search", least=least)
        while user not in workers.replies:
            workers.step()
        first = bisect_left(prices, least)
        assert [item["price"] for item in workers.replies[user]["items"]] == prices[first : first + 20]
        yield int(number >= 2)  # the first builds the indexes


def play(workers: Workers) -> Steps:
    """All steer 20 times a second, in matches of four."""
    users = log_in(workers, PLAYERS, "match")
    workers.step(6)
    rooms = {user: workers.replies[user]["room"] for user in users}
    for tick in range(1, 19):
        for number, user in enumerate(users):
            goal = f'{{"x":{number * 37 % 100},"y":{number * 11 % 100}}}'
            workers.input(user, rooms[user], tick, f'"match.go",{goal}')
        workers.step()
        yield PLAYERS / 20 if tick > 2 else 0


def call_once(workers: Workers, msg: str, **fields: Any) -> Steps:
    """Each player makes this call."""
    users = log_in(workers, PLAYERS)
    yield 0
    batch = CALLS_PER_GROUP * len(workers.cpu_ms)
    for number, user in enumerate(users, 1):
        workers.call(user, msg, **fields)
        if number % batch == 0 or number == PLAYERS:
            workers.step(0)  # no time passes, so that the ticks of new matches do not count
        if number % 256 == 0:
            yield 256
    assert len(workers.replies) == PLAYERS


COSTS = {
    "friends": Case(
        "A login and logout: 200 friends, a tenth online", social, partial(friends, count=200, stride=10)
    ),
    "few": Case(
        "A login and logout: 20 friends, a tenth online", social, partial(friends, count=20, stride=10)
    ),
    "absent": Case(
        "A login and logout: 20 friends, another tenth online each time",
        social,
        partial(friends, count=20, stride=10, is_long_absence=True),
    ),
    "online": Case(
        "A login and logout: 20 friends, all online", social, partial(friends, count=20, stride=1)
    ),
    "state": Case("A change of game state: 100 a second, 10,000 clients", market, state),
    "lobby": Case("A departure and an arrival in the template's lobby of 500", template, lobby),
    "search": Case("A search on 16 groups", market, search, 16),
    "skewed": Case("A search on 16 groups, with all lots in one", market, partial(search, sellers=1), 16),
}
CAPACITY = {
    "play": Case("A second of a match", template, play),
    "own": Case(
        "A write in the player's partition", market, partial(call_once, msg="game.offer", prices=[1])
    ),
    "match": Case("Finding a match", template, partial(call_once, msg="room.join", room="match")),
    "join": Case("Joining the one lobby", template, partial(call_once, msg="room.join", room="lobby")),
    "board": Case("Reading one leaderboard", template, partial(call_once, msg="best.top")),
    "search": Case("A search", market, search),
}
