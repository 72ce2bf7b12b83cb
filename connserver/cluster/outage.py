"""Says whether the game is down, why, and what to do. The alert `game-down` and the commands share it."""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from connserver.cluster.admin_api.status import GroupStatus, Status
from connserver.cluster.states import ABLE, LIVING, PLUGINS_UNLOADABLE, AlertName, group_of_worker
from connserver.errors import ClusterError

GAME_DOWN: Final[AlertName] = "game-down"


class Outage(Struct, frozen=True):
    """`str()` gives the whole message. `detail` comes last in it, because it can quote a library."""

    cause: str
    next_step: str
    detail: str = ""
    needed_nodes: tuple[str, ...] = ()
    """The absent nodes whose disks may have game data that the others lack."""
    may_pass: bool = False
    """Whether it can end without an operator, as a start or a failover does."""
    headline: str = "The game is down"

    def __str__(self) -> str:
        text = f"{self.headline}: {self.cause}. {self.next_step}."
        if self.needed_nodes:
            text += f" Do not reinstall or replace {' or '.join(self.needed_nodes)} while its disk exists."
        return with_detail(text, self.detail)


def with_detail(advice: str, error: str) -> str:
    """Append an error's text to an alert. A phone shows only the beginning, which must have the remedy."""
    if not error:
        return advice
    return f"{advice} Details: {error.rstrip('.?')}."


def find_outage(status: Status) -> Outage | None:
    """Return None while players can play. The status may come from an earlier release."""
    unserved = [group for group in status.groups if group.state != "ready"]
    if not unserved:
        return _outage_of_served_groups(status)
    if unreachable := [node.name for node in status.nodes if node.state == "unreachable"]:
        return Outage(
            f"{status.answered_by} cannot reach {' or '.join(unreachable)}",
            "Check this machine's network, and run `cs-cluster status` on the others, which may be serving",
            needed_nodes=tuple(unreachable),
            headline="The game is down on this machine",
        )
    outages = [_outage_of_group(status, group) for group in unserved]
    worst = min(outages, key=lambda outage: outage.may_pass)
    if len(unserved) < len(status.groups):
        worst = replace(worst, headline="The game is down for some players")
    needed = {node for outage in outages for node in outage.needed_nodes}
    return replace(worst, needed_nodes=tuple(sorted(needed)))


def refuse_needed_node(status: Status, node: str) -> None:
    """Raise ClusterError if the game is down, and may need this node's disk to return."""
    outage = find_outage(status)
    if outage is not None and node in outage.needed_nodes:
        raise ClusterError(f"{outage}\n{node} stays in the cluster, and nothing was changed")


def _outage_of_served_groups(status: Status) -> Outage | None:
    for alert in status.alerts:
        if alert.name == "log-full":
            return Outage("its changes cannot be saved", alert.text.removesuffix("."))
    gateways = [process for process in status.processes if process.role == "gateway"]
    failed = [process for process in gateways if process.state == "failed"]
    if failed and not status.gateways:
        next_step = f"See `cs-cluster logs --process {failed[0].name}` on {failed[0].node}"
        return Outage("no gateway is running", next_step, failed[0].reason)
    return None


def _outage_of_group(status: Status, group: GroupStatus) -> Outage:
    living = {node.name for node in status.nodes if node.state in LIVING}
    absent = tuple(node for node in group.replicas if node not in living)
    with_log = [member for member in group.members if member.status in ABLE and member.node in living]
    if absent and 2 * len(with_log) <= len(group.replicas):
        refused = [node.name for node in status.nodes if node.name in absent and node.state == "refused"]
        if refused:  # they are running, for example with another release
            return Outage(
                f"{status.answered_by} cannot form a cluster with {' or '.join(refused)}",
                "See the alert `node-refused`, and run `cs-cluster status` on the others, which may be "
                "serving",
                needed_nodes=absent,
                headline="The game is down on this machine",
            )
        one_suffices = 2 * (len(with_log) + 1) > len(group.replicas)
        conjunction = " or " if one_suffices else " and "
        nodes = conjunction.join(absent)
        return Outage(
            f"group {group.id} has no majority without {nodes}",
            f"{_start(nodes)}. If the disk of {' or '.join(absent)} is lost, start an empty machine with "
            "that node name, and run `cs-cluster recover --all`",
            needed_nodes=absent,
        )
    if group.needs_recovery:
        return Outage(f"group {group.id} has lost its logs", "Run `cs-cluster recover --all`")
    has_state = group.loaded or group.checkpoints
    holder = status.storage.node
    if not has_state and holder and holder not in living:
        return Outage(
            f"only the database on {holder} has all data of group {group.id}",
            f"{_start(holder)}. If its disk is lost, give the other machines five minutes to load any "
            "checkpoints, and only then go back to a backup with `cs-cluster restore`",
            needed_nodes=(holder,),
        )
    if not has_state and status.storage.state == "down":
        return Outage(
            f"group {group.id} cannot load its data from PostgreSQL",
            "Make its database available or, if that is lost, go back to a backup with `cs-cluster restore`",
            status.storage.error,
            needed_nodes=absent,  # they may have checkpoints
        )
    workers = [
        row for row in status.processes if row.role == "worker" and group_of_worker(row.name) == group.id
    ]
    if workers and all(row.reason_code == PLUGINS_UNLOADABLE for row in workers):
        next_step = "Correct them in their directories, which the workers try every few seconds"
        return Outage(f"no worker can load the plugins of group {group.id}", next_step, workers[0].reason)
    if group.state == "starting":
        next_step = "Wait, and see `cs-cluster logs` if it makes no progress"
        return Outage(f"group {group.id} is starting", next_step, group.reason, may_pass=True)
    return Outage(f"no worker can serve group {group.id}", "See `cs-cluster logs`", group.reason)


def _start(nodes: str) -> str:
    return f"Start {nodes} (with `systemctl start` if it is a service, or else `cs-cluster up`)"
