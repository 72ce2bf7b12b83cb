"""The recovery protocol, for replicas without a log: bootstrap, lost disks, and new eras.

Upholds rules 8 and 9. The only replica of a group has no peers to ask, so its empty disk counts as a first
start. A new era (`begin_era`) is bootstrapped like a new group, except that a majority is enough and one
replica supplies the initial log. Such an era is *seeded*.

A replica without a log works in *rounds*: it sends Recover with a new nonce to its peers, and collects the
answers with that nonce. If they allow no step (`_proceed`), another round follows after `suspicion_ms`.

Bootstrap is led by the *coordinator*: the group's first node, or the node on which a seeded era begins.

    1. All peers answer as BLANK. The coordinator writes the bootstrap record, Formed.  `_form_first`
    2. It answers each Recover with Form, the *offer*. The peer writes Formed too.      `on_form`
    3. The peers send FormOk. The coordinator writes Opened: the group is *open*.       `_open_if_agreed`
    4. Each peer learns that from the first message of the open group.                  `opened_by`

Recovery from a lost disk:

    1. An answer shows that the group is open. The replica is RECOVERING.       `lose_log`
    2. All peers answer as NORMAL, and it fetches the most up-to-date log.      `_recover_from_answers`
    3. That log is durable here, and the replica becomes NORMAL.                `finish_recovery`
"""

from __future__ import annotations

from zlib import crc32

from connserver.protocol.ids import GroupId, split_base_op
from gossip.consensus.protocol import (
    NEVER_INSTALLED,
    PARTICIPATING,
    UNASKED,
    Form,
    FormOk,
    LogDiscarded,
    Recover,
    RecoverResponse,
    ReplicaNodes,
    Status,
    config_number,
    first_view,
)
from gossip.consensus.records import KEEP_LOG, Blank, DurableGroup, Formed, Lost, Opened, Promise
from gossip.consensus.replica_state import Host
from gossip.consensus.view_change import ViewChange

FIRST_ERA = 1
RECONFIGURED_ERAS = 1 << 16
"""Eras from this number on were started after their group had been reconfigured. The remainder is a hash of
the era's first configuration; see `Recovery._next_era`."""
OPENED = (Status.NORMAL, Status.VIEW_CHANGE, Status.RECOVERING)
"""The statuses of a replica whose group has been bootstrapped."""


class Recovery(ViewChange):
    """The layer for replicas that cannot take part in views yet."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.last_round_at = float("-inf")  # when the current round began
        self.nonce = 0
        """Identifies the current Recover round, to which `answers` and `offer` belong."""
        self.answers: dict[str, RecoverResponse] = {}
        self.offer: Form | None = None
        """The bootstrap record from the coordinator `offered_by`. It is written once enough peers answer."""
        self.offered_by = ""
        self.formed: set[str] = set()
        """On the coordinator: the peers that have stored the bootstrap record."""
        self.open_write = 0
        """The pending write of the Opened record; 0 if there is none."""

    # --- asking ---

    def tick_recovery(self) -> None:
        """Query the peers again after each suspicion timeout, unless a transfer is in progress."""
        timing = self.host.timing
        if self.status is Status.FORMING:
            if not self.form_write:
                self._tick_forming()
            return
        # Without a log, `primary_seen_at` is when the transfer last made progress, from any source.
        if self.transfer is not None and self.now - self.primary_seen_at <= timing.suspicion:
            if self.may_retry(self.peers[self.transfer.source].asked_at, 2 * timing.retry):
                self._fetch_now(self.transfer.source)
            return
        if self.install_write or self.form_write:
            return
        if self.now - self.last_round_at >= timing.suspicion:
            self.transfer = None
            self.ask_peers()

    def _tick_forming(self) -> None:
        """Repeat this replica's part of the bootstrap. Its bootstrap record is durable."""
        if self.seeded and self.has_active_promise:
            return  # rule 12: the primary of the old era may still hold a lease
        if self.coordinator != self.me:
            self.send(self.coordinator, FormOk(self.group, self.era, self.view, self.placement))
            return
        if self.seeded:
            for name in self.peers:
                self.send_higher(name)  # they may still be in the old era
        self._open_if_agreed()

    def ask_peers(self) -> None:
        """Send Recover to all peers."""
        self._alert_if_stuck()
        self.last_round_at = self.now
        self.nonce = self.host.nonce()
        self.answers = {}
        self.offer = None
        for name in self.peers:
            self.send(name, Recover(self.group, self.era, self.view, self.nonce))
        if not self.peers:
            self._proceed()  # the only replica has no answers to wait for

    def _alert_if_stuck(self) -> None:
        """Report to the operator if the last round of answers shows that no later one can succeed."""
        answers = self.answers.values()
        statuses = [answer.status for answer in answers]
        if self.status is Status.RECOVERING and not self.peers:
            self.alert(
                "the only replica of this group lost its log: automatic recovery is impossible, see "
                "`cs-cluster recover`",
                needs_recovery=True,
            )
        elif self.status is Status.RECOVERING and Status.RECOVERING in statuses:
            self.alert(
                "two replicas lost their disks: automatic recovery is impossible, see `cs-cluster recover`",
                needs_recovery=True,
            )
        elif len(statuses) == len(self.peers) and self.offer is None and not set(statuses) & set(OPENED):
            # All peers have answered, none has opened the group, and no coordinator has made an offer.
            era = max([self.era, *(answer.era for answer in answers)])
            lost_era = self.era if self.status is Status.RECOVERING else 0
            if Status.FORMING in statuses or era > lost_era:
                self.alert(
                    f"era {era} of this group was started, but no node holds its log: see `cs-cluster "
                    "recover`",
                    needs_recovery=True,
                )

    # --- answering ---

    def on_recover(self, sender: str, message: Recover) -> None:
        """Reply with this replica's status and the requester's generation as stored here (rule 8)."""
        if self.form_write:
            return  # no message may mention an era before its record is durable
        self._respond(sender, message.nonce)
        if self.status is Status.FORMING and self.coordinator == self.me and sender in self.peers:
            self.send(
                sender,
                Form(
                    group=self.group,
                    era=self.era,
                    view=self.view,
                    nonce=message.nonce,
                    placement=self.placement,
                    seeded=self.seeded,
                ),
            )

    def status_for_others(self) -> Status:
        """The status to report to a replica that sent Recover."""
        return self.status

    def _respond(self, node: str, nonce: int) -> None:
        self.send(
            node,
            RecoverResponse(
                group=self.group,
                era=self.era,
                view=self.view,
                nonce=nonce,
                recorded=self.host.recorded(node),
                status=self.status_for_others(),
                head=self.log.head,
                placement=self.placement,
            ),
        )

    def send_recorded_generation(self, node: str, now: float) -> None:
        """Tell a node that its messages are being dropped because its generation is too low."""
        self.now = now
        if not self.form_write and self.may_answer(node):
            self._respond(node, UNASKED)

    def on_recover_response(self, sender: str, message: RecoverResponse) -> None:
        """Collect the replies of one Recover round, and proceed as far as they allow."""
        if message.nonce == UNASKED:
            # Rule 8: a peer knows a higher generation than this disk does, so the disk is stale. A peer in an
            # older era proves nothing, because it remembers generations from before a disk was lost.
            if message.recorded > self.host.generation and message.era >= self.era and self._trusts_log():
                self.host.distrust_disk()
            self.host.ensure_generation(message.recorded)
            return
        if message.nonce != self.nonce or self.status not in (Status.BLANK, Status.RECOVERING):
            return
        is_known_loss = self.status is Status.RECOVERING and message.era == self.era
        is_news = message.era >= self.era and not is_known_loss
        # Rule 9: the group has been bootstrapped, so an empty disk means a lost log, not a first start.
        if message.status in OPENED and is_news:
            if message.status in PARTICIPATING:
                self.lose_log(message.era, message.placement, config_number(message.view))
            else:
                # Rule 17: the sender has lost its log too, so its configuration may be stale.
                self.lose_log(message.era, self.placement)
            return
        if 0 < self.era < message.era:  # with era 0, this replica has no era to end
            self.end_era(message.era)
            return
        self.answers[sender] = message
        self._proceed()

    def _proceed(self) -> None:
        """Bootstrap or recover, if this round's replies allow it."""
        if self.transfer or self.install_write or self.form_write:
            return
        seeded = self.offer is not None and self.offer.seeded
        needed_answers = self.majority - 1 if seeded else len(self.peers)  # a majority includes this replica
        if len(self.answers) < needed_answers:
            return
        recorded = [answer.recorded for answer in self.answers.values()]
        has_generation = self.host.ensure_generation(max(recorded, default=0))
        if not has_generation or any(generation != self.host.generation for generation in recorded):
            return  # rule 8: the peers must have stored this generation first, so ask again
        if self.offer is not None:
            self._take_offer(self.offer)
        elif self.status is Status.RECOVERING:
            self._recover_from_answers()
        else:
            self._form_first()

    def lose_log(self, era: int, placement: ReplicaNodes, config: int = 0) -> None:
        """Record that the group exists and this replica has no valid log of it.

        `config` is the number of the configuration that `placement` belongs to, if known.
        """
        self._discard_log(era, Status.RECOVERING)
        self.adopt_placement(placement)
        self.write(Lost(self.group, era, placement), sync=True)
        if config:
            # Lost has no configuration number, so a view stores it. If no other node has heard of this
            # configuration, `recover` would otherwise ask the nodes of the previous one.
            self.view = first_view(config)
            self.write(Promise(self.group, self.view), sync=True)
        self.host.count("disks_found_lost")
        self.mark()

    def _trusts_log(self) -> bool:
        return self.status in PARTICIPATING or (self.status is Status.FORMING and not self.seeded)

    def distrust_log(self) -> None:
        """Treat the log as lost, because this node has since run with a different disk (rule 8)."""
        if self._trusts_log():
            self.lose_log(self.era, self.placement, config_number(self.view))

    def _recover_from_answers(self) -> None:
        """If all peers are NORMAL, fetch the longest log of the highest view (rule 8)."""
        answers = self.answers
        if any(answer.status is not Status.NORMAL or answer.era != self.era for answer in answers.values()):
            return
        if not answers:
            return  # the only replica has no peer to recover from
        view = max(answer.view for answer in answers.values())
        if self.primary_of(view) == self.me:
            return  # rule 8: this node may have published more in the view than the peers received
        in_view = (name for name in answers if answers[name].view == view)
        source = max(in_view, key=lambda name: answers[name].head)
        self.view = view  # not promised yet: a RECOVERING replica promises nothing
        self.primary_seen_at = self.now
        self.begin_transfer(source, view, answers[source].head)

    def finish_recovery(self) -> None:
        """Become NORMAL, now that the peer's log is durable here."""
        self.status = Status.NORMAL
        self.resigned = self.silent = False
        self.alerted = ""
        self.answers = {}
        self.primary_seen_at = self.now
        self.ack_due = True
        self.host.count("recoveries")
        self.mark()

    # --- bootstrap ---

    def _form_first(self) -> None:
        """On the group's first node, write the bootstrap record if every replica is blank (rule 9)."""
        if self.era or self.placement[0] != self.me:
            return
        # A BLANK peer with an era has discarded its log for that era (`end_era`), so the group is not new.
        if all(answer.status is Status.BLANK and not answer.era for answer in self.answers.values()):
            self._write_formed(FIRST_ERA, view=0, placement=self.placement, seeded=False, coordinator=self.me)

    def on_form(self, sender: str, message: Form) -> None:
        """Accept the bootstrap record that this replica asked for. It is used once all peers have replied.

        The coordinator sends it only before the era opens, so this replica cannot have acknowledged anything
        in that era.
        """
        if self.status not in (Status.BLANK, Status.RECOVERING):
            return
        if message.nonce != self.nonce or message.era < self.era:
            return
        if self.me in message.placement and sender in self.answers:
            self.offer = message
            self.offered_by = sender
            self._proceed()

    def _take_offer(self, offer: Form) -> None:
        self.adopt_placement(offer.placement)
        self._write_formed(offer.era, offer.view, offer.placement, offer.seeded, self.offered_by)

    def _write_formed(
        self,
        era: int,
        view: int,
        placement: ReplicaNodes,
        seeded: bool,
        coordinator: str,
        base: int = KEEP_LOG,
    ) -> None:
        """Become FORMING and write the bootstrap record. With a `base`, the log is empty after that op."""
        self.era = era
        self.view = view
        self.seeded = seeded
        self.coordinator = coordinator
        self.status = Status.FORMING
        self.alerted = ""
        self.formed = set()
        self.open_write = 0
        record = Formed(
            group=self.group,
            era=era,
            view=view,
            placement=placement,
            seeded=seeded,
            coordinator=coordinator,
            base=base,
        )
        self.form_write = self.write(record, sync=True)
        self.mark_and_tick()

    def on_form_ok(self, sender: str, message: FormOk) -> None:
        """Record that a peer has stored the bootstrap record."""
        if self.status is not Status.FORMING or self.coordinator != self.me or self.form_write:
            if self.status is Status.NORMAL:
                self.send_view(sender)  # it does not know yet that the group is open
            return
        if message.placement != self.placement:
            self.alert(
                f"{sender} has placement {message.placement}, here it is {self.placement}",
                needs_recovery=False,
            )
            return
        if message.era == self.era:
            self.formed.add(sender)
            self._open_if_agreed()

    def _open_if_agreed(self) -> None:
        """Open the group once all replicas have the bootstrap record (rule 9).

        A seeded era needs only a majority, but waits for this replica's lease promise to expire (rule 12).
        """
        needed = self.majority - 1 if self.seeded else len(self.peers)
        if len(self.formed) < needed or self.open_write:
            return
        if self.seeded and self.has_active_promise:
            return
        self.open_write = self.write(Opened(self.group), sync=True)
        self.mark()

    def opened_by(self, sender: str) -> None:
        """Handle a message that only a replica of an open group can have sent."""
        if self.coordinator == self.me:
            # the same era was also begun on another node, which found a majority for its own log
            self._report_discarded_log(self.era)
            self.lose_log(self.era, self.placement)
        elif not self.form_write:
            self.write(Opened(self.group), sync=True)
            self.open_group()

    def open_group(self) -> None:
        """Finish bootstrapping. Unless the era is seeded, its first view starts with an empty log."""
        self.primary_seen_at = self.now
        self.alerted = ""
        self.host.count("groups_opened")
        if self.seeded:
            # As at the end of a view change: the coordinator, which is the primary, installs its unchanged
            # log in the new view, and the others fetch it.
            self.status = Status.VIEW_CHANGE
            if self.is_primary:
                self.install(self.view, self.log.head, self.log.head_view, [], jump=False)
            return
        self.status = Status.NORMAL
        self.log_view = self.view
        if self.is_primary:
            self.become_primary()
        else:
            self.ack_due = True
        self.mark()

    # --- new eras ---

    def begin_era(
        self, now: float, base: int | None, above: tuple[int, int], nodes: ReplicaNodes | None = None
    ) -> str:
        """Start a new era for `cs-cluster recover`; see `ReplicaHost.begin_era`."""
        self.now = now
        known_era, known_view = above
        refusal = self._era_refusal(base, known_era, nodes or self.placement)
        if refusal:
            return f"group {self.group}: {refusal}"
        is_moved = nodes not in (None, self.placement)
        if nodes:
            self.adopt_placement(nodes)
        # Start beyond a reconfiguration entry of the old era, so that it does not end the new configuration.
        reconfig_view = self.reconfig_entry.view if self.reconfig_entry else 0
        view = self.next_view_of(self.me, max(known_view, reconfig_view))
        era = self._next_era(known_era, config_number(view), is_moved)
        self.host.count("eras_begun")
        # This disk may have been lost too. A peer that knows a higher generation will report it.
        self.host.ensure_generation(max((answer.recorded for answer in self.answers.values()), default=0))
        if base is None:  # the era starts with this replica's log
            self.reset_view_state()
            self.era = era  # set first, because Rebase carries it
            self.rebase_worker()
        else:  # the era starts with an empty log after op `base`
            self._discard_log(era, Status.FORMING)
            self.log.reset(base, 0)
            self.log_view = 0
            self.commit = self.archived_op = self.inherited = self.sent_op = self.durable_head = base
        stored_base = KEEP_LOG if base is None else base
        self._write_formed(era, view, self.placement, seeded=True, coordinator=self.me, base=stored_base)
        return ""

    def _next_era(self, known_era: int, config: int, is_moved: bool) -> int:
        """Choose a number above all known eras for an era that starts in configuration `config`.

        Two nodes can choose at the same time. If both use the group's original nodes, only one of them finds
        a majority. After a reconfiguration they may use disjoint nodes and both succeed. The number therefore
        depends on the configuration, and the greater era ends the other.
        """
        era = max(self.era, known_era) + 1
        is_new = self.leads and self.log.head == self.log.base  # created by a split, and still unused
        was_reconfigured = (is_moved or config > 0) and not is_new
        # A restore starts a new group's primary and another node alike, so they must choose the same number.
        if not was_reconfigured and era < RECONFIGURED_ERAS:
            return era
        next_multiple = (era // RECONFIGURED_ERAS + 1) * RECONFIGURED_ERAS
        config_hash = crc32(" ".join(self.placement).encode(), config) % RECONFIGURED_ERAS
        return next_multiple + config_hash

    def _era_refusal(self, base: int | None, known_era: int, nodes: ReplicaNodes) -> str:
        """Why no era can begin from op `base` of the archive, or from this log if that is None; else ""."""
        if self.me not in nodes:
            return f"{self.me} is not in its placement {', '.join(nodes)}"
        if base is None and not self._can_seed():
            return f"{self.me} holds no log of it ({self.status.value})"
        if known_era > self.era:
            return ""  # the later era has already discarded what this replica's era committed
        if base is None:
            return "it is healthy, so there is nothing to recover" if self._is_working() else ""
        if self._can_seed() and base < self.commit:
            return f"{self.me} holds committed entries up to op {self.commit}, above the archive's {base}"
        return ""

    def _can_seed(self) -> bool:
        """Whether this replica has a log from which an era could begin."""
        if self.log_view == NEVER_INSTALLED:
            return False
        if self.status is Status.FORMING:
            # An earlier `recover` has begun an era here, which has not found a majority yet.
            return self.seeded and self.coordinator == self.me
        return self.status in PARTICIPATING

    def _is_working(self) -> bool:
        """Whether this replica is a primary that has not lost contact, or a backup that hears its primary."""
        if self.status is not Status.NORMAL:
            return False
        if self.leads:
            return not self.has_lost_contact()
        return not self.is_primary and self.now - self.primary_seen_at <= self.host.timing.suspicion

    def end_era(self, era: int) -> None:
        """Discard the log, because `recover` has started a new era on another node."""
        self.host.count("eras_ended")
        self._report_discarded_log(era)
        self._discard_log(era, Status.BLANK)
        self.write(Blank(self.group, era, self.placement), sync=True)
        self.mark()

    def _report_discarded_log(self, by_era: int) -> None:
        """An unused log is no loss: that of a new group, or one that has just begun from the archive."""
        has_just_begun = self.status is Status.FORMING and self.log.head == self.log.base
        if not has_just_begun and self.log.head not in (0, split_base_op(self.group)):
            self.outgoing.effect(LogDiscarded(self.group, self.era, self.log.head, by_era))

    def _discard_log(self, era: int, status: Status) -> None:
        """Forget the log, the view and the round's answers, in memory only. The caller writes the record."""
        self.reset_view_state()
        self.era = era
        self.status = status
        self.view = 0
        self.log_view = NEVER_INSTALLED
        self.form_write = self.open_write = 0
        self.answers = {}
        self.formed = set()
        self.offer = None
        self.alerted = ""
        self.log.reset(0, 0)
        self.commit = self.archived_op = self.inherited = self.sent_op = self.durable_head = 0
        self.writing.clear()
        self.written_bytes = self.appended_bytes
        self.rebase_worker()
        self.mark_and_tick()

    def promise_recovered_view(self) -> None:
        """Promise the view in the same write as its log (rule 8)."""
        self.write(Promise(self.group, self.view))
