"""`cs-cluster group split`: makes two partition groups of one while the cluster serves.

1. Group 0 notes which group is made next, so that two commands cannot make the same one.
2. All nodes that get the new group start its logs and workers. These load its objects in advance.
3. The worker of the old group divides its state, in one log entry (`partition.group.administration.split`).
   The new one begins with what PostgreSQL has then.

If the command is interrupted, the same command continues. After step 3 the rest happens by itself. Several
commands for the same group at the same moment make one division, because all of them name the same groups.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import click

from connserver.admin.client import Admin
from connserver.admin.polling import until
from connserver.cli.find import admin, load
from connserver.cli.group_ports import described, next_ports, refuse_blocked_ports
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.waiting import confirm
from connserver.cluster.feature_levels import Level
from connserver.errors import OUTCOME_UNKNOWN, PREPARED, TRY_AGAIN, ClusterError
from connserver.protocol.ids import Groups

PREPARED_S: Final = 600.0
"""Time for the start of the new workers, and for loading millions of objects."""
MOVED_S: Final = 600.0
"""Time for a group that moves to other nodes, which comes first."""
DIVIDED_S: Final = 30.0
"""For so long the old group is asked again if it has too much to do."""
SERVED_S: Final = 60.0
AGAIN_S: Final = 0.5


@click.group("group")
def group_command() -> None:
    """Split partition groups so that the cluster can use more CPU cores.

    \b
    Example:
      cs-cluster group split 0
    """


@group_command.command("split")
@click.argument("group", type=click.IntRange(min=0))
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@click.pass_context
def split_command(context: click.Context, group: int, yes: bool, as_json: bool) -> None:
    """Split GROUP in two, each half with its own worker process.

    The cluster stays online; players see a short pause, as in a `failover`. A split cannot be undone. If the
    command is interrupted, run it again.

    \b
    Example:
      cs-cluster group split 0
    """
    from gossip.admin.upgrade import refuse_unfinished

    say: Callable[[str], None] = (lambda text: None) if as_json else echo
    config = load(context)
    with admin(context) as cluster:
        refuse_unfinished(cluster.ask("status", verbose=True).get("level", Level.FIRST), Level.SPLIT)
        former = cluster.groups
        groups = divided(former, group)
        first, last = groups.partitions(group)
        new = len(groups) - 1
        begin, end = groups.partitions(new)
        say(f"Group {group} keeps partitions {first} to {last}; the new group {new} gets {begin} to {end}.")
        if ports := next_ports(config, new):
            where = f"TCP port {described(ports)}"
            say(f"The nodes must reach each other at {where}: allow it in firewalls first.")
        confirm(f"Divide group {group} now? This cannot be undone.", yes=yes)
        if cluster.groups != former:
            raise ClusterError(
                "nothing was changed: another command has divided a group meanwhile; see `cs-cluster status`"
            )
        _ask(cluster, "worker.reserve", DIVIDED_S, groups, group=0)
        _ask(cluster, "groups.prepare", MOVED_S, groups)
        say(f"Waiting for the workers of group {new} to start")
        if not until(lambda: _is_prepared(cluster, group, new), PREPARED_S):
            raise ClusterError(
                f"group {new} has no workers yet: see `cs-cluster status`, and repeat this command"
            )
        refuse_blocked_ports(config, new, _nodes(cluster, group))
        began = time.monotonic()
        try:
            _ask(cluster, "worker.divide", DIVIDED_S, groups, group=group)
        except ClusterError as error:
            if OUTCOME_UNKNOWN not in str(error):
                raise
            raise ClusterError(
                f"it is not known whether group {group} was divided. Repeat this command only if `cs-cluster "
                f"status` has no group {new}: {error}"
            ) from None
        if not until(lambda: _is_served(cluster, new), SERVED_S):
            raise ClusterError(
                f"group {group} is divided, but group {new} is not served yet. The rest happens by itself: "
                "see `cs-cluster status`. Do not repeat this command, which would divide the group once more"
            )
        took_ms = round((time.monotonic() - began) * 1000)
    if as_json:
        print_json({"group": group, "new": new, "took_ms": took_ms})
    else:
        echo(f"Group {group} is divided. Group {new} was served after {took_ms} ms.")


def divided(groups: Groups, group: int) -> Groups:
    """The groups if this one is divided in its middle; ClusterError if that is impossible."""
    if group >= len(groups):
        raise ClusterError(f"there is no group {group}; the groups are 0 to {len(groups) - 1}")
    first, last = groups.partitions(group)
    if first == last:
        raise ClusterError(f"group {group} has only one partition, and cannot be divided")
    return Groups((*groups.firsts, (first + last + 1) // 2))


def _nodes(cluster: Admin, group: int) -> list[str]:
    return next(row["replicas"] for row in cluster.ask("routes")["routes"] if row["group"] == group)


def _is_prepared(cluster: Admin, group: int, new: int) -> bool:
    """Whether the workers of the new group have loaded its objects, on as many nodes as the old group has.

    Or whether it is served: another command has been faster.
    """
    if _is_served(cluster, new):
        return True
    nodes = _nodes(cluster, group)
    processes: list[dict[str, Any]] = cluster.ask("status", verbose=True)["processes"]
    waiting = [row for row in processes if row["role"] == "worker" and row["name"].endswith(f"-{new}")]
    return len([row for row in waiting if row["reason"] == PREPARED.format(group)]) >= len(nodes)


def _ask(cluster: Admin, command: str, within_s: float, groups: Groups, **more: int) -> None:
    """Send a command, again and again while something else comes first, or a worker fails.

    Once it is done, it changes nothing more.
    """
    end = time.monotonic() + within_s
    while True:
        try:
            cluster.ask(command, firsts=[*groups.firsts], **more)
            return
        except ClusterError as error:
            is_temporary = TRY_AGAIN in str(error) or OUTCOME_UNKNOWN in str(error)
            if not is_temporary or time.monotonic() > end:
                raise
        time.sleep(AGAIN_S)


def _is_served(cluster: Admin, new: int) -> bool:
    with suppress(ClusterError):
        rows = cluster.ask("routes")["routes"]
        return any(row["group"] == new and row["state"] == "ready" for row in rows)
    return False
