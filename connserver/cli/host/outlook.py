"""Why a host's processes cannot serve yet although they run: other nodes are missing, or refuse this one, or
the database is another cluster's.

`up` shows it during the start, and `up --detach` does not wait for its end.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

from connserver.errors import ClusterError
from connserver.protocol.records import Record

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

SETTLED_S: Final = 2.0
"""An outlook that has not changed for so long will stay. Nodes that start together need a moment."""
ANSWER_S: Final = 1.0
"""A stop waits for this answer."""
AWAY: Final = frozenset({"dead", "stopped"})
FOREIGN: Final = "belongs to another cluster"
"""Part of the alert about a database that this cluster does not use before `cs-cluster recover`."""


class Outlook(Record):
    """`waits`: for what. `refused`: why this host's nodes and others refuse each other."""

    waits: tuple[str, ...] = ()
    refused: tuple[str, ...] = ()

    @property
    def lines(self) -> tuple[str, ...]:
        """All of it, for people."""
        return *(f"refused: {text}" for text in self.refused), *(f"waits: {text}" for text in self.waits)


def read_outlook(status: Mapping[str, Any], own: Collection[str]) -> Outlook:
    """The outlook of the nodes `own` from a detailed `status` that one of them has answered. Pure."""
    states = {row["name"]: row["state"] for row in status["nodes"]}
    about = {"placement", *(f"node:{name}" for name, state in states.items() if state == "refused")}
    refused = tuple(
        row["text"] for row in status["alerts"] if row["about"] in about and row["severity"] == "critical"
    )
    away = [name for name, state in states.items() if state in AWAY and name not in own]
    reasons = {row["refusal"]: None for row in status["nodes"] if row["name"] in own and row["refusal"]}
    is_served = not reasons and all(
        row["primary"] and row["state"] != "unavailable" for row in status["groups"]
    )
    foreign = [
        row["text"] for row in status["alerts"] if row["about"] == "storage" and FOREIGN in row["text"]
    ]
    if foreign and not away and all(row["state"] != "ready" for row in status["groups"]):
        return Outlook(tuple(foreign), refused)
    if is_served or not away:
        return Outlook(refused=refused)
    return Outlook(tuple(reasons) or (f"{', '.join(away)} must run before all groups are served",), refused)


def ask(config: ClusterConfig, locations: Locations) -> Outlook:
    """The present outlook of this host, from its gossip processes; nothing while they do not answer."""
    from connserver.admin.client import Admin

    try:
        with Admin(config, locations) as cluster:
            status = cluster.ask_within(ANSWER_S, "status", verbose=True)
            return read_outlook(status, {node.name for node in config.host_nodes})
    except ClusterError:
        return Outlook()
