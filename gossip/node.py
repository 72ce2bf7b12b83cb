"""The state machine of a gossip process: connects membership, peers, placement, routes, alerts and settings.

After each event, the derived state is recomputed in one pass (`_update_derived_state`): first the placement
and alerts, then this node's record, then the routes. `update_schedule` decides when, and `cluster_view`
supplies the state of the cluster. The replicated logs and the workers belong to `gossip.workers.replication`.
This module reads its `workers`, is notified through `groups_changed`, and tells it with Place which groups
the node may serve.

Invariant: a node without a usable placement serves nothing. Invalid messages are logged and otherwise
ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import inf
from typing import Any

from connserver.cluster.admin_api.base import Empty
from connserver.cluster.admin_api.incidents import ReadIncidents
from connserver.cluster.admin_api.server import Handlers
from connserver.cluster.admin_api.status import Notifiers, ReportNotifier
from connserver.cluster.admin_api.topology import (
    FinishUpgrade,
    ReplaceArchive,
    UpgradeFinished,
)
from connserver.cluster.feature_levels import OLDEST
from connserver.cluster.messages import (
    Forward,
    ForwardReply,
    GetIntroduction,
    GetRecords,
    GetSettings,
    GroupPosition,
    Heartbeat,
    Introduction,
    NodeRecord,
    Records,
    Settings,
)
from gossip.admin.answers import AdminAnswers
from gossip.admin.incidents import IncidentHandler, no_incidents
from gossip.admin.last_copies import unarchived_groups
from gossip.admin.replica_commands import Archive, ReplicaCommands
from gossip.admin.upgrade import refuse_older
from gossip.alerts.local import clock_alerts, local_alerts
from gossip.archive_choice import ArchiveChoice
from gossip.bootstrap import NodePlacement
from gossip.cluster_view import ClusterView, place_of
from gossip.effects import (
    LogNote,
    NodeEffect,
    Place,
    SendPeer,
    StoreArchive,
    StoreIncarnation,
    StoreLevel,
    StorePlacement,
)
from gossip.group_commands import GroupCommands
from gossip.local_processes import LocalProcesses, Logs
from gossip.membership.clocks import Clocks
from gossip.membership.machine import Machine
from gossip.membership.membership import (
    Membership,
    NodeChanged,
    NodeState,
    Outcome,
    RaiseIncarnation,
)
from gossip.membership.node_records import NodeRecords
from gossip.membership.pacing import pause_for
from gossip.membership.relay import relayed_nodes
from gossip.operations.driver import OperationDriver
from gossip.operations.step import Observation
from gossip.peers.admission import Peering
from gossip.publisher import Publisher
from gossip.routing.checks import NO_PROBES, Checks, Probes
from gossip.routing.cold_start import ColdStart
from gossip.routing.partial_outages import Impairments
from gossip.routing.table import READY
from gossip.settings.change import SettingsChange
from gossip.startup import StartupState
from gossip.update_schedule import UpdateSchedule
from gossip.workers.replication import GroupsChanged, LogProblem
from gossip.workers.worker_processes import Urgency


class GossipNode:
    """A gossip process without sockets, files, clock and logs. Each event returns the effects to perform."""

    def __init__(
        self,
        startup: StartupState,
        logs: Logs,
        archive: Archive,
        now: float,
        probes: Probes = NO_PROBES,
        read_incidents: IncidentHandler = no_incidents,
    ) -> None:
        identity = self.identity = startup.identity
        pause_s = pause_for(len(identity.names))
        timing = startup.timing.with_pause(pause_s)
        self.membership = Membership(
            identity.node, identity.peers, startup.incarnation, timing, now, identity.process
        )
        self.clocks = logs.workers.clocks = Clocks(
            identity.node, len(identity.names), startup.clock, lambda: startup.wall_ms() / 1000
        )
        self.records = NodeRecords(identity.node, identity.peers, startup.incarnation, now)
        self.peering = Peering(identity, startup.settings.running, startup.level, timing.dead_s, now)
        self.node_placement = NodePlacement(
            identity, startup.placement, damaged=startup.placement_damaged, random=startup.boot
        )
        self._view = ClusterView(self.membership, self.records, self.peering, self.node_placement)
        self._publisher = Publisher(identity, self.membership, self.node_placement, self.records)
        self.settings = SettingsChange(identity.node, startup.settings, logs, archive)
        self._replica_commands = ReplicaCommands(
            identity.node, lambda: self.admin_answers.cluster, logs, archive
        )
        self.admin_answers = AdminAnswers(
            self._view.cluster_state(()),
            operations=lambda: self._operations.describe(),
            settings_number=lambda: self.settings.tracker.in_force.number,
            wall_ms=startup.wall_ms,
            now=now,
        )
        group_commands = GroupCommands(
            self._view, lambda: self.admin_answers.cluster, lambda: self._updates.changed(Urgency.AT_ONCE)
        )
        self.admin_handlers = Handlers[[float]](
            *self.admin_answers.handlers(),
            *self.settings.handlers(lambda: self.admin_answers.cluster),
            *self._replica_commands.handlers(),
            ReadIncidents.handled_by(read_incidents),
            FinishUpgrade.handled_by(self._finish_upgrade),
            *group_commands.handlers(),
            ReplaceArchive.handled_by(self._replace_archive),
            ReportNotifier.handled_by(self._report_notifier),
        )
        self.local_processes = LocalProcesses(
            identity,
            startup.boot,
            logs,
            routes=lambda: self.admin_answers.routes,
            cluster=lambda: self.admin_answers.cluster,
            stamp=self.admin_answers.stamp,
            handlers=self.admin_handlers,
            clock=self.clocks.read,
            crashes=startup.crashes,
        )
        self._operations: OperationDriver = OperationDriver(
            self._observe, logs, self.local_processes.submit, probes.port
        )
        self._impairments = Impairments(Checks(archive.state, probes))
        self._cold_start = ColdStart(self.node_placement.placement, now)
        self._machine = Machine(probes.cores, probes.idle_cpu_s, now)
        self._is_new = startup.placement is None and not startup.placement_damaged
        self._logs = logs
        self._archive = ArchiveChoice(startup.archive, startup.wall_ms)
        self._stored_archive = StoreArchive(startup.archive.current, startup.archive.proposal)
        self._wall_ms = startup.wall_ms
        self._workers = logs.workers
        self.positions: list[GroupPosition] = []
        self._placed: Place | None = None
        self.disk_problems: Sequence[LogProblem] = ()
        """The problems of the write-ahead log."""
        self._effects: list[NodeEffect] = []
        self._updates: UpdateSchedule = UpdateSchedule(startup.clock, pause_s)

    # --- events ---------------------------------------------------------------------------------

    def tick(self, now: float) -> list[NodeEffect]:
        """Call this every `timing.heartbeat_s`."""
        self._apply_membership(self.membership.tick(now), now)
        is_changed = self.peering.tick(now)
        is_changed |= self._view.check_for_duplicate(now)
        local_nodes = {row.node for row in self.local_processes.reports.processes}
        is_changed |= self.membership.may_be_cut_off(local_nodes) != self.admin_answers.cluster.may_be_cut_off
        if is_changed:
            self._updates.changed(Urgency.AT_ONCE)
        if self._view.duplicate_address:
            self._request_introduction(self.identity.peers, now)  # so that they know of this process, too
        self.local_processes.tick(now, self.membership.late_s)
        self.clocks.tick(self._has_players)
        self._decide_placement(now)
        self._reconnect(now)
        self._update_links(now)
        self._update_settings(now)
        self._archive.update(self.admin_answers.cluster, self.admin_answers.routes.entries, now)
        self._store_archive()
        if self._machine.update(self.admin_answers.cluster, self.local_processes.reports.host_node, now):
            self._updates.changed(Urgency.STATE)
        if self._operations.tick(now):
            self._updates.changed(Urgency.NUMBERS)
        self._update_derived_state(now)
        self._effects += self._publisher.all_routes(
            self.admin_answers.routes, self.admin_answers.cluster.states, now
        )
        if self._publisher.pacing.is_due(now):
            self._send_heartbeat(now)
        return self._finish_event(now)

    def admits(self, peer: str, announced: bytes, now: float, *, published: bool) -> bool:
        """Whether to read a message of a peer: see Peering. Call this before the methods that receive it."""
        before = self.peering.standing(peer)
        is_admitted = self.peering.admits(peer, announced, now, published=published)
        if not is_admitted:
            if published:
                self.peering.search.heard(peer, now)
            if before != self.peering.standing(peer):
                self._updates.changed(Urgency.AT_ONCE)
        return is_admitted

    def on_partial_message(self, peer: str, now: float) -> bool:
        """Handle a chunk of a long message, which shows that a node is alive. Returns whether it is
        accepted."""
        if not self.accepts(peer):
            return False
        self.peering.search.heard(peer, now)
        self.membership.on_partial_message(peer, now)
        return True

    def receive_published(self, peer: str, message: Any, now: float) -> list[NodeEffect]:
        """Handle a message from the PUB socket at the address of node `peer`."""
        self.peering.search.heard(peer, now)
        self.membership.note_refusing(peer, refuses=False)
        if not isinstance(message, Heartbeat):
            self._warn(
                "peer.refused", node=peer, reason=f"{type(message).__name__} is not published to peers"
            )
            return self._finish_event(now)
        before = self.peering.standing(peer)
        is_accepted = self.peering.check(peer, message, now)
        if before != self.peering.standing(peer):
            self._updates.changed(Urgency.STATE)
        differs = self.peering.differs(message)
        if differs:
            self._request_introduction([peer], now)
        if is_accepted:
            self._receive_heartbeat(peer, message, now)
        elif differs:
            # A refused member may still report another process that uses this node's name.
            for sighting in message.sightings:
                if sighting.node == self.identity.node:
                    self.membership.duplicates.reported(sighting, now, accepted=False)
        return self._finish_event(now)

    def receive_direct(self, peer: str, message: Any, now: float) -> list[NodeEffect]:
        """Handle a message that another gossip process sent to this one alone."""
        match message:
            case GetIntroduction():
                if message.cluster == self.identity.cluster:
                    self._effects.append(SendPeer(peer, self._publisher.introduction(self.peering.level)))
            case Introduction():
                self._receive_introduction(peer, message, now)
            case GetSettings():
                self._effects.append(self.settings.answer(peer))
            case GetRecords():
                self._effects += [
                    SendPeer(peer, Records([record])) for record in self.records.select(message.nodes)
                ]
            case _ if not self.peering.accepts(peer):
                self._warn("peer.refused", node=peer, reason="none of its heartbeats has been accepted yet")
            case Records():
                self._receive_records(peer, message.records)
                if self.settings.is_urgent:
                    self._update_settings(now)
            case Settings():
                self._receive_settings(peer, message, now)
            case Forward():
                self.local_processes.forward(peer, message, now)
            case ForwardReply():
                self.local_processes.forwarded(peer, message, now)
            case _:
                reason = f"{type(message).__name__} is not sent between gossip processes"
                self._warn("peer.refused", node=peer, reason=reason)
        return self._finish_event(now)

    def compare_secret(self, peer: str, fits: bool, file: str, now: float) -> list[NodeEffect]:
        """Record whether another gossip process accepts this one's secret, which is in `file`."""
        if self.peering.compare_secret(peer, fits, file):
            self._updates.changed(Urgency.AT_ONCE)
        return self._finish_event(now)

    def receive_local(self, identity: bytes, message: Any, now: float) -> list[NodeEffect]:
        """Handle a message from a process of this node, or from an administrator."""
        task = self.local_processes.reports.task
        self.local_processes.receive(identity, message, now)
        if self.local_processes.reports.task != task:
            self._update_settings(now)  # an upgrade must not see its new step with the previous one's turn
        return self._finish_event(now)

    def not_sent(self, message: Any, now: float) -> list[NodeEffect]:
        """Handle a message that could not be sent to a peer or a local process."""
        self.local_processes.not_sent(message)
        return self._finish_event(now)

    def groups_changed(self, change: GroupsChanged, now: float) -> list[NodeEffect]:
        """Handle a change of this node's replicas or workers."""
        self.positions = change.positions
        self._updates.changed(change.urgency)
        for worker in change.exited:
            self._warn("worker.lost", group=worker.group, worker=worker.identity.decode())
            self.local_processes.worker_exited(worker.group)
        self.local_processes.crashes.add(change.crashes)
        return self._finish_event(now)

    def refuses_connections(self, peer: str) -> None:
        """Record that a node's host refuses connections to its gossip process."""
        self.membership.note_refusing(peer, refuses=True)

    def accepts(self, peer: str) -> bool:
        """Whether the replicated logs accept messages of this peer; never while this node may not serve."""
        is_ours = self.node_placement.is_of_this_cluster(self.peering.placements.get(peer, ""))
        return is_ours and self.peering.accepts(peer) and not self._view.refusal()

    def stopping(self, now: float) -> list[NodeEffect]:
        """Announce a graceful shutdown, so that the other nodes need not wait for a timeout."""
        self._publisher.leaving = True
        self._send_heartbeat(now)
        return self._finish_event(now)

    def announce_exit(self, reason: str, now: float) -> list[NodeEffect]:
        """Tell the other nodes why this process must exit at once."""
        self._publisher.failure = reason
        self._send_heartbeat(now)
        return self._finish_event(now)

    # --- other nodes ----------------------------------------------------------------------------

    def _receive_heartbeat(self, peer: str, heartbeat: Heartbeat, now: float) -> None:
        self.node_placement.heartbeat(peer, heartbeat.placement, heartbeat.nodes)
        if heartbeat.suspicion_ms:
            self._logs.adopt_peer_timing(peer, heartbeat.heartbeat_ms, heartbeat.suspicion_ms)
        if heartbeat.failure:
            self.membership.note_failure(peer, heartbeat.incarnation, heartbeat.failure)
        if heartbeat.level > self.peering.level:
            self._activate_level(heartbeat.level)
        if heartbeat.wall_ms:
            self.clocks.receive(peer, heartbeat.wall_ms / 1000, heartbeat.clock)
        self._apply_membership(self.membership.receive(peer, heartbeat, now), now)
        if heartbeat.record is not None:
            self._receive_records(peer, [heartbeat.record])
        missing = self.records.peers.to_request(peer, heartbeat.records, now)
        if missing:
            self._effects.append(SendPeer(peer, GetRecords(missing)))
        self._effects += self.settings.on_heartbeat(peer, heartbeat, now)
        self._decide_placement(now)
        if self.settings.is_urgent:
            self._update_settings(now)

    def _finish_upgrade(self, request: FinishUpgrade, now: float) -> UpgradeFinished:
        """Let the cluster use the highest level that this process knows."""
        before = self.peering.level
        level = self.identity.level
        refuse_older(self.admin_answers.cluster, level)
        if level > before:
            self._activate_level(level)
            self._publisher.pacing.send_early()
        return UpgradeFinished(level=level, before=before)

    def _report_notifier(self, request: ReportNotifier, now: float) -> Notifiers:
        self._updates.changed(self.local_processes.reports.store_notifier(request.report, now))
        return Notifiers(self.admin_answers.cluster.notifiers())

    def _replace_archive(self, request: ReplaceArchive, now: float) -> Empty:
        self._archive.replace_with(request.dsn, self.admin_answers.cluster)
        self._store_archive()
        return Empty()

    def _store_archive(self) -> None:
        """Store any change of the archive's database, and then publish it."""
        state = StoreArchive(self._archive.current, self._archive.proposal)
        if state == self._stored_archive:
            return
        new = state.replacement
        if new != self._stored_archive.replacement:
            self._replica_commands.doubts_archive_until = -inf
            self._warn("archive.replaced", generation=new.generation, holder=new.node)
        self._stored_archive = state
        self._effects.append(state)
        self._updates.changed(Urgency.AT_ONCE)

    def _activate_level(self, level: int) -> None:
        """Store and activate a higher feature level."""
        self._effects.append(StoreLevel(level))
        self._effects.append(LogNote("info", "level.raised", {"level": level}))
        self.peering.use(level)
        self._updates.changed(Urgency.AT_ONCE)

    def _apply_membership(self, outcomes: Iterable[Outcome], now: float) -> None:
        for outcome in outcomes:
            match outcome:
                case NodeChanged(node, state, incarnation, cause):
                    self._updates.changed(Urgency.STATE)
                    # A node that has just started ignores this one's logs until it has a heartbeat.
                    self._publisher.pacing.has_news |= state is NodeState.ALIVE
                    level = "info" if state is NodeState.ALIVE else "warning"
                    facts = {"node": node, "incarnation": incarnation, "cause": cause}
                    self._effects.append(LogNote(level, f"node.{state.value}", facts))
                case RaiseIncarnation(incarnation, overtaken):
                    self._raise_incarnation(incarnation, overtaken)

    def _raise_incarnation(self, incarnation: int, overtaken: bool) -> None:
        if self._publisher.leaving or incarnation <= self.membership.incarnation:
            return
        self._effects.append(StoreIncarnation(incarnation))
        cause = (
            "an earlier process had a higher incarnation"
            if overtaken
            else "other nodes had declared this one dead"
        )
        self._warn("incarnation.raised", incarnation=incarnation, cause=cause)
        self.membership.raised(incarnation)
        self._updates.changed(Urgency.AT_ONCE)
        self._publisher.pacing.send_early()

    def _receive_records(self, peer: str, records: Iterable[NodeRecord]) -> None:
        for record in records:
            try:
                if self.records.peers.receive(record):
                    self._archive.adopt(record.archive)
                    self._store_archive()
                    self._updates.changed(Urgency.STATE)
            except ValueError as error:
                self._warn("record.refused", node=peer, about=record.node[:40], reason=str(error))

    def _receive_settings(self, peer: str, message: Settings, now: float) -> None:
        try:
            self.settings.tracker.receive(message)
        except ValueError as error:
            self._warn("settings.refused", node=peer, reason=str(error))
        self._update_settings(now)

    def _update_settings(self, now: float) -> None:
        """Determine the active settings, and restart with them when it is this node's turn."""
        cluster = self._view.cluster_state(self.local_processes.reports.processes)
        routes = self.admin_answers.routes.entries
        is_changed, effects = self.settings.update(cluster, routes, self.local_processes, now)
        self._effects += effects
        leaving_before = self._view.leaving
        self._view.follow_node_list(self.settings.tracker)
        if is_changed or self._view.leaving != leaving_before:
            self._updates.changed(Urgency.AT_ONCE)

    def _receive_introduction(self, peer: str, message: Introduction, now: float) -> None:
        self.peering.introduced(peer, message)
        self._updates.changed(Urgency.STATE)
        if self.peering.accepts(peer):
            # The placement lets workers serve, and can arrive before the first heartbeat with its level.
            if self.peering.level < message.level <= self.identity.level:
                self._activate_level(message.level)
            try:
                self.node_placement.receive(message)
            except ValueError as error:
                self._warn("placement.refused", node=peer, reason=str(error))
            self._decide_placement(now)

    def _request_introduction(self, peers: Iterable[str], now: float) -> None:
        asked = self.peering.to_ask(peers, now)
        self._effects += [SendPeer(peer, GetIntroduction(self.identity.cluster)) for peer in asked]

    def _reconnect(self, now: float) -> None:
        cluster = self.admin_answers.cluster
        known = self.settings.tracker.in_force
        self._effects += self.peering.search.update(cluster, known, self.membership.receives_from(now), now)

    def _update_links(self, now: float) -> None:
        """Publish which nodes this one hears, and hand off the primaries that cannot do their work here."""
        cluster = self.admin_answers.cluster
        routes = self.admin_answers.routes.entries
        is_changed = self._view.links.update(cluster, now)
        if is_changed or self.membership.receives_from(now) != self.records.own.record.receives_from:
            self._updates.changed(Urgency.AT_ONCE)
        moves = self._view.links.moves(cluster, routes, now) | self._impairments.moves(cluster, routes, now)
        if not moves:
            moves = self._cold_start.moves(cluster, routes, now)
        if self._impairments.checks.results != self.records.own.record.checks:
            self._updates.changed(Urgency.AT_ONCE)
        for group, target in moves.items():
            refusal = self._logs.resign(group, target)
            self._warn("group.moved", group=group, target=target, refusal=refusal, cuts=cluster.cuts)

    def _decide_placement(self, now: float) -> None:
        decision = self.node_placement.decide()
        self._request_introduction(decision.ask, now)
        if decision.placement is None:
            return
        if decision.is_first and self.peering.common_level() > self.peering.level:
            self._activate_level(self.peering.common_level())
        if self._is_new and self.peering.level == OLDEST:
            # It has started at this level without storing it. A placement alone would look like old data.
            self._effects.append(StoreLevel(OLDEST))
        self._effects.append(StorePlacement(decision.placement))
        self._effects.append(LogNote("info", "placement.decided", {"digest": decision.placement.digest}))
        self._updates.changed(Urgency.AT_ONCE)

    # --- derived state --------------------------------------------------------------------------

    def _observe(self) -> Observation:
        answers = self.admin_answers
        return Observation(answers.cluster, answers.routes.entries, self.settings.tracker.in_force)

    def _has_players(self) -> bool:
        records = self.admin_answers.cluster.records.values()
        return any(gateway.clients for record in records for gateway in record.gateways)

    def _finish_event(self, now: float) -> list[NodeEffect]:
        self._effects += self.settings.store()
        self._update_derived_state(now)
        self._effects += self.local_processes.take_effects()
        effects, self._effects = self._effects, []
        return effects

    def _update_derived_state(self, now: float) -> None:
        """Recompute the state derived from any changes, and once a second whatever depends on the time."""
        self._updates.changed(self.local_processes.take_urgency())
        urgency = self._updates.begin(now)
        if urgency is None:
            return
        refusal = self._view.refusal()
        has_new_state = urgency >= Urgency.STATE
        if has_new_state:
            self._update_placement()
        has_new_state |= self._update_alerts(now)
        has_new_state |= self.admin_answers.follow_clock(now)
        if has_new_state or urgency is Urgency.NUMBERS:
            self._update_record(refusal, now)
        if has_new_state and not refusal:
            self._place()
        self.local_processes.report_crashes(self.admin_answers.cluster.records.values(), now)
        self.admin_answers.update_alerts(now)
        self._workers.doubts_archive = now < self._replica_commands.doubts_archive_until
        self._updates.end(Urgency.NUMBERS if self.records.own.deferred else Urgency.NONE)

    def _update_record(self, refusal: str, now: float) -> None:
        """Update this node's record, and the routes that follow from all records."""
        is_urgent = self.records.own.update(self._build_record(refusal, now), now)
        if self.admin_answers.update(self._view.cluster_state(self.local_processes.reports.processes)):
            self._publish_routes(now)
        self._workers.unarchived = unarchived_groups(self.admin_answers.cluster)
        self._publisher.pacing.has_news |= is_urgent
        if is_urgent and self._publisher.pacing.is_news_due(now):
            self._send_heartbeat(now)

    def _update_placement(self) -> None:
        """Store the placement if a group has moved or groups must now be spread evenly."""
        reports = self._view.positions(self.positions)
        even = self._view.wants_even
        if self.node_placement.update(reports, self._view.planned_groups, even=even):
            assert self.node_placement.placement is not None
            self._effects.append(StorePlacement(self.node_placement.placement))

    def _place(self) -> None:
        """Tell the logs which replicas belong on this node, if that has changed."""
        place = place_of(self.admin_answers.cluster)
        if place != self._placed:
            self._placed = place
            if place is not None:
                self._effects.append(place)

    def _update_alerts(self, now: float) -> bool:
        """Update the alerts that only this node can raise. Returns whether they have changed."""
        reports = self.local_processes.reports
        alerts = [
            *self._view.alerts(),
            *local_alerts(self.membership, self._workers, reports, self.positions, self.disk_problems, now),
            *clock_alerts(self.clocks, now),
            *self.settings.alerts(self.admin_answers.cluster),
            *self._operations.alerts(),
            *self._archive.alerts(self.admin_answers.cluster, self.admin_answers.routes.entries),
            *self._impairments.alerts(self.identity.node, self.admin_answers.routes.entries),
        ]
        new, over = self.admin_answers.update_own_alerts(alerts, now)
        for alert in new:
            facts = {"about": alert.about, "severity": alert.severity, "text": alert.text, "name": alert.name}
            self._warn("alert.raised", **facts)
        for alert in over:
            self._effects.append(LogNote("info", "alert.over", {"about": alert.about, "text": alert.text}))
        return bool(new or over)

    def _build_record(self, refusal: str, now: float) -> NodeRecord:
        reports = self.local_processes.reports
        return NodeRecord(
            node=self.identity.node,
            incarnation=self.membership.incarnation,
            version=1,
            refusal=refusal,
            positions=self.positions,
            workers=self._workers.records(),
            gateways=reports.gateways(),
            processes=reports.published_processes(self.membership),
            storage=reports.storage,
            alerts=self.admin_answers.own_alert_records(now),
            crashes=self.local_processes.crashes.all(),
            receives_from=self.membership.receives_from(now),
            peers=[*self.identity.peers],
            release=self.identity.version,
            level=self.identity.level,
            settings=self.settings.use(),
            even=self.node_placement.placement is not None and self.node_placement.placement.even,
            planned=[*self._view.planned_groups.firsts],
            task=reports.task,
            failed_steps=self._operations.failed_steps(),
            archive=self._archive.current if self._archive.current.generation else None,
            archive_proposal=self._archive.proposal if self._archive.proposal.generation else None,
            notifier=reports.notifier,
            checks=self._impairments.checks.results,
            machine=self._machine.record,
        )

    def _send_heartbeat(self, now: float) -> None:
        level = self.peering.level
        settings = self.settings.tracker.in_force
        relayed = relayed_nodes(self.membership, self.admin_answers.cluster, self._view.links.cut_off)
        self._effects.append(
            self._publisher.heartbeat(self._wall_ms(), self.clocks.read(), level, settings, relayed)
        )
        self._publisher.pacing.sent(self.admin_answers.cluster, now)

    def _publish_routes(self, now: float) -> None:
        answers = self.admin_answers
        self._effects += self._publisher.route_updates(answers.routes, answers.cluster.states, now)

    # --- delayed updates ------------------------------------------------------------------------

    @property
    def due(self) -> float:
        """When to call `wake`, or inf."""
        return min(self._publisher.due, self._updates.due)

    def wake(self, now: float) -> list[NodeEffect]:
        """Call this at `due`, to perform delayed updates."""
        self._update_derived_state(now)
        if self._publisher.due <= now:
            self._publish_routes(now)
        return self._finish_event(now)

    def _warn(self, event: str, **facts: Any) -> None:
        self._effects.append(LogNote("warning", event, facts))

    def check_invariants(self) -> None:
        self.membership.check_invariants()
        self.records.peers.check_invariants()
        self.local_processes.check_invariants()
        self._publisher.check_invariants()
        self._updates.check_invariants()
        routes = self.admin_answers.routes.entries
        assert len(routes) >= self.identity.groups
        serving = [entry.node for entry in routes if entry.state == READY]
        assert not (self._view.refusal() and self.identity.node in serving), "a node serves that may not"
