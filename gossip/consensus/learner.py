"""Learners, messages from other configurations, and how a replica enters or leaves a configuration.

Upholds rules 14 to 17. A replica enters the next configuration in one of two ways. Either the reconfiguration
entry commits in its own log, or another replica reports that it has committed, and this one first copies the
entries that it lacks. Until then it keeps working in the current configuration, so that the entry can still
commit there if the other replica fails.

A *member* is a node of the current configuration (`placement`), and a *learner* is a replica on any other
node: one that is about to join, or one that was removed. The *target* is the nodes that should hold the
group. A message is *foreign* if it comes from a non-member or from another configuration.

A node that joins a group and is later removed takes these steps:

    start       a majority answers its Recover as NORMAL                `_proceed`
    copy        it asks for the log, and stages the chunks              `tick_learner`, `_on_copied`
    follow      it installs the copy, and acknowledges like a backup    `enter`
    member      a reconfiguration entry that names it commits           `enter`
    leaving     removed again, it asks whether its log is still needed  `leave_if_released`
    released    it discards its log, and the host drops the replica     `_release`
"""

from __future__ import annotations

from enum import Enum, auto

from connserver.protocol.ids import GroupId
from gossip.consensus.leases import LeasePromise
from gossip.consensus.protocol import (
    FIRST_CONFIG,
    NEVER_INSTALLED,
    NOWHERE,
    PARTICIPATING,
    UNASKED,
    ConfigId,
    CurrentConfig,
    Entries,
    Fetch,
    GetView,
    Outline,
    PrepareOk,
    Recover,
    RecoverResponse,
    ReplicaMessage,
    ReplicaNodes,
    Status,
    config_number,
    first_view,
)
from gossip.consensus.records import DurableGroup, Entered, Left
from gossip.consensus.recovery import Recovery
from gossip.consensus.repair import Transfer
from gossip.consensus.replica_state import Host, PeerReplica

WITHOUT_LOG = (Status.BLANK, Status.RECOVERING)
SLOW_RECONFIG_S = 5.0
"""A reconfiguration that takes longer than this reports what it is waiting for."""
BROADCAST_EVERY = 8
"""Once in this many Recover rounds, a node that lost its log asks all nodes instead of only its peers."""


class Tenure(Enum):
    """Whether this node keeps its replica."""

    STAYING = auto()
    LEAVING = auto()
    """It has stopped acknowledging, and is asking whether it may drop its log. It can still stay."""
    RELEASED = auto()
    """It has given up its log, and only waits to be dropped. This is final."""


class Learner(Recovery):
    """The layer that handles everything outside the current configuration.

    It owns the attributes that `__init__` sets. Of the lower layers' state, it decides `placement`, and sets
    `view` and `status` when it starts as a learner, enters a configuration or is released.
    """

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.target_nodes: ReplicaNodes | None = None
        """The nodes that should hold the group, or None until `set_target` is called."""
        self.learners: dict[str, PeerReplica] = {}  # those that copy this primary's log
        self.pending_config: tuple[ConfigId, ReplicaNodes] | None = None  # entered once its log is copied
        self.behind_since = now  # since when it has lacked the current configuration's log
        self.copied: Transfer | None = None
        """The part of another replica's log that has arrived so far. `enter` installs it."""
        self.copied_at = float("-inf")  # when the last chunk was staged
        self.next_request_at = now  # `tick_learner` asks no node before this time
        self.log_requests = 0  # selects the node that `tick_learner` asks next
        self.recover_rounds = 0  # see BROADCAST_EVERY
        self.asked_at: dict[str, float] = {}  # by node: when it was last asked for its log
        self.tenure = Tenure.STAYING
        self.left_write = 0
        """The write of the Left record, after which the host drops this replica; 0 if there is none."""

    @property
    def position(self) -> ConfigId:
        """This replica's era and configuration number. Without a log, those of the latest configuration whose
        nodes it knows."""
        return self.era, config_number(self.view)

    def learn_config(self, since: ConfigId, nodes: ReplicaNodes, now: float) -> None:
        """Learn from the node that the group has been on `nodes` since configuration `since`."""
        self.now = now
        if since <= max(self.position, FIRST_CONFIG):
            return
        if self.status in WITHOUT_LOG:
            era, config = since
            self.lose_log(era, nodes, config)  # rule 9: this group must not be bootstrapped again
        elif self.status in PARTICIPATING:
            self._note_later_config(since, nodes)

    def _note_later_config(self, since: ConfigId, nodes: ReplicaNodes) -> None:
        if self.pending_config is None or since > self.pending_config[0]:
            self.pending_config = since, nodes
            self.behind_since = self.now
            self.tick_soon()

    def alert_if_left_behind(self) -> None:
        """Alert the operator if the group belongs on this node but no node supplies its log."""
        awaits_log = self.pending_config is not None or (self.status is Status.RECOVERING and self.is_learner)
        if not awaits_log:
            return
        if self.now - max(self.behind_since, self.copied_at) <= SLOW_RECONFIG_S:
            return
        nodes = self.pending_config[1] if self.pending_config else self.placement
        if self.me in nodes or self.me in (self.target_nodes or ()):
            others = ", ".join(name for name in nodes if name != self.me)
            self.alert(
                f"{self.me} finds no node with the current log of this group; "
                + (f"start {others}, or " if others else "")
                + "see `cs-cluster recover`",
                needs_recovery=True,
            )

    def begin_era(
        self, now: float, base: int | None, above: tuple[int, int], nodes: ReplicaNodes | None = None
    ) -> str:
        """Start an era on the latest configuration, or on the target nodes if this node is only in those."""
        if self.pending_config is not None:
            (pending_era, _), nodes = self.pending_config
            known_era, known_view = above
            above = max(known_era, pending_era), known_view
        if self.me not in (nodes or self.placement) and self.me in (self.target_nodes or ()):
            nodes = self.target_nodes
        refusal = super().begin_era(now, base, above, nodes)
        if not refusal:
            self.pending_config = None
        return refusal

    # --- entering a configuration ---

    def enter(self, view: int, nodes: ReplicaNodes, log: Transfer | None = None, commit: int = 0) -> None:
        """Enter the configuration of `view`, with the current log or a copied one (rule 14).

        A learner also calls this for every new view.
        """
        if config_number(view) > config_number(self.view):
            self.host.count("configs_entered" if self.me in nodes else "configs_left")
            self.host.count("configs_entered_late" if log else "configs_entered_in_step")
        self.mark()  # first, because it applies the timestamps and lease promises of idle bundles
        self.revoke()
        self.reset_view_state()
        self.pending_config = self.copied = None
        self.alerted = ""
        self.lease_promise = LeasePromise()  # rule 13: every lease has expired
        self.adopt_placement(nodes)
        self.view = view
        self.status = Status.VIEW_CHANGE
        # Rule 14: the Entered record and the copied log take effect together, on disk as in memory.
        entered_write = self.write(Entered(self.group, view, nodes, log is not None), sync=True)
        if log is not None:
            self.install(log.log_view, log.prev_op, log.prev_view, log.entries, log.jump)
            self.set_commit(min(commit, self.log.head))
        self.view_write = entered_write
        self.mark()

    def install_is_durable(self) -> None:
        """Join the promised view if the copied log belongs to an earlier one."""
        if self.log_view < self.view:
            self._join()
        else:
            super().install_is_durable()

    def reset_view_state(self) -> None:
        self.learners = {}
        if self.tenure is Tenure.LEAVING:
            self.tenure = Tenure.STAYING
        super().reset_view_state()

    def _discard_log(self, era: int, status: Status) -> None:
        self.pending_config = self.copied = None
        self.behind_since = self.now
        super()._discard_log(era, status)

    def peer_restarted(self, node: str) -> None:
        """Forget a learner that has restarted."""
        self.learners.pop(node, None)

    # --- messages from outside the configuration ---

    def on_foreign_message(self, sender: str, message: ReplicaMessage) -> None:
        """Handle a message from a non-member or another configuration.

        Rule 15: it counts towards no quorum, and can only lead to a log being copied in one direction or the
        other.
        """
        if self.tenure is Tenure.RELEASED:
            return
        match message:
            case CurrentConfig():
                self.on_current_config(sender, message)
            case Recover():
                self.on_recover(sender, message)
            case RecoverResponse():
                if message.nonce == UNASKED or self._reveals_config(message):
                    self.on_recover_response(sender, message)
            case _ if (message.era, config_number(message.view)) > self.position:
                self._on_later_config(sender, message)
            case _ if (message.era, config_number(message.view)) < self.position:
                self._on_earlier_config(sender, message)
            case _ if self.status in PARTICIPATING:  # the same configuration, so one of the two is a learner
                if self.is_learner:
                    self._on_member_message(sender, message)
                elif sender not in self.peers:
                    self._on_learner(sender, message)

    def _on_earlier_config(self, sender: str, message: ReplicaMessage) -> None:
        """Tell a sender in an earlier configuration about the current one, and send the log on request."""
        if self.form_write or self.status in WITHOUT_LOG:
            return
        if type(message) is GetView or self.may_answer(sender):
            op, view = self._reconfig_point()
            self.send(
                sender,
                CurrentConfig(
                    group=self.group,
                    era=self.era,
                    view=self.view,
                    nodes=self.placement,
                    reconfig_op=op,
                    reconfig_view=view,
                ),
            )
        if type(message) is GetView:
            self._send_log(sender, message.outline)

    def _reconfig_point(self) -> tuple[int, int]:
        """The op and view of the reconfiguration entry that ended the previous configuration."""
        op = self.log.last_before(first_view(config_number(self.view)))
        if self.log_view == NEVER_INSTALLED or op is None:
            return NOWHERE, 0  # no log contains this op, so the receiver will copy the log
        view = self.log.view_at(op)
        assert view is not None
        return op, view

    def _send_log(self, node: str, outline: Outline) -> None:
        has_log = self.status in PARTICIPATING and self.log_view != NEVER_INSTALLED
        is_durable = not self.install_write and not self.view_write  # rule 2
        if has_log and is_durable:
            self.send(node, self.entries_for(node, outline))

    def _on_learner(self, sender: str, message: ReplicaMessage) -> None:
        """Serve a learner that copies this configuration's log, and track its progress."""
        if self.status is not Status.NORMAL:
            return
        if isinstance(message, GetView | Fetch):
            self._send_log(sender, message.outline)
        if not self.leads:
            return
        learner = self.learners.get(sender)
        if learner is None:
            learner = self.learners[sender] = PeerReplica(sender, self.now)
            self.tick_soon()  # the only replica of a group sends heartbeats as soon as it has a learner
        learner.contact_at = self.now
        if isinstance(message, PrepareOk) and message.view == self.view:
            learner.match = message.head
            learner.ready = message.ready
            learner.last_ok = message
            if self.wants_successor:
                self.mark()  # the flush continues a reconfiguration that waits for this learner

    # --- copying ---

    def _ask_if_idle(self, node: str) -> None:
        """Ask a node for its log and configuration, unless a copy is making progress."""
        timing = self.host.timing
        is_copying = self.copied is not None and self.now - self.copied_at < timing.suspicion
        if not is_copying and self.may_retry(self.asked_at.get(node, float("-inf")), timing.retry):
            self._ask_log(node)

    def _ask_log(self, node: str) -> None:
        self.asked_at[node] = self.now
        self.send(node, self._log_request)

    @property
    def _log_request(self) -> GetView:
        return GetView(self.group, self.era, self.view, self.outline_with(self.copied))

    def _on_later_config(self, sender: str, message: ReplicaMessage) -> None:
        """Stage a chunk of the pending configuration's log, or else ask the sender for its log."""
        if self.pending_config is not None and type(message) is Entries:
            (era, config), nodes = self.pending_config
            if message.era == era == self.era and config_number(message.view) == config:
                self._on_copied(sender, message, nodes)
                return
        self._ask_if_idle(sender)

    def on_current_config(self, sender: str, message: CurrentConfig) -> None:
        """Handle news of a later configuration, which proves that its reconfiguration entry has committed."""
        if self.tenure is Tenure.RELEASED or (message.era, config_number(message.view)) <= self.position:
            return
        if self.status in WITHOUT_LOG:
            self.lose_log(message.era, message.nodes, config_number(message.view))
        elif message.era > self.era:
            # The order matters: `end_era` writes the placement to disk, and resets the view to 0.
            self.adopt_placement(message.nodes)
            self.end_era(message.era)
            self.view = first_view(config_number(message.view))
        elif self.status is Status.FORMING:
            self.opened_by(sender)  # only an open group can have been reconfigured
        elif (
            self.log_view != NEVER_INSTALLED
            and self.log.view_at(message.reconfig_op) == message.reconfig_view
        ):
            # Rule 14: this log contains the reconfiguration entry, so it is complete.
            self.set_commit(message.reconfig_op)
            self.enter(message.view, message.nodes)
        else:
            self._note_later_config((message.era, config_number(message.view)), message.nodes)
            self._ask_if_idle(sender)

    def _on_copied(self, sender: str, message: Entries, nodes: ReplicaNodes) -> None:
        """Stage a chunk of another replica's log, which is complete up to the start of its configuration."""
        has_started = message.log_view == message.view
        if self.me not in nodes:
            if not has_started:
                return  # a learner copies only the log of a view that has started
            is_later_config = config_number(message.view) > config_number(self.view)
            if is_later_config and self.target_nodes is not None and self.me not in self.target_nodes:
                # Rule 16: a configuration without this node has started, so its log is not needed.
                self._release(message.view, nodes)
                return
        if self.rejects_entries and message.entries:
            return  # rule 10: the disk is full or too slow
        copied = self.copied
        if copied is None or copied.log_view < message.log_view:
            copied = self.copied = Transfer(sender, message.log_view, message.head)
        elif copied.log_view > message.log_view:
            return  # the log of a later view is already being copied
        copied.target = message.head  # logs of one view are prefixes of each other, whichever node sent them
        if not self.stage(copied, message):
            return
        self.copied_at = self.now
        if not copied.complete:
            if message.entries:
                self._ask_log(sender)
            return
        keeps_committed = copied.prev_op >= self.commit
        if keeps_committed and (copied.jump or self.log.view_at(copied.prev_op) == copied.prev_view):
            self.enter(message.view, nodes, copied, message.commit)
        else:
            self.copied = None  # rule 3: the local log has advanced or been replaced meanwhile, so start over

    # --- as a learner ---

    def _on_member_message(self, sender: str, message: ReplicaMessage) -> None:
        """As a learner, handle a message from a member of the configuration."""
        if sender not in self.peers:
            return
        if type(message) is Entries:
            if self.status is Status.NORMAL and message.view == self.view:
                self.on_entries(sender, message)  # it follows this view, and repairs a gap like a backup
            elif message.view >= self.view:
                self._on_copied(sender, message, self.placement)
        elif message.view > self.view or (message.view == self.view and self.status is Status.VIEW_CHANGE):
            # A learner takes no part in view changes, so it copies the log of each new view.
            self._ask_if_idle(sender)

    def vote_if_suspicious(self) -> None:
        """A learner never votes (rule 15)."""
        if not self.is_learner:
            super().vote_if_suspicious()

    def _join(self) -> None:
        """A learner never joins a view change (rule 15)."""
        if not self.is_learner:
            super()._join()

    def tick_learner(self) -> bool:
        """While nothing arrives, ask each member in turn for the log, and then all other nodes.

        Returns False if this replica has no log and must recover first.
        """
        self.leave_if_released()
        if self.tenure is Tenure.RELEASED:
            return True
        if self.status in WITHOUT_LOG:
            return False
        if self.status is Status.NORMAL:  # it has caught up, and expects heartbeats
            timeout = self.silence_timeout
            heard_at = self.primary_seen_at
        else:  # it expects the next chunk of the log
            timeout = 2 * self.host.timing.retry
            heard_at = self.copied_at
        if self.may_retry(heard_at, timeout) and self.now >= self.next_request_at:
            self.next_request_at = self.now + timeout
            self.log_requests += 1
            peer_index = self.log_requests % (len(self.peers) + 1)
            if peer_index < len(self.peers):
                self._ask_log(list(self.peers)[peer_index])
            else:
                self.outgoing.publish(self._log_request)  # the members may all have left the group
        return True

    # --- release ---

    def leave_if_released(self) -> None:
        """Rule 16: if this node is neither a member nor a target, drop the log once that is safe."""
        if self.tenure is Tenure.RELEASED or not self.is_learner or self.target_nodes is None:
            return
        was_leaving = self.tenure is Tenure.LEAVING
        reconfig_entry = self.reconfig_entry
        # An appended reconfiguration entry can still commit, even if the target has changed since.
        is_next_member = reconfig_entry is not None and self.me in reconfig_entry.nodes
        if self.me in self.target_nodes or is_next_member:
            self.tenure = Tenure.STAYING
            return
        self.tenure = Tenure.LEAVING
        if self.status in WITHOUT_LOG:
            self._release(self.view, self.placement)
        elif not was_leaving or self.now - self.last_round_at >= self.host.timing.suspicion:
            self.mark()  # first, so that no earlier acknowledgement is repeated
            self.ask_peers()

    def _leave_if_safe(self) -> None:
        """Rule 16: leave once the primary and a majority are NORMAL in one view and not reconfiguring."""
        views = {name: answer.view for name, answer in self._normal_replies.items()}
        latest_view = max([self.view, *views.values()])
        in_latest_view = [name for name in views if views[name] == latest_view]
        if self.primary_of(latest_view) in in_latest_view and len(in_latest_view) >= self.majority:
            self._release(self.view, self.placement)

    def _release(self, view: int, nodes: ReplicaNodes) -> None:
        """Discard the log and leave the group. The node remembers that `nodes` hold it as of `view`."""
        self.host.count("replicas_released")
        has_record = self.status not in WITHOUT_LOG
        self._discard_log(self.era, Status.BLANK)
        self.adopt_placement(nodes)
        self.view = view
        self.tenure = Tenure.RELEASED
        self.peers = {}
        if has_record:
            self.left_write = self.write(Left(self.group, self.era, view, nodes), sync=True)
        else:
            self.host.drop(self.group)  # nothing to write: the disk already records that there is no log

    # --- without a log ---

    def ask_peers(self) -> None:
        """Send Recover to the peers and sometimes to all nodes, as the configuration may be stale (rule
        17)."""
        super().ask_peers()
        self.recover_rounds += 1
        is_stuck = self.status is Status.RECOVERING and self.recover_rounds % BROADCAST_EVERY == 0
        if is_stuck or not self.peers:
            self.outgoing.publish(Recover(self.group, self.era, self.view, self.nonce))

    def _answers_own_recover(self, message: RecoverResponse) -> bool:
        """Whether this replica has no log and the reply belongs to its current Recover round."""
        return message.nonce == self.nonce != UNASKED and self.status in WITHOUT_LOG

    def _reveals_config(self, message: RecoverResponse) -> bool:
        """Whether a reply shows a different configuration from the one known here (rule 17).

        The configuration that this node was given at startup may be stale, while a replica with a log knows
        its own.
        """
        if not self._answers_own_recover(message):
            return False
        is_up_to_date = (message.era, config_number(message.view)) >= self.position
        return is_up_to_date and message.status in PARTICIPATING and message.placement != self.placement

    def _is_left_over(self, message: RecoverResponse) -> bool:
        """Whether the group runs elsewhere in an earlier era, and this node should have no replica.

        That happens if `recover` started an era here and its log was lost before any other node had it.
        """
        if not self._answers_own_recover(message) or message.era >= self.era:
            return False
        is_elsewhere = message.status is Status.NORMAL and self.me not in message.placement
        return is_elsewhere and self.target_nodes is not None and self.me not in self.target_nodes

    def on_recover_response(self, sender: str, message: RecoverResponse) -> None:
        if self._reveals_config(message):
            self.lose_log(message.era, message.placement, config_number(message.view))
        elif self._is_left_over(message):
            self._release(self.view, self.placement)
        elif self.tenure is Tenure.LEAVING and message.nonce == self.nonce:
            self.answers[sender] = message
            self._leave_if_safe()
        else:
            super().on_recover_response(sender, message)

    @property
    def _normal_replies(self) -> dict[str, RecoverResponse]:
        """The replies from replicas that are NORMAL in this configuration and have no reconfiguration
        entry."""
        expected = Status.NORMAL, self.era, self.placement
        return {
            name: answer
            for name, answer in self.answers.items()
            if (answer.status, answer.era, answer.placement) == expected
        }

    def _proceed(self) -> None:
        """Rule 17: a new learner starts once a majority is NORMAL and has no reconfiguration entry.

        That proves that no later configuration has started, of which this node might have been a member
        before it lost its disk.
        """
        if not self.is_learner:
            super()._proceed()
            return
        normal_replies = self._normal_replies.values()
        if not self.era or len(normal_replies) < self.majority:
            return
        highest_recorded = max(answer.recorded for answer in self.answers.values())
        has_generation = self.host.ensure_generation(highest_recorded)
        if not has_generation or any(answer.recorded != self.host.generation for answer in normal_replies):
            return  # rule 8: the members must have stored this node's generation first
        self.view = max(answer.view for answer in normal_replies)
        self.status = Status.VIEW_CHANGE
        # On disk, a learner that has copied nothing yet looks like a replica that has left.
        self.write(Left(self.group, self.era, self.view, self.placement), sync=True)
        self.host.count("learners_started")
        self.mark_and_tick()

    def _recover_from_answers(self) -> None:
        """Recover only if all peers agree with this replica on the group's nodes."""
        if all(answer.placement == self.placement for answer in self.answers.values()):
            super()._recover_from_answers()

    def _alert_if_stuck(self) -> None:
        """A learner reports through `alert_if_left_behind` instead."""
        if not self.is_learner:
            super()._alert_if_stuck()

    def status_for_others(self) -> Status:
        """Rule 17: a replica with a reconfiguration entry, committed or not, restores no lost log."""
        if self.status is Status.NORMAL and (self.is_learner or self.reconfig_entry is not None):
            return Status.VIEW_CHANGE
        return self.status
