"""Changes the settings of the running cluster, and follows the rolling restart that results.

The nodes coordinate the restart themselves (`gossip.settings`), so it continues without the command.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from connserver.admin.client import Admin
from connserver.admin.following import call_across_restart
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.host.readiness import (
    NO_ANSWER,
    POLL_INTERVAL_S,
    READY_TIMEOUT_S,
    describe_absence,
    has_restarted,
    processes_of,
    why_not_ready,
)
from connserver.admin.host.secret_access import existing_secrets, require_access
from connserver.admin.polling import Waiting, follow
from connserver.cluster.admin_api.status import GetStatus, Status
from connserver.cluster.admin_api.topology import (
    ActiveSettings,
    GetActiveSettings,
    ProposeSettings,
    ReportSettingsFile,
)
from connserver.cluster.states import GONE
from connserver.config import ClusterConfig, is_one_machine
from connserver.config.active_settings import stored_settings
from connserver.config.changes import Change
from connserver.config.differences import Difference, differences, listed
from connserver.config.serialization import without_secrets
from connserver.config.shared import (
    digest_of,
    nodes_in,
    read_at_start,
    removing_in,
    shared_text,
    with_shared,
    without_node_in,
)
from connserver.errors import ClusterError
from connserver.supervisor.interface.settings import read_refusal, read_settings, write_settings

STALL_TIMEOUT_S: Final = 60.0
"""How long to wait without progress while no node is restarting."""
DEAD_TIMEOUT_S: Final = 15.0
"""How long to wait for a dead node. It is short, because the caller may hold a lock that the repair needs."""
MAX_CRASHES: Final = 3
"""A worker whose every start takes long crashes too slowly for its supervisor to give it up."""
CONTINUES: Final = (
    "The change remains in effect, and the rolling restart resumes automatically once that is fixed"
)


class Snapshot(NamedTuple):
    """The cluster's status, and the settings that its nodes use."""

    status: Status
    settings: ActiveSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsChange:
    """New settings for a running cluster, and their consequences."""

    config: ClusterConfig
    """The new configuration of this host."""
    text: str
    """Its shared settings, which all machines will use."""
    replaces: int
    """The number of the settings that are replaced."""
    differences: list[Difference]
    nodes: list[str]
    """The nodes that must restart."""
    locally_changed: list[str]
    """The nodes of this host whose host-specific settings change."""


def read_snapshot(admin: Admin) -> Snapshot:
    """Read the status and the settings. Reconnects first, because gossip processes may have restarted."""
    admin.disconnect()
    return Snapshot(call_across_restart(admin, GetStatus()), call_across_restart(admin, GetActiveSettings()))


def on_this_host(config: ClusterConfig, running: ClusterConfig) -> ClusterConfig:
    """Return `config` with the node and state directory that the running supervisor was started with.

    Raises ClusterError if `config` selects another node, or if `cs-cluster dev` runs the cluster.
    """
    new, old = config.local, running.local
    if old.open_login:
        raise ClusterError(
            "`cs-cluster dev` runs this cluster, with its own settings; restart it to apply changes"
        )
    if new.node not in (None, old.node):
        raise ClusterError(
            f"this host runs {f'node {old.node}' if old.node else 'all nodes'}, and not only {new.node}. To "
            "change that, run `cs-cluster down`, then `cs-cluster up`"
        )
    local = replace(new, node=old.node, state_dir=old.state_dir)
    return without_secrets(replace(config, local=local))


def refuse_full_stop(changes: Sequence[Difference]) -> None:
    """Raise ClusterError if a changed setting requires stopping the whole cluster."""
    if fixed := [each.setting for each in changes if each.change is Change.STOPPED]:
        raise ClusterError(
            f"{listed(fixed)}: this requires stopping the whole cluster. Nothing was changed, and the "
            "cluster keeps running. To change it, run `cs-cluster down` on all machines, copy cluster.toml "
            "to them, and run `cs-cluster up` on all"
        )


def plan_change(
    config: ClusterConfig, running: Mapping[str, ClusterConfig], active: ActiveSettings
) -> SettingsChange:
    """Work out what a change to `config` involves. `running` has the configuration of each local node.

    Raises ClusterError for a change between one machine and several, except to a single node.
    """
    running = {node: _with_unrecorded_opt_outs(old, config) for node, old in running.items()}
    text = shared_text(config)
    first = next(iter(running.values()))
    # Nodes on unix sockets and on TCP cannot reach each other, so a rolling restart would split the cluster.
    was_one_machine = is_one_machine(first.nodes)
    changes_transport = was_one_machine != is_one_machine(config.nodes)
    leaves_single_node = was_one_machine and len(config.nodes) == 1 and config.local.node is not None
    if changes_transport and not leaves_single_node:
        raise ClusterError(
            "nodes.host: a change between one machine and several requires stopping the whole cluster. "
            "Nothing was changed"
        )
    active_text = active.text or shared_text(first)
    per_node = [differences(with_shared(old, active_text), config) for old in running.values()]
    digest = digest_of(text)
    listed_nodes = nodes_in(text)
    staying = {node: old for node, old in running.items() if node in listed_nodes}
    locally_changed = [node for node, old in staying.items() if differences(with_shared(old, text), config)]
    needs_restart = read_at_start(config) != read_at_start(with_shared(config, active_text))
    up_to_date = {digest} if needs_restart else {digest, active.digest}
    restarting = []
    for node, settings in active.nodes.items():
        is_outdated = node in listed_nodes and settings.running not in up_to_date
        if is_outdated or node in locally_changed:
            restarting.append(node)
    return SettingsChange(
        config=config,
        text=text,
        replaces=active.number,
        differences=list({str(each): each for changes in per_node for each in changes}.values()),
        nodes=restarting,
        locally_changed=locally_changed,
    )


def _with_unrecorded_opt_outs(running: ClusterConfig, config: ClusterConfig) -> ClusterConfig:
    """A supervisor of 0.9.0 knows no opt-outs of [auth] and [rooms], and would never restart for them."""
    if running.local.has_all_opt_outs:
        return running
    unrecorded = (key for key in config.local.opt_outs or () if key.startswith(("auth.", "rooms.")))
    return running.with_setting("local.opt_outs", (*(running.local.opt_outs or ()), *unrecorded))


def _require_shareable(running: Mapping[str, ClusterConfig]) -> None:
    """Raise ClusterError unless several machines can use the embedded PostgreSQL."""
    if any(config.storage.dsn_file for config in running.values()):
        raise ClusterError(
            "dsn_file is no longer set, but only a restore returns to the embedded PostgreSQL; set it again. "
            "Nothing was changed"
        )


def propose_change(admin: Admin, change: SettingsChange, before: Snapshot, file_text: str = "") -> int:
    """Activate a change that was planned from `before`, and return the number of the new settings.

    `file_text` is the shared settings now in cluster.toml. Local nodes record it, so that their next start
    does not mistake the file for a later edit. If a concurrent change wins, this raises ClusterError and
    reverts everything.
    """
    folder = admin.locations.cluster_dir
    number = change.replaces
    running = read_settings(folder)
    if change.config.shares_embedded:
        _require_shareable(running)
    new_files = existing_secrets(change.config).difference(*map(existing_secrets, running.values()))
    require_access(new_files, admin.locations.owner)
    read_snapshot(admin)  # waits for a local node that an earlier change has restarted since `before`
    protect_last_copies(admin, [[node] for node in change.nodes])
    admin.check_stamp()
    # Local state is written first, because local nodes may restart as soon as the cluster has the change.
    with ExitStack() as rollback:
        if file_text:
            for node in running:
                stored = stored_settings(folder / node)
                rollback.callback(_report_file, admin, node, stored.base or stored.file)
                _report_file(admin, node, file_text)
        if change.locally_changed:
            rollback.callback(write_settings, folder, running)
            write_settings(folder, {**running, **dict.fromkeys(change.locally_changed, change.config)})
        if change.text != before.settings.text:
            admin.disconnect()
            number = admin.call(ProposeSettings(text=change.text, number=number)).number
        rollback.pop_all()
    admin.release_stamp()
    return number


def report_file(admin: Admin, text: str) -> None:
    """Tell this host's nodes that cluster.toml has these shared settings, and that they are no new edit."""
    for node in read_settings(admin.locations.cluster_dir):
        _report_file(admin, node, text)


def _report_file(admin: Admin, node: str, text: str) -> None:
    with suppress(ClusterError), admin.on_node(node) as node_admin:
        node_admin.call(ReportSettingsFile(text=text))


def follow_change(
    admin: Admin, change: SettingsChange, before: Snapshot, number: int, say: Callable[[str], None]
) -> None:
    """Wait until the nodes have restarted since `before` and are ready with the settings `number`.

    Raises ClusterError if a node fails, another change supersedes this one, or progress stops.
    """
    restarts = _observe_restarts(admin, change, before, number, say)
    if stalled := follow(admin.clock, restarts, POLL_INTERVAL_S, report=say):
        raise ClusterError(f"{stalled.reason or 'no node restarts'}. {CONTINUES}")


def _observe_restarts(
    admin: Admin, change: SettingsChange, before: Snapshot, number: int, say: Callable[[str], None]
) -> Iterator[Waiting]:
    """Poll the cluster and yield what it waits for, until each node has restarted with the settings `number`.

    A node enters `restarted_at` when its restart is first seen, and leaves `remaining` when it is done.
    """
    proposed = number, digest_of(change.text)
    # The cluster drops a drained node by itself, which continues this change rather than superseding it.
    texts_after_drain = {without_node_in(change.text, node) for node in removing_in(change.text)}
    remaining = list(change.nodes)
    restarted_at = dict[str, float]()
    status_at_restart: dict[str, Status] = {}
    while remaining:
        if change.locally_changed and (refusal := read_refusal(admin.locations.cluster_dir)):
            raise ClusterError(
                f"the supervisor rejected this host's new settings: {refusal}. Correct that, and run this "
                "command again"
            )
        snapshot = _try_snapshot(admin)
        now = admin.clock.monotonic()
        waiting_for = NO_ANSWER
        active = snapshot.settings if snapshot is not None else None
        if active is not None and active.number > number and active.text in texts_after_drain:
            proposed = active.number, active.digest
            remaining = [node for node in remaining if node in nodes_in(active.text)]
        if snapshot is not None and not _is_behind(snapshot.settings, proposed):
            waiting_for = ""
            for node in [*remaining]:
                if node not in restarted_at and has_restarted(before.status, snapshot.status, node):
                    restarted_at[node] = now
                    status_at_restart[node] = snapshot.status
                    say(f"{node}: restarting")
                if node not in restarted_at:
                    reason = _why_waiting(snapshot.settings, node)
                elif not (reason := _why_not_done(snapshot, node, status_at_restart[node])):
                    remaining.remove(node)
                    say(f"{node}: restarted with the new settings, after {now - restarted_at[node]:.1f} s")
                waiting_for = waiting_for or reason  # only the first reason is shown
        waiting = _waiting(snapshot, waiting_for, remaining, restarted_at.keys() & remaining)
        yield waiting._replace(progress=(len(restarted_at), len(remaining)))


def _waiting(snapshot: Snapshot | None, reason: str, remaining: list[str], restarting: set[str]) -> Waiting:
    """Allow time for loading the game data only to a restarting node that still answers."""
    gone = []
    if snapshot is not None:
        gone = [node for node in snapshot.status.nodes if node.state in GONE]
    if restarting - {node.name for node in gone}:
        return Waiting(reason, READY_TIMEOUT_S)
    for node in gone:
        is_named = re.search(rf"\b{re.escape(node.name)}\b", reason)  # also as part of a process's name
        is_awaited = is_named or node.name in restarting or remaining == [node.name]
        if node.state == "dead" and is_awaited:
            problem = describe_absence(node)
            return Waiting(reason if problem in reason else problem, DEAD_TIMEOUT_S)
    return Waiting(reason, STALL_TIMEOUT_S)


def _try_snapshot(admin: Admin) -> Snapshot | None:
    try:
        return read_snapshot(admin)
    except ClusterError:
        return None


def _is_behind(active: ActiveSettings, proposed: tuple[int, str]) -> bool:
    """Whether the answering node has yet to learn of the proposal. Raises ClusterError if it has lost."""
    rank = active.number, active.digest
    if rank > proposed:
        raise ClusterError(
            "a concurrent settings change superseded this one. Review the differences, and run `cs-cluster "
            "apply` again"
        )
    return rank < proposed


def _why_waiting(active: ActiveSettings, node: str) -> str:
    """Return the reason why a node has not restarted yet, or ""."""
    settings = active.nodes.get(node)
    return f"{node} waits: {settings.waits}" if settings and settings.waits else ""


def _why_not_done(snapshot: Snapshot, node: str, at_restart: Status) -> str:
    """Return what a restarted node still needs, or "". Raises ClusterError if waiting cannot help."""
    status, active = snapshot
    settings = active.nodes.get(node)
    failures = [f"{each.name} {each.reason}" for each in processes_of(status, node) if each.state == "failed"]
    restarts = {each.name: each.restarts for each in processes_of(at_restart, node)}
    for each in processes_of(status, node):
        if each.last_end and each.restarts - restarts.get(each.name, 0) > MAX_CRASHES:
            failures.append(f"{each.name} keeps crashing: {each.last_end}")
    if settings is not None and settings.turn == "failed":
        failures = ["it could not start with the new settings, and is using the previous ones"]
    if failures:
        raise ClusterError(
            f"{node} did not recover after its restart: {failures[0]}. The remaining nodes keep their "
            "settings. Correct cluster.toml and run `cs-cluster apply`, or run `cs-cluster apply --undo`"
        )
    if settings is None or settings.running != active.digest:
        return f"{node} has not restarted yet"
    if reason := why_not_ready(status, node):
        return reason
    return f"{node} is taking its groups back" if settings.turn else ""
