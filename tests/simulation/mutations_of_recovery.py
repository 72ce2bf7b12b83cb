"""Known bugs of the recovery of a lost disk, and of the start of a new era."""

from __future__ import annotations

from typing import Any

from connserver.admin.recovery.sources import LogState
from connserver.cluster.messages import Rebase
from connserver.protocol.records import replace
from gossip.consensus import recovery, replica_host
from gossip.consensus.protocol import Recover, Status
from gossip.consensus.reconfiguration import Reconfiguration
from gossip.consensus.records import Install, Opened, staged_crc
from gossip.consensus.recovery import Recovery
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaState
from gossip.consensus.worker_side import WorkerSide
from tests.simulation import archive
from tests.simulation.mutation_table import Patch, mutation

# --- recovery ---


@mutation("wiped_replica_votes", "a replica that lost its disk takes part with an empty log")
def _() -> list[Patch]:
    original = Recovery.lose_log

    def lose_log(self: Any, era: int, placement: Any, config: int = 0) -> None:
        original(self, era, placement, config)
        self.log_view, self.status = 0, Status.NORMAL
        self.write(Install(self.group, 0, 0, 0, 0, True, staged_crc([])))
        self.host._known = True
        self.host.generation = max(self.host.generation, 1 << 30)

    return [(Recovery, "lose_log", lose_log)]


@mutation("old_disk_trusted", "the logs of a machine that was replaced count when it comes back")
def _() -> list[Patch]:
    return [(ReplicaHost, "distrust_disk", lambda self: None)]


@mutation("recovery_from_one", "one answer is enough to recover")
def _() -> list[Patch]:
    original = Recovery.on_recover_response

    def on_response(self: Any, sender: str, message: Any) -> None:
        if self.status is Status.RECOVERING and message.nonce == self.nonce:
            for name in self.peers:
                if name != sender:
                    self.answers.setdefault(name, replace(message, head=0, view=-1))
        original(self, sender, message)

    return [(Recovery, "on_recover_response", on_response)]


@mutation("recovery_from_abnormal", "a peer in the middle of a view change may answer for recovery")
def _() -> list[Patch]:
    original = Recovery._recover_from_answers

    def recover(self: Any) -> None:
        for name, answer in self.answers.items():
            if answer.status is Status.VIEW_CHANGE:
                self.answers[name] = replace(answer, status=Status.NORMAL, view=0, head=0)
        original(self)

    return [(Recovery, "_recover_from_answers", recover)]


@mutation("nonce_ignored", "an answer to an earlier Recover counts")
def _() -> list[Patch]:
    original = Recovery.on_recover_response

    def on_response(self: Any, sender: str, message: Any) -> None:
        original(self, sender, replace(message, nonce=self.nonce, recorded=self.host.generation))

    return [(Recovery, "on_recover_response", on_response)]


@mutation("generation_ignored", "messages of an earlier generation are processed")
def _() -> list[Patch]:
    original = ReplicaHost.receive

    def receive(self: Any, sender: str, generation: int, *bundle: Any) -> None:
        heard = self._peers._highest.get(sender, 0)
        original(self, sender, max(generation, heard), *bundle)

    return [(ReplicaHost, "receive", receive)]


@mutation("generation_max_plus_one", "a recovered disk goes on at the recorded generation + 1")
def _() -> list[Patch]:
    return [(replica_host, "GENERATION_STRIDE", 1)]


@mutation("generation_not_recorded", "messages of a higher generation are processed before it is on disk")
def _() -> list[Patch]:
    def receive(self: Any, sender: str, generation: int, messages: Any, now: float, answered: int) -> None:
        self._now = now
        if self._starting:
            return
        peers = self._peers
        if peers.is_outdated(sender, generation):
            messages = tuple(message for message in messages if type(message) is Recover)
        peers._highest[sender] = max(generation, peers._highest.get(sender, 0))
        peers._on_disk[sender] = peers._highest[sender]
        self._dispatch(sender, messages, self._beats.sent_at(answered))

    return [(ReplicaHost, "_receive", receive)]


@mutation("blank_is_new", "a blank disk is taken for a first start")
def _() -> list[Patch]:
    def on_response(self: Any, sender: str, message: Any) -> None:
        if self.status is Status.BLANK and self.placement[0] == self.me:
            self._write_formed(recovery.FIRST_ERA, 0, self.placement, False, self.me)
            self.write(Opened(self.group))
            self.form_write = 0
            self.host._known, self.host.generation = True, max(self.host.generation, 1 << 30)
            self.open_group()
        else:
            original(self, sender, message)

    original = Recovery.on_recover_response
    return [(Recovery, "on_recover_response", on_response)]


# --- eras ---


@mutation("era_before_write", "a new era is announced before its record is on disk")
def _() -> list[Patch]:
    original_higher, original_recover = ReplicaState.send_higher, Recovery.on_recover

    def early(original: Any) -> Any:
        def tell(self: Any, *arguments: Any) -> None:
            self.form_write, pending = 0, self.form_write
            original(self, *arguments)
            self.form_write = pending

        return tell

    return [
        (ReplicaState, "send_higher", early(original_higher)),
        (Recovery, "on_recover", early(original_recover)),
    ]


@mutation("acks_outlive_their_era", "what peers acked in the era before counts in the new one")
def _() -> list[Patch]:
    original = Recovery.begin_era

    def begin_era(self: Any, *arguments: Any) -> str:
        before = {name: peer.match for name, peer in self.peers.items()}
        reason = original(self, *arguments)
        for name in before.keys() & self.peers.keys():
            self.peers[name].match = before[name]
        return reason

    return [(Recovery, "begin_era", begin_era), (Reconfiguration, "on_recover", Recovery.on_recover)]


@mutation("two_open_one_era", "a coordinator takes part in an era of its number that another one opened")
def _() -> list[Patch]:
    def opened_by(self: Any, sender: str) -> None:
        if not self.form_write:
            self.write(Opened(self.group), sync=True)
            self.open_group()

    return [(Recovery, "opened_by", opened_by)]


@mutation("first_start_again", "blank disks form era 1 although one of them knows of a later era")
def _() -> list[Patch]:
    original = Recovery._form_first

    def form_first(self: Any) -> None:
        for name, answer in self.answers.items():
            self.answers[name] = replace(answer, era=0)
        original(self)

    return [(Recovery, "_form_first", form_first)]


@mutation("low_generation_untold", "a node whose generation is too low is not told the recorded one")
def _() -> list[Patch]:
    return [(ReplicaHost, "_send_recorded_generation", lambda self, sender, messages: None)]


@mutation("worker_of_a_void_log", "the worker that had the grant does not learn that its log is void")
def _() -> list[Patch]:
    def dismiss(self: Any) -> None:
        self.revoke()
        if self.worker_op is not None:
            self.worker_op = None
            self.send_to_worker(Rebase(self.group, self.era, 0))

    return [(WorkerSide, "rebase_worker", dismiss)]


@mutation("archive_always_fits", "a log is kept although the archive has what it does not hold")
def _() -> list[Patch]:
    return [(LogState, "fits", lambda self, archive: True)]


@mutation("old_era_archives", "the archive takes rows of an older era")
def _() -> list[Patch]:
    fits = staticmethod(lambda row, era, view, op: row.view <= view and row.archived_op <= op)
    return [(archive.Archive, "fence", fits)]
