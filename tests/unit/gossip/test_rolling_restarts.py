"""Upgrades and new settings restart one node at a time, and none while another replays its log.

The gossip processes and the upgrades' decisions are the real ones; supervisors and workers are models. The
rule itself is asserted in `RestartingMesh.crash`, through which every restart goes. The tests set up races,
and check that each node gets its turn in the end.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import convert

from connserver.admin.host.readiness import why_not_recovered
from connserver.admin.host.upgrade_turn import UpgradeTurn
from connserver.cluster.admin_api.status import UPGRADE_RESTARTS, UPGRADE_RETURNS, UPGRADE_STEPS, Status
from connserver.cluster.messages import OperationRecord, Records
from tests.unit.gossip.mesh_host import Host
from tests.unit.gossip.model_worker import ModelWorker
from tests.unit.gossip.operations_mesh import NODES, OperationsMesh, settings

pytestmark = pytest.mark.slow

REPLAY_S = 5.0
"""A node has replayed its log this long after it went down."""
RECORD_DELAY_S = 2.0
HANDOFF_ROUNDS = 10
"""How long a host hands its groups off: a second's worth of calls to `_supervise_all`."""
NEW_SETTINGS = settings(*NODES, burst=2)
"""A change for which every node must restart."""


class RestartingMesh(OperationsMesh):
    """A cluster that fails the test if a node goes down before the previous one has caught up."""

    def __init__(self) -> None:
        self.restarted: list[str] = []
        """The nodes that went down, in that order."""
        self._caught_up_at: dict[str, float] = {}
        self._drops_records_until = 0.0
        self._upgrades: dict[str, Iterator[int]] = {}
        """The running `_upgrade_task` of each host."""
        super().__init__()
        self.submit("n1", 0, b"an entry to replay")
        self.pass_time(2.5)

    def delay_records(self) -> None:
        """Keep the nodes from seeing each other's claims for a while, so that each seems to be the first."""
        self._drops_records_until = self.now + RECORD_DELAY_S

    def start_upgrade(self, name: str) -> None:
        self._upgrades[name] = self._upgrade_task(name)

    def run_to_completion(self) -> None:
        self.until(lambda: not self._upgrades and self.is_idle)

    def why_waiting(self, name: str) -> str:
        return next(node.waits for node in self._typed_status(name).nodes if node.name == name)

    def _typed_status(self, name: str) -> Status:
        return convert(self.status(name), Status)

    def _is_replaying(self, name: str) -> bool:
        return self.now < self._caught_up_at.get(name, 0.0)

    def _upgrade_task(self, name: str) -> Iterator[int]:
        """Act like `restart_host`. Wherever that would wait, yield the step that the task publishes."""
        turn = UpgradeTurn([name])
        while True:
            before = self._typed_status(name)
            reason_to_wait = turn.advance(before)
            if not reason_to_wait:
                break
            yield turn.step
        for _ in range(HANDOFF_ROUNDS):
            yield turn.step
        self.perform(name, self.hosts[name].machine.stopping(self.now))
        self.crash(name)
        yield UPGRADE_RESTARTS
        while why_not_recovered(before, self._typed_status(name), name):
            yield UPGRADE_RETURNS

    # --- overrides of OperationsMesh ---

    def crash(self, *names: str, for_s: float = 1.0) -> None:
        """Take a node down, whether for an upgrade, for new settings or as a fault."""
        (name,) = names
        replaying = [other for other in NODES if other != name and self._is_replaying(other)]
        assert not replaying, f"{name} restarts before {replaying} has caught up"
        self._caught_up_at[name] = self.now + REPLAY_S
        self.restarted.append(name)
        super().crash(name, for_s=for_s)

    def _supervise_all(self) -> None:
        """Also let the upgrade of each running host continue until it must wait again."""
        super()._supervise_all()
        upgrading = [host.name for host in self.running if host.name in self._upgrades]
        for name in upgrading:
            step = next(self._upgrades[name], None)
            if step is None:
                del self.tasks[name]
                del self._upgrades[name]
            else:
                self.tasks[name] = OperationRecord("upgrade", name, step, UPGRADE_STEPS, "")

    def _applied(self, name: str, worker: ModelWorker) -> int:
        """The last op that a worker reports as applied."""
        return 0 if self._is_replaying(name) else worker.applied

    def _give(self, host: Host, how: str, sender: Any, message: Any) -> None:
        """Deliver a message, unless it has delayed records. The receiver keeps asking for those."""
        if isinstance(message, Records) and self.now < self._drops_records_until:
            return
        super()._give(host, how, sender, message)


def test_upgrades_that_start_together_take_turns() -> None:
    mesh = RestartingMesh()
    mesh.delay_records()
    for name in NODES:
        mesh.start_upgrade(name)
    mesh.run_to_completion()
    assert sorted(mesh.restarted) == [*NODES]


@pytest.mark.parametrize("name", ["n1", "n3"])
@pytest.mark.parametrize("later_s", [0.0, 0.2, 0.8])
def test_an_upgrade_takes_turns_with_new_settings(name: str, later_s: float) -> None:
    mesh = RestartingMesh()
    mesh.propose(NEW_SETTINGS)
    mesh.pass_time(later_s)
    mesh.delay_records()
    mesh.start_upgrade(name)
    mesh.run_to_completion()
    assert set(mesh.restarted) == set(NODES)


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_nothing_restarts_while_a_crashed_node_replays_its_log(is_upgrade: bool) -> None:
    mesh = RestartingMesh()
    mesh.crash("n3")
    mesh.pass_time(0.5)
    if is_upgrade:
        mesh.start_upgrade("n2")
    else:
        mesh.propose(NEW_SETTINGS)
    mesh.until(lambda: mesh.why_waiting("n2") == "n3 is catching up with the log of group 0")
    mesh.run_to_completion()
    assert "n2" in mesh.restarted


def test_backups_catch_up_although_the_log_keeps_growing() -> None:
    mesh = RestartingMesh()
    mesh.start_upgrade("n2")

    def write_and_check_upgraded() -> bool:
        mesh.submit("n1", 0, b"load")
        return mesh.restarted == ["n2"] and not mesh.tasks

    mesh.until(write_and_check_upgraded)
