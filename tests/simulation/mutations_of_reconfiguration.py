"""Known bugs of reconfiguration."""

from __future__ import annotations

from typing import Any

from gossip.consensus.learner import Learner, Tenure
from gossip.consensus.protocol import FIRST_CONFIG, ExitView, JoinView, PrepareOk, Status, config_number
from gossip.consensus.reconfiguration import Reconfiguration
from gossip.consensus.records import DurableGroup, Entered, Left, Replay
from gossip.consensus.recovery import Recovery
from gossip.consensus.released import Released
from gossip.consensus.replica import Replica
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaState
from gossip.consensus.worker_side import WorkerSide
from tests.simulation.mutation_table import Patch, mutation


@mutation(
    "reconfig_entry_uncommitted", "a configuration is entered before its reconfiguration entry has committed"
)
def _() -> list[Patch]:
    return [(Reconfiguration, "reconfig_committed", property(lambda self: self.reconfig_entry is not None))]


@mutation(
    "entered_without_log", "a replica that was away enters the next configuration with the log that it has"
)
def _() -> list[Patch]:
    original = Learner.on_current_config

    def on_current_config(self: Any, sender: str, message: Any) -> None:
        is_later = message.era == self.era and (message.era, config_number(message.view)) > self.position
        if is_later and self.status in (Status.NORMAL, Status.VIEW_CHANGE) and self.log_view >= 0:
            self.enter(message.view, message.nodes)
        else:
            original(self, sender, message)

    return [(Learner, "on_current_config", on_current_config)]


@mutation("log_without_config", "the log of a later configuration is on disk before the configuration itself")
def _() -> list[Patch]:
    original = Replay.apply

    def apply(self: Any, record: Any) -> None:
        if not (isinstance(record, Entered) and record.awaits_log):
            original(self, record)

    return [(Replay, "apply", apply)]


@mutation(
    "reconfigured_log_goes_on", "a worker gets a grant although the log ends with a reconfiguration entry"
)
def _() -> list[Patch]:
    original, reconfig_entry = WorkerSide.may_grant, ReplicaState.reconfig_entry

    def may_grant(self: Any) -> bool:
        self.hides_reconfig_entry = True
        may = original(self)
        self.hides_reconfig_entry = False
        return may

    def shown(self: Any) -> Any:
        return None if getattr(self, "hides_reconfig_entry", False) else reconfig_entry.fget(self)  # type: ignore[attr-defined]

    def enter_next(self: Any) -> None:
        if not self.grant:
            entering(self)

    entering = Reconfiguration.enter_next
    return [
        (WorkerSide, "may_grant", may_grant),
        (ReplicaState, "reconfig_entry", property(shown)),
        (Reconfiguration, "enter_next", enter_next),
    ]


@mutation(
    "closed_during_a_lease", "the reconfiguration entry does not wait for the lease of an earlier worker"
)
def _() -> list[Patch]:
    original, old_leases_until = Reconfiguration._append_reconfig_entry, ReplicaState.old_leases_until

    def close(self: Any) -> None:
        self.ignores_leases = True
        original(self)
        self.ignores_leases = False

    def free(self: Any) -> float:
        return float("-inf") if getattr(self, "ignores_leases", False) else old_leases_until.fget(self)  # type: ignore[attr-defined]

    return [
        (Reconfiguration, "_append_reconfig_entry", close),
        (ReplicaState, "old_leases_until", property(free)),
    ]


@mutation(
    "gone_nodes_count", "a configuration is closed for nodes that had the log before the worker drained"
)
def _() -> list[Patch]:
    return [
        (Reconfiguration, "_progress_of", lambda self, name: self.peers.get(name) or self.learners.get(name))
    ]


@mutation("learner_commits", "an entry is committed that a learner has acknowledged")
def _() -> list[Patch]:
    def advance(self: Any) -> None:
        everyone = [*self.peers.values(), *self.learners.values()]
        heads = sorted([self.durable_head, *(peer.match for peer in everyone)])
        self.set_commit(min(heads[-self.majority], self.log.head))

    original = Learner._on_learner

    def on_learner(self: Any, sender: str, message: Any) -> None:
        original(self, sender, message)
        if self.leads:
            self.advance_commit()

    return [(Replica, "advance_commit", advance), (Learner, "_on_learner", on_learner)]


@mutation("learner_extends_lease", "the answer of a learner extends the lease of the worker")
def _() -> list[Patch]:
    original = Replica.handle

    def handle(self: Any, sender: str, message: Any, now: float, answered_at: float = float("-inf")) -> bool:
        if sender not in self.peers and type(message) is PrepareOk and message.view == self.view:
            self.extend_lease(answered_at)
        return original(self, sender, message, now, answered_at)

    return [(Replica, "handle", handle)]


@mutation("released_votes", "nodes outside of the configuration vote, and their votes count")
def _() -> list[Patch]:
    original = Learner.on_foreign_message

    def on_foreign_message(self: Any, sender: str, message: Any) -> None:
        is_vote = isinstance(message, ExitView | JoinView) and message.era == self.era
        takes_part = self.status in (Status.NORMAL, Status.VIEW_CHANGE) and self.tenure is not Tenure.RELEASED
        if is_vote and takes_part and message.view >= self.view:
            self.peers.setdefault(sender, self.peer_state(sender))
            self._handle_in_group(sender, message)
        else:
            original(self, sender, message)

    def tick(self: Any) -> bool:
        super(Learner, self).vote_if_suspicious()
        return follow(self)

    def join(self: Any) -> None:
        super(Learner, self)._join()

    follow = Learner.tick_learner
    return [
        (Learner, "on_foreign_message", on_foreign_message),
        (Learner, "tick_learner", tick),
        (Learner, "_join", join),
    ]


@mutation("released_at_once", "a released replica drops its log before the next configuration has begun")
def _() -> list[Patch]:
    original = Learner.leave_if_released

    def leave(self: Any) -> None:
        original(self)
        if self.tenure is Tenure.LEAVING:
            self._release(self.view, self.placement)

    return [(Learner, "leave_if_released", leave)]


@mutation("learner_leaves_at_once", "a learner that is not wanted any more drops its log at once")
def _() -> list[Patch]:
    original = Learner.leave_if_released

    def leave(self: Any) -> None:
        original(self)
        if self.tenure is Tenure.LEAVING and self.status is Status.NORMAL:
            self._release(self.view, self.placement)

    return [(Learner, "leave_if_released", leave)]


@mutation("dropped_log_counts", "a configuration is closed for a learner that is about to drop its log")
def _() -> list[Patch]:
    return [(Reconfiguration, "on_recover", Recovery.on_recover)]


@mutation("leaving_forgotten", "a released node does not know any more that it has left")
def _() -> list[Patch]:
    original, drop = Replay.apply, ReplicaHost.drop

    def apply(self: Any, record: Any) -> None:
        original(self, record)
        if isinstance(record, Left):
            del self.node.groups[record.group]

    def forget(self: Any, group: Any) -> None:
        drop(self, group)
        self._released.take(group)

    return [(Replay, "apply", apply), (ReplicaHost, "drop", forget)]


@mutation("released_silent", "a released node does not say that the configuration of the sender is over")
def _() -> list[Patch]:
    return [(Released, "answer", lambda self, *arguments: None)]


@mutation("only_peers_asked", "a node without a log asks only the nodes of the configuration that it knows")
def _() -> list[Patch]:
    return [(Learner, "ask_peers", Recovery.ask_peers)]


@mutation("moved_group_is_new", "an empty disk is taken for a first start although the group has moved")
def _() -> list[Patch]:
    original = ReplicaHost._add

    def add(self: Any, group: Any, placement: Any, now: float, since: Any) -> None:
        original(self, group, placement, now, FIRST_CONFIG)

    return [(ReplicaHost, "_add", add), (Learner, "learn_config", lambda self, *arguments: None)]


@mutation("copied_log_of_before", "a copied log counts as that of the view before")
def _() -> list[Patch]:
    original = Learner.enter

    def enter(self: Any, view: int, nodes: Any, log: Any = None, commit: int = 0) -> None:
        if log is not None:
            log.log_view = max(0, self.log_view)
        original(self, view, nodes, log, commit)

    return [(Learner, "enter", enter)]


@mutation("reconfigured_log_restores", "a lost disk is restored from logs that have a reconfiguration entry")
def _() -> list[Patch]:
    return [(Learner, "status_for_others", lambda self: self.status)]


@mutation(
    "lost_disk_enters", "a node that lost its disk enters a configuration as if it had never been there"
)
def _() -> list[Patch]:
    original = Learner.on_recover_response

    def on_response(self: Any, sender: str, message: Any) -> None:
        asks = self.status in (Status.BLANK, Status.RECOVERING) and message.nonce == self.nonce
        if not asks or message.status is not Status.NORMAL or self.me not in message.placement:
            original(self, sender, message)
            return
        self.status, self.era, self.view = Status.VIEW_CHANGE, message.era, message.view
        self.adopt_placement(message.placement)
        self.log_view = 0
        self.host._known = True
        self.host.generation = max(self.host.generation, 1 << 30)

    return [(Learner, "on_recover_response", on_response)]


@mutation("eras_of_two_operators", "two `recover` at the same time begin the same era on different nodes")
def _() -> list[Patch]:
    return [(Recovery, "_next_era", lambda self, known_era, *others: max(self.era, known_era) + 1)]


@mutation("lost_log_without_config", "a replica that lost its log does not know any more where the group was")
def _() -> list[Patch]:
    original = DurableGroup.void

    def void(self: Any, era: int, phase: Any, placement: Any) -> None:
        original(self, era, phase, placement)
        self.view = 0

    return [(DurableGroup, "void", void)]


@mutation("left_behind_silently", "nobody learns that no node has the log of the latest configuration")
def _() -> list[Patch]:
    return [(Learner, "alert_if_left_behind", lambda self: None)]
