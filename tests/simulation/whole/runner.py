"""Runs one seed of the whole cluster."""

from __future__ import annotations

from contextlib import suppress

from tests.simulation.checkers import Violation
from tests.simulation.nemeses import LongCut
from tests.simulation.runner import Outcome, where
from tests.simulation.whole.allocations import FailingAllocations
from tests.simulation.whole.bots import Bot
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.handlers import FailingHandlers, has_failing_handlers
from tests.simulation.whole.nemesis import WholeNemesis
from tests.simulation.whole.probes import counting
from tests.simulation.whole.world import WholeWorld

FAULTS_S = 4.0
HEALED_S = 25.0
QUIET_S = 1.5
RESTORED_S = 60.0
"""How long a restored world may take. Its timers and sessions are based on the time at which it was
stored.
"""
USERS = 2
"""The number of users per group."""
BOARD_FROM = 25
"""The first seed whose world has a room with shared state. Known bugs are detected by the seeds before it."""

MINIMA = {
    "worlds_whole": 1, "worlds_expiring": 1, "resumes": 1, "resumes_with_replay": 1, "rooms_resumed": 1,
    "duplicates_answered": 1, "duplicates_in_progress": 1, "outputs_replayed": 1, "outbox_resent": 1,
    "cursors_refused": 1, "parked": 1, "timers_fired": 1, "timers_after_failover": 1, "expiries": 1,
    "bots_expired": 1, "gateway_deaths_with_requests": 1, "gateway_killed_alone": 1, "gateways_stopped": 1,
    "workers_stopped": 1, "worker_killed": 1, "worker_began_anew": 1, "connections_broken": 1,
    "connections_stalled": 1, "clients_gone": 1, "archived": 1, "archive_fenced": 1, "handoffs": 1,
    "long_cuts": 1, "primaries_moved": 1, "allocations_failed": 1, "rounds_complete": 1,
    "worlds_restored": 1,
}  # fmt: skip
"""The coverage counters that a batch must reach. A counter at zero is a situation that was not tested."""


def run(seed: int, trace: bool = False) -> Outcome:
    """Run one seed; errors are part of the result."""
    world = WholeWorld(seed, trace)
    error = ""
    bots: list[Bot] = []
    with simulated_environment(world), counting(world.coverage), FailingHandlers(world) as handlers:
        try:
            _live(world, bots, handlers)
            _restore(world)
        except Violation as violation:
            error = f"violation: {violation}"
        except AssertionError as failed:
            error = f"invariant: {failed!r}{where(failed)}"
        except Exception as broken:
            error = f"crash: {broken!r}{where(broken)}"
        world.end()
    world.note(error or "held")
    world.coverage["worlds_whole"] += 1
    world.coverage["worlds_expiring"] += world.settings.expires
    world.coverage["whole_virtual_ms"] += int(world.now * 1000)
    world.coverage["committed_ops"] += sum(len(truth) for truth in world.checkers.truth.values())
    world.collect()
    acked = sum(1 for bot in bots for asked in bot.asked if asked.reply)
    return Outcome(seed, error, world.trace_hash, world.coverage, acked, world.lines or [])


def _live(world: WholeWorld, bots: list[Bot], handlers: FailingHandlers) -> None:
    for node in world.nodes.values():
        world.after(world.random.uniform(0, 0.05), lambda node=node: world.boot(node))  # type: ignore[misc]
    plan = world.random.choice((30, 60))
    world.after(0.3, lambda: arrive(world, bots, plan))
    long_cut = LongCut(world)
    FailingAllocations(world)
    nemesis: list[WholeNemesis] = []
    world.after(world.random.uniform(0.5, 1.2), lambda: nemesis.append(WholeNemesis(world, bots)))
    world.run_until(FAULTS_S)
    for each in nemesis:
        each.stopped = True
    world.heal()
    world.run_until(FAULTS_S + HEALED_S, lambda: bool(bots) and all(bot.done for bot in bots))
    for bot in bots:
        if not bot.done:
            world.judge.violation(f"{bot.user} still waits for {[a.message for a in bot.open.values()]}")
    long_cut.end()
    world.heal()
    handlers.stop()
    settle(world, bots)
    world.judge.check_whole(bots)


def _restore(world: WholeWorld) -> None:
    """Restore a random snapshot of the archive, and check that the calls in flight at that time complete."""
    if not world.archive.worlds:
        return
    objects = world.random.choice(world.archive.worlds)
    again = WholeWorld(world.seed)
    with simulated_environment(again):
        again.archive.objects = dict(objects)
        again.judge.begin_with(objects.values())
        for node in again.nodes.values():
            again.boot(node)
        again.run_until(1.0)
        again.run_until(RESTORED_S, lambda: not again.judge.still_pending())
        pending = again.judge.still_pending()
        if pending:
            again.judge.violation(f"in a restored world something is still pending: {pending}")
        again.judge.check_gold()
        again.end()
    world.coverage["worlds_restored"] += 1


def arrive(world: WholeWorld, bots: list[Bot], plan: int) -> None:
    """Create the clients."""
    settings = world.settings
    users = [user for group in world.placements for user in settings.names("user", group, USERS)]
    rooms = [name for group in world.placements for name in settings.names("room", group, 1)]
    for user in users:
        others = [other for other in users if other != user]
        bots.append(Bot(world, user, others, rooms, plan, marks=world.seed >= BOARD_FROM))
    for bot in bots if has_failing_handlers(world.seed) else ():
        bot.payees = [other for other in bots if other is not bot]
    for group in world.placements:
        bots.append(Bot(world, settings.names("user", group, 1)[0], [], [], plan, watches=True))


def settle(world: WholeWorld, bots: list[Bot]) -> None:
    """Wait until nothing is in flight and all replicas are equal."""
    for _ in range(int(HEALED_S / QUIET_S)):
        world.run_until(world.now + QUIET_S)
        if world.judge.still_pending() or not all(bot.done for bot in bots):
            continue
        if world.judge.events_in_flight(bots) or world.archive.lacks():
            continue
        with suppress(Violation):
            world.judge.check_converged()
            return
    if world.archive.lacks():
        world.judge.violation(world.archive.lacks())
    world.until_equal(QUIET_S)  # a timer of a group may just have written something
