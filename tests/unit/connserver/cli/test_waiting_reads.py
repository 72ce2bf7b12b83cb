"""Commands that only read wait out a failover. Other failures, and changes, are not retried."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from itertools import cycle, repeat
from typing import Any

import pytest
from click.testing import CliRunner, Result

from connserver import Plugin
from connserver.admin import client
from connserver.admin.client import FAILOVER_TIMEOUT_S, Admin
from connserver.admin.rooms import all_rooms
from connserver.cli import find, group
from connserver.cluster.admin_api.players import ListMembers
from connserver.cluster.messages import AdminReply
from connserver.errors import OUTCOME_UNKNOWN, TRY_AGAIN, ClusterError, OutcomeUnknown, Retryable
from connserver.parts import Leaderboard, Moderation
from connserver.testing import TestWorld
from tests.support.admin import VirtualClock
from tests.support.operator import operator

EXITED = OutcomeUnknown(f"the worker exited; {OUTCOME_UNKNOWN}")
STARTING = Retryable(f"group 0 is starting; {TRY_AGAIN}")


class Connection:
    """Connects commands to a TestWorld. Requests that start with `failing` get the next of `errors`."""

    def __init__(self) -> None:
        plugin = Plugin("game", "1.0")
        Leaderboard(plugin, "best")
        Moderation(plugin, "chat")
        world = TestWorld([plugin], groups=3, open_rooms=True)
        world.login("ann").join("lobby")
        self.cluster, self.clock = operator(world), VirtualClock()
        self.failing = ("worker.", "object.")
        self.errors: Iterator[ClusterError | None] = iter(())

    def exchange(self, command: str, arguments: dict[str, Any], timeout_s: float) -> AdminReply:
        if command.startswith(self.failing) and (error := next(self.errors, None)):
            return AdminReply.failure(1, error)
        return AdminReply(1, self.cluster.send(command, arguments, timeout_s), "")

    def close(self) -> None:
        pass


@pytest.fixture
def connection(monkeypatch: pytest.MonkeyPatch) -> Connection:
    connection = Connection()
    monkeypatch.setattr(find, "load_started", lambda context, file: connection.cluster.config)
    monkeypatch.setattr(client, "_Connection", lambda config, locations: connection)
    monkeypatch.setattr(Admin, "read_stamp", connection.cluster.read_stamp)
    monkeypatch.setattr(client, "Admin", partial(Admin, clock=connection.clock))
    return connection


def run(line: str) -> Result:
    return CliRunner().invoke(group, f"{line} --json")


@pytest.mark.parametrize(
    "line",
    [
        "room list",
        "room show lobby",
        "session list",
        "user list",
        "parked list",
        "object show user:ann",
        "board show best",
        "zones",
    ],
)
def test_every_request_of_a_read_survives_a_failover(connection: Connection, line: str) -> None:
    undisturbed = run(line)
    assert (undisturbed.exception, undisturbed.stderr) == (None, "")
    connection.errors = cycle([EXITED, STARTING, STARTING, None])
    result = run(line)
    assert result.exception is None
    assert json.loads(result.stdout) == json.loads(undisturbed.stdout)


def test_a_read_through_a_plugins_method_survives_a_failover(connection: Connection) -> None:
    connection.failing, connection.errors = ("worker.call",), iter([EXITED, STARTING])
    assert run("user reports").exception is None


def test_each_reason_to_wait_is_printed_once(connection: Connection) -> None:
    connection.errors = iter([EXITED, STARTING, STARTING])
    assert run("room list").stderr == "waiting: the worker exited\nwaiting: group 0 is starting\n"


@pytest.mark.parametrize("line", ["room list", "zones", "user reports", "purchase list"])
def test_a_command_gives_up_after_one_timeout(connection: Connection, line: str) -> None:
    connection.errors = repeat(STARTING)
    result = run(line)
    assert isinstance(result.exception, Retryable) and "waiting: " in result.stderr
    assert connection.clock.now == pytest.approx(FAILOVER_TIMEOUT_S)


def test_a_group_without_a_majority_is_reported_at_once(connection: Connection) -> None:
    connection.errors = iter([ClusterError("group 0 is unavailable")])
    assert (str(run("room list").exception), connection.clock.now) == ("group 0 is unavailable", 0)


def test_a_cluster_that_stops_ends_the_wait(connection: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    admin = Admin(
        connection.cluster.config, connection.cluster.locations, clock=connection.clock, on_wait=print
    )
    connection.errors = repeat(EXITED)
    monkeypatch.undo()  # the next connection is a real one
    with pytest.raises(ClusterError, match="is not running on this host"):
        admin.call(ListMembers(group=0, room="lobby"))
    assert connection.clock.now < 1


@pytest.mark.parametrize("line", ["room close lobby", "object call user:ann game.reward"])
def test_a_change_is_not_repeated(connection: Connection, line: str) -> None:
    connection.failing, connection.errors = ("worker.close", "worker.call"), iter([EXITED])
    assert isinstance(run(line).exception, OutcomeUnknown)


def test_other_clients_such_as_the_console_do_not_wait(connection: Connection) -> None:
    connection.errors = iter([STARTING])
    with pytest.raises(Retryable):
        all_rooms(Admin(connection.cluster.config, connection.cluster.locations))
