"""The steps of a host's upgrade: it waits for its turn, and can be cancelled at each of them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from connserver.admin.host import rolling
from connserver.admin.host.tasks import HostTask, TaskCancelled
from connserver.admin.host.upgrade import restart_host
from connserver.admin.host.upgrade_turn import UNACKNOWLEDGED, UpgradeTurn
from connserver.cluster.admin_api.status import (
    UPGRADE_STEPS,
    UPGRADE_TURN,
    GetStatus,
    OperationStatus,
    Status,
)
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import OperationRecord
from connserver.errors import ClusterError
from connserver.supervisor.interface.task_file import CANCEL_FILE, read_task
from tests.support.status import cluster_status, node_status
from tests.unit.connserver.admin.fake_host import Host, Supervisor, plan


class UpgradingHost(Host):
    """The host of n2. `others(step)` returns the other operations, given its own step."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder, self.leader, self.peer_state = folder, "n2", "alive"
        self.task = HostTask(folder, OperationRecord("upgrade", "n2", 1, UPGRADE_STEPS, ""))
        self.others: Callable[[int], list[OperationStatus]] = lambda step: []
        self.reported: list[tuple[int, str]] = []

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        if not isinstance(status := super().answer(command, arguments), Status):
            return status
        state = read_task(self.folder)
        assert state is not None
        if self.reported[-1:] != [
            own := (state.record.step, state.record.problem.removeprefix(UNACKNOWLEDGED))
        ]:
            self.reported.append(own)
        operations = [upgrading("n2", own[0]), *self.others(own[0])]
        node = node_status("n2", level=KNOWN, turn=UPGRADE_TURN if own[0] == 2 else "")
        return structs.replace(
            status, operations=operations, nodes=[node, node_status("n3", self.peer_state)]
        )

    def upgrade(self) -> None:
        status = self.call(GetStatus())
        own = replace(plan(Supervisor()), status=status, nodes=["n2"], restart=lambda: self.restart("n2"))
        restart_host(self, own, self.task)


def upgrading(node: str, step: int) -> OperationStatus:
    return OperationStatus("upgrade", node, step, UPGRADE_STEPS, "", "", "")


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[UpgradingHost]:
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 0.0)
    host = UpgradingHost(tmp_path)
    with host.task:
        yield host


@pytest.mark.parametrize(
    ("other", "step", "problem"),
    [
        (upgrading("n1", 2), 1, "the upgrade of n1 has not finished"),
        (upgrading("n3", 2), 2, "the upgrade of n3 has not finished"),
    ],
)
def test_of_two_simultaneous_claims_one_is_withdrawn(
    host: UpgradingHost, other: OperationStatus, step: int, problem: str
) -> None:
    """The other operation appears together with this host's claim, and ends once this host has waited."""

    def others(own_step: int) -> list[OperationStatus]:
        is_running = (2, "") in host.reported and not any(problem for _, problem in host.reported)
        assert not (is_running and host.steps)
        return [other] if is_running else []

    host.others = others
    host.upgrade()
    assert host.reported[:3] == [(1, ""), (2, ""), (step, problem)]
    assert host.steps == ["n1 leads", "n2 restarts", "n2 leads"]


def test_hosts_that_only_wait_hold_nothing_up(host: UpgradingHost) -> None:
    blocked = OperationStatus("apply", "settings", 1, 3, "", "node n2 is being upgraded", "")
    host.others = lambda step: [upgrading("n1", 1), blocked]
    host.upgrade()
    assert host.reported == [(1, ""), (2, ""), (4, "")]


def test_a_host_claims_no_turn_while_the_nodes_restart_with_new_settings() -> None:
    turn = UpgradeTurn(["n1"])
    apply = OperationStatus("apply", "settings", 1, 3, "", "", "")
    assert "restarting with new settings" in turn.advance(cluster_status(operations=[apply]))
    assert turn.step == 1
    assert turn.advance(cluster_status()) == UNACKNOWLEDGED
    assert turn.step == 2


def test_a_dead_node_is_reported_as_the_problem(host: UpgradingHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rolling, "PEERS_TIMEOUT_S", 0.0)
    host.peer_state, problem = "dead", "node n3 is dead; start it, or replace it"
    with pytest.raises(ClusterError, match=f"n2 was not restarted.*{problem}"):
        host.upgrade()
    assert (state := read_task(host.folder)) and state.record.problem == problem and not host.steps


@pytest.mark.parametrize("step", [1, 2, 3, 4])
def test_an_upgrade_can_be_cancelled_at_any_step(host: UpgradingHost, step: int) -> None:
    def cancel(own_step: int) -> list[OperationStatus]:
        if own_step == step:
            (host.folder / CANCEL_FILE).touch()
        return []

    def on_restart(node: str) -> None:
        cancel(3)

    host.others, host.on_restart = cancel, on_restart
    with pytest.raises(TaskCancelled):
        host.upgrade()
    assert host.steps == (["n1 leads", "n2 restarts"] if step > 2 else [])
