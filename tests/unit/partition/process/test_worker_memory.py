"""Objects that nobody uses do not fill a worker. Each scenario runs in a process of its own."""

from __future__ import annotations

import gc
import subprocess
import sys
from dataclasses import dataclass
from functools import cached_property
from math import inf
from typing import Any

import pytest

from connserver import Context, Object, Plugin, system
from connserver.cluster.messages import Image
from connserver.protocol.ids import named_id
from partition.features.sessions.auth.access import call_user_method
from partition.process import memory
from partition.process.memory import ProcessMemory
from partition.process.reclaimer import IDLE_S, Reclaimer
from partition.process.worker_memory import WorkerMemory
from partition.serving.backup import Backup
from tests.suites import NOT_APPLICABLE
from tests.support.commits import ROOT
from tests.support.primary import Loop
from tests.unit.partition.stages import Stage, caller

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not system.free_heap(), reason=f"{NOT_APPLICABLE}needs glibc"),
]

MIB = 1 << 20
EMPTY_MIB = 180
"""What the process uses at first. Of its 256 MiB, that leaves 44 until new users are refused."""

plugin = Plugin("game", version="1")


@dataclass
class Item:
    name: str
    count: int
    runes: list[int]


@plugin.kind("player")
class Player(Object):
    bag: dict[int, Item] = {}
    """It takes about 70 kB stored, and 2.5 MB live."""
    level: int = 0

    @cached_property
    def board(self) -> list[Any]:
        """About 2.5 MB that only the garbage collector can free."""
        cells: list[Any] = []
        cells += ([cells] for _ in range(30_000))
        return cells


@plugin.method("game.fill")
def fill(ctx: Context, me: Player) -> None:
    me.bag = {slot: Item(f"item number {slot}", 1, [slot % 7]) for slot in range(2000)}


@plugin.method("game.use")
def use(ctx: Context, me: Player) -> None:
    me.bag[7].count += 1


@plugin.method("game.look")
def look(ctx: Context, me: Player) -> int:
    return me.bag[7].count


@plugin.method("game.play")
def play(ctx: Context, me: Player) -> None:
    me.level += len(me.board)


class Worker:
    """The parts of a worker that manage its memory, on a virtual clock."""

    def __init__(self) -> None:
        memory.HEAP_CHECK_SHARE = inf  # otherwise measurements and collections depend on the real clock
        self.loop: Any = Loop()
        self._ballast = bytearray(EMPTY_MIB * MIB - system.used_memory())
        self.memory = WorkerMemory(self.loop, lambda: self.backup, ProcessMemory(256, "group 0"))
        assert self.memory.admission is not None
        self.limit = self.memory.admission
        self.stage = Stage(plugin, memory=self.limit)
        self.store = self.stage.store
        self.backup = Backup(self.store, 0, 1, 10, None)
        self.reclaimer = Reclaimer(self.loop, lambda: self.backup, self.limit)
        self.wait(1)

    def wait(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.loop.run(1)
            self.reclaimer.check_growth()
            self.memory.update(is_primary=True)

    def call(self, name: str, method: str) -> None:
        """Run a handler as one event, and create its player if necessary."""
        oid = named_id("user", name)
        if oid not in self.store:
            assert self.limit.has_room(self.store.size), f"no room for {name}"
            self.stage.run.open_user(oid, name)
        outcome = call_user_method(self.stage._core.outcomes, f"game.{method}", {}, caller(name), 1.0)
        assert outcome.error is None, (name, outcome.error)
        self.loop.run(0)

    def take_turns(self, names: list[str]) -> int:
        """Make a call for each player, and return how many of them had to be loaded."""
        loads = 0
        for name in names:
            loads += self.store.already_live(named_id("user", name)) is None
            self.call(name, "look")
        return loads

    def add_players(self, count: int) -> list[str]:
        """Store players with full bags, which are not live."""
        self.call("first", "fill")
        first = self.store.image(named_id("user", "first"))
        names = [f"player{number}" for number in range(count)]
        for name in names:
            self.store.put(Image(named_id("user", name), first.kind, first.schema, first.data))
        return names


def waves_of_players(worker: Worker) -> None:
    for wave in range(3):
        for number in range(30):
            worker.call(f"player{wave}-{number}", "fill")
            worker.call(f"player{wave}-{number}", "use")
        worker.wait(2 * IDLE_S + 1)
    assert not worker.limit.is_reached


def one_read_of_every_player(worker: Worker) -> None:
    for name in worker.add_players(80):
        worker.call(name, "look")
        assert system.used_memory() < 256 * MIB


def repeated_reads_of_more_players_than_fit(worker: Worker) -> None:
    for name in 2 * worker.add_players(80):
        worker.call(name, "look")


def small_objects_with_cycles(worker: Worker) -> None:
    gc.set_threshold(0)  # a worker's full collections are rare
    for number in range(30):
        worker.call(f"player{number}", "play")
    worker.wait(2 * IDLE_S + 1)
    assert not worker.limit.is_reached


def departed_players_with_cycles(worker: Worker) -> None:
    gc.set_threshold(0)
    for number in 3 * list(range(24)):
        worker.call(f"player{number}", "play")
        worker.wait(number % 4 == 0)
    assert worker.limit.is_reached, "objects that were loaded again are spared"
    worker.wait(2 * IDLE_S + 1)
    assert not worker.limit.is_reached


def active_players_that_do_not_fit(worker: Worker) -> None:
    names = worker.add_players(44)
    worker.take_turns(names[:20])  # these players leave, and their objects are not idle yet
    loads = [worker.take_turns(names[20:]) for _ in range(10)]
    assert 0 < loads[-1] <= 16, loads
    assert worker.limit.is_near, "the alert is raised"
    worker.call("newcomer", "fill")


def active_players_of_a_full_worker(worker: Worker) -> None:
    names = worker.add_players(8)
    _stored = bytearray(50 * MIB)
    worker.wait(1)
    loads = [worker.take_turns(names) for _ in range(4)]
    assert worker.limit.is_reached
    assert loads[-1] == 0, loads


def one_call_that_loads_more_than_fits(worker: Worker) -> None:
    held = [worker.store.live(named_id("user", name)) for name in worker.add_players(140)]
    survivors = [player.bag[0] for player in held]  # type: ignore[union-attr]
    del held
    worker.wait(1)
    assert system.used_memory() > 260 * MIB, f"{len(survivors)} items keep the arenas allocated"
    worker.call("newcomer", "fill")


@pytest.mark.parametrize(
    "scenario",
    [
        waves_of_players,
        one_read_of_every_player,
        repeated_reads_of_more_players_than_fit,
        small_objects_with_cycles,
        departed_players_with_cycles,
        active_players_that_do_not_fit,
        active_players_of_a_full_worker,
        one_call_that_loads_more_than_fits,
    ],
)
def test_live_objects_make_room(scenario: Any) -> None:
    program = f"from {__name__} import *; {scenario.__name__}(Worker())"
    subprocess.run([sys.executable, "-c", program], check=True, cwd=ROOT)
