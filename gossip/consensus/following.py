"""Replicas outside of the roster, other rosters, and how a replica gets from one roster to the next.

Guards rules 14 to 17. A replica goes by the next roster in one of two ways: the closing has committed in its
log, or another replica says that it has, and then it copies what it lacks first. Until then it does its part
in the present roster, so that the closing can still commit there if that other replica dies.
"""

from __future__ import annotations

from connserver.cluster.feature_levels import Level
from connserver.protocol.ids import GroupId
from gossip.consensus.leases import Bond
from gossip.consensus.protocol import (
    FIRST_ROSTER,
    NEVER_INSTALLED,
    NOWHERE,
    TAKING_PART,
    UNASKED,
    Entries,
    Fetch,
    GetView,
    Outline,
    PrepareOk,
    Recover,
    RecoverResponse,
    ReplicaMessage,
    ReplicaNodes,
    Roster,
    Since,
    Status,
    first_view,
    roster_of,
)
from gossip.consensus.records import DurableGroup, Entered, Left
from gossip.consensus.recovery import Recovery
from gossip.consensus.repair import Transfer
from gossip.consensus.replica_state import Host, PeerReplica

WITHOUT_LOG = (Status.BLANK, Status.RECOVERING)
PATIENCE_S = 5.0
"""A change that takes longer says what it waits for."""
ASK_ALL = 8
"""A node that lost its log asks all others, and not only its peers, each time it has asked so often."""


class Following(Recovery):
    """The layer for everything that comes from outside of the roster, or happens there."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.wanted: ReplicaNodes | None = None
        self.followers: dict[str, PeerReplica] = {}  # that copy the log of this primary
        self.later: tuple[Since, ReplicaNodes] | None = None  # a roster that it enters with a copied log
        self.behind_since = now  # without the log of the present roster
        self.copied: Transfer | None = None
        self.copied_at = float("-inf")
        self.next_question_at = now
        self.questions = self.rounds = 0
        self.asked_at: dict[str, float] = {}
        self.is_leaving = False  # it acknowledges nothing, and asks whether it may drop its log
        self.left_write = 0
        self.is_released = False

    @property
    def position(self) -> Since:
        """Era and roster; messages of others are compared with it. Without a log, the latest roster of which
        this replica knows the nodes."""
        return self.era, roster_of(self.view)

    def hear_roster(self, since: Since, nodes: ReplicaNodes, now: float) -> None:
        """This node knows that the group has been on these nodes since this roster."""
        self.now = now
        if since <= max(self.position, FIRST_ROSTER):
            return
        if self.status in WITHOUT_LOG:
            self.lose_log(since[0], nodes, since[1])
        elif self.status in TAKING_PART:
            self._hear_later(since, nodes)

    def _hear_later(self, since: Since, nodes: ReplicaNodes) -> None:
        if self.later is None or since > self.later[0]:
            self.later, self.behind_since = (since, nodes), self.now
            self.tick_soon()

    def alert_if_left_behind(self) -> None:
        """Report to the operator if the group is to be on this node, and no other node gives it the log."""
        if self.later is None and (self.status is not Status.RECOVERING or not self.is_outside):
            return
        if self.now - max(self.behind_since, self.copied_at) <= PATIENCE_S:
            return
        nodes = self.later[1] if self.later else self.placement
        if self.me in nodes or self.me in (self.wanted or ()):
            others = ", ".join(name for name in nodes if name != self.me)
            self.alert(
                f"{self.me} finds no node with the present log of this group; "
                + (f"start {others}, or " if others else "")
                + "see `cs-cluster recover`"
            )

    def begin_era(
        self, now: float, base: int | None, above: tuple[int, int], nodes: ReplicaNodes | None = None
    ) -> str:
        """`recover`: on the nodes of the latest roster, or on the wanted ones if this node is only there."""
        if self.later is not None:
            (era, _), nodes = self.later
            above = max(above[0], era), above[1]
        if self.me not in (nodes or self.placement) and self.me in (self.wanted or ()):
            nodes = self.wanted
        refusal = super().begin_era(now, base, above, nodes)
        if not refusal:
            self.later = None
        return refusal

    # --- entering a roster ---

    def enter(self, view: int, nodes: ReplicaNodes, log: Transfer | None = None, commit: int = 0) -> None:
        """Go by the roster of this view from now on, with the present log or a copied one (rule 14).

        A follower does the same in each view.
        """
        if roster_of(view) > roster_of(self.view):
            self.host.count("rosters_entered" if self.me in nodes else "rosters_left")
            self.host.count("rosters_entered_late" if log else "rosters_entered_in_step")
        self.mark()  # first, because it brings the times of idle bundles, and their promises, up to date
        self.revoke()
        self.forget_view()
        self.later = self.copied = None
        self.alerted = ""
        self.bond = Bond()  # rule 13: no lease lasts
        self.adopt_placement(nodes)
        self.view, self.status = view, Status.VIEW_CHANGE
        number = self.write(Entered(self.group, view, nodes, log is not None), sync=True)
        if log is not None:
            self.install(log.log_view, log.prev_op, log.prev_view, log.entries, log.jump)
            self.set_commit(min(commit, self.log.head))
        self.view_write = number
        self.mark()

    def install_is_durable(self) -> None:
        """A copied log may be that of an earlier view than the one that this replica has promised."""
        if self.log_view < self.view:
            self._join()
        else:
            super().install_is_durable()

    def forget_view(self) -> None:
        self.followers = {}
        self.is_leaving = False
        super().forget_view()

    def _void(self, era: int, status: Status) -> None:
        self.later = self.copied = None
        self.behind_since = self.now
        super()._void(era, status)

    def peer_restarted(self, node: str) -> None:
        """A node has a new generation."""
        self.followers.pop(node, None)

    # --- messages from outside of the roster, and from other rosters ---

    def on_stranger(self, sender: str, message: ReplicaMessage) -> None:
        """Rule 15: such a message only brings a log to its sender or to this replica."""
        if self.is_released:
            return
        match message:
            case Roster():
                self.on_roster(sender, message)
            case Recover():
                self.on_recover(sender, message)
            case RecoverResponse():
                if message.nonce == UNASKED or self._names_roster(message):
                    self.on_recover_response(sender, message)
            case _ if (message.era, roster_of(message.view)) > self.position:
                self._on_later(sender, message)
            case _ if (message.era, roster_of(message.view)) < self.position:
                self._on_earlier(sender, message)
            case _ if self.status in TAKING_PART:
                if self.is_outside:
                    self._on_followed(sender, message)
                elif sender not in self.peers:
                    self._on_follower(sender, message)

    def _on_earlier(self, sender: str, message: ReplicaMessage) -> None:
        if self.form_write or self.status in WITHOUT_LOG:
            return
        if self.host.level < Level.ROSTERS:
            self.send_higher(sender)
            return
        if type(message) is GetView or self.may_answer(sender):
            op, view = self._closing_point()
            self.send(sender, Roster(self.group, self.era, self.view, self.placement, op, view))
        if type(message) is GetView:
            self._give_log(sender, message.outline)

    def _closing_point(self) -> tuple[int, int]:
        """Op and view of the last entry of the rosters before this one."""
        op = self.log.last_before(first_view(roster_of(self.view)))
        if self.log_view == NEVER_INSTALLED or op is None:
            return NOWHERE, 0
        view = self.log.view_at(op)
        assert view is not None
        return op, view

    def _give_log(self, node: str, outline: Outline) -> None:
        has_log = self.status in TAKING_PART and self.log_view != NEVER_INSTALLED
        if has_log and not self.install_write and not self.view_write:
            self.send(node, self.entries_for(node, outline))

    def _on_follower(self, sender: str, message: ReplicaMessage) -> None:
        """A node outside copies this roster's log."""
        if self.status is not Status.NORMAL:
            return
        if isinstance(message, GetView | Fetch):
            self._give_log(sender, message.outline)
        if not self.leads:
            return
        follower = self.followers.get(sender)
        if follower is None:
            follower = self.followers[sender] = PeerReplica(sender, self.now)
            self.tick_soon()  # the only replica of a group sends heartbeats as soon as it has a follower
        follower.contact_at = self.now
        if isinstance(message, PrepareOk) and message.view == self.view:
            follower.match, follower.ready, follower.last_ok = message.head, message.ready, message
            if self.wants_successor:
                self.mark()

    # --- copying ---

    def _ask_if_idle(self, node: str) -> None:
        """Ask for what this replica lacks: the log, and who is in the roster."""
        timing = self.host.timing
        is_copying = self.copied is not None and self.now - self.copied_at < timing.suspicion
        if not is_copying and self.may_repeat(self.asked_at.get(node, float("-inf")), timing.retry):
            self._ask_log(node)

    def _ask_log(self, node: str) -> None:
        self.asked_at[node] = self.now
        self.send(node, self._question)

    @property
    def _question(self) -> GetView:
        return GetView(self.group, self.era, self.view, self.outline_with(self.copied))

    def _on_later(self, sender: str, message: ReplicaMessage) -> None:
        later = self.later
        is_same = later and later[0] == (self.era, roster_of(message.view)) and message.era == self.era
        if later and is_same and type(message) is Entries:
            self._on_copied(sender, message, later[1])
        else:
            self._ask_if_idle(sender)

    def on_roster(self, sender: str, message: Roster) -> None:
        """There is a later roster. If this log has the closing before it, it has committed."""
        if self.is_released or (message.era, roster_of(message.view)) <= self.position:
            return
        if self.status in WITHOUT_LOG:
            self.lose_log(message.era, message.nodes, roster_of(message.view))
        elif message.era > self.era:
            self.adopt_placement(message.nodes)
            self.end_era(message.era)
            self.view = first_view(roster_of(message.view))
        elif self.status is Status.FORMING:
            self.opened_by(sender)
        elif self.log_view != NEVER_INSTALLED and self.log.view_at(message.closing) == message.closing_view:
            self.set_commit(message.closing)
            self.enter(message.view, message.nodes)
        else:
            self._hear_later((message.era, roster_of(message.view)), message.nodes)
            self._ask_if_idle(sender)

    def _on_copied(self, sender: str, message: Entries, nodes: ReplicaNodes) -> None:
        """A part of the log of another replica, which is complete up to the beginning of its roster."""
        works = message.log_view == message.view
        if self.me not in nodes:
            if not works:
                return
            is_over = roster_of(message.view) > roster_of(self.view)
            if is_over and self.wanted is not None and self.me not in self.wanted:
                self._release(message.view, nodes)
                return
        if self.takes_no_entries and message.entries:
            return
        copied = self.copied
        if copied is None or copied.log_view < message.log_view:
            copied = self.copied = Transfer(sender, message.log_view, message.head)
        elif copied.log_view > message.log_view:
            return
        copied.target = message.head  # logs of the same view continue each other, also from different nodes
        if not self.stage(copied, message):
            return
        self.copied_at = self.now
        if not copied.complete:
            if message.entries:
                self._ask_log(sender)
        elif copied.prev_op >= self.commit and (
            copied.jump or self.log.view_at(copied.prev_op) == copied.prev_view
        ):
            self.enter(message.view, nodes, copied, message.commit)
        else:
            self.copied = None  # this log has gone on, or was replaced, in its present view: ask again

    # --- a follower ---

    def _on_followed(self, sender: str, message: ReplicaMessage) -> None:
        if sender not in self.peers:
            return
        if type(message) is Entries:
            if self.status is Status.NORMAL and message.view == self.view:
                self.on_entries(sender, message)
            elif message.view >= self.view:
                self._on_copied(sender, message, self.placement)
        elif message.view > self.view or (message.view == self.view and self.status is Status.VIEW_CHANGE):
            self._ask_if_idle(sender)

    def vote_if_suspicious(self) -> None:
        if not self.is_outside:
            super().vote_if_suspicious()

    def _join(self) -> None:
        if not self.is_outside:
            super()._join()

    def tick_follower(self) -> bool:
        """While nothing arrives, ask the nodes of the roster, one after the other, then all others, too.

        False if it has to recover first.
        """
        self.leave_if_released()
        if self.is_released or self.status in WITHOUT_LOG:
            return self.is_released
        is_in_step = self.status is Status.NORMAL
        patience = self.silence_timeout if is_in_step else 2 * self.host.timing.retry
        heard_at = self.primary_seen_at if is_in_step else self.copied_at
        if self.may_repeat(heard_at, patience) and self.now >= self.next_question_at:
            self.next_question_at = self.now + patience
            self.questions += 1
            at = self.questions % (len(self.peers) + 1)
            if at < len(self.peers):
                self._ask_log(list(self.peers)[at])
            else:
                self.host.publish(self._question)  # they may all have left: others know the present roster
        return True

    # --- release ---

    def leave_if_released(self) -> None:
        """Rule 16: without a place in the roster, and not wanted there, drop the log once that is safe."""
        if self.is_released or not self.is_outside or self.wanted is None:
            return
        was_leaving, closing = self.is_leaving, self.closing
        self.is_leaving = self.me not in self.wanted and (closing is None or self.me not in closing.nodes)
        if not self.is_leaving:
            return
        if self.status in WITHOUT_LOG:
            self._release(self.view, self.placement)
        elif not was_leaving or self.now - self.last_round_at >= self.host.timing.suspicion:
            self.mark()  # first, so that no earlier acknowledgement is repeated
            self.ask_peers()

    def _leave_if_free(self) -> None:
        """Rule 16: the primary and a majority are at work in one view, and have no closing."""
        views = {name: answer.view for name, answer in self._at_work.items()}
        view = max([self.view, *views.values()])
        agree = [name for name in views if views[name] == view]
        if self.primary_of(view) in agree and len(agree) >= self.majority:
            self._release(self.view, self.placement)

    def _release(self, view: int, nodes: ReplicaNodes) -> None:
        self.host.count("replicas_released")
        has_record = self.status not in WITHOUT_LOG
        self._void(self.era, Status.BLANK)
        self.adopt_placement(nodes)
        self.view = view
        self.is_released = True
        self.peers = {}
        if has_record:
            self.left_write = self.write(Left(self.group, self.era, view, nodes), sync=True)
        else:
            self.host.drop(self.group)  # what its disk says about a lost log stays true

    # --- a follower that has no log yet ---

    def ask_peers(self) -> None:
        """If that does not help, ask all other nodes: the roster that this replica knows may be over."""
        super().ask_peers()
        self.rounds += 1
        is_stuck = self.status is Status.RECOVERING and self.rounds % ASK_ALL == 0
        if self.host.level >= Level.ROSTERS and (is_stuck or not self.peers):
            self.host.publish(Recover(self.group, self.era, self.view, self.nonce))

    def _helps_without_log(self, message: RecoverResponse) -> bool:
        """Whether this replica has no log, and has asked for this answer."""
        return message.nonce == self.nonce != UNASKED and self.status in WITHOUT_LOG

    def _names_roster(self, message: RecoverResponse) -> bool:
        """Whether an answer has other nodes than known here. What this node was told at its start may be
        outdated; a replica with a log knows its roster."""
        if not self._helps_without_log(message):
            return False
        is_present = (message.era, roster_of(message.view)) >= self.position
        return is_present and message.status in TAKING_PART and message.placement != self.placement

    def _is_left_over(self, message: RecoverResponse) -> bool:
        """Whether the group is at work on other nodes in an earlier era, and this node is to have no replica.

        `recover` began an era here, and its log was lost before another node had it.
        """
        if not self._helps_without_log(message) or message.era >= self.era:
            return False
        is_elsewhere = message.status is Status.NORMAL and self.me not in message.placement
        return is_elsewhere and self.wanted is not None and self.me not in self.wanted

    def on_recover_response(self, sender: str, message: RecoverResponse) -> None:
        if self._names_roster(message):
            self.lose_log(message.era, message.placement, roster_of(message.view))
        elif self._is_left_over(message):
            self._release(self.view, self.placement)
        elif self.is_leaving and message.nonce == self.nonce:
            self.answers[sender] = message
            self._leave_if_free()
        else:
            super().on_recover_response(sender, message)

    @property
    def _at_work(self) -> dict[str, RecoverResponse]:
        """The answers of replicas that are NORMAL in the roster known here, and have no closing."""
        expected = Status.NORMAL, self.era, self.placement
        return {
            name: answer
            for name, answer in self.answers.items()
            if (answer.status, answer.era, answer.placement) == expected
        }

    def _proceed(self) -> None:
        """A new follower begins when a majority of the roster is at work and has not closed it.

        So no later roster has begun, in which this node may have been before it lost its disk.
        """
        if not self.is_outside:
            super()._proceed()
            return
        agree = self._at_work.values()
        if not self.era or len(agree) < self.majority:
            return
        known = self.host.ensure_generation(max(answer.recorded for answer in self.answers.values()))
        if not known or any(answer.recorded != self.host.generation for answer in agree):
            return
        self.view, self.status = max(answer.view for answer in agree), Status.VIEW_CHANGE
        self.write(Left(self.group, self.era, self.view, self.placement), sync=True)
        self.host.count("followers_begun")
        self.wake()

    def _recover_from_answers(self) -> None:
        if all(answer.placement == self.placement for answer in self.answers.values()):
            super()._recover_from_answers()

    def _alert_if_stuck(self) -> None:
        if not self.is_outside:
            super()._alert_if_stuck()

    def status_for_others(self) -> Status:
        """Rule 17: a replica that has the closing, committed or not, restores no lost disk."""
        if self.status is Status.NORMAL and (self.is_outside or self.closing is not None):
            return Status.VIEW_CHANGE
        return self.status
