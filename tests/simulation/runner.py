"""Runs one seed of the replication core, and defines the coverage that a batch of seeds must reach."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from tests.simulation.checkers import Violation
from tests.simulation.clients import Client
from tests.simulation.nemeses import FullDisks, LongCut, Nemesis
from tests.simulation.operators import Operator
from tests.simulation.workers import ReplyCache, SessionLogic
from tests.simulation.world import World

BATCH_SEEDS = 300
"""A batch of at least this size must cover everything in MINIMA."""
FAULTS_S = 4.0
"""The duration of the fault phase, in virtual seconds."""
HEALED_S = 20.0
"""Virtual seconds after healing within which all requests must be answered."""
QUIET_S = 1.5
"""The interval at which convergence of the replicas is checked after healing."""

MINIMA = {
    "tails_replaced": 1, "base_jumps": 1, "killed_in_install": 1, "killed_entering_view_change": 1,
    "killed_in_truncation": 1, "killed_between_write_and_send": 1, "killed_in_append": 1,
    "killed_in_recovery": 1, "recoveries": 1, "views_begun": 1, "views_followed": 1, "torn_writes": 1,
    "old_generation_dropped": 1, "higher_votes_joined": 1, "handoffs": 1, "truncations": 1, "pauses": 1,
    "isolations": 1, "one_way_cuts": 1, "archive_fenced": 1, "known_requests": 1, "damaged_disks": 1,
    "worker_executed_ahead": 1, "worker_refused_stale_grant": 1, "worker_rebased": 1, "worker_killed": 1,
    "killed_all": 1, "early_barriers": 1, "killed_after_early_barrier": 1, "killed_gossip": 1,
    "killed_disk_loss": 1, "quiet_bundles": 1, "sent_ahead": 1, "eras_from_log": 1, "eras_from_archive": 1,
    "eras_that_lost": 1, "eras_ended": 1, "killed_power_loss": 1, "disorderly_boots": 1, "worlds_alone": 1,
    "worlds_power": 1, "worlds_operated": 1, "taken_for_dead": 1, "long_cuts": 1, "long_cuts_one_way": 1,
    "reads_by_lease": 1, "suspensions": 1, "quiesced": 1, "woken": 1,
    "full_disks": 1, "full_disks_without_reserve": 1, "worlds_moves": 1, "reconfig_entries": 1,
    "configs_entered_late": 1, "learners_started": 1, "replicas_released": 1, "written_at_once": 1,
}  # fmt: skip
"""The coverage counters that a batch must reach. A counter at zero is a situation that was not tested."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The verdict on one seed. `error` is empty if all checks held."""

    seed: int
    error: str
    trace_hash: str
    coverage: Counter[str]
    acked: int
    lines: list[str]


def run(seed: int, logic: Callable[[], SessionLogic] = ReplyCache, trace: bool = False) -> Outcome:
    """Run one seed; errors are part of the result."""
    return run_in(World(seed, 2, logic, trace))


def run_in(world: World) -> Outcome:
    """Run a newly created world to its end."""
    error = ""
    try:
        _live(world)
    except Violation as violation:
        error = f"violation: {violation}"
    except AssertionError as failed:
        error = f"invariant: {failed!r}{where(failed)}"
    except Exception as broken:
        error = f"crash: {broken!r}{where(broken)}"
    world.note(error or "held")
    for kind in ("alone", "power", "operated", "moves"):
        world.coverage[f"worlds_{kind}"] += getattr(world, kind)
    world.coverage["virtual_ms"] += int(world.now * 1000)
    world.coverage["committed_ops"] += sum(len(truth) for truth in world.checkers.truth.values())
    world.collect()
    acked = len(world.checkers.finished)
    return Outcome(world.seed, error, world.trace_hash, world.coverage, acked, world.lines or [])


def where(error: BaseException) -> str:
    """Return the source line that raised an error."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        frame = frame.tb_next
    return f" at {frame.tb_frame.f_code.co_filename}:{frame.tb_lineno}" if frame else ""


def _live(world: World) -> None:
    for node in world.nodes.values():
        world.after(world.random.uniform(0, 0.05), lambda node=node: world.boot(node))  # type: ignore[misc]
    clients: list[Client] = []
    requests = world.random.choice((15, 40))

    def arrive() -> None:
        for group in world.placements:
            for number in range(2):
                clients.append(Client(world, f"s{group}{number}", group, requests))

    world.after(0.3, arrive)
    if world.operated:
        Operator(world)
    long_cut = LongCut(world)
    FullDisks(world)
    nemesis: list[Nemesis] = []
    world.after(world.random.uniform(0.2, 0.8), lambda: nemesis.append(Nemesis(world)))
    world.run_until(FAULTS_S)
    for each in nemesis:
        each.stopped = True
    world.stop_changes()
    if world.operated:
        long_cut.end()  # a lost log is restored only if both other nodes can be reached
    world.heal()
    world.archive.down = False
    world.run_until(FAULTS_S + HEALED_S, lambda: all(client.done for client in clients))
    world.checkers.check_finished(clients)
    long_cut.end()
    world.heal()
    _settle(world)
    world.checkers.check_history()


def _settle(world: World) -> None:
    """Wait until all replicas are equal: a recovery may still be in progress, or a node paused."""
    for _ in range(int(HEALED_S / QUIET_S)):
        world.run_until(world.now + QUIET_S)
        with suppress(Violation):
            world.checkers.check_converged()
            return
    world.checkers.check_converged()
