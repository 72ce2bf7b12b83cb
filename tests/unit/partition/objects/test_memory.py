"""Admission control in a worker with a memory limit."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from connserver import Context, Object, Plugin, system
from connserver.runtime.memory_needs import overdraft
from partition.objects.memory import COPIES, Demand, MemoryLimit, MemoryLimitReached
from partition.objects.store import Store
from tests.suites import NOT_APPLICABLE
from tests.unit.partition.stages import ANN, Stage

MIB = 1 << 20
LIMIT = 256 * MIB

plugin = Plugin("stage", version="1")


@plugin.kind("player")
class Player(Object):
    text: str = ""
    bag: list[str] = []


@plugin.method("stage.write")
def write(ctx: Context, me: Player, size: int) -> None:
    me.text = "x" * size


@plugin.method("stage.take")
def take(ctx: Context, me: Player) -> None:
    me.bag.append("sword")


@plugin.internal
def receive(ctx: Context, me: Player, size: int) -> None:
    me.text = "x" * size


class Machine:
    """A worker process that uses `used` bytes."""

    def __init__(self) -> None:
        self.used = 100 * MIB
        self.empty_pools = 0
        self.memory = MemoryLimit(LIMIT, lambda: self.used, "group 3", lambda: self.empty_pools)

    def use(self, mebibytes: int) -> None:
        """Set the memory in use, and measure it as the worker does once a second."""
        self.used = mebibytes * MIB
        self.memory.measure()

    def free(self, size: int) -> bool:
        """Unload objects, of which there are enough."""
        self.used -= size
        return True


def fits(memory: MemoryLimit, size: int, growth: int | None = None, **more: Any) -> bool:
    try:
        memory.check(
            Demand(size, size if growth is None else growth), 10 * MIB, begun=more.get("begun", False)
        )
    except MemoryLimitReached:
        return False
    return True


def test_all_calls_are_admitted_until_only_the_reserve_is_left() -> None:
    machine = Machine()
    memory = machine.memory
    assert fits(memory, 16 * MIB)
    machine.use(200)
    assert not fits(memory, 16 * MIB), "its copies would not fit"
    assert fits(memory, MIB) and not memory.measure() > LIMIT
    machine.use(230)
    assert not fits(memory, MIB) and memory.is_reached
    assert fits(memory, 1_000), "small changes go on"
    assert fits(memory, MIB, growth=-1), "and deletions"
    machine.use(245)
    assert not fits(memory, 1_000) and fits(memory, 1_000, begun=True) and fits(memory, 1_000, growth=0)
    machine.use(100)
    assert not memory.is_reached


def test_a_world_that_grows_can_always_restart() -> None:
    """This holds even for the smallest steps, and if memory is never released."""
    machine = Machine()
    memory = machine.memory
    stored = 0
    for size in (MIB, 100_000, 1_000, 200):
        refused = 0
        while refused < 3:
            try:
                memory.check(Demand(size, size), stored, begun=True)
            except MemoryLimitReached:
                refused += 1
            else:
                stored += size
                machine.used += size
            if stored > LIMIT:
                raise AssertionError("it has stored more than there is")
    assert machine.used < LIMIT + overdraft(LIMIT) // 3


@pytest.mark.parametrize("used", [230, 255])
def test_memory_freed_by_deletions_can_be_reused(used: int) -> None:
    machine = Machine()
    memory = machine.memory
    memory.check(Demand(MIB, MIB), 80 * MIB, begun=False)
    machine.use(used)
    assert memory.has_room(70 * MIB)
    memory.check(Demand(MIB, MIB), 70 * MIB, begun=False)
    with pytest.raises(MemoryLimitReached):
        memory.check(Demand(MIB, MIB), 80 * MIB, begun=False)


def test_memory_is_freed_once_until_more_is_used() -> None:
    machine = Machine()
    freed_at = []

    def free_nothing(size: int) -> bool:
        freed_at.append(machine.used // MIB)
        return False

    machine.memory.free_idle = free_nothing
    for used in (220, 230, 230, 231, 240, 226, 232, 275, 285, 292):
        machine.used = used * MIB
        machine.memory.make_room()
    assert freed_at == [230, 240, 232, 275, 292]


def test_only_the_memory_that_does_not_fit_is_freed() -> None:
    machine = Machine()
    machine.memory.free_idle = machine.free
    for _ in range(2):
        machine.use(222)
        assert 210 * MIB < machine.memory.make_room() <= 216 * MIB


def test_loaded_objects_are_measured_before_the_next_request() -> None:
    machine = Machine()
    machine.memory.free_idle = machine.free
    machine.use(215)
    machine.used += 15 * MIB
    machine.memory.add_loaded(MIB // 2)
    assert machine.memory.has_room(0)
    assert machine.used < 220 * MIB


@pytest.mark.parametrize(
    ("allocated", "admits_large_writes", "admits_users"),
    [(280, True, True), (290, False, True), (297, False, False)],
)
def test_empty_pools_are_free_while_the_overdraft_has_room(
    allocated: int, admits_large_writes: bool, admits_users: bool
) -> None:
    machine = Machine()
    machine.empty_pools = 150 * MIB
    machine.use(allocated)
    assert machine.memory.is_near
    assert machine.memory.has_room(10 * MIB) is admits_users
    assert fits(machine.memory, 100_000) is admits_large_writes
    assert fits(machine.memory, 100_000, growth=10)


@pytest.mark.parametrize(
    "is_admitted",
    [
        lambda memory: fits(memory, MIB),
        lambda memory: memory.has_room(0),
        lambda memory: not memory.is_nearly_exhausted(),
        lambda memory: memory.spare() > 20 * MIB,
    ],
    ids=["write", "new user", "search index", "reload"],
)
def test_idle_memory_is_freed_before_a_refusal(is_admitted: Callable[[MemoryLimit], bool]) -> None:
    machine = Machine()
    machine.use(245)
    machine.memory.free_idle = machine.free
    assert is_admitted(machine.memory)
    assert not machine.memory.is_reached


def test_freeing_memory_for_a_call_keeps_its_objects() -> None:
    machine = Machine()
    stage = Stage(plugin, memory=machine.memory)
    ann = id(stage.store.live(ANN))

    def free_idle(size: int) -> bool:
        stage.store.drop_live()
        assert id(stage.store.already_live(ANN)) == ann
        return machine.free(size)

    machine.use(230)
    machine.memory.free_idle = free_idle
    stage.ok("stage.write", size=900_000)


def test_a_refused_call_changes_nothing_and_says_why() -> None:
    machine = Machine()
    machine.use(200)
    store = Store()
    stage = Stage(plugin, store=store, memory=machine.memory)
    stage.ok("stage.write", size=100)
    before = store.image(ANN)
    machine.use(230)
    outcome = stage.call("stage.write", {"size": 900_000})
    assert outcome.error is not None and outcome.error.error == "too_large"
    assert outcome.error.reason.startswith("group 3 has no memory for the 900")
    assert store.image(ANN) == before and not stage.incidents
    stage.ok("stage.take")
    failed = stage.internal("stage.receive", size=900_000)
    assert failed.failed, "a continuation is parked and not lost"


def test_copies_are_counted_between_measurements() -> None:
    measured = []
    memory = MemoryLimit(LIMIT, lambda: measured.append(1) or 100 * MIB, "group 3")  # type: ignore[func-returns-value]
    for _ in range(10):
        assert fits(memory, MIB)
    assert len(measured) == 1, "measuring takes system calls"
    for _ in range(LIMIT // MIB // COPIES):
        assert fits(memory, MIB)
    assert len(measured) > 1


def test_live_objects_are_read_again_after_they_were_dropped() -> None:
    stage = Stage(plugin)
    stage.ok("stage.take")
    stage.store.drop_live()
    assert stage.store.live(ANN) is not None
    stage.ok("stage.take")
    assert stage.stored()["bag"] == ["sword", "sword"]


def test_a_worker_is_not_full_once_objects_are_gone_although_it_keeps_their_memory() -> None:
    machine = Machine()
    machine.use(230)
    assert machine.memory.is_full(60 * MIB)
    assert not machine.memory.is_full(30 * MIB) and machine.memory.is_near
    assert machine.memory.is_full(60 * MIB)


def test_a_deletion_whose_memory_was_released_does_not_raise_the_limit() -> None:
    machine = Machine()
    machine.use(230)
    assert machine.memory.is_full(100 * MIB)
    machine.use(120)
    machine.use(230)  # small objects take far more memory than their images
    assert machine.memory.is_full(30 * MIB)


def test_a_full_worker_can_load_a_small_plugin() -> None:
    machine = Machine()
    machine.use(272)
    assert 4 * MIB <= machine.memory.spare() < overdraft(LIMIT) // 4


REFILL = """
from partition.process.memory import ProcessMemory
memory = ProcessMemory(256, "group 0")
blocks = [b"x" * 50_000 for _ in range(5_000)]
full = memory.admission.measure()
blocks = blocks[::100] + blocks[-1:]  # these keep the heap from shrinking
memory._check_at = 0
print(full, memory.admission.measure())
memory.update_limit()
large = b"x" * (150 << 20)
"""


@pytest.mark.skipif(not system.free_heap(), reason=f"{NOT_APPLICABLE}needs glibc")
def test_freed_memory_in_the_middle_of_the_heap_can_be_used_for_anything() -> None:
    full, emptied = map(int, subprocess.check_output([sys.executable, "-c", REFILL]).split())
    assert full - emptied > 220 * MIB
