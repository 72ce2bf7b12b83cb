"""The state machine of the process tree: decides when processes start, restart and stop.

* A process starts when those it needs have been ready once. After a crash it is restarted, with a delay
  that grows with each crash.
* Only some workers start at the same time, so that running processes, gossip above all, get enough
  processor time. A worker that starts slowly holds the others back only for a limited time.
* After five crashes in a minute a process has failed. If it was ready before, it is tried again every
  30 s, because the cause can go away, such as a full disk.
* A worker's crash in a plugin's handler does not count, and gets the shortest delay. The quarantine ends such
  crashes, whereas a pause would take down the rest of the game and prevent a rollback.
* A process can request a restart by its exit status. This is immediate and not a crash, unless it happens
  too often.
* A worker that runs out of memory while it starts, or repeatedly later, has failed too. Each attempt loads
  its group, so the retries become rare.
* Stopping goes by rank, gateways first: SIGTERM, then SIGKILL after a grace period. A stop at once kills
  processes that have nothing to save.
* A restart of several processes also stops gateways first, because they need the others to drain.

    PENDING ──needs met──▶ STARTING ──────▶ READY
       ▲                      │ crash         │ crash     stop or restart of STARTING, READY
       │ delay is over        ▼               ▼                               │
       ├─────────────────  BACKOFF ◀──────────┘                               ▼
       │                      │ fifth crash in a minute                    STOPPING
       └─ retry, restart ─  FAILED                                            │ exit
                                                       STOPPED (a stop), PENDING (a restart)
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import assert_never

from msgspec import Struct, field

from connserver.cluster.messages import ProcessRecord
from connserver.cluster.states import FORK_SERVER, STORAGE, WORKER, ProcessStateName
from connserver.errors import DatabaseUnreachable
from connserver.runtime.memory_needs import OUT_OF_MEMORY
from connserver.runtime.process import FAULT_STATUS
from connserver.supervisor.events import (
    LACKS_MEMORY,
    LEFT_DOWN,
    AllStopped,
    BecameReady,
    Exited,
    Forked,
    LogNote,
    Replanned,
    RestartRequested,
    Signal,
    Spawn,
    Start,
    StopRequested,
    SupervisorEffect,
    SupervisorEvent,
    TableChanged,
    Ticked,
    Waiting,
)
from connserver.supervisor.plan import STOP_RANKS, ProcessSpec
from connserver.util.backoff import Backoff

DRAIN_LEAD_S = 1.0
"""How long a restart keeps the other processes running for gateways that are draining."""
CRASH_LIMIT = 5
"""Crashes within CRASH_WINDOW_S after which a process has failed."""
CRASH_WINDOW_S = 60.0
BACKOFF_S = Backoff(0.1, 5.0)
"""Delay before a restart; each crash within CRASH_WINDOW_S counts."""
RETRY_S = 30.0
"""Interval for retrying a failed process that was ready before."""
QUICK_RESTART_LIMIT = 20
"""Restarts that a process may request within CRASH_WINDOW_S; further ones count as crashes. A failover needs
one.
"""
SHORTAGE_LIMIT = 3
"""A worker that runs out of memory this often after it was ready has failed."""
SHORTAGE_WINDOW_S = 600.0
"""A worker that runs for this long has overcome its earlier memory shortages."""
SHORTAGE_RETRY_S = Backoff(15.0, 600.0)
"""Delay before a worker that has failed for lack of memory is tried again."""
START_SLOT_S = 3.0
"""A starting worker occupies a start slot for at most this long, and frees it if it reports a wait."""
STOP_GRACE_S = 10.0
"""From SIGTERM to SIGKILL."""


class ProcessState(Enum):
    """The state of a process; see the diagram above."""

    PENDING = "pending"
    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"
    STOPPED = "stopped"
    BACKOFF = "backoff"
    FAILED = "failed"


ALIVE = frozenset({ProcessState.STARTING, ProcessState.READY, ProcessState.STOPPING})


class _Process(Struct):
    spec: ProcessSpec
    state: ProcessState = ProcessState.PENDING
    pid: int = 0
    """0 while it does not run, and also between `Spawn` and `Forked`."""
    endpoint: str = ""
    reason: str = ""
    reason_code: str = ""
    last_end: str = ""
    """How its previous run ended, if it failed."""
    starts: int = 0
    starts_after_crashes: int = 0
    has_crashed: bool = False
    """Whether its last run ended without having been stopped or having asked for its replacement."""
    started_at: float = float("-inf")
    has_reported_wait: bool = False
    """Whether it has reported, since its start, that it is waiting. It then holds no start slot."""
    due: float | None = None
    """When the timeout of its current state ends. It is None in the states that are not listed here.

    * BACKOFF: it starts again.
    * FAILED: it is retried. With None, only a requested restart starts it.
    * STOPPING: it gets SIGTERM if it `awaits_drain`, and otherwise SIGKILL. None after that kill.
    """
    awaits_drain: bool = False
    """STOPPING: it gets its SIGTERM once the gateways have exited, or else at `due`."""
    crashes: list[float] = field(default_factory=list)
    """Times of its crashes within CRASH_WINDOW_S before the last one."""
    quick_restarts: list[float] = field(default_factory=list)
    """Times of the restarts that it has requested within the last CRASH_WINDOW_S."""
    shortages: int = 0
    """How often it has run out of memory in a row."""
    has_unblocked_dependents: bool = False
    """Whether it has ever been ready, or has reported that the database is unreachable. It is never reset.

    The processes that list it in `ProcessSpec.after` wait for this. It also shows that the process can start
    at all, so it is retried after it has failed.
    """
    settled: bool = False
    """Whether it has ever been ready or exited, which is what `ProcessSpec.after_role` waits for."""
    removed: bool = False
    """No longer in the plan: forgotten when it has exited."""

    @property
    def alive(self) -> bool:
        return self.state in ALIVE

    @property
    def shown_state(self) -> ProcessStateName:
        if self.state is ProcessState.STOPPING:
            # A gossip process detaches a worker that is shown as stopped.
            return "starting" if self.awaits_drain else "stopped"
        return "starting" if self.state is ProcessState.PENDING else self.state.value

    def start_slot_until(self, now: float) -> float:
        """Return until when this worker occupies a start slot, or -inf if it occupies none."""
        until = self.started_at + START_SLOT_S
        starting = (
            self.state is ProcessState.STARTING and not self.has_reported_wait and self.spec.role == WORKER
        )
        return until if starting and until > now else float("-inf")


class ProcessTree:
    """All processes of a host. `parallel_starts`: how many workers can start at the same time."""

    def __init__(self, specs: Iterable[ProcessSpec], parallel_starts: int) -> None:
        self._parallel_starts = parallel_starts
        self._next_slot_at: float | None = None
        """When a start slot becomes free at the latest, or None if no worker is waiting for one."""
        self._processes = {spec.name: _Process(spec) for spec in specs}
        self._started = False
        self._stopping = False
        self._at_once = False  # whether the stop kills the processes that have nothing to save
        self._ended = False  # whether `AllStopped` was emitted
        self._changed = False  # whether the current event has changed `records()`
        self._effects: list[SupervisorEffect] = []

    def handle(self, event: SupervisorEvent, now: float) -> list[SupervisorEffect]:
        """Process an event at this time (monotonic seconds); returns effects, to be performed in order."""
        self._effects = []
        self._changed = False
        match event:
            case Start():
                self._started = True
            case Replanned(specs):
                self._replan(specs, now)
            case RestartRequested(names):
                for process in [self._processes[name] for name in names if name in self._processes]:
                    self._restart(process, now)
            case StopRequested(at_once):
                self._stop(at_once)
            case Ticked():
                pass
            case Forked(name) | BecameReady(name) | Waiting(name) | Exited(name):
                self._on_process_event(self._processes[name], event, now)
            case _:
                assert_never(event)
        self._terminate_after_drain(now)
        self._kill_overdue(now)
        if self._stopping:
            self._stop_next_rank(now)
        elif self._started:
            self._start_pending(now)
        if self._changed:
            self._effects.append(TableChanged())
        return self._effects

    # --- queries --------------------------------------------------------------------------------

    def next_due(self) -> float | None:
        """Return when a Ticked event is due unless another event comes first, or None."""
        dues = [process.due for process in self._processes.values()]
        return min((due for due in [*dues, self._next_slot_at] if due is not None), default=None)

    def records(self) -> list[ProcessRecord]:
        """The table of processes, in the order of the plan."""
        return [
            ProcessRecord(
                node=process.spec.node,
                role=process.spec.role,
                name=process.spec.name,
                pid=process.pid,
                state=process.shown_state,
                restarts=max(0, process.starts - 1),
                crashes=process.starts_after_crashes,
                endpoint=process.endpoint or process.spec.listen,
                reason=process.reason,
                last_end=process.last_end,
                reason_code=process.reason_code,
            )
            for process in self._processes.values()
        ]

    def __contains__(self, name: str) -> bool:
        """Whether this process is in the plan or still stopping. "" (events without a name) is accepted."""
        return not name or name in self._processes

    def spec(self, name: str) -> ProcessSpec:
        """The entry of a process in the plan."""
        return self._processes[name].spec

    # --- events ---------------------------------------------------------------------------------

    def _on_process_event(
        self, process: _Process, event: Forked | BecameReady | Waiting | Exited, now: float
    ) -> None:
        match event:
            case Forked(pid=pid):
                self._on_forked(process, pid, now)
            case BecameReady(pid=pid, endpoint=endpoint, problem=problem, code=code):
                self._on_ready(process, pid, endpoint, problem, code)
            case Waiting(pid=pid, reason=reason, code=code):
                self._on_waiting(process, pid, reason, code)
            case Exited():
                self._on_exited(process, event, now)

    def _replan(self, specs: tuple[ProcessSpec, ...], now: float) -> None:
        planned = {spec.name: spec for spec in specs}
        for process in list(self._processes.values()):
            process.removed = process.spec.name not in planned
            if process.removed and process.state in (ProcessState.STARTING, ProcessState.READY):
                self._terminate(process, now)
            elif process.removed and not process.alive:
                del self._processes[process.spec.name]
                self._changed = True
        known = self._processes
        for name in planned.keys() & known.keys():
            known[name].spec = planned[name]
        # The planned processes come first. What remains in `known` was removed, and is still stopping.
        self._processes = {spec.name: known.pop(spec.name, _Process(spec)) for spec in specs} | known

    def _on_forked(self, process: _Process, pid: int, now: float) -> None:
        if not process.alive or process.pid:
            return  # the fork server that started it has exited, and the process with it
        process.pid = pid
        self._changed = True
        if process.state is ProcessState.STOPPING:  # stopped before there was a pid to signal
            self._terminate(process, now)

    def _on_ready(self, process: _Process, pid: int, endpoint: str, problem: str, code: str) -> None:
        if pid != process.pid or process.state not in (ProcessState.STARTING, ProcessState.READY):
            return  # reported before it was stopped or exited
        process.endpoint = endpoint
        process.has_unblocked_dependents = process.settled = True
        process.reason, process.reason_code = problem, code
        self._set_state(process, ProcessState.READY)

    def _on_waiting(self, process: _Process, pid: int, reason: str, code: str) -> None:
        if pid == process.pid and process.state in (ProcessState.STARTING, ProcessState.READY):
            process.reason, process.reason_code = reason, code
            process.has_reported_wait = True
            # Workers need not wait for a lost database: they can load from a primary or a checkpoint.
            process.has_unblocked_dependents |= code == DatabaseUnreachable.code
            self._set_state(process, ProcessState.STARTING)

    def _on_exited(self, process: _Process, event: Exited, now: float) -> None:
        if not process.alive or event.pid != process.pid:
            return
        reason, requested = event.reason, event.restart_requested
        stopped = process.state is ProcessState.STOPPING
        lacks_memory = not stopped and self._count_shortage(process, event, now)
        process.has_crashed = not stopped
        self._clear(process)
        if process.removed:
            del self._processes[process.spec.name]
            self._changed = True
        elif self._stopping:
            self._set_state(process, ProcessState.STOPPED)
        elif lacks_memory:
            self._hold_for_memory(process, reason, now)
        elif stopped or (requested and self._may_restart_at_once(process, reason, now)):
            process.last_end = reason if event.out_of_memory else ""
            process.has_crashed &= event.out_of_memory or event.status == FAULT_STATUS
            self._set_state(process, ProcessState.PENDING)
        elif event.in_handler:
            self._back_off(process, reason, now + BACKOFF_S.delay(1))
        else:
            self._count_crash(process, reason, now)
        if process.spec.role == FORK_SERVER:
            self._on_fork_server_exit(process)

    def _count_shortage(self, process: _Process, event: Exited, now: float) -> bool:
        """Count an exit for lack of memory. Return whether a restart would probably end the same way."""
        if now - process.started_at >= SHORTAGE_WINDOW_S and process.state is ProcessState.READY:
            process.shortages = 0
        if not event.out_of_memory:
            return False
        process.shortages += 1
        if process.state is ProcessState.STARTING:
            # It cannot even load its group, so the first shortage already counts as a failure.
            process.shortages = max(process.shortages, SHORTAGE_LIMIT)
        return process.shortages >= SHORTAGE_LIMIT

    def _hold_for_memory(self, process: _Process, reason: str, now: float) -> None:
        """Leave a worker down for now. Its reason stays during the next attempt, and so does the alert."""
        # The shortage that reaches the limit gets the first delay.
        process.due = now + SHORTAGE_RETRY_S.delay(process.shortages - SHORTAGE_LIMIT + 1)
        process.reason = process.last_end = reason
        process.reason_code = OUT_OF_MEMORY
        self._set_state(process, ProcessState.FAILED)
        self._effects.append(LogNote(LACKS_MEMORY, process.spec.name, reason))

    def _may_restart_at_once(self, process: _Process, reason: str, now: float) -> bool:
        """Grant and count a requested restart, unless the process has requested too many."""
        process.quick_restarts = [at for at in process.quick_restarts if now - at < CRASH_WINDOW_S]
        if len(process.quick_restarts) >= QUICK_RESTART_LIMIT:
            return False
        process.quick_restarts.append(now)
        self._effects.append(LogNote("process.starts_anew", process.spec.name, reason))
        return True

    def _count_crash(self, process: _Process, reason: str, now: float) -> None:
        process.crashes = [at for at in process.crashes if now - at < CRASH_WINDOW_S] + [now]
        count = len(process.crashes)
        process.last_end = reason
        if count >= CRASH_LIMIT:
            will_retry = process.has_unblocked_dependents and process.spec.role != FORK_SERVER
            process.due = now + RETRY_S if will_retry else None
            retried = f", retried every {RETRY_S:g} s" if will_retry else ""
            process.reason = f"crashed {count} times in a minute{retried}; the last time: {reason}"
            self._set_state(process, ProcessState.FAILED)
            self._effects.append(LogNote(LEFT_DOWN, process.spec.name, process.reason))
            return
        self._back_off(process, reason, now + BACKOFF_S.delay(count))

    def _back_off(self, process: _Process, reason: str, until: float) -> None:
        process.reason = process.last_end = reason
        process.due = until
        self._set_state(process, ProcessState.BACKOFF)
        self._effects.append(LogNote("process.died", process.spec.name, reason))

    def _on_fork_server_exit(self, server: _Process) -> None:
        """Handle the fork server's exit. The kernel killed its children, which restart without a backoff."""
        for process in list(self._processes.values()):
            if process.removed:
                del self._processes[process.spec.name]
            elif process.alive:
                process.has_crashed = server.has_crashed and process.state is not ProcessState.STOPPING
                self._clear(process)
                self._set_state(process, ProcessState.STOPPED if self._stopping else ProcessState.PENDING)

    def _restart(self, process: _Process, now: float) -> None:
        match process.state:
            case ProcessState.STARTING | ProcessState.READY:
                self._terminate(process, now, awaits_drain=process.spec.role != "gateway")
            case ProcessState.BACKOFF | ProcessState.FAILED:
                process.crashes.clear()
                process.quick_restarts.clear()
                if process.reason_code == OUT_OF_MEMORY:  # the limit may have changed
                    process.reason = process.reason_code = ""
                process.shortages = 0
                process.due = None
                self._set_state(process, ProcessState.PENDING)
            case ProcessState.PENDING | ProcessState.STOPPING | ProcessState.STOPPED:
                pass

    def _stop(self, at_once: bool) -> None:
        self._stopping = True
        self._at_once = self._at_once or at_once
        self._next_slot_at = None
        for process in self._processes.values():
            if process.state in (ProcessState.PENDING, ProcessState.BACKOFF, ProcessState.FAILED):
                process.due = None
                if process.state is not ProcessState.FAILED:  # keeps its state and reason for the table
                    self._set_state(process, ProcessState.STOPPED)

    # --- after each event -----------------------------------------------------------------------

    def _start_pending(self, now: float) -> None:
        slot_ends = [process.start_slot_until(now) for process in self._processes.values()]
        busy_slots = sorted(until for until in slot_ends if until > now)
        self._next_slot_at = None
        for process in self._processes.values():
            awaits_retry = process.state in (ProcessState.BACKOFF, ProcessState.FAILED)
            if awaits_retry and process.due is not None and process.due <= now:
                process.due = None
                self._set_state(process, ProcessState.PENDING)
            if process.state is not ProcessState.PENDING or not self._needs_met(process):
                continue
            if process.spec.role == WORKER and len(busy_slots) >= self._parallel_starts:
                self._next_slot_at = busy_slots[0]
                continue
            self._start(process, now)
            if process.spec.role == WORKER:
                busy_slots.append(process.start_slot_until(now))

    def _start(self, process: _Process, now: float) -> None:
        process.starts += 1
        process.starts_after_crashes += process.has_crashed
        process.started_at = now
        process.has_reported_wait = False
        self._set_state(process, ProcessState.STARTING)
        self._effects.append(Spawn(process.spec.name))

    def _needs_met(self, process: _Process) -> bool:
        spec = process.spec
        server = self._processes.get(FORK_SERVER)  # None if processes are not forked
        if server not in (None, process) and server.state is not ProcessState.READY:
            return False
        return all(self._processes[name].has_unblocked_dependents for name in spec.after) and all(
            process.settled for process in self._processes.values() if process.spec.role == spec.after_role
        )

    def _stop_next_rank(self, now: float) -> None:
        alive = [process for process in self._processes.values() if process.alive]
        if not alive and not self._ended:
            self._ended = True
            self._effects.append(AllStopped())
        rank = max((process.spec.rank for process in alive), default=0)
        for process in alive:
            at_once = self._at_once and process.spec.rank > STOP_RANKS[STORAGE]
            if process.state is not ProcessState.STOPPING and (at_once or process.spec.rank == rank):
                self._terminate(process, now)
            # Without `due`, it has already been killed.
            if at_once and process.pid and process.due is not None:
                self._kill(process)

    def _terminate_after_drain(self, now: float) -> None:
        stopping = [each for each in self._processes.values() if each.state is ProcessState.STOPPING]
        is_draining = any(process.spec.role == "gateway" for process in stopping)
        for process in stopping:
            if process.awaits_drain and process.due is not None and (not is_draining or process.due <= now):
                self._terminate(process, now)

    def _kill_overdue(self, now: float) -> None:
        for process in self._processes.values():
            if process.state is ProcessState.STOPPING and process.due is not None and process.due <= now:
                self._kill(process)

    def _kill(self, process: _Process) -> None:
        process.due = None
        if process.pid:
            self._effects.append(Signal(process.spec.name, process.pid, hard=True))
            self._effects.append(LogNote("process.killed", process.spec.name, "did not stop in time"))

    def _terminate(self, process: _Process, now: float, *, awaits_drain: bool = False) -> None:
        process.awaits_drain = awaits_drain
        process.due = now + (DRAIN_LEAD_S if awaits_drain else STOP_GRACE_S)
        process.endpoint = ""
        process.reason = "stopping"
        process.reason_code = ""
        self._set_state(process, ProcessState.STOPPING)
        if process.pid and not awaits_drain:
            self._effects.append(Signal(process.spec.name, process.pid, hard=False))

    def _clear(self, process: _Process) -> None:
        process.pid = 0
        process.endpoint = process.reason = process.reason_code = ""
        process.due = None
        process.settled = True

    def _set_state(self, process: _Process, state: ProcessState) -> None:
        process.state = state
        self._changed = True

    def check_invariants(self) -> None:
        """Check what must be true after every event; called by tests."""
        pids = [process.pid for process in self._processes.values() if process.pid]
        assert len(pids) == len(set(pids)), "two processes with one pid"
        for process in self._processes.values():
            assert not process.pid or process.alive, f"{process.spec.name} has a pid but does not run"
            assert process.state is not ProcessState.BACKOFF or process.due is not None, (
                "backoff without an end"
            )
            assert process.due is None or process.state in (
                ProcessState.BACKOFF,
                ProcessState.FAILED,
                ProcessState.STOPPING,
            )
            assert process.state is not ProcessState.READY or process.has_unblocked_dependents
            assert len(process.quick_restarts) <= QUICK_RESTART_LIMIT
            if process.state is ProcessState.FAILED:
                assert len(process.crashes) >= CRASH_LIMIT or process.shortages >= SHORTAGE_LIMIT
        if self._ended:
            assert not any(process.alive for process in self._processes.values())
