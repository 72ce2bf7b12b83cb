"""Applies changed settings on this node. No I/O: methods return effects.

It connects `SettingsTracker`, which knows the active settings, to `Rollout`, which decides when the node
restarts with them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from connserver.cluster.admin_api.base import Empty, Handler
from connserver.cluster.admin_api.topology import (
    ActiveSettings,
    GetActiveSettings,
    NodeSettings,
    ProposeSettings,
    ReportSettingsFile,
    SettingsAccepted,
)
from connserver.cluster.messages import GetSettings, Heartbeat, RestartNode, RouteEntry, Settings, SettingsUse
from connserver.config.differences import listed
from gossip.admin.last_copies import confirms_restart
from gossip.admin.replica_commands import Archive
from gossip.alerts.registry import Alert
from gossip.effects import LogNote, NodeEffect, SendLocal, SendPeer, StoreSettings
from gossip.local_processes import LocalProcesses, Logs
from gossip.membership.cluster_state import ClusterState
from gossip.settings.rollout import RestartPhase, Rollout
from gossip.settings.tracker import SettingsTracker, StartupSettings


class SettingsChange:
    """A node's settings and its part in a rolling restart."""

    def __init__(self, node: str, started: StartupSettings, logs: Logs, archive: Archive) -> None:
        self.tracker = SettingsTracker(node, started)
        self.rollout = Rollout(node, started.stored.led)
        self._node = node
        self._logs = logs
        self._archive = archive
        self._stored = started.stored

    @property
    def is_urgent(self) -> bool:
        """Whether to call `update` after every message from another node, rather than only at each tick."""
        return self.tracker.is_outdated or self.rollout.phase is not RestartPhase.NONE

    # --- events ---------------------------------------------------------------------------------

    def on_heartbeat(self, peer: str, heartbeat: Heartbeat, now: float) -> list[NodeEffect]:
        """Handle an accepted peer's heartbeat, and request its settings if they are newer."""
        self.rollout.on_heartbeat(peer, heartbeat)
        is_newer = self.tracker.to_request(peer, heartbeat.settings_number, heartbeat.settings, now)
        return [SendPeer(peer, GetSettings())] if is_newer else []

    def answer(self, peer: str) -> SendPeer:
        """The reply to a peer that has asked for the active settings."""
        known = self.tracker.in_force
        return SendPeer(peer, Settings(known.number, known.text, known.former))

    def update(
        self, cluster: ClusterState, routes: Sequence[RouteEntry], local: LocalProcesses, now: float
    ) -> tuple[bool, list[NodeEffect]]:
        """Advance the rollout. Returns whether this node's record must be published at once, and the
        effects."""
        self.tracker.adopt_agreed_file(cluster)
        is_outdated = self.tracker.is_outdated or self._node in local.reports.outdated
        named = self.tracker.named or cluster.states
        newest = self.tracker.in_force.digest
        has_new_phase = self.rollout.update(
            cluster, routes, newest, named, is_outdated=is_outdated, task=local.reports.task, now=now
        )
        for group in self.rollout.to_move(routes, now):
            if self.rollout.phase is RestartPhase.RESTARTING:
                self._logs.resign(group, None)
            else:
                local.request_group(group, now)
        effects = self.store()
        is_restart_due = self._begin_restart(cluster, routes, now)
        must_stop = is_restart_due or self._has_left(cluster)
        if must_stop and local.supervisor:
            effects.append(SendLocal(local.supervisor, RestartNode(self._node)))
        return has_new_phase or bool(effects), effects

    def _begin_restart(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> bool:
        """Return whether to restart for new settings now. The rollout records that as an attempt."""
        if self.rollout.phase is not RestartPhase.RESTARTING:
            return False
        if not confirms_restart(cluster, routes, self._archive):
            return False
        return self.rollout.must_restart(routes, now)

    def _has_left(self, cluster: ClusterState) -> bool:
        """Whether this node was removed, and all its groups have moved to others."""
        if not self.tracker.known.is_removed or cluster.placement is None:
            return False
        return not cluster.placement.groups_of(self._node)

    def store(self) -> list[NodeEffect]:
        """Return effects that store any changes. They must precede every message that reveals those
        changes."""
        known = self.tracker.known
        led = tuple(sorted(self.rollout.led))
        if known.led != led:
            known = replace(known, led=led)
        if known == self._stored:
            return []
        effects: list[NodeEffect] = [StoreSettings(known)]
        if known.in_force != self._stored.in_force:
            facts = {"number": known.in_force.number, "is_outdated": self.tracker.is_outdated}
            effects.append(LogNote("info", "settings.in_force", facts))
        self._stored = known
        return effects

    # --- what others see ------------------------------------------------------------------------

    def use(self) -> SettingsUse:
        """The settings part of this node's record."""
        is_failed = self.tracker.known.is_failed and not self.rollout.is_for_upgrade
        turn = RestartPhase.FAILED if is_failed else self.rollout.phase
        return self.tracker.use(turn.value, self.rollout.reason)

    def alerts(self, cluster: ClusterState) -> Iterable[Alert]:
        """Alerts for a cluster.toml that has not been applied, and for a stalled rollout."""
        yield from self.tracker.alerts(cluster)
        newest = self.tracker.in_force.digest
        uses = {name: cluster.settings_of(name) for name in cluster.states}
        waiting = [
            name
            for name, use in uses.items()
            if use and use.running != newest and use.turn != RestartPhase.FAILED.value
        ]
        speaks_for_all = waiting[:1] == [self._node]
        if self.rollout.reason and self.tracker.is_outdated and speaks_for_all:
            text = (
                f"The new settings have not been applied on {listed(waiting)}, because "
                f"{self.rollout.reason}. If these settings are the cause, correct cluster.toml and run "
                "`cs-cluster apply`, or restore the previous ones with `cs-cluster apply --undo`."
            )
            yield Alert("settings-wait", "settings", text)

    # --- admin commands ---

    def handlers(self, cluster: Callable[[], ClusterState]) -> list[Handler[[float]]]:
        """Return the handlers of the settings commands. `cluster()` returns the current cluster state."""
        return [
            GetActiveSettings.handled_by(lambda request, now: self._describe(cluster())),
            ProposeSettings.handled_by(self._propose),
            ReportSettingsFile.handled_by(self._read_file),
        ]

    def _describe(self, cluster: ClusterState) -> ActiveSettings:
        active = self.tracker.in_force
        nodes = {
            name: NodeSettings(
                running=use.running, file=use.file, is_edited=use.is_edited, turn=use.turn, waits=use.waits
            )
            for name in cluster.states
            if (use := cluster.settings_of(name))
        }
        return ActiveSettings(
            number=active.number, digest=active.digest, text=active.text, former=active.former, nodes=nodes
        )

    def _read_file(self, request: ReportSettingsFile, now: float) -> Empty:
        self.tracker.read_file(request.text)
        return Empty()

    def _propose(self, request: ProposeSettings, now: float) -> SettingsAccepted:
        accepted = self.tracker.propose(request.text, request.number)
        return SettingsAccepted(number=accepted.number, digest=accepted.digest)
