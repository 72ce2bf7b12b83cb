"""A group at its memory limit refuses every kind of growth, and keeps serving its players."""

import gc
import tracemalloc
import weakref
from collections import Counter
from unittest.mock import patch

import pytest

from connserver import Context, Object, Plugin, Refused, Result
from connserver.errors import ClientError
from connserver.runtime.memory_needs import overdraft, suitable_limit
from partition.loading.assembly import assemble
from partition.objects import memory
from partition.objects.memory import MemoryLimit
from partition.process.memory import ProcessMemory
from partition.testing import TestWorld
from tests.support.primary import PrimaryHarness, name_in
from tests.support.promotion import Promoted

MIB = 1 << 20
LIMIT = 256 * MIB

plugin = Plugin("game", "1")


@plugin.kind("player")
class Player(Object):
    gold: int = 127
    phases: int = 0


@plugin.kind("note")
class Note(Object):
    text: str = ""


@plugin.background(durable=True, retries=10)
def upload(text: str) -> None:
    raise Refused("down", retry_after_ms=600_000)


@plugin.internal
def keep(ctx: Context, me: Player, text: str) -> None:
    ctx.objects.create(Note, text=text)


@plugin.method("game.store")
def store(ctx: Context, me: Player, how: str, size: int, number: int) -> None:
    text = "x" * size
    match how:
        case "object":
            ctx.objects.create(Note, text=text)
        case "job":
            ctx.background(upload, text=text)
        case "timer":
            ctx.timer(f"t{number}").set(keep, after_s=3600, text=text)
        case "call":
            ctx.call(me, keep, text=text)


@plugin.internal
def uploaded(ctx: Context, me: Player, result: Result) -> None:
    pass


@plugin.method("game.pile_up")
def pile_up(ctx: Context, me: Player, how: str) -> None:
    for number in range(500):
        match how:
            case "jobs":
                ctx.background(upload, then=uploaded, text="")
            case "timers":
                ctx.timer(f"t{number}").set(keep, after_s=3600, text="")
            case "messages":
                ctx.call(ctx.objects.user(name_in(1, 2)), keep, text="")


@plugin.internal
def discard(ctx: Context, me: Note) -> None:
    ctx.objects.delete(me)


@plugin.method("game.clean")
def clean(ctx: Context, me: Player) -> None:
    ctx.each(Note, discard)


@plugin.internal
def next_phase(ctx: Context, me: Player) -> None:
    me.phases += 1
    ctx.timer(f"phase{me.phases % 2}").set(next_phase, after_s=10)


@plugin.method("game.play")
def play(ctx: Context, me: Player) -> int:
    me.gold *= 300
    ctx.tell(me, "game.news", text="x" * 1000)
    ctx.timer(f"phase{me.phases % 2}").set(next_phase, after_s=10)
    return me.phases


def fill(world, left):
    """Leave so many bytes below the limit. Each object takes much memory, so that few are needed."""
    store = world._cluster.groups[0].store
    base = LIMIT - left - store.size - 10_000 * len(store)
    limit = MemoryLimit(LIMIT, lambda: base + store.size + 10_000 * len(store), "group 0")
    world._cluster.groups[0].dispatcher.memory = limit
    return limit


@pytest.fixture
def world():
    return TestWorld([plugin], groups=1, open_rooms=True)


@pytest.mark.parametrize("size", [0, 50_000])
@pytest.mark.parametrize("how", ["object", "job", "timer", "call", "room"])
def test_growth_is_refused_and_play_continues(world, how, size):
    ann, bob = world.login("ann"), world.login("bob")
    bob.call("game.play")
    limit, codes = fill(world, (4 if how == "call" else 16) * MIB + 200_000), Counter()
    for number in range(40):
        limit.measure()
        if how == "room":
            reply = ann.call("room.join", room=f"room{number}")
        else:
            reply = ann.call("game.store", how=how, size=size, number=number)
        codes[reply.get("code")] += 1
    assert codes["backlog" if how == "call" and not size else "memory_limit"] >= 20
    assert limit.is_full(world._cluster.groups[0].store.size)
    world.advance(35)
    assert world.login("bob").call("game.play")["result"] == 3


@pytest.mark.slow(after=3)
@pytest.mark.parametrize("how", ["jobs", "timers", "messages"])
@pytest.mark.parametrize("users", [2, 4])
def test_a_new_primary_needs_as_much_memory_for_a_backlog_as_the_former(tmp_path, how, users):
    gc.freeze()  # so that the collections below skip what earlier tests have left
    tracemalloc.start()
    try:
        former = PrimaryHarness(tmp_path, groups=2, plugin=plugin)
        former.open()
        empty, _ = tracemalloc.get_traced_memory()
        for connection in range(1, users + 1):
            former.login(f"user{connection}", connection)
            former.call("game.pile_up", connection, how=how)
            former.commit()
        backup, former.log.submits, former.delivered[:] = former.backup, [], []
        assert len(backup.store) > 500 * users
        gc.collect()
        before, _ = tracemalloc.get_traced_memory()
        backup.store.snapshots = former = None
        gc.collect()
        tracemalloc.reset_peak()
        new = PrimaryHarness(tmp_path, groups=2, plugin=plugin, backup=backup)
        new.group.tick(1100)
        after, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak - empty < 1.3 * (before - empty)
    assert after - empty > 0.8 * (before - empty), "what it needs later must count against the limit"


def test_a_demoted_worker_frees_everything_but_its_store(tmp_path):
    process, worker = ProcessMemory(0, "group 0"), Promoted(tmp_path, assemble([plugin]))
    store, jobs = worker.primary.group.store, weakref.ref(worker.primary.group.jobs)
    worker.active.stop()
    del worker
    process.on_demoted()
    process.free_former_primary(after_s=3600)
    assert jobs() is not None
    process.free_former_primary()
    assert jobs() is None and store.snapshots is None


def test_a_full_group_can_be_cleaned_up_with_a_sweep_that_waits_for_the_archive(world):
    ann = world.login("ann")
    ann.call("game.store", how="object", size=10, number=0)
    fill(world, 0)
    (group,) = world._cluster.groups
    with patch.object(group.scheduler.sweeps, "_unarchived_bytes", lambda: 20 * MIB):
        assert ann.call("game.clean")["status"] == 0
        world.advance(1)
    assert group.store.count("note")
    world.advance(1)
    assert not group.store.count("note")


def test_new_users_are_refused_until_there_is_room(world):
    world.login("ann").call("logout")
    fill(world, 30 * MIB)
    with pytest.raises(ClientError, match="group 0 has no memory for new users"):
        world.login("bob")
    assert world.login("ann").call("game.play")["status"] == 0
    fill(world, 40 * MIB)
    assert world.login("bob").call("game.play")["status"] == 0


def test_an_overdrawn_worker_admits_only_as_many_sessions_as_it_has_had(world, monkeypatch):
    monkeypatch.setattr(memory, "MIN_SESSIONS", 1)
    first = world.login("ann")
    fill(world, -20 * MIB)
    world.login("ann")
    with pytest.raises(ClientError, match="no memory for more sessions"):
        world.login("ann")
    first.call("logout")
    world.login("ann")


@pytest.mark.parametrize("gibibytes", [2, 4, 64])
@pytest.mark.parametrize("workers", [1, 3])
def test_a_suitable_limit_uses_most_of_the_machine_but_not_all(gibibytes, workers):
    limit = suitable_limit(gibibytes << 30, workers) * MIB
    assert 0.65 < workers * (limit + overdraft(limit)) / (gibibytes << 30) < 0.85
