"""The I/O shell of `replication`: connects it to sockets, the write-ahead log, timers and worker processes.

All events of one event loop iteration, across all groups, produce one write and one publish. The write comes
first, so that the messages that depend on it can leave with the others. If the disk is slow
(`gossip.wal.writer`), those messages are sent when the write completes, and the others at once.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import threading
import time
from collections.abc import Iterable, Mapping
from math import inf
from pathlib import Path
from random import SystemRandom
from typing import Any, Protocol, assert_never

from connserver import telemetry
from connserver.cluster.activity_page import Source
from connserver.cluster.admin_api.status import NodeUsage
from connserver.cluster.codec import encode
from connserver.cluster.messages import ProcessRecord
from connserver.config.schema import ReplicationConfig
from connserver.errors import WireError
from connserver.runtime.free_space import DISK_FULL, free_memory
from connserver.runtime.process import abort_with_traceback
from connserver.runtime.timers import CoalescedTimers
from connserver.storage.checkpoints import carry_into_era, remove_checkpoints, stored_checkpoints
from connserver.system import boot_clock_ns, boot_id, cpu_wait, is_suspended
from gossip.consensus.protocol import ConfigId, LogDiscarded, Publish, ReplicaNodes, SendTo, Write
from gossip.consensus.records import Boot
from gossip.consensus.replica import ReplicaStatus
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Decoder, Encoder
from gossip.wal.diagnostics import describe_write_failure
from gossip.wal.files import WalFiles
from gossip.wal.slow_disk import SlowDisk
from gossip.wal.writer import STATUS_FAILED, WalThread
from gossip.workers.entry_batches import BATCH_S, EntryBatches
from gossip.workers.exit_watch import ExitWatch
from gossip.workers.hang_detection import (
    CHECK_INTERVAL_S,
    HANG_TIMEOUT_S,
    LOOP_CHECK_INTERVAL_S,
    LOOP_TIMEOUT_S,
    HangDetection,
)
from gossip.workers.multicast import Multicast
from gossip.workers.pages import WorkerPages
from gossip.workers.replication import (
    GroupsChanged,
    LogProblem,
    Replication,
    SendToProcess,
    WatchProcesses,
)
from gossip.workers.worker_processes import WorkerProcesses

LOG_TOPIC = b"log"
LOG_FOLDER = "log"
EXIT_DELAY_S = 0.1
"""The delay between a disk failure and the exit of the process, for telling the other nodes why."""
CHECK_SLACK_S = 0.35
"""How long a check of the workers may wait for another reason to wake up."""
QUIESCE_AFTER_MS = 3_000
WAKE_SUBMITS = 20
"""See "Heartbeats" in `gossip.consensus`. Writes need no lease, and a few of them do not justify fast failure
detection."""
MAKE_ROOM = (
    "this node accepts no new entries, and its groups are served elsewhere or reject writes as overloaded. "
    "Free up space, for example with `cs-cluster storage free`; the node then resumes automatically"
)

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log)


def _cpu_wait_s(pid: int) -> float:
    seconds, _ = cpu_wait(pid)
    return seconds


class LogOwner(Protocol):
    """What the shell needs from the gossip process around it."""

    def groups_changed(self, change: GroupsChanged) -> None:
        """Handle a change of this node's replicas or workers."""

    def accepts(self, peer: str) -> bool:
        """Whether messages of this peer are accepted."""

    def publish_log(self, payload: bytes) -> None:
        """Send to all other nodes."""

    def send_log(self, peer: str, payload: bytes) -> None:
        """Send to one node."""

    def send_worker(self, identity: bytes, payload: bytes) -> None:
        """Send to a worker of this node."""

    def announce_exit(self, reason: str) -> None:
        """Tell the other nodes that this process is about to exit, and why."""


class LogShell:
    """Runs the logs and workers of a gossip process. Raises ClusterError if the log on disk is unusable.

    `problems` is a live list of the problems of the log on disk.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        cluster: str,
        name: str,
        groups: int,
        boot: int,
        level: int,
        folder: Path,
        pages: WorkerPages,
        config: ReplicationConfig,
        owner: LogOwner,
        timers: CoalescedTimers,
        *,
        workers_may_pause: bool = False,
        keeps_checkpoints: bool = False,
    ) -> None:
        power = config.durability == "power"
        opened = WalFiles.open(folder / LOG_FOLDER, Boot(boot_id(), power, cluster, name), level)
        self.problems = [LogProblem(text) for text in opened.problems]
        for problem in opened.problems:
            log.error("log.damaged", folder=str(folder / LOG_FOLDER), reason=problem)
        self._loop = loop
        self._folder = folder
        self._owner = owner
        timing = ReplicaTiming(
            read_leases=config.reads == "lease",
            heartbeat_ms=config.beat_ms,
            suspicion_ms=config.suspicion_ms,
            quiesce_after_ms=QUIESCE_AFTER_MS,
            wake_submits=WAKE_SUBMITS,
            log_bytes=config.wal_max_bytes,
            tail_bytes=config.wal_kept_bytes // groups,
            keeps_checkpoints=keeps_checkpoints,
        )
        now = loop.time()
        self.machine = Replication(
            node=name,
            groups=groups,
            boot=boot,
            restored=opened.node,
            timing=timing,
            random=SystemRandom(),
            take_source=self._take_source,
            now=now,
        )
        self._files = opened.files
        self._wal = WalThread(opened.files, self._written_in_thread, self._full_in_thread, self._cannot_write)
        self._slow_disk = SlowDisk(_cpu_wait_s(os.getpid()))
        self._encoder = Encoder(name)
        self._decoder = Decoder(name)
        # Rule 12: the previous process's leases end before this one sends anything.
        pages.revoke_leases()
        self._pages = pages
        hang_s = inf if workers_may_pause else HANG_TIMEOUT_S
        self._hangs = HangDetection(now, hang_s, cpu_wait_s=_cpu_wait_s)
        self._blocked_loops = HangDetection(now, LOOP_TIMEOUT_S, 2 * LOOP_CHECK_INTERVAL_S, _cpu_wait_s)
        self._hanging: dict[int, Source | None] = {}
        """By group: the cause of the hang for which its worker is being aborted."""
        self._exits = ExitWatch(loop, self._exited)
        self._batches = EntryBatches()
        self._batches_at = inf
        """The deadline for which the batch timer is set."""
        self._flush_due = self._full = self._has_ended = False
        self._timers = timers
        timers.set(self._tick, now, now)
        timers.set(self._check_workers, now + CHECK_INTERVAL_S, now + CHECK_INTERVAL_S)

    def close(self, *, clean: bool, linked: bool = True) -> None:
        """Close the log. `clean`: write what is left and mark the log as complete.

        `linked` is False if the process failed before it had connections; then there is nothing to write.
        """
        if clean and linked:
            self._flush()
        self._has_ended = True
        self._timers.close()
        self._exits.close()
        self._wal.close(clean)
        self._pages.close()

    # --- events -----------------------------------------------------------------------------------------

    def place(
        self,
        cluster_id: str,
        groups: Mapping[int, ReplicaNodes],
        level: int,
        wanted: Mapping[int, ReplicaNodes],
        since: Mapping[int, ConfigId],
    ) -> None:
        """See `Replication.place`."""
        self._files.use(level)
        for group in {each.group for each in stored_checkpoints(self._folder)} - groups.keys():
            remove_checkpoints(self._folder, group)  # it has moved to other nodes
        self.machine.place(cluster_id, groups, level, self._loop.time(), wanted, since)
        if self._full:
            self.machine.disk_full(True, self._loop.time())
        self._flush_soon()

    @property
    def workers(self) -> WorkerProcesses:
        """The worker processes of this node."""
        return self.machine.workers

    def receive(self, identity: bytes, message: Any) -> None:
        """Process one of WORKER_MESSAGES from a local process."""
        try:
            self.machine.receive(identity, message, self._loop.time())
        except ValueError as error:
            reason = f"{type(message).__name__}: {error}"
            limited_log.warning(
                "local.refused", sender=identity[:80].decode("ascii", "replace"), reason=reason
            )
        self._flush_soon()

    def supervised(self, processes: Iterable[ProcessRecord]) -> None:
        """See `Replication.supervised`."""
        self.machine.supervised(processes, self._loop.time())
        self._flush_soon()

    def _exited(self, pid: int) -> None:
        self.machine.exited(pid, self._loop.time())
        self._flush_soon()

    def receive_peer(self, peer: str, payload: bytes) -> None:
        """Decode and process a bundle from another node's replicas."""
        if not self._owner.accepts(peer):
            return
        try:
            bundle = self._decoder.decode(payload)
        except WireError as error:
            limited_log.warning("log.refused", source=peer, reason=str(error))
            return
        if bundle.sender == peer:
            self.machine.receive_peer(bundle, self._loop.time())
            self._flush_soon()

    def on_partial_message(self, peer: str) -> None:
        """See `Replication.on_partial_message`."""
        if self.machine.on_partial_message(peer, self._loop.time()):
            self._flush_soon()

    def peer_down(self, peer: str) -> None:
        """See `Replication.peer_down`."""
        self.machine.peer_down(peer, self._loop.time())
        self._flush_soon()

    def adopt_peer_timing(self, peer: str, heartbeat_ms: int, suspicion_ms: int) -> None:
        """See `Replication.adopt_peer_timing`."""
        self.machine.adopt_peer_timing(peer, heartbeat_ms, suspicion_ms)

    def resign(self, group: int, target: str | None) -> str:
        """Begin a handoff. Returns why that is impossible, or ""."""
        refusal = self.machine.resign(group, target, self._loop.time())
        self._flush_soon()
        return refusal

    def usage(self) -> NodeUsage:
        """How large the log is, and how much room its disk and memory have."""
        disk = shutil.disk_usage(self._folder)
        free, memory, _ = free_memory()
        return NodeUsage(
            log_bytes=self.machine.host.payload_bytes,
            log_limit_bytes=self.machine.host.timing.log_bytes,
            disk_free_bytes=disk.free,
            disk_bytes=disk.total,
            memory_free_bytes=free,
            memory_bytes=memory,
        )

    def status(self, group: int) -> ReplicaStatus | None:
        """The state of this node's replica of a group; None if it has none."""
        return self.machine.status(group)

    def learn_config(self, group: int, since: ConfigId, nodes: ReplicaNodes) -> None:
        """See `Replication.learn_config`."""
        self.machine.learn_config(group, since, nodes, self._loop.time())

    def begin_era(self, group: int, base: int | None, above: tuple[int, int]) -> str:
        """Begin a new era of a group. Returns why that is impossible, or ""."""
        old = self.machine.status(group)
        refusal = self.machine.begin_era(group, base, above, self._loop.time())
        if base is None and not refusal and old and (new := self.machine.status(group)):
            carry_into_era(self._folder, group, old.era, new.era, new.head)
        self._flush_soon()
        return refusal

    def _tick(self) -> None:
        now = self._loop.time()
        self.machine.tick(now)
        self._flush_soon()

    def _send_batches(self) -> None:
        for identity, entries in self._batches.due(self._loop.time()):
            self._owner.send_worker(identity, encode(entries))
        self._time_batches()

    def _time_batches(self) -> None:
        due = self._batches_at = self._batches.next_at
        self._timers.set(self._send_batches, due - BATCH_S / 2, due)

    def stalled_groups(self) -> list[int]:
        """Return the groups whose primary worker makes no progress, but may not count as hanging yet."""
        return self._hangs.stalled()

    def _check_workers(self) -> None:
        now, attached = self._loop.time(), self.workers.attached
        self._timers.set(self._check_workers, now + CHECK_INTERVAL_S, now + CHECK_INTERVAL_S + CHECK_SLACK_S)
        self._wal.rest_if_idle()
        progress = {group: self._pages.of(group, worker.pid).progress for group, worker in attached.items()}
        granted = {group: (worker.pid, progress[group]) for group, worker in attached.items() if worker.grant}
        for group, pid in self._hangs.check(granted, now):
            log.error("worker.hangs", group=group, pid=pid)
            self._hanging[group] = None if is_suspended(pid) else self._pages.of(group).hanging
            abort_with_traceback(self._loop, pid)
        if now - self._blocked_loops.checked_at >= LOOP_CHECK_INTERVAL_S:
            self._check_disk(now)
            for group, pid in self._blocked_loops.check(self._pages.watched_workers(granted), now):
                log.error("worker.hangs", group=group, pid=pid)
                abort_with_traceback(self._loop, pid)
        for group, pid in self.machine.detach_stalled(progress, now):
            log.warning("worker.silent", group=group, pid=pid)
            self._flush_soon()

    def _take_source(self, group: int) -> Source | None:
        """Return what has crashed a worker. Nothing has if the worker was suspended."""
        note = self._pages.of(group)
        source = self._hanging.pop(group, note.source)
        note.forget()  # or the next gossip process would report this crash again
        return source

    # --- the write-ahead log ----------------------------------------------------------------------------

    def _written_in_thread(self, upto: int) -> None:
        self._loop.call_soon_threadsafe(self._written, upto)

    def _full_in_thread(self, full: bool) -> None:
        self._loop.call_soon_threadsafe(self._disk_full, full)

    def _cannot_write(self, error: OSError) -> None:
        """Exit, after telling the other nodes the reason. Called in any thread."""
        reason = describe_write_failure(self._folder / LOG_FOLDER, error)
        print(reason, file=sys.stderr, flush=True)
        try:
            if threading.current_thread() is threading.main_thread():
                self._announce_exit(reason)
            else:
                self._loop.call_soon_threadsafe(self._announce_exit, reason)
            time.sleep(EXIT_DELAY_S)
        finally:
            os._exit(STATUS_FAILED)

    def _announce_exit(self, reason: str) -> None:
        self._has_ended = True
        self._owner.announce_exit(reason)

    def _written(self, upto: int) -> None:
        self.machine.written(upto, self._loop.time())
        self._flush_soon()

    def _check_disk(self, now: float) -> None:
        if not self._slow_disk.check(self._wal.delayed_s, _cpu_wait_s(os.getpid()), now):
            return
        self.problems[:] = [problem for problem in self.problems if not problem.is_disk_slow]
        if self._slow_disk.is_slow:
            self.problems.append(LogProblem("its disk is slow", is_disk_slow=True))

    def _disk_full(self, full: bool) -> None:
        log.error("log.disk_full" if full else "log.disk_has_room", folder=str(self._folder))
        self.problems[:] = [problem for problem in self.problems if not problem.is_disk_full]
        if full:
            text = f"{DISK_FULL} {self._folder / LOG_FOLDER}: {MAKE_ROOM}"
            self.problems.append(LogProblem(text, is_disk_full=True))
        self._full = full
        self.machine.disk_full(full, self._loop.time())
        self._flush_soon()

    def _on_log_discarded(self, old: LogDiscarded) -> None:
        log.warning("log.given_up", group=old.group, era=old.era, head=old.head, by=old.by)
        text = (
            f"the log of group {old.group} in era {old.era}, up to op {old.head}, was replaced by the log of "
            f"era {old.by}, which `cs-cluster recover` started"
        )
        self.problems.append(LogProblem(text))

    # --- effects ----------------------------------------------------------------------------------------

    def _flush_soon(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Write what the events of this turn have added to the log, and perform their effects."""
        self._timers.join()
        self._flush_due = False
        if self._has_ended:
            return  # the disk has failed or the log is closed, and nothing may be sent that is not on disk
        now = self._loop.time()
        write = self.machine.host.take_write()
        if write is not None and self._wal.write(write):
            self.machine.written(write.upto, now)
        self._perform(now)
        since, until = self.machine.due(now)
        self._timers.set(self._tick, since, until)
        if self._batches.next_at != self._batches_at:
            self._time_batches()

    def _perform(self, now: float) -> None:
        effects = self.machine.drain(now, boot_clock_ns() / 1e9)
        # Rule 12: a lease must end in shared memory before any message of a later view leaves the node.
        for group, lease in self.machine.host.take_leases().items():
            self._pages.of(group).set_lease(lease.grant, lease.until)
        generation = self.machine.host.generation
        for effect in effects:
            match effect:
                case SendToProcess(identity, message):
                    for each in self._batches.add(identity, message, now):
                        self._owner.send_worker(identity, encode(each))
                case Publish():
                    self._owner.publish_log(self._encoder.encode(effect, generation))
                case SendTo(node):
                    self._owner.send_log(node, self._encoder.encode(effect, generation))
                case Multicast(nodes, bundle):
                    payload = self._encoder.encode(bundle, generation)
                    for node in nodes:
                        self._owner.send_log(node, payload)
                case Write():  # rare: what followed from the events at the end of the turn
                    if self._wal.write(effect):
                        self._loop.call_soon(self._written, effect.upto)
                case WatchProcesses(pids):
                    self._exits.watch(pids)
                case GroupsChanged():
                    self._owner.groups_changed(effect)
                case LogDiscarded():
                    self._on_log_discarded(effect)
                case _:
                    assert_never(effect)
