"""`cs-cluster failover` and `balance`: move primaries to other nodes, without loss."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.cli.find import admin
from connserver.cli.node_outlook import current_move
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.status import shown_view
from connserver.cli.waiting import route_of, until
from connserver.cluster.feature_levels import Level
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.client import Admin

POLL_INTERVAL_S: Final = 0.5
HANDOFF_S: Final = 8.0
"""A replica cancels a handoff after two seconds; the rest is for a worker that is still loading."""


@click.command("failover")
@click.argument("group", type=click.IntRange(min=0))
@click.option("--to", "target", metavar="NODE", help="The new primary. Default: any up-to-date backup.")
@json_option
@click.pass_context
def failover_command(context: click.Context, group: int, target: str | None, as_json: bool) -> None:
    """Move the primary of partition group GROUP to one of its backups, and wait until it is serving.

    No request is lost or has to be retried: the old primary completes the requests in flight, and the new
    primary receives all later ones.

    \b
    Examples:
      cs-cluster failover 0
      cs-cluster failover 2 --to n3
    """
    with admin(context) as cluster:
        move = hand_off(cluster, group, target)
    if as_json:
        print_json(move)
    else:
        echo(_shown(move))
    check_target(move, target)


@click.command("balance")
@json_option
@click.pass_context
def balance_command(context: click.Context, as_json: bool) -> None:
    """Spread the groups evenly across the nodes, and move each group's primary to its preferred (first) node.

    When a node fails, other nodes take over its groups and keep them after it returns. This command moves
    them back one at a time, each with the short pause of a `failover`. During an unfinished upgrade, replicas
    stay where they are and only primaries move.

    \b
    Example:
      cs-cluster balance
    """
    with admin(context) as cluster:
        done = balance(cluster, (lambda text: None) if as_json else echo)
    if as_json:
        print_json(done)
    if done["failed"]:
        raise ClusterError("; ".join(done["failed"]))


def balance(cluster: Admin, say: Callable[[str], None]) -> dict[str, list[Any]]:
    """Spread the groups evenly, and move each primary to its first node, if that is alive. Returns what has
    moved, why others could not, and the groups that have other nodes.

    `say` gets a line for each.
    """
    moved: list[Any] = []
    failed: list[Any] = []
    spread = _spread(cluster, say)
    alive = {row["name"] for row in cluster.ask("status")["nodes"] if row["state"] == "alive"}
    for row in cluster.ask("routes")["routes"]:
        if row["state"] != "ready":
            failed.append(f"group {row['group']} is {row['state']}: {row['reason']}")
            continue
        first = row["replicas"][0]
        if row["node"] == first or first not in alive:
            continue
        try:
            move = hand_off(cluster, row["group"], first)
            check_target(move, first)
        except ClusterError as error:
            failed.append(str(error))
            continue
        moved.append(move)
        say(_shown(move))
    if not moved and not failed and not spread:
        say("nothing to move: every group whose first node is alive has its primary there")
    return {"moved": moved, "failed": failed, "spread": spread}


def _spread(cluster: Admin, say: Callable[[str], None]) -> list[dict[str, Any]]:
    """Wait until the groups are spread evenly; returns {group, from, to} of those that have other nodes."""
    before = cluster.ask("status", verbose=True)
    if before.get("level", Level.FIRST) < Level.RECONFIGURATION:
        return []
    cluster.ask("groups.spread")
    shown = ""
    while move := current_move(after := cluster.ask("status", verbose=True)):
        if move != shown:
            say(move)
            shown = move
        time.sleep(POLL_INTERVAL_S)
    rows = zip(before["groups"], after["groups"], strict=True)
    return [
        {"group": new["id"], "from": old["replicas"], "to": new["replicas"]}
        for old, new in rows
        if set(old["replicas"]) != set(new["replicas"])
    ]


def hand_off(cluster: Admin, group: int, target: str | None) -> dict[str, Any]:
    """Move a group and wait until it is served; returns {group, from, to, view, took_ms}."""
    before = route_of(cluster, group)
    if before["state"] != "ready":
        raise ClusterError(f"group {group} is {before['state']}: {before['reason']}")
    begun = time.monotonic()
    cluster.ask("failover", group=group, **({} if target is None else {"to": target}))
    after = _moved(cluster, group, before["node"])
    took_ms = round((time.monotonic() - begun) * 1000)
    return {
        "group": group,
        "from": before["node"],
        "to": after["node"],
        "view": after["view"],
        "took_ms": took_ms,
    }


def _shown(move: Mapping[str, Any]) -> str:
    where = f"{move['from']} → {move['to']}"
    return f"group {move['group']}: {where} in {move['took_ms']} ms (view {shown_view(move['view'])})"


def check_target(move: Mapping[str, Any], target: str | None) -> None:
    """ClusterError if another node than `target` has become the primary."""
    if target is not None and move["to"] != target:
        raise ClusterError(
            f"group {move['group']} went to {move['to']}, not to {target}: see `cs-cluster status`"
        )


def _moved(cluster: Admin, group: int, node: str) -> Mapping[str, Any]:
    """Wait until another node than `node` serves the group; returns the group's route."""

    def served() -> Mapping[str, Any] | None:
        row = route_of(cluster, group)
        return row if row["node"] != node and row["state"] == "ready" else None

    after = until(served, HANDOFF_S)
    if after is not None:
        return after
    now = route_of(cluster, group)
    where = f"is still on {node}" if now["node"] == node else f"waits for {now['node']}: {now['reason']}"
    raise ClusterError(
        f"group {group} {where}, {HANDOFF_S:g} s after the request to move it: no other node had an "
        "up-to-date replica and a ready worker in time; see `cs-cluster status`"
    )
