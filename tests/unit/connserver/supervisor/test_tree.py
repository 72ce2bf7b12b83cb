"""The process tree: which effects follow from starts, crashes, restarts and stops."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from connserver.cluster.states import FORK_SERVER, STORAGE
from connserver.runtime.memory_needs import OUT_OF_MEMORY
from connserver.runtime.process import FAULT_STATUS
from connserver.supervisor.events import (
    LACKS_MEMORY,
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
from connserver.supervisor.plan import ProcessSpec
from connserver.supervisor.tree import (
    BACKOFF_S,
    CRASH_LIMIT,
    CRASH_WINDOW_S,
    DRAIN_LEAD_S,
    QUICK_RESTART_LIMIT,
    RETRY_S,
    SHORTAGE_LIMIT,
    SHORTAGE_WINDOW_S,
    START_SLOT_S,
    STOP_GRACE_S,
    ProcessTree,
)


def spec(name: str, role: str, after: tuple[str, ...] = (), after_role: str = "") -> ProcessSpec:
    return ProcessSpec(name=name, role=role, node="n1", after=after, after_role=after_role)


SPECS = (
    spec(FORK_SERVER, FORK_SERVER),
    spec(STORAGE, STORAGE),
    spec("g", "gossip"),
    spec("w0", "worker", (STORAGE, "g")),
    spec("w1", "worker", (STORAGE, "g")),
    spec("gw", "gateway", ("g",), after_role="worker"),
)


class Host:
    """A tree with a clock set by the test, and pids counted from 1."""

    def __init__(self, specs: tuple[ProcessSpec, ...] = SPECS, parallel_starts: int = 16) -> None:
        self.tree = ProcessTree(specs, parallel_starts)
        self.now = 100.0
        self.pids: dict[str, int] = {}
        self.next_pid = 1

    def handle(self, event: SupervisorEvent) -> list[SupervisorEffect]:
        effects = self.tree.handle(event, self.now)
        self.tree.check_invariants()
        return [effect for effect in effects if not isinstance(effect, TableChanged)]

    def fork(self, name: str) -> list[SupervisorEffect]:
        self.pids[name] = self.next_pid
        self.next_pid += 1
        return self.handle(Forked(name, self.pids[name]))

    def ready(self, name: str, endpoint: str = "") -> list[SupervisorEffect]:
        return self.handle(BecameReady(name, self.pids[name], endpoint))

    def crash(self, name: str, reason: str = "exit status 1") -> list[SupervisorEffect]:
        return self.handle(Exited(name, self.pids[name], reason))

    def request_restart(self, name: str) -> list[SupervisorEffect]:
        """The process exits and requests a restart."""
        return self.handle(Exited(name, self.pids[name], "exit status 75", restart_requested=True))

    def wait(self, seconds: float) -> list[SupervisorEffect]:
        self.now += seconds
        return self.handle(Ticked())

    def start(self, *names: str) -> None:
        for name in names:
            self.fork(name)
            self.ready(name)

    def state(self, name: str) -> str:
        return next(record.state for record in self.tree.records() if record.name == name)

    def reason(self, name: str) -> str:
        return next(record.reason for record in self.tree.records() if record.name == name)


@pytest.fixture
def host() -> Iterator[Host]:
    made = Host()
    yield made
    made.tree.check_invariants()


@pytest.fixture
def running(host: Host) -> Host:
    host.handle(Start())
    host.start(FORK_SERVER, STORAGE, "g", "w0", "w1", "gw")
    assert {record.state for record in host.tree.records()} == {"ready"}
    return host


def spawned(effects: list[SupervisorEffect]) -> list[str]:
    return [effect.name for effect in effects if isinstance(effect, Spawn)]


def signalled(effects: list[SupervisorEffect]) -> list[tuple[str, bool]]:
    return [(effect.name, effect.hard) for effect in effects if isinstance(effect, Signal)]


@pytest.mark.parametrize(
    ("is_stopped", "details", "crashes"),
    [
        (True, {}, 0),
        (False, {"restart_requested": True}, 0),
        (False, {}, 1),
        (False, {"in_handler": True}, 1),
        (False, {"restart_requested": True, "out_of_memory": True}, 1),
        (False, {"restart_requested": True, "status": FAULT_STATUS}, 1),
    ],
)
def test_only_restarts_after_unplanned_ends_are_crashes(running, is_stopped, details, crashes) -> None:
    def counts() -> tuple[int, int | None]:
        return next((each.restarts, each.crashes) for each in running.tree.records() if each.name == "w0")

    if is_stopped:
        running.handle(RestartRequested(("w0",)))
    running.handle(Exited("w0", running.pids["w0"], "ended", **details))
    running.wait(1)
    assert counts() == (1, crashes)
    running.start("w0")
    running.request_restart("w0")
    assert counts() == (2, crashes)


@pytest.mark.parametrize("is_planned", [True, False])
def test_processes_that_end_with_the_fork_server_have_crashed_if_it_has(running, is_planned) -> None:
    if is_planned:
        running.handle(RestartRequested((FORK_SERVER,)))
    running.crash(FORK_SERVER)
    running.wait(1)
    running.start(FORK_SERVER)
    assert {(each.restarts, each.crashes) for each in running.tree.records()} == {(1, int(not is_planned))}


class TestMemoryShortage:
    @staticmethod
    def run_out(host: Host) -> list[SupervisorEffect]:
        return host.handle(
            Exited("w0", host.pids["w0"], "too large", restart_requested=True, out_of_memory=True)
        )

    @staticmethod
    def shown(host: Host) -> tuple[str, str, str]:
        row = next(row for row in host.tree.records() if row.name == "w0")
        return row.state, row.reason, row.reason_code

    def test_a_worker_that_cannot_load_is_retried_ever_more_rarely(self, host: Host) -> None:
        host.handle(Start())
        host.start(FORK_SERVER, STORAGE, "g", "w1")
        for delay in (15, 30, 60, 120, 240, 480, 600, 600):
            host.fork("w0")
            assert LogNote(LACKS_MEMORY, "w0", "too large") in self.run_out(host)
            assert self.shown(host) == ("failed", "too large", OUT_OF_MEMORY)
            assert "w0" not in spawned(host.wait(delay - 1))
            assert spawned(host.wait(1)) == ["w0"]
            assert self.shown(host) == ("starting", "too large", OUT_OF_MEMORY), "the alert stays"
        host.start("w0")
        assert self.shown(host) == ("ready", "", "")

    def test_new_settings_start_it_at_once(self, running: Host) -> None:
        running.handle(
            Waiting("w0", running.pids["w0"], "too large", OUT_OF_MEMORY)
        )  # while replaying the log
        assert not spawned(self.run_out(running))
        assert spawned(running.handle(RestartRequested(("w0",)))) == ["w0"]
        assert self.shown(running) == ("starting", "", "")

    @pytest.mark.parametrize(("lifetime", "state"), [(100.0, "failed"), (SHORTAGE_WINDOW_S, "starting")])
    def test_a_running_worker_fails_only_after_a_series(
        self, running: Host, lifetime: float, state: str
    ) -> None:
        for _ in range(SHORTAGE_LIMIT - 1):
            assert spawned(self.run_out(running)) == ["w0"]
            running.start("w0")
            running.wait(lifetime)
        self.run_out(running)
        assert running.state("w0") == state


class TestStart:
    def test_order_is_storage_and_gossip_then_workers_then_gateways(self, host: Host) -> None:
        assert spawned(host.handle(Start())) == [FORK_SERVER]
        host.fork(FORK_SERVER)
        assert spawned(host.ready(FORK_SERVER)) == [STORAGE, "g"]
        host.fork("g")
        assert spawned(host.ready("g")) == []
        host.fork(STORAGE)
        assert spawned(host.ready(STORAGE)) == ["w0", "w1"]
        host.fork("w0")
        host.fork("w1")
        assert spawned(host.ready("w1")) == []
        assert spawned(host.ready("w0")) == ["gw"]

    def test_a_worker_that_cannot_start_does_not_keep_clients_out(self, host: Host) -> None:
        host.handle(Start())
        host.start(FORK_SERVER, STORAGE, "g", "w0")
        host.fork("w1")
        assert spawned(host.crash("w1")) == ["gw"]

    def test_what_a_process_waits_for_is_shown_until_it_is_ready(self, host: Host) -> None:
        host.handle(Start())
        host.start(FORK_SERVER)
        host.fork(STORAGE)
        host.handle(Waiting(STORAGE, host.pids[STORAGE], "no connection to db:5432"))
        assert (host.state(STORAGE), host.reason(STORAGE)) == ("starting", "no connection to db:5432")
        host.ready(STORAGE)
        assert (host.state(STORAGE), host.reason(STORAGE)) == ("ready", "")

    def test_restarting_workers_do_not_wait_for_storage(self, running: Host) -> None:
        running.handle(Waiting(STORAGE, running.pids[STORAGE], "gone"))
        running.crash("w0")
        assert spawned(running.wait(BACKOFF_S.first)) == ["w0"]

    def test_without_a_fork_server_nothing_waits_for_one(self) -> None:
        host = Host(SPECS[1:])
        assert spawned(host.handle(Start())) == [STORAGE, "g"]

    def test_events_of_an_earlier_process_are_ignored(self, running: Host) -> None:
        old = running.pids["w0"]
        running.crash("w0")
        running.wait(BACKOFF_S.first)
        running.fork("w0")
        running.handle(BecameReady("w0", old, "elsewhere"))
        running.handle(Exited("w0", old, "again"))
        assert running.state("w0") == "starting"


class TestCrashes:
    def test_the_delay_of_restarts_grows(self, running: Host) -> None:
        for wait in (BACKOFF_S.first, 2 * BACKOFF_S.first, 4 * BACKOFF_S.first):
            assert running.crash("w0") == [LogNote("process.died", "w0", "exit status 1")]
            assert running.state("w0") == "backoff"
            assert running.tree.next_due() == running.now + wait
            assert running.wait(wait * 0.9) == []
            assert spawned(running.wait(wait * 0.2)) == ["w0"]
            running.start("w0")

    def test_after_five_crashes_in_a_minute_it_has_failed_with_a_reason(self, running: Host) -> None:
        for _ in range(4):
            running.crash("w0", "killed by SIGSEGV")
            running.wait(5)
            running.fork("w0")
        running.crash("w0", "killed by SIGSEGV")
        assert running.state("w0") == "failed"
        assert running.reason("w0") == (
            "crashed 5 times in a minute, retried every 30 s; the last time: killed by SIGSEGV"
        )

    def test_a_failed_process_that_was_ready_before_is_retried(self, running: Host) -> None:
        """The cause can go away, such as a full disk."""
        for _ in range(4):
            running.crash("w0")
            running.wait(5)
            running.fork("w0")
        running.crash("w0")
        assert running.state("w0") == "failed"
        assert spawned(running.wait(RETRY_S * 0.9)) == []
        assert spawned(running.wait(RETRY_S * 0.2)) == ["w0"]
        running.start("w0")
        assert running.state("w0") == "ready"

    def test_a_failed_process_that_was_never_ready_is_not_retried(self, host: Host) -> None:
        host.handle(Start())
        host.start(FORK_SERVER)
        for _ in range(5):
            host.handle(Exited("g", 0, "cannot import gossip.daemon"))
            host.wait(6)
        assert host.reason("g").startswith("crashed 5 times in a minute; the last time: ")
        assert spawned(host.wait(1000)) == []

    def test_the_reason_of_the_last_crash_is_kept_after_the_restart(self, running: Host) -> None:
        running.crash("w0", "exit status 74; last log line: the log cannot be written")
        running.wait(5)
        running.start("w0")
        (row,) = (row for row in running.tree.records() if row.name == "w0")
        assert (row.state, row.reason) == ("ready", "") and row.last_end.endswith("cannot be written")

    def test_infrequent_crashes_are_not_a_failure(self, running: Host) -> None:
        for _ in range(20):
            running.crash("w0")
            assert spawned(running.wait(CRASH_WINDOW_S / 4)) == ["w0"]
            running.fork("w0")

    def test_a_process_that_cannot_be_started_counts_as_crashed(self, host: Host) -> None:
        host.handle(Start())
        host.start(FORK_SERVER)
        for _ in range(5):
            host.handle(Exited("g", 0, "cannot import gossip.daemon"))
            host.wait(6)
        assert host.state("g") == "failed"

    def test_a_requested_restart_starts_a_failed_process(self, running: Host) -> None:
        for _ in range(5):
            running.crash("w0")
            running.wait(5)
            running.fork("w0")
        assert spawned(running.handle(RestartRequested(("w0",)))) == ["w0"]

    def test_a_crash_of_the_fork_server_restarts_everything(self, running: Host) -> None:
        running.crash(FORK_SERVER, "killed by SIGKILL")
        assert {record.pid for record in running.tree.records()} == {0}
        assert spawned(running.wait(BACKOFF_S.first)) == [FORK_SERVER]
        running.fork(FORK_SERVER)
        # What they need has been ready once; until it is ready again, they wait for it themselves.
        assert spawned(running.ready(FORK_SERVER)) == [STORAGE, "g", "w0", "w1", "gw"]

    def test_exits_with_the_fork_server_are_not_crashes(self, running: Host) -> None:
        for _ in range(4):
            running.crash(FORK_SERVER)
            running.wait(5)
            running.start(FORK_SERVER, STORAGE, "g", "w0", "w1", "gw")
        assert running.crash("w0") == [LogNote("process.died", "w0", "exit status 1")]
        assert running.state("w0") == "backoff"


class TestRequestedRestart:
    def test_it_is_immediate(self, running: Host) -> None:
        assert running.request_restart("w0") == [
            LogNote("process.starts_anew", "w0", "exit status 75"),
            Spawn("w0"),
        ]
        assert running.state("w0") == "starting"
        running.start("w0")
        assert (running.state("w0"), running.reason("w0")) == ("ready", "")

    def test_it_is_not_a_crash(self, running: Host) -> None:
        for _ in range(CRASH_LIMIT - 1):
            running.crash("w0")
            running.wait(5)
            running.fork("w0")
        for _ in range(10):
            assert spawned(running.request_restart("w0")) == ["w0"]
            running.fork("w0")
        running.crash("w0")
        assert running.state("w0") == "failed"

    def test_too_many_of_them_count_as_crashes(self, running: Host) -> None:
        for _ in range(QUICK_RESTART_LIMIT):
            assert spawned(running.request_restart("w0")) == ["w0"]
            running.fork("w0")
        assert running.request_restart("w0") == [LogNote("process.died", "w0", "exit status 75")]
        assert running.state("w0") == "backoff"
        for _ in range(CRASH_LIMIT - 1):
            running.wait(5)
            running.fork("w0")
            running.request_restart("w0")
        assert running.state("w0") == "failed"
        assert "the last time: exit status 75" in running.reason("w0")

    def test_the_limit_is_per_minute_and_process(self, running: Host) -> None:
        for _ in range(3 * QUICK_RESTART_LIMIT):
            assert spawned(running.request_restart("w0")) == ["w0"]
            running.fork("w0")
            running.wait(CRASH_WINDOW_S / QUICK_RESTART_LIMIT)
        for _ in range(QUICK_RESTART_LIMIT):
            assert spawned(running.request_restart("w1")) == ["w1"]
            running.fork("w1")

    def test_a_restart_by_an_operator_resets_the_count(self, running: Host) -> None:
        for _ in range(QUICK_RESTART_LIMIT):
            running.request_restart("w0")
            running.fork("w0")
        running.request_restart("w0")
        running.handle(RestartRequested(("w0",)))
        running.fork("w0")
        assert spawned(running.request_restart("w0")) == ["w0"]

    def test_it_is_refused_while_stopping(self, running: Host) -> None:
        running.handle(StopRequested())
        assert signalled(running.request_restart("gw")) == [("w0", False), ("w1", False)]
        assert running.state("gw") == "stopped"


class TestStop:
    def test_order_is_gateways_workers_gossip_and_storage_fork_server(self, running: Host) -> None:
        assert signalled(running.handle(StopRequested())) == [("gw", False)]
        assert signalled(running.crash("gw")) == [("w0", False), ("w1", False)]
        assert running.crash("w1") == []
        assert signalled(running.crash("w0")) == [(STORAGE, False), ("g", False)]
        running.crash("g")
        assert signalled(running.crash(STORAGE)) == [(FORK_SERVER, False)]
        assert running.crash(FORK_SERVER) == [AllStopped()]

    def test_a_process_that_does_not_stop_in_time_is_killed(self, running: Host) -> None:
        running.handle(StopRequested())
        assert running.wait(STOP_GRACE_S * 0.9) == []
        assert signalled(running.wait(STOP_GRACE_S * 0.2)) == [("gw", True)]
        assert running.tree.next_due() is None

    def test_a_process_that_is_being_forked_is_stopped_as_soon_as_it_exists(self, host: Host) -> None:
        host.handle(Start())
        host.start(FORK_SERVER)
        host.fork(STORAGE)
        assert signalled(host.handle(StopRequested())) == [(STORAGE, False)]
        assert signalled(host.fork("g")) == [("g", False)]
        host.crash("g")
        host.crash(STORAGE)
        assert host.crash(FORK_SERVER) == [AllStopped()]

    def test_nothing_starts_again_while_stopping(self, running: Host) -> None:
        running.crash("w0")
        running.handle(StopRequested())
        assert spawned(running.wait(60)) == []
        assert spawned(running.crash(FORK_SERVER)) == []

    def test_a_stop_before_the_start_ends_at_once(self, host: Host) -> None:
        assert host.handle(StopRequested()) == [AllStopped()]

    def test_a_stop_at_once_kills_only_processes_without_files(self, running: Host) -> None:
        running.handle(StopRequested())
        effects = signalled(running.handle(StopRequested(at_once=True)))
        assert {name for name, hard in effects if hard} == {"gw", "w0", "w1"}
        assert signalled(running.crash("gw")) == signalled(running.crash("w0")) == []
        assert signalled(running.crash("w1")) == [(STORAGE, False), ("g", False)]

    def test_the_end_of_the_fork_server_ends_the_stop(self, running: Host) -> None:
        running.handle(StopRequested())
        assert running.crash(FORK_SERVER) == [AllStopped()]
        assert {record.state for record in running.tree.records()} == {"stopped"}


class TestRestartAndPlan:
    def test_a_restart_is_not_a_crash(self, running: Host) -> None:
        for _ in range(10):
            assert signalled(running.handle(RestartRequested(("w0",)))) == [("w0", False)]
            assert running.crash("w0", "exit status 0") == [Spawn("w0")]
            running.start("w0")
        assert next(record for record in running.tree.records() if record.name == "w0").restarts == 10

    @pytest.mark.parametrize("is_slow", [False, True])
    def test_a_gateway_drains_before_its_workers_restart(self, running: Host, is_slow: bool) -> None:
        """With a new cluster secret it cannot reach their successors, and would hold its port for 5 s."""
        assert signalled(running.handle(RestartRequested(("g", "w0", "gw")))) == [("gw", False)]
        assert running.state("w0") == "starting", "its gossip process would detach a stopped worker"
        effects = running.wait(DRAIN_LEAD_S) if is_slow else running.crash("gw", "exit status 0")
        assert signalled(effects) == [("g", False), ("w0", False)]

    def test_a_restart_kills_a_process_that_does_not_stop(self, running: Host) -> None:
        running.handle(RestartRequested(("w0",)))
        assert signalled(running.wait(STOP_GRACE_S)) == [("w0", True)]

    def test_a_new_plan_starts_new_processes_and_stops_removed_ones(self, running: Host) -> None:
        without = (*(one for one in SPECS if one.name != "w1"), spec("w2", "worker", (STORAGE, "g")))
        effects = running.handle(Replanned(without))
        assert (spawned(effects), signalled(effects)) == (["w2"], [("w1", False)])
        assert running.crash("w1") == []
        assert [record.name for record in running.tree.records()] == [one.name for one in without]

    def test_a_changed_address_applies_at_the_next_start(self, running: Host) -> None:
        other = replace(SPECS[-1], listen="[::1]:9000")
        assert running.handle(Replanned((*SPECS[:-1], other))) == []
        running.handle(RestartRequested(("gw",)))
        assert running.crash("gw", "exit status 0") == [Spawn("gw")]
        assert running.tree.spec("gw") == other

    def test_a_process_that_returns_to_the_plan_starts_after_its_exit(self, running: Host) -> None:
        running.handle(Replanned(SPECS[:-1]))
        assert spawned(running.handle(Replanned(SPECS))) == []
        assert running.crash("gw", "exit status 0") == [Spawn("gw")]


@settings(max_examples=150)
@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 5)), max_size=60))
def test_a_stop_always_ends(story: list[tuple[int, int]]) -> None:
    host = Host()
    names = [one.name for one in SPECS]

    def alive() -> dict[str, int]:
        return {record.name: record.pid for record in host.tree.records() if record.pid}

    unmade: set[str] = set()

    def tell(event: SupervisorEvent) -> None:
        unmade.update(spawned(host.handle(event)))

    tell(Start())
    for action, number in story:
        name = names[number]
        match action:
            case 0 | 1 if name in unmade:
                unmade.discard(name)
                host.next_pid += 1
                tell(Forked(name, host.next_pid))
            case 2 | 3 if name in alive():
                tell(BecameReady(name, alive()[name], ""))
            case 4 | 9 if name in alive():
                if name == FORK_SERVER:
                    unmade.clear()
                tell(Exited(name, alive()[name], "x", restart_requested=action == 9))
            case 5:
                tell(RestartRequested((name,)))
            case 6:
                host.now += number
                tell(Ticked())
            case 7 if number == 0:
                tell(StopRequested(at_once=False))
            case 8:
                tell(Replanned(SPECS[: 5 + number % 2]))
    tell(StopRequested())
    for _ in range(20):
        for name in list(unmade):
            tell(Exited(name, 0, "stopped"))
        unmade.clear()
        host.now += STOP_GRACE_S
        tell(Ticked())
        for name, pid in alive().items():
            host.handle(Exited(name, pid, "killed"))
    assert not alive()
    assert {record.state for record in host.tree.records()} <= {"stopped", "failed"}


# --- many workers -------------------------------------------------------------------------------------------


@pytest.fixture
def crowded() -> Host:
    """Five workers may start, two at a time; a gateway waits for them."""
    workers = tuple(spec(f"w{number}", "worker") for number in range(5))
    host = Host((*workers, spec("gw", "gateway", after_role="worker")), parallel_starts=2)
    assert host.handle(Start()) == [Spawn("w0"), Spawn("w1")]
    host.fork("w0")
    host.fork("w1")
    return host


def test_the_next_worker_starts_when_one_is_ready_or_has_crashed(crowded: Host) -> None:
    assert crowded.ready("w1") == [Spawn("w2")]
    assert Spawn("w3") in crowded.crash("w0")


def test_the_next_worker_starts_when_one_waits_for_something(crowded: Host) -> None:
    assert crowded.handle(Waiting("w0", crowded.pids["w0"], "PostgreSQL is away")) == [Spawn("w2")]


def test_a_slow_worker_holds_back_the_next_for_a_limited_time(crowded: Host) -> None:
    assert crowded.tree.next_due() == pytest.approx(crowded.now + START_SLOT_S)
    crowded.now += START_SLOT_S / 2
    assert crowded.handle(Ticked()) == []
    crowded.now += START_SLOT_S / 2
    assert crowded.handle(Ticked()) == [Spawn("w2"), Spawn("w3")]


def test_a_restarted_worker_waits_for_its_turn(crowded: Host) -> None:
    crowded.ready("w0")
    crowded.fork("w2")
    assert Spawn("w3") in crowded.crash("w2")
    crowded.fork("w3")
    crowded.now += BACKOFF_S.first
    assert crowded.handle(Ticked()) == [], "w1 and w3 come up"
    assert crowded.ready("w1") == [Spawn("w2")]


def test_workers_that_wait_for_their_turn_do_not_start_after_a_stop(crowded: Host) -> None:
    crowded.handle(StopRequested(at_once=False))
    crowded.crash("w0")
    assert crowded.crash("w1") == [AllStopped()]
    assert crowded.tree.next_due() is None


def test_workers_restart_while_storage_is_down(host: Host) -> None:
    host.handle(Start())
    host.start(FORK_SERVER)
    host.fork(STORAGE)
    host.ready(STORAGE, "host=/run/sockets")
    host.start("g", "w0", "w1", "gw")
    host.crash(FORK_SERVER)  # and the kernel kills its children
    host.wait(BACKOFF_S.first)
    host.fork(FORK_SERVER)
    assert "w0" in spawned(host.ready(FORK_SERVER))  # it does not wait for storage a second time
    assert next(row.endpoint for row in host.tree.records() if row.name == STORAGE) == ""


def test_crashes_in_handlers_do_not_pause_a_worker(host: Host) -> None:
    host.handle(Start())
    host.start(FORK_SERVER, STORAGE, "g", "w0")
    for _ in range(20):
        host.handle(Exited("w0", host.pids["w0"], "SIGSEGV", in_handler=True))
        assert spawned(host.wait(0.11)) == ["w0"]
        host.start("w0")
