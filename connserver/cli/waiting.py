"""What several commands share: polling the cluster with a timeout, and asking for confirmation."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.cluster.messages import ProcessRecord
    from connserver.config import ClusterConfig, Locations

POLL_S: Final = 0.02
"""Interval for polling; a handoff takes some hundredths of a second."""
SHOWN_S: Final = 3.0
"""What a node has not shown by then, it will not show: gateways report once a second."""

T = TypeVar("T")


def until(poll: Callable[[], T | None], timeout_s: float, every_s: float | None = None) -> T | None:
    """Call `poll` until it returns a true value, and return that; None after `timeout_s`."""
    end = time.monotonic() + timeout_s
    while True:
        found = poll()
        if found:
            return found
        if time.monotonic() >= end:
            return None
        time.sleep(POLL_S if every_s is None else every_s)


def until_shown(config: ClusterConfig, locations: Locations, started: Sequence[ProcessRecord]) -> None:
    """Wait until `cs-cluster status` shows these processes and gateways, whichever node answers."""
    from connserver.admin.client import Admin

    ready = [row for row in started if row.state == "ready"]
    processes = {(row.name, row.pid, row.state) for row in ready}
    gateways = {row.name for row in ready if row.role == "gateway"}

    def is_shown(cluster: Admin) -> bool:
        status = cluster.ask_within(SHOWN_S, "status", verbose=True)
        return gateways <= {row["name"] for row in status["gateways"]} and processes <= {
            (row["name"], row["pid"], row["state"]) for row in status["processes"]
        }

    with suppress(ClusterError):  # a gossip process that has failed since then
        for node in [row.node for row in ready if row.role == "gossip"]:
            alone = replace(config, local=replace(config.local, node=node))
            with Admin(alone, locations) as cluster:
                until(partial(is_shown, cluster), SHOWN_S)


def route_of(cluster: Admin, group: int) -> Mapping[str, Any]:
    """The row of a group in the routing table; ClusterError if the group does not exist."""
    routes: list[dict[str, Any]] = cluster.ask("routes")["routes"]
    if not 0 <= group < len(routes):
        raise ClusterError(f"there is no partition group {group}; the groups are 0 to {len(routes) - 1}")
    return routes[group]


def at_terminal() -> bool:
    """Whether standard input is a terminal, so that the user can be asked."""
    return sys.stdin.isatty()


def confirm(question: str, *, yes: bool) -> None:
    """Ask the user to confirm, unless `yes`; abort the command if they do not."""
    if yes:
        return
    if not at_terminal():
        raise ClusterError(f"{question} Confirm with --yes")
    click.confirm(question, abort=True, err=True)
