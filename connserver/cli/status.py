"""`cs-cluster status`, `routes` and `route`: show the state of the cluster."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.admin.client import Admin
from connserver.cli.find import admin
from connserver.cli.output import console, echo, json_option, print_json, table, words
from connserver.cli.screen import as_typed
from connserver.errors import ClusterError
from connserver.supervisor.events import LAST_LINE

if TYPE_CHECKING:
    from rich.console import RenderableType

WATCH_S: Final = 1.0
FROM_OUTSIDE: Final = ("killed by SIGKILL", "killed by SIGTERM")
"""Exits that are not caused by the process itself."""


@click.command("status")
@click.option("--watch", is_flag=True, help="Refresh every second, until Ctrl-C.")
@json_option
@click.pass_context
def status_command(context: click.Context, watch: bool, as_json: bool) -> None:
    """Show nodes, processes, gateways, groups, storage and alerts.

    Each replica of a group has one line, with its role, replication lag and any problem. Figures from
    different nodes can be up to a second old.

    With --json, the top-level keys are cluster, nodes, processes, gateways, groups, storage and alerts.
    Adding --watch prints one JSON document per line.

    \b
    Examples:
      cs-cluster status
      cs-cluster status --watch
      cs-cluster status --json
    """
    with admin(context) as cluster:
        if as_json:
            print_json(cluster.ask("status"), pretty=not watch)
            while watch:
                time.sleep(WATCH_S)
                print_json(cluster.ask("status"), pretty=False)
        elif watch:
            _watch(cluster)
        else:
            console().print(_report(cluster.ask("status", verbose=True)))


def _watch(cluster: Admin) -> None:
    from rich.live import Live

    with Live(console=console(), auto_refresh=False, screen=True) as live:
        while True:
            try:
                shown = _report(cluster.ask("status", verbose=True))
            except ClusterError as error:
                shown = words(f"{error}\ntrying again …", style="yellow")
            live.update(shown, refresh=True)
            time.sleep(WATCH_S)


def _report(status: Mapping[str, Any]) -> RenderableType:
    from rich.console import Group

    storage = status["storage"]
    line = f"storage {storage['state']}, {storage['lag_ops']} operations not archived yet"
    line += f": {storage['error']}" if storage.get("error") else ""
    parts: list[RenderableType] = [
        words(f"cluster {status['cluster']}", style="bold"),
        words(line),
        *_alerts(status["alerts"]),
        words(),
        _nodes(status["nodes"]),
        words(),
        _processes(status["processes"]),
        words(),
        _gateways(status["gateways"]),
        words(),
        _groups(status["groups"]),
    ]
    return Group(*parts)


def _nodes(nodes: list[dict[str, Any]]) -> RenderableType:
    rows = [(node["name"], node["state"], node["incarnation"], node.get("version", "")) for node in nodes]
    used = 4 if len({row[3] for row in rows}) > 1 else 3  # during an upgrade
    return table(("node", "state", "incarnation", "version")[:used], [row[:used] for row in rows])


def _alerts(alerts: list[dict[str, Any]]) -> list[RenderableType]:

    if not alerts:
        return [words("no alerts", style="green")]
    styles = {"critical": "bold red", "warning": "yellow"}
    return [
        words(
            f"{alert['severity']} since {alert['since']}, {alert['about']}, {alert['name']}: "
            f"{as_typed(alert['text'])}",
            style=style,
        )
        for alert in alerts
        for style in [styles.get(alert["severity"], "")]
    ]


def _processes(processes: list[dict[str, Any]]) -> RenderableType:
    columns = ("node", "process", "pid", "state", "restarts", "endpoint", "reason")
    rows = [
        (
            row["node"],
            row["name"],
            row["pid"] or "",
            row["state"],
            row["restarts"] or "",
            row["endpoint"].rsplit("/", 1)[-1] if row["endpoint"].startswith("ipc:") else row["endpoint"],
            _about_process(row),
        )
        for row in processes
    ]
    # Columns such as restarts and reason are usually empty and then left out, for narrow terminals.
    used = [number for number in range(len(columns)) if number < 4 or any(row[number] for row in rows)]
    return table([columns[number] for number in used], [[row[number] for number in used] for row in rows])


def _about_process(row: Mapping[str, Any]) -> str:
    """What the process waits for, or the reason of its last crash."""
    crash = row.get("last_end", "")
    if crash.startswith(FROM_OUTSIDE):
        crash = crash.partition(LAST_LINE)[0]  # the log does not explain such an exit
    return row.get("reason") or (f"restarted after: {crash}" if crash else "")


def _gateways(gateways: list[dict[str, Any]]) -> RenderableType:
    return table(
        ("gateway", "node", "clients", "messages/s"),
        [
            (row["endpoint"], row["node"], row["clients"], f"{row.get('messages_per_s', 0):.0f}")
            for row in gateways
        ],
    )


def _groups(groups: list[dict[str, Any]]) -> RenderableType:
    from rich.console import Group

    columns = ("group", "partitions", "state", "view", "node", "replica", "commit", "lag", "archived")
    rows = [row for group in groups for row in _group_rows(group)]
    problems = [words(line, style="yellow") for group in groups for line in _problems(group)]
    moves = [
        words(f"group {group['id']} moves to {' '.join(group['moving_to'])}: {group['move']}")
        for group in groups
        if group.get("moving_to")
    ]
    return Group(table(columns, rows), *problems, *moves)


def _problems(group: Mapping[str, Any]) -> list[str]:
    """Why a group is not served, and the problems of its replicas."""
    reason = group.get("reason", "")
    lines = [f"group {group['id']} is {group['state']}: {reason}"] if reason else []
    for member in group["members"]:
        if member["problem"] and member["problem"] not in reason:
            lines.append(f"group {group['id']} on {member['node']}: {member['problem']}")
    return lines


def _group_rows(group: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """A row for each replica of a group; the first also has what belongs to the whole group."""
    partitions = f"{group['first_partition']}–{group['last_partition']}"
    head = (group["id"], partitions, group.get("state", ""), shown_view(group["view"]))
    members = group["members"]
    if not members:
        return [(*head, "none yet", "", group["commit"], "", group["archived"])]
    rows = []
    for number, member in enumerate(members):
        served = group.get("state", "ready") == "ready"
        leads = served and member["node"] == group["primary"] and member["status"] == "normal"
        known = [_shown(member[name]) for name in ("commit", "lag")]
        archived = group["archived"] if leads else _shown(member["archived"])
        state = replica_state(member, leads=leads, served=served)
        rows.append((*(head if not number else ("", "", "", "")), member["node"], state, *known, archived))
    return rows


def shown_view(view: int) -> int | str:
    """A view for people: its number, after the number of the group's moves if there were any."""
    moves, number = view >> 32, view & 0xFFFFFFFF
    return f"{moves}.{number}" if moves else number


def _shown(number: int | None) -> str:
    return "" if number is None else str(number)


REPLICA_STATES: Final = {
    "unknown": "no report",
    "blank": "being formed",
    "forming": "being formed",
    "view_change": "changing view",
    "recovering": "recovering",
}


def replica_state(member: Mapping[str, Any], *, leads: bool, served: bool) -> str:
    """The state of a replica for people; if its group is not served, how much of the log it has."""
    if member["status"] != "normal":
        return REPLICA_STATES.get(member["status"], str(member["status"]))
    if not served:
        return f"has the log up to op {member['head']}"
    backup = f"behind by {member['lag']} ops" if member["lag"] else "up to date"
    state = "primary" if leads else backup
    return state if member["ready"] else f"{state}, no worker ready"


@click.command("routes")
@json_option
@click.pass_context
def routes_command(context: click.Context, as_json: bool) -> None:
    """Show the routing table: which node serves each partition group.

    \b
    Example:
      cs-cluster routes
    """
    with admin(context) as cluster:
        answer = cluster.ask("routes")
    if as_json:
        print_json(answer)
        return
    columns = ("group", "partitions", "state", "node", "view", "grant", "endpoint", "replicas", "reason")
    rows = [
        (
            row["group"],
            f"{row['first_partition']}–{row['last_partition']}",
            row["state"],
            row["node"] or "none yet",
            shown_view(row["view"]),
            row["grant"],
            row["endpoint"].rsplit("/", 1)[-1],
            " ".join(row["replicas"]),
            row["reason"],
        )
        for row in answer["routes"]
    ]
    console().print(table(columns, rows))


@click.command("route")
@click.argument("target")
@json_option
@click.pass_context
def route_command(context: click.Context, target: str, as_json: bool) -> None:
    """Show which node serves TARGET: an object id, a partition, room:NAME or user:NAME.

    \b
    Examples:
      cs-cluster route user:ada
      cs-cluster route room:lobby
      cs-cluster route 4242
    """
    with admin(context) as cluster:
        answer = cluster.ask("route", target=target)
    if as_json:
        print_json(answer)
        return
    primary = answer["primary"]
    lines = [
        f"object     {answer['oid']}" if answer["oid"] else "",
        f"partition  {answer['partition']}",
        f"group      {answer['group']}, view {shown_view(answer['view'])}, {answer['state']}"
        + (f": {answer['reason']}" if answer["reason"] else ""),
        f"primary    {primary['node']} at {primary['endpoint']}"
        if primary["node"]
        else "primary    none yet",
        f"replicas   {' '.join(answer['replicas'])}",
        f"gateways   {' '.join(gateway['endpoint'] for gateway in answer['gateways'])}",
    ]
    echo("\n".join(line for line in lines if line))
