"""The order in which several machines are restored, and what follows a failure."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from connserver.admin.client import Admin
from connserver.admin.deploy.ssh import ConnectionLost
from connserver.admin.restore import server
from connserver.admin.restore.journal import Journal, Order, write_journal
from connserver.admin.restore.remote import DeployedGame
from connserver.admin.restore.saving import acknowledged_heads
from connserver.admin.restore.server import MachineState, Request
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from tests.support.admin import FakeAdmin, VirtualClock

NODES = ("n1", "n2", "n3")
ORDER = Order(
    cluster_id="new", former_id="old", moment=1, leader="n2", nodes=NODES, initial_groups=1, firsts=(0,)
)


class Servers:
    """Machines whose answer to the call `lost` does not arrive, the first `losses` times."""

    def __init__(self, lost: str = "", nodes: tuple[str, ...] = NODES, losses: int = 100) -> None:
        self.losses = losses
        self.lost = lost
        self.archive = (1, "n2")
        self.calls: list[str] = []
        self.outcomes: dict[str, bool] = {}
        machines = [Mock(run=lambda *args, node=node: self.run(node, *args)) for node in nodes]
        self.game = DeployedGame(ClusterConfig(), machines, Mock(), VirtualClock())

    def run(self, node: str, stage: str, request: Request, result: type) -> object:
        self.calls.append(f"{stage} {node}")
        if self.calls[-1] == self.lost and self.calls.count(self.lost) <= self.losses:
            raise ConnectionLost("lost")
        if stage == "resume":
            self.outcomes[node] = "load n2" in self.calls if node == "n2" else request.journal.is_committed
            return Journal(ORDER, is_committed=self.outcomes[node])
        return MachineState(cluster_id="old", own_nodes=[node], all_nodes=[*NODES], archive=self.archive)


@pytest.mark.parametrize("lost", ["", "load n2"])
def test_the_leader_stops_last_and_decides_the_outcome(lost: str) -> None:
    servers = Servers(lost)
    servers.game.restore(ORDER)
    assert servers.calls[3:9] == ["check n2", "stop n1", "stop n3", "stop n2", "load n2", "resume n2"]
    assert servers.outcomes == dict.fromkeys(NODES, True)


@pytest.mark.parametrize("node", NODES)
def test_nothing_is_loaded_unless_every_machine_has_stopped(node: str) -> None:
    servers = Servers(f"stop {node}")
    with pytest.raises(ClusterError, match="Nothing was restored"):
        servers.game.restore(ORDER)
    assert servers.outcomes == dict.fromkeys(NODES, False)


def test_nothing_is_loaded_into_a_database_that_was_given_up() -> None:
    servers = Servers()
    servers.archive = (2, "n3")
    with pytest.raises(ClusterError, match="has just moved"):
        servers.game.restore(ORDER)
    assert servers.outcomes == dict.fromkeys(NODES, False)


def test_no_machine_starts_without_the_leaders_outcome() -> None:
    servers = Servers("resume n2")
    with pytest.raises(ClusterError, match="repeat this command"):
        servers.game.restore(ORDER)
    assert not servers.outcomes


@pytest.mark.parametrize("node", NODES)
def test_the_game_starts_when_a_cut_connection_returns(node: str) -> None:
    servers = Servers(f"resume {node}", losses=3)
    servers.game.restore(ORDER)
    assert servers.outcomes == dict.fromkeys(NODES, True)


def test_a_lost_follower_does_not_hold_up_the_other() -> None:
    servers = Servers("resume n1", losses=2)
    servers.game.restore(ORDER)
    assert servers.calls[9:] == ["resume n1", "resume n3", "resume n1", "resume n1", "await n2"]


@pytest.mark.parametrize(
    ("lost", "state"),
    [
        ("check n2", "Nothing was stopped"),
        ("resume n2", "STOPPED, and does not start by itself.*repeat this command without --yes"),
        ("resume n1", "is restored, but.*STOPPED.*repeat this command without --yes"),
        ("await n2", "is restored, and every machine has started.*another restore"),
    ],
)
def test_a_lasting_cut_is_reported_with_the_state_of_the_game(lost: str, state: str) -> None:
    with pytest.raises(ClusterError, match=state):
        Servers(lost).game.restore(ORDER)


def test_a_server_resumes_only_after_the_step_whose_connection_was_cut(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    events = []
    monkeypatch.setattr(server, "is_restoring", lambda config: True)
    monkeypatch.setattr(server, "await_restore", lambda config: events.append("loaded"))
    monkeypatch.setattr(server.steps, "run_step", lambda *_, progress: events.append("resumed"))
    server._run(FakeAdmin().config, "resume", Request(Journal(ORDER)))
    assert events == ["loaded", "resumed"]


def test_commands_on_a_stopped_server_name_the_unfinished_restore() -> None:
    host = FakeAdmin()
    assert host.locations.cluster_dir.is_dir()
    write_journal(host.config, Journal(ORDER))
    with pytest.raises(ClusterError, match="repeat the `cs-cluster restore` command"):
        Admin(host.config, host.locations)


@pytest.mark.parametrize(("nodes", "error"), [(("n1", "n2"), "that of n3"), ((*NODES, "n1"), "once")])
def test_every_machine_must_be_named_once(nodes: tuple[str, ...], error: str) -> None:
    with pytest.raises(ClusterError, match=error):
        Servers(nodes=nodes).game.interrupted()


def test_entries_that_only_one_of_three_logs_has_need_no_saving() -> None:
    assert acknowledged_heads([(0, 1, 9), (1, 1, 4), (0, 1, 5), (0, 1, 7), (1, 1, 3)]) == [
        (0, 1, 7),
        (1, 1, 4),
    ]
