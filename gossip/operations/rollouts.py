"""The steps of the operations that restart one node after the other: `apply` and `upgrade`. No I/O.

Neither needs an action. Nodes restart for new settings by themselves (`gossip.settings.rollout`), and the
operator upgrades each machine.
"""

from __future__ import annotations

from collections.abc import Iterator

from connserver.cluster.messages import OperationRecord, SettingsUse
from connserver.cluster.states import LIVING
from connserver.config.differences import listed
from connserver.config.shared import nodes_in
from gossip.membership.cluster_state import ClusterState
from gossip.operations.step import Observation, Step
from gossip.settings.rollout import AWAY, RestartPhase

PHASES = {
    RestartPhase.RESTARTING.value: "is restarting",
    RestartPhase.RETURNING.value: "is rejoining",
    RestartPhase.FAILED.value: "could not start with the new settings",
}


def restarting_nodes(seen: Observation) -> dict[str, SettingsUse]:
    """The nodes that have yet to complete their restart with the active settings."""
    cluster, settings = seen.cluster, seen.settings
    nodes = {}
    for name in nodes_in(settings.text):
        record = cluster.records.get(name)
        if record is None or record.settings is None:
            continue
        use = record.settings
        # A node that is down gets the settings when it starts, unless it went down for them.
        # A suspected one counts, or a late heartbeat would end the operation before that node's restart.
        is_outdated = use.running != settings.digest and cluster.states[name] in LIVING
        if is_outdated or use.turn in AWAY:
            nodes[name] = use
    return nodes


def apply_steps(seen: Observation) -> Iterator[Step]:
    """Yield a step while nodes restart with new settings."""
    if not (nodes := restarting_nodes(seen)):
        return
    cluster, settings = seen.cluster, seen.settings
    others = [name for name in nodes_in(settings.text) if name not in nodes]
    uses = (record.settings for name in others if (record := cluster.records.get(name)))
    done = sum(use is not None and use.running == settings.digest for use in uses)
    # A node that has just restarted has yet to receive the records of the others.
    unknown = sum(name not in cluster.records and _has_groups(cluster, name) for name in others)
    active = [f"{name} {PHASES[use.turn]}" for name, use in nodes.items() if use.turn in PHASES]
    text = active[0] if active else f"waiting to restart {listed([*nodes])}"
    changes_node_list = bool(settings.former) and nodes_in(settings.former) != nodes_in(settings.text)
    subject = "the node list" if changes_node_list else "settings"
    # Adding or removing a node is cancelled with its own command.
    can_undo = bool(settings.former) and not changes_node_list
    yield Step(
        OperationRecord(
            kind="apply",
            subject=subject,
            step=done + 1,
            steps=done + len(nodes) + unknown,
            text=text,
            problem=_why_stalled(cluster, nodes),
            cancel="cs-cluster apply --undo" if can_undo else "",
        )
    )


def _why_stalled(cluster: ClusterState, nodes: dict[str, SettingsUse]) -> str:
    if any(use.turn in AWAY and cluster.states[name] != "dead" for name, use in nodes.items()):
        return ""  # while one node restarts, the others wait for it, which is no problem
    return next((use.waits for use in nodes.values() if use.waits), "")


def _has_groups(cluster: ClusterState, name: str) -> bool:
    is_living = cluster.states.get(name) in LIVING
    return is_living and cluster.placement is not None and bool(cluster.placement.groups_of(name))


def upgrade_steps(seen: Observation) -> Iterator[Step]:
    """Yield a step while nodes run different versions, or their newest features are not enabled."""
    cluster = seen.cluster
    records = [cluster.records[name] for name in cluster.states if name in cluster.records]
    versions: dict[str, list[str]] = {}
    for record in records:
        if record.release:
            versions.setdefault(record.release, []).append(record.node)
    if len(versions) > 1:
        text = "; ".join(f"version {version} on {listed(names)}" for version, names in versions.items())
        text += ". Run `cs-cluster upgrade` of the version that you want on the other machines"
        yield Step(OperationRecord("upgrade", "cluster", 1, 2, text))
    elif versions and cluster.placement is not None and min(row.level for row in records) > cluster.level:
        text = f"all nodes run version {next(iter(versions))}. Run `cs-cluster upgrade --finish`"
        if refused := [name for name, state in cluster.states.items() if state == "refused"]:
            text = f"the upgrade waits for {listed(refused)}; see the alert `node-refused`"
        yield Step(OperationRecord("upgrade", "cluster", 2, 2, text))
