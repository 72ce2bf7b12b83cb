"""The records of a node's worker processes: one per group is attached, others wait until it has exited."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from connserver.cluster.messages import NO_STATE, Attach, ProcessRecord, WorkerRecord, WorkerReport
from connserver.cluster.messages.nodes import WaitRecord
from connserver.limits import WORKER_RECORD_BYTES
from connserver.protocol.records import asdict, replace
from gossip.workers.worker_processes import Urgency, WorkerProcess, WorkerProcesses


class Node(WorkerProcesses):
    """The workers of n1."""

    def __init__(self) -> None:
        super().__init__("n1")

    def attach(self, group: int, pid: int, **more: Any) -> tuple[WorkerProcess, bool]:
        """A worker sends Attach."""
        result = self.update(b"worker:%d:%d" % (group, pid), replace(attach(group, pid), **more))
        self.check_invariants()
        return result

    def report(self, group: int, **fields: Any) -> Urgency:
        """The attached worker of a group sends a report."""
        given: dict[str, Any] = {"commit": 5, "archived": 3, "storage": "ok", "storage_error": ""}
        return self.attached[group].report(WorkerReport(group, **given | fields))

    def grant(self, group: int, grant: int) -> None:
        """The replica gives or revokes a grant."""
        self.set_grant(self.attached[group], grant)

    @property
    def only_record(self) -> WorkerRecord:
        """What is shown, where there is one group."""
        (record,) = self.records()
        return record


@pytest.fixture
def node() -> Node:
    """No worker has attached yet."""
    return Node()


def attach(group: int, pid: int) -> Attach:
    return Attach(group, pid, f"ipc://{pid}", 1, 1, 3, 3)


def pids(workers: dict[int, WorkerProcess]) -> dict[int, int]:
    return {group: worker.pid for group, worker in workers.items()}


# --- which process is attached ---


def test_a_process_has_one_record(node: Node) -> None:
    worker, is_repeated = node.attach(0, 100)
    assert not is_repeated and node.attached[0] is worker
    assert node.attach(0, 100, attempt=2, applied=9) == (worker, False)
    assert (worker.attach.attempt, worker.attach.applied) == (2, 9)
    node.attach(0, 100, attempt=2, endpoint="ipc://other")
    assert node.only_record.endpoint == "ipc://other"


def test_a_repeated_message_is_recognised_unless_it_is_a_question(node: Node) -> None:
    node.attach(0, 100)
    assert node.attach(0, 100)[1]
    assert not node.attach(0, 100, attempt=0, applied=NO_STATE)[1]
    assert not node.attach(0, 100, attempt=0, applied=NO_STATE)[1]


@pytest.mark.parametrize("change", [{"endpoint": "ipc://other"}, {"attempt": 1}])
def test_a_process_that_starts_over_is_attached_again(node: Node, change: dict[str, Any]) -> None:
    worker, _ = node.attach(0, 100, attempt=2)
    worker.attempt = 2
    node.attach(0, 100, **{"attempt": 2} | change)
    assert worker.attempt == 0


def test_a_second_process_waits_until_the_first_has_exited(node: Node) -> None:
    first, _ = node.attach(0, 100)
    node.grant(0, 41)
    second, _ = node.attach(0, 200)
    node.attach(0, 200, attempt=4, applied=8)
    assert (pids(node.attached), pids(node.waiting)) == ({0: 100}, {0: 200})
    assert node.pids == {100, 200}
    assert node.remove(100) == [first]
    assert node.attached == {0: second} and not node.waiting
    assert (second.grant, second.attach.attempt) == (0, 4), "its own last message counts"
    node.check_invariants()


def test_a_third_process_replaces_the_one_that_waits(node: Node) -> None:
    for pid in (100, 200, 300):
        node.attach(0, pid)
    assert node.pids == {100, 300}


def test_a_waiting_process_can_exit_too(node: Node) -> None:
    node.attach(0, 100)
    node.attach(0, 200)
    assert node.remove(200) == [] and node.pids == {100}
    assert node.remove(999) == [] and node.pids == {100}


@pytest.mark.parametrize("state", ["stopped", "failed", "backoff"])
def test_the_supervisor_reports_that_a_worker_is_down(node: Node, state: str) -> None:
    node.attach(0, 100)
    assert node.down([process(100, "ready")]) == []
    assert node.down([process(0, state, node="n2")]) == []
    assert node.down([process(0, state)]) == [100]


def test_a_stopping_primary_stays_until_it_has_drained(node: Node) -> None:
    node.attach(0, 100)
    assert node.down([process(100, "stopped")]) == [100]
    worker = node.attached[0]
    worker.grant = 7
    assert node.down([process(100, "stopped")]) == [] and worker.is_stopping
    worker.drained_grant = 7
    assert node.down([process(100, "stopped")]) == [100]


def test_the_supervisor_starts_a_process_only_after_the_one_before_has_exited(node: Node) -> None:
    node.attach(0, 100)
    assert node.down([process(200, "starting")]) == [], "200 has not attached: the report may be an old one"
    node.attach(0, 200)
    assert node.down([process(200, "starting")]) == [100]


def process(pid: int, state: str, node: str = "n1") -> ProcessRecord:
    return ProcessRecord(node, "worker", "w-n1-0", pid, state, 0, "", "")


# --- what is shown ---


def test_a_worker_serves_while_it_has_a_grant(node: Node) -> None:
    node.attach(0, 100)
    assert node.only_record.state == "loading"
    node.report(0)
    assert (node.only_record.state, node.only_record.grant) == ("ready", 0)
    node.grant(0, 41)
    assert (node.only_record.state, node.only_record.grant) == ("serving", 41)
    node.grant(0, 0)
    assert (node.only_record.state, node.only_record.grant) == ("ready", 41), "no route shows an older grant"


def test_an_exited_worker_stays_in_the_record_with_its_grant(node: Node) -> None:
    node.attach(0, 100)
    node.grant(0, 41)
    node.remove(100)
    record = node.only_record
    assert (record.group, record.pid, record.state, record.grant) == (0, 100, "gone", 41)
    node.attach(0, 200)
    record = node.only_record
    assert (record.pid, record.state, record.grant) == (200, "loading", 41)


def test_a_report_says_how_soon_it_must_be_published(node: Node) -> None:
    node.attach(0, 100)
    assert node.report(0) is Urgency.STATE
    assert node.report(0) is Urgency.NONE
    assert node.report(0, commit=6) is Urgency.NUMBERS
    assert node.report(0, parked_calls=2) is Urgency.STATE
    assert node.report(0, parked_calls=3) is Urgency.NUMBERS
    record = node.only_record
    assert (record.commit, record.archived, record.storage, record.parked_calls) == (5, 3, "ok", 3)


def test_rows_that_would_make_the_record_too_large_are_left_out(node: Node) -> None:
    node.attach(0, 100)
    node.report(0, is_loading=True, plugins=[{"name": "chat"}], parked_calls=2)
    assert (node.only_record.state, node.only_record.plugins) == ("loading", [{"name": "chat"}])
    node.report(0, plugins=[{"name": "chat"}, {"name": "x" * WORKER_RECORD_BYTES}], parked_calls=3)
    assert (node.only_record.plugins, node.only_record.parked_calls) == ([], 3)


def test_every_field_of_a_report_reaches_the_record() -> None:
    samples = {bool: True, int: 7, type(None): 7, str: "x", list: [{"name": "x"}]}
    defaults = asdict(WorkerReport(0, 0, 0, "", ""))
    del defaults["group"], defaults["is_loading"], defaults["clock"], defaults["snapshot_op"]
    del defaults["checkpoint_era"], defaults["checkpoint_op"], defaults["state_bytes"]
    values = {name: samples[type(default)] for name, default in defaults.items()}
    values |= {"groups": [0, 100], "reserved": [0, 50, 100]}
    values["waits"] = [WaitRecord("lent", "x", "player", "trade.buy", 1, 3, 0)]
    worker = WorkerProcess(b"", Mock(), WorkerRecord(0, 100, "", 0, "loading", 0, 0, "", "", []))
    worker.report(WorkerReport(0, **values))
    added_by_gossip = {"group": 0, "pid": 100, "endpoint": "", "grant": 0, "state": "ready"}
    assert asdict(worker.record) == values | added_by_gossip
