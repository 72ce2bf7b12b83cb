"""Restarts nodes of this host with another version, while the cluster serves."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

from connserver.admin.client import Admin
from connserver.admin.failover import hand_off
from connserver.admin.polling import until
from connserver.errors import ClusterError
from connserver.runtime.process import ENTRY_MODULES

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

STOP_S: Final = 30.0
"""The supervisor kills processes that have not stopped after ten seconds."""
BACK_S: Final = 300.0
"""Longest time until a node is complete again: it may have to load gigabytes."""
READY_S: Final = 60.0
"""How long a node waits for the others to be complete before it is restarted."""
POLL_INTERVAL_S: Final = 0.2
ANSWER_S: Final = 2.0
SHOWN_S: Final = 3.0
"""What a node waits for is shown if it has not changed for so long."""
SETTINGS_ALERTS: Final = ("settings-differ", "settings-wait")
NO_ANSWER: Final = "no gossip process of this host answers"

Status = Mapping[str, Any]


class Rollout:
    """`config`: that of this host. `say` gets a line for each step."""

    def __init__(self, config: ClusterConfig, locations: Locations, say: Callable[[str], None]) -> None:
        self.config = config
        self._locations = locations
        self._say = say

    def status(self) -> Status | None:
        """The detailed status of the cluster; None while no process answers."""
        try:
            with Admin(self.config, self._locations) as cluster:
                found: Status = cluster.ask_within(ANSWER_S, "status", verbose=True)
                return found
        except ClusterError:
            return None

    def replace(self, node: str, begin: Callable[[], None], what: str) -> None:
        """Let other nodes serve the groups of a node, call `begin`, which restarts it, and wait until it has
        all that it had before. `what`: with what it runs then. ClusterError if that fails."""
        missing = _last(lambda: others_lack(self.status(), node), READY_S)
        if missing:
            raise ClusterError(
                f"{node} was not restarted, because its groups would stop: {missing}. Repair that first; see "
                "`cs-cluster status`"
            )
        begun = time.monotonic()
        moved = self._hand_over(node)
        before = self.status()
        if before is None:
            raise ClusterError(NO_ANSWER)
        where = f"other nodes serve its groups {', '.join(map(str, moved))}; " if moved else ""
        self._say(f"{node}: {where}restarting")
        begin()
        self.wait(before, node)
        for group in moved:
            try:
                with Admin(self.config, self._locations) as cluster:
                    hand_off(cluster, group, node)
            except ClusterError as error:
                self._say(f"{node}: {error}. `cs-cluster balance` moves it back later")
        self._say(f"{node}: runs with {what}, after {time.monotonic() - begun:.1f} s")

    def wait(self, before: Status, node: str) -> None:
        """Wait until a node that restarts has all that it had `before`. ClusterError if that fails."""
        missing = _last(lambda: not_restarted(before, self.status(), node), STOP_S)
        missing = missing or _last(lambda: self._misses(before, node), BACK_S, self._waiting(node))
        if missing:
            raise ClusterError(f"{node} is not complete again: {missing}")

    def complete(self, node: str) -> None:
        """Wait until a node has all that belongs to it. ClusterError if that fails."""
        missing = _last(lambda: self._lacks(node), BACK_S, self._waiting(node))
        if missing:
            raise ClusterError(f"{node} is not complete: {missing}")

    def _lacks(self, node: str) -> str:
        status = self.status()
        return NO_ANSWER if status is None else lacks(status, node)

    def _hand_over(self, node: str) -> list[int]:
        """Move the primaries of a node to others; returns their groups."""
        with Admin(self.config, self._locations) as cluster:
            rows = cluster.ask("routes")["routes"]
            led = [row["group"] for row in rows if row["node"] == node and len(row["replicas"]) > 1]
            for group in led:
                hand_off(cluster, group, None)
        return led

    def _misses(self, before: Status, node: str) -> str:
        """What the cluster lacks since the restart of a node, or "". ClusterError if waiting cannot help."""
        status = self.status()
        missing = not_restarted(before, status, node)  # an answer of another node can be older than the last
        if status is None or missing:
            return missing
        if failed := newly_failed(before, status, node):
            raise ClusterError(f"{node} is not complete again: {failed}")
        return lacks_since(before, status, node)

    def _waiting(self, node: str) -> Callable[[str], None]:
        """A function that shows for what a node waits, once it has done so for a while."""
        last, since = "", time.monotonic()

        def show(text: str) -> None:
            nonlocal last, since
            now = time.monotonic()
            if text != last:
                last, since = text, now
            elif now - since >= SHOWN_S:
                self._say(f"{node}: {text}")
                since = now + BACK_S  # once

        return show


def _last(look: Callable[[], str], timeout_s: float, show: Callable[[str], None] = lambda text: None) -> str:
    """Look until nothing is missing any more (returns ""), or return what is still missing at the end."""
    missing = ""

    def is_complete() -> bool:
        nonlocal missing
        missing = look()
        show(missing)
        return not missing

    until(is_complete, timeout_s, POLL_INTERVAL_S)
    return missing


# --- what `status` says; pure ----------------------------------------------------------------------------


def processes_of(status: Status, node: str) -> list[dict[str, Any]]:
    """The processes that belong to a node, without those of its whole host."""
    return [row for row in status["processes"] if row["node"] == node and row["role"] in ENTRY_MODULES]


def not_restarted(before: Status, now: Status | None, node: str) -> str:
    """Why a node has not restarted since `before`, or ""."""
    if now is None:
        return NO_ANSWER
    starts = {row["name"]: (row["pid"], row["restarts"]) for row in processes_of(before, node)}
    rows = processes_of(now, node)
    left = [
        row["name"]
        for row in rows
        if (row["pid"], row["restarts"]) == starts.get(row["name"]) and row["state"] != "starting"
    ]
    return f"the supervisor has not restarted {', '.join(left) or 'it'}" if left or not rows else ""


def newly_failed(before: Status, now: Status, node: str) -> str:
    """A process that has failed since the restart of a node, and why; or ""."""
    known = {(row["node"], row["name"]) for row in before["processes"] if row["state"] == "failed"}
    for row in now["processes"]:
        if row["state"] == "failed" and (row["node"] == node or (row["node"], row["name"]) not in known):
            return f"{row['name']} {row['reason']}"
    return ""


def lacks_since(before: Status, now: Status, node: str) -> str:
    """What a restarted node lacks, or what else is worse than `before`; or "". Different settings do not
    count."""
    unserved = (f"group {row['id']}: {row['reason']}" for row in now["groups"] if row["state"] != "ready")
    known = {(row["name"], row["about"]) for row in before["alerts"]}
    alerts = (
        row["text"]
        for row in now["alerts"]
        if row["name"] not in SETTINGS_ALERTS and (row["name"], row["about"]) not in known
    )
    return lacks(now, node) or next(unserved, "") or next(alerts, "")


def lacks(status: Status, node: str) -> str:
    """What keeps a node from being complete, or ""."""
    rows = processes_of(status, node)
    for row in rows:
        if row["state"] != "ready":
            return f"{row['name']} is {row['state']}" + (f": {row['reason']}" if row["reason"] else "")
    return _replica_missing(status, {node}) if rows else "its processes are not known yet"


def others_lack(status: Status | None, node: str) -> str:
    """Why groups of a node would stop without it, or "". Groups that only this node has are left out."""
    if status is None:
        return NO_ANSWER
    groups = [row for row in status["groups"] if node in row["replicas"]]
    others = {name for row in groups for name in row["replicas"]} - {node}
    return _replica_missing({"groups": groups}, others)


def _replica_missing(status: Status, nodes: Collection[str]) -> str:
    for group in status["groups"]:
        for row in group["members"]:
            if row["node"] in nodes and not row["ready"]:
                why = f": {row['problem']}" if row["problem"] else ""
                return f"the copy of group {group['id']} on {row['node']} is not up to date{why}"
    return ""
