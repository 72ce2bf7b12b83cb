"""Prepares and runs a drill."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.drill.judge import DrillReport, Judge
from connserver.admin.drill.load import Course, Load, Plan
from connserver.admin.drill.session import DrillSession
from connserver.admin.drill.targets import (
    KillTarget,
    Victim,
    choose_victim,
    gateways_of,
    health_problem,
    room_names,
)
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.objects import delete_object
from connserver.admin.operations import Effect, operation
from connserver.admin.players.tokens import guest_tokens
from connserver.admin.polling import retry
from connserver.admin.roles import OPERATOR
from connserver.admin.status import status_with_gateways
from connserver.auth.player_keys import player_of
from connserver.cluster.admin_api.status import Status
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, NotFound
from connserver.protocol.ids import Groups, format_oid, named_id
from connserver.system import is_local_process
lazy from connserver.system.event_loop import new_event_loop

SENDERS_PER_ROOM: Final = 4
OPERATIONS_PER_SENDER: Final = 25.0
"""Per second; the default limit of a session is eight times as high."""
MIN_SENDERS: Final = 4
MAX_SENDERS: Final = 64
CLEANUP_TIMEOUT_S: Final = 15.0


@dataclass(frozen=True, slots=True)
class DrillResult:
    """What a drill has killed, when, and what its sessions have observed."""

    victim: Victim
    course: Course
    report: DrillReport


# The console draws the drill while it runs, so it calls `prepare_drill` and `run_drill` itself.
@operation("drill", OPERATOR, Effect.DISRUPTS, in_console=False)
def drill(
    admin: Admin,
    kill: KillTarget,
    group: int | None,
    load: float,
    seconds: float,
    *,
    approve: Callable[[Plan, Victim], None],
    say: Callable[[str], None],
) -> DrillResult:
    """Kill processes while sessions send `load` operations per second."""
    plan, victim = prepare_drill(admin, kill, group, load, seconds)
    approve(plan, victim)
    return run_drill(admin, plan, victim, say)


def prepare_drill(
    admin: Admin, kill: KillTarget, group: int | None, per_s: float, seconds: float
) -> tuple[Plan, Victim]:
    """Select the victim and create the sessions. Raises ClusterError if the cluster might not survive."""
    status = status_with_gateways(admin)
    fault = health_problem(status)
    if fault:
        raise ClusterError(f"the drill needs a healthy cluster, but {fault}")
    victim = choose_victim(status, kill, group)
    remote = [name for name, pid in victim.processes if not is_local_process(name, pid)]
    if remote:
        raise ClusterError(f"{', '.join(remote)} does not run on this host; run the drill on its host")
    if not victim.gateway:
        protect_last_copies(admin, [[victim.node]])
    return _plan(admin.config, status, victim, per_s, seconds), victim


def run_drill(
    admin: Admin,
    plan: Plan,
    victim: Victim,
    say: Callable[[str], None],
    on_kill: Callable[[], None] = lambda: None,
) -> DrillResult:
    """Run a prepared drill. `on_kill` is called just before the processes are killed."""

    def kill() -> None:
        on_kill()
        # Some processes of a node can exit by themselves after others were killed.
        killed = [name for name, pid in victim.processes if kill_process(name, pid)]
        if not killed:
            raise ClusterError("the processes to kill had already exited; run the drill again")

    try:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            course = runner.run(Load(plan, kill, say).run())
    finally:
        _delete_players(admin, plan.players, say)
    names = [session.name for session in plan.senders]
    return DrillResult(victim, course, plan.judge.report(course.killed_at, course.stopped_at, names))


def _delete_players(admin: Admin, players: Sequence[str], say: Callable[[str], None]) -> None:
    def delete(player: str) -> None:
        admin.disconnect()  # the drill may have killed its peer
        with suppress(NotFound):
            delete_object(admin, format_oid(named_id("user", player)))

    try:
        for player in players:
            retry(admin.clock, partial(delete, player), (ClusterError,), CLEANUP_TIMEOUT_S)
    except ClusterError as error:
        say(f"some of the drill's players could not be deleted, and remain as guests: {error}")


def kill_process(name: str, pid: int) -> bool:
    """Kill the process unless it has exited or its pid was reused. Return whether it was killed."""
    if not is_local_process(name, pid):
        return False
    try:
        system.kill_process(pid)
    except ProcessLookupError:
        return False
    except PermissionError:
        raise ClusterError(
            f"{name} (pid {pid}) belongs to another user; run the drill as that user"
        ) from None
    return True


def _plan(config: ClusterConfig, status: Status, victim: Victim, per_s: float, seconds: float) -> Plan:
    run_id = secrets.token_hex(4)
    count = min(max(round(per_s / OPERATIONS_PER_SENDER), MIN_SENDERS), MAX_SENDERS)
    groups = Groups(tuple(row.first_partition for row in status.groups))
    rooms = room_names(run_id, -(-count // SENDERS_PER_ROOM), victim.groups, groups)
    senders = [(f"s{number}", rooms[number % len(rooms)]) for number in range(count)]
    witnesses = [(f"witness{number}", room) for number, room in enumerate(rooms)]
    judge = Judge(dict([*senders, *witnesses]))
    for_senders, surviving = gateways_of(status, victim)
    gateway_lists = [
        _rotated(for_senders, number) + [a for a in surviving if a not in for_senders]
        for number in range(count)
    ]
    gateway_lists += [_rotated(surviving, number) for number in range(len(witnesses))]
    tokens = guest_tokens(config.auth, [f"drill-{run_id}-{number}" for number in range(len(gateway_lists))])
    sessions = [
        DrillSession(name, room, gateways, token, judge)
        for (name, room), gateways, token in zip([*senders, *witnesses], gateway_lists, tokens, strict=True)
    ]
    return Plan(sessions, sessions[:count], judge, per_s, seconds, list(filter(None, map(player_of, tokens))))


def _rotated(addresses: Sequence[str], by: int) -> list[str]:
    by %= len(addresses)
    return [*addresses[by:], *addresses[:by]]
