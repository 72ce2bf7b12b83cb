"""`cs-cluster drill`: kills processes of a running cluster under load, and counts lost and duplicated
operations.

This module selects what is killed and prepares the sessions; `load` runs them, `judge` computes the result.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import secrets
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.admin.client import Admin
from connserver.admin.polling import until
from connserver.admin.tokens import guest_tokens
from connserver.cli.find import load
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.waiting import confirm
from connserver.errors import ClusterError
from connserver.protocol.ids import Groups
from connserver.system import runs_here

if TYPE_CHECKING:
    from connserver.cli.drill.judge import Verdict
    from connserver.cli.drill.load import Course, Plan
    from connserver.config import ClusterConfig

KINDS: Final = ("worker", "gossip", "node", "gateway")
OWN_OF_A_NODE: Final = ("gossip", "worker", "gateway")
"""Roles of processes that belong to one node; the others serve the whole host."""
SENDERS_PER_ROOM: Final = 4
OPERATIONS_PER_SENDER: Final = 25.0
"""Per second; the default limit of a session is eight times as high."""
SENDERS: Final = (4, 64)
"""Minimum and maximum number."""
REPORTED_S: Final = 5.0
"""Time to wait for reports of gateways, which come about once a second."""


@dataclass(frozen=True, slots=True)
class Victim:
    """The processes to kill, as (name, pid), and the partition groups whose rooms the drill uses."""

    node: str
    processes: tuple[tuple[str, int], ...]
    groups: tuple[int, ...]
    gateway: str = ""
    """The endpoint, if only a gateway is killed."""


@click.command("drill")
@click.option("--kill", type=click.Choice(KINDS), required=True, help="What to kill with SIGKILL.")
@click.option(
    "--group",
    type=click.IntRange(min=0),
    help="Target the node that is primary for this partition group. Default: the first group.",
)
@click.option(
    "--load",
    "per_s",
    type=click.FloatRange(1, 5000),
    default=200.0,
    show_default=True,
    metavar="N",
    help="Operations per second.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(3, 600),
    default=9.0,
    show_default=True,
    metavar="S",
    help="Duration of the drill.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@click.pass_context
def drill_command(
    context: click.Context,
    kill: str,
    group: int | None,
    per_s: float,
    seconds: float,
    yes: bool,
    as_json: bool,
) -> int:
    """Test failover: kill processes on this host under load, and count lost and duplicated operations.

    The drill opens its own sessions, which send messages to their own rooms. Every acknowledged message must
    reach every member exactly once and in the same order. The command reports the pause (the longest time a
    session waited for an acknowledgement) and exits with status 1 if anything was lost or duplicated.

    The supervisor restarts the killed processes. The drill's rooms are deleted after ten minutes.

    \b
    Examples:
      cs-cluster drill --kill worker
      cs-cluster drill --kill node --load 500 --yes
      cs-cluster drill --kill gateway --json --yes
    """
    config = load(context)
    plan, victim = prepare(config, kill, group, per_s, seconds)
    names = ", ".join(name for name, _ in victim.processes)
    confirm(f"This kills {names} of the running cluster {config.cluster.name!r}.", yes=yes)

    def say(text: str) -> None:
        echo(text, err=True)

    rooms = len({session.room_name for session in plan.sessions})
    say(f"{len(plan.sessions)} sessions in {rooms} rooms, {per_s:g} operations per second, {seconds:g} s")
    course, verdict = run(plan, victim, say)
    if as_json:
        print_json(verdict.document())
    else:
        echo(report(verdict, names))
    for example in verdict.examples:
        say(example)
    if not course.drained:
        say("at the end, some operations had no reply, or had not reached all members")
    return int(not verdict.good)


def report(verdict: Verdict, names: str) -> str:
    """The result as text."""
    p50, p99, most = verdict.pause_ms
    lines = [
        f"killed      {names}",
        f"acked       {verdict.acked}",
        f"lost        {verdict.lost}",
        f"duplicated  {verdict.duplicated}",
        f"pause       p50 {p50} ms, p99 {p99} ms, max {most} ms",
    ]
    if verdict.doubted:
        lines.append(f"in doubt    {verdict.doubted} (no reply, because their session expired)")
    if verdict.refused:
        lines.append(f"refused     {verdict.refused}")
    return "\n".join(lines)


def run(
    plan: Plan, victim: Victim, say: Callable[[str], None], on_kill: Callable[[], None] = lambda: None
) -> tuple[Course, Verdict]:
    """Carry out a drill. `say` gets its steps; `on_kill` is called when the processes are killed."""
    from connserver.cli.drill.load import Load
    from connserver.transport.driver import new_loop

    def kill() -> None:
        on_kill()
        # Some processes of a node can exit by themselves after others were killed.
        killed = [name for name, pid in victim.processes if kill_process(name, pid)]
        if not killed:
            raise ClusterError("the processes to kill had already exited; run the drill again")

    with asyncio.Runner(loop_factory=new_loop) as runner:
        course = runner.run(Load(plan, kill, say).run())
    names = [session.name for session in plan.senders]
    return course, plan.judge.verdict(course.killed_at, course.stopped_at, names)


def kill_process(name: str, pid: int) -> bool:
    """Kill the process if the pid is still its own; returns whether it was."""
    if not runs_here(name, pid):
        return False
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return False
    except PermissionError:
        raise ClusterError(
            f"{name} (pid {pid}) belongs to another user; run the drill as that user"
        ) from None
    return True


# --- preparation ----------------------------------------------------------------------------------------


def prepare(
    config: ClusterConfig, kill: str, group: int | None, per_s: float, seconds: float
) -> tuple[Plan, Victim]:
    """Choose what is killed, and make the sessions. ClusterError if the cluster would not survive it."""
    from connserver.config import Locations

    with Admin(config, Locations(config)) as cluster:
        status = full_status(cluster)
    fault = unhealthy(status)
    if fault:
        raise ClusterError(f"the drill needs a healthy cluster, but {fault}")
    victim = choose(status, kill, group)
    remote = [name for name, pid in victim.processes if not runs_here(name, pid)]
    if remote:
        raise ClusterError(f"{', '.join(remote)} does not run on this host; run the drill on its host")
    return _plan(config, status, victim, per_s, seconds), victim


def unhealthy(status: Mapping[str, Any]) -> str:
    """Why the cluster would not survive the drill, or ""."""
    for node in status["nodes"]:
        if node["state"] != "alive":
            return f"node {node['name']} is {node['state']}"
    for group in status["groups"]:
        if group["state"] != "ready":
            return f"group {group['id']} is {group['state']}: {group['reason']}"
        for member in group["members"]:
            if member["status"] != "normal" or not member["ready"]:
                return f"the replica of group {group['id']} on {member['node']} is not ready to take over"
    for row in status["processes"]:
        if row["state"] != "ready":
            return f"{row['name']} is in state {row['state']}"
    return ""


def choose(status: Mapping[str, Any], kill: str, group: int | None) -> Victim:
    """Select the processes to kill, on the node that is primary of a group."""
    groups = {row["id"]: row for row in status["groups"]}
    chosen = min(groups) if group is None else group
    if chosen not in groups:
        raise ClusterError(f"there is no partition group {chosen}; the groups are 0 to {max(groups)}")
    node = groups[chosen]["primary"]
    led = tuple(number for number, row in groups.items() if row["primary"] == node)
    rows = [row for row in status["processes"] if row["node"] == node and row["role"] in OWN_OF_A_NODE]
    gateways = [row for row in rows if row["role"] == "gateway"]
    if kill == "gateway" and not gateways:
        gateways = [row for row in status["processes"] if row["role"] == "gateway"]
    killed = {
        "worker": [row for row in rows if row["name"] == f"w-{node}-{chosen}"],
        "gossip": [row for row in rows if row["role"] == "gossip"],
        "gateway": gateways[:1],
        "node": rows,
    }[kill]
    if not killed:
        raise ClusterError(f"there is no {kill} to kill on {node}; see `cs-cluster status`")
    return Victim(
        node=killed[0]["node"],
        processes=tuple((row["name"], row["pid"]) for row in killed),
        groups=(chosen,) if kill == "worker" else led,
        gateway=killed[0]["endpoint"] if kill == "gateway" else "",
    )


def _plan(
    config: ClusterConfig, status: Mapping[str, Any], victim: Victim, per_s: float, seconds: float
) -> Plan:
    from connserver.cli.drill.judge import Judge
    from connserver.cli.drill.load import Plan
    from connserver.cli.drill.session import DrillSession

    run = secrets.token_hex(4)
    count = min(max(round(per_s / OPERATIONS_PER_SENDER), SENDERS[0]), SENDERS[1])
    groups = Groups(tuple(row["first_partition"] for row in status["groups"]))
    rooms = room_names(run, -(-count // SENDERS_PER_ROOM), victim.groups, groups)
    senders = [(f"s{number}", rooms[number % len(rooms)]) for number in range(count)]
    witnesses = [(f"witness{number}", room) for number, room in enumerate(rooms)]
    judge = Judge(dict([*senders, *witnesses]))
    attacked, safe = gateways_of(status, victim)
    ways = [_rotated(attacked, number) + [a for a in safe if a not in attacked] for number in range(count)]
    ways += [_rotated(safe, number) for number in range(len(witnesses))]
    tokens = guest_tokens(config.auth, [f"drill-{run}-{number}" for number in range(len(ways))])
    sessions = [
        DrillSession(name, room, way, token, judge)
        for (name, room), way, token in zip([*senders, *witnesses], ways, tokens, strict=True)
    ]
    return Plan(sessions, sessions[:count], judge, per_s, seconds)


def full_status(cluster: Admin) -> Mapping[str, Any]:
    """The status of the cluster, after waiting for reports of gateways, which can be missing right after
    `up`."""

    def reported() -> Mapping[str, Any] | None:
        status: Mapping[str, Any] = cluster.ask("status", verbose=True)
        return status if status["gateways"] else None

    return until(reported, REPORTED_S) or cluster.ask("status", verbose=True)


def gateways_of(status: Mapping[str, Any], victim: Victim) -> tuple[list[str], list[str]]:
    """The gateways for senders, and those for witnesses, whose gateways are not killed.

    If only a gateway is killed, all senders connect to it first; otherwise they use all gateways.
    """
    rows = [(row["node"], row["endpoint"]) for row in status["gateways"]]
    if not rows:
        raise ClusterError("no gateway has reported; see `cs-cluster status`")
    dying = {victim.gateway} if victim.gateway else set()
    if any(name.startswith("gw-") for name, _ in victim.processes):
        dying |= {endpoint for node, endpoint in rows if node == victim.node and not victim.gateway}
    every = [endpoint for _, endpoint in rows]
    safe = [endpoint for endpoint in every if endpoint not in dying]
    if not safe:
        raise ClusterError("the cluster has no other gateway where clients could resume; add a second one")
    first = [victim.gateway] if victim.gateway else every
    return first, safe


def _rotated(addresses: Sequence[str], by: int) -> list[str]:
    by %= len(addresses)
    return [*addresses[by:], *addresses[:by]]


def room_names(run: str, count: int, chosen: Sequence[int], groups: Groups) -> list[str]:
    """Names of `count` rooms that belong to the chosen ones of all partition groups, in turn."""
    from connserver.protocol.ids import named_id
    from connserver.protocol.names import DRILL_ROOMS

    found: list[str] = []
    for number in itertools.count():
        name = f"{DRILL_ROOMS}{run}-{number}"
        if groups.of(named_id("room", name)) == chosen[len(found) % len(chosen)]:
            found.append(name)
            if len(found) == count:
                return found
    raise AssertionError("unreachable")
