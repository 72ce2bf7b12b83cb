"""What follows from the declaration of an operation: the audit log, and its form in the console."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from threading import Event

import pytest

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, Operation, Progress, operation
from connserver.admin.roles import OPERATOR, VIEWER, Operator
from connserver.cluster.admin_api.status import Alert
from connserver.config import ClusterConfig, Locations
from connserver.console.caller import Caller, Console
from connserver.console.operations import console_operation
from connserver.errors import ClusterError, NotFound, OutcomeUnknown
from tests.support.admin import FakeAdmin, VirtualClock
from tests.support.status import cluster_status


def rename(admin: Admin, user: Name, because: str = "", *, password: str = "") -> str:
    if user == "nobody":
        raise ClusterError("there is no user nobody")
    if user == "slow":
        raise KeyboardInterrupt
    return f"{user} by {admin.operator.name}"


RENAME = Operation("user.rename", OPERATOR, Effect.DISRUPTS, True, rename)


@pytest.fixture
def caller(tmp_path: Path) -> Caller:
    config = ClusterConfig()
    config = replace(config, local=replace(config.local, state_dir=tmp_path))
    return Caller(Console(config, Locations(config)), Operator("anna", OPERATOR))


def test_a_change_is_audited_without_defaults_and_keyword_only_arguments() -> None:
    admin = FakeAdmin(operator="anna")
    assert RENAME(admin, "ben", because="", password="secret") == "ben by anna"
    assert admin.audited == [("user.rename", {"user": "ben"}, "")]


@pytest.mark.parametrize(("user", "error"), [("nobody", "there is no user nobody"), ("slow", "interrupted")])
def test_a_failure_is_audited(user: str, error: str) -> None:
    admin = FakeAdmin()
    with pytest.raises((ClusterError, KeyboardInterrupt)):
        RENAME(admin, user)
    assert admin.audited == [("user.rename", {"user": user}, error)]


def test_what_viewers_may_read_is_not_audited() -> None:
    admin = FakeAdmin()
    Operation("user.get", VIEWER, Effect.READS, True, rename)(admin, "ben")
    assert admin.audited == []


def test_a_change_cannot_be_open_to_viewers() -> None:
    with pytest.raises(ValueError, match="role above viewer"):
        operation("user.rename", VIEWER, Effect.CHANGES)(rename)


def test_a_name_is_declared_once() -> None:
    with pytest.raises(ValueError, match="declared twice"):
        operation("room.close", OPERATOR, Effect.CHANGES)(rename)


def test_the_console_checks_the_arguments_and_acts_as_its_operator(caller: Caller) -> None:
    served = console_operation(RENAME)
    assert (served.harms, served.arguments) == (True, ["user", "because"])
    assert served.call(caller, {"user": "ben"}) == "ben by anna"
    for invalid in ({}, {"user": ""}, {"user": "ben", "password": "secret"}):
        with pytest.raises(ValueError, match=r"user|password"):
            served.call(caller, invalid)


def test_the_console_runs_an_operation_with_progress_as_a_job(caller: Caller) -> None:
    reported = Event()

    def copy(admin: Admin, file: Name, *, progress: Progress) -> None:
        progress.say(f"copying {file}")
        reported.set()

    served = console_operation(Operation("copy", OPERATOR, Effect.CHANGES, True, copy))
    assert served.call(caller, {"file": "world"}) == {"job": 1}
    assert reported.wait(60)
    assert caller.console.jobs.documents()[0]["lines"] == ["copying world"]


class FullDisk(FakeAdmin):
    def answer(self, command: str, arguments: dict[str, object]) -> object:
        full = Alert("", "critical", "The disk of n1 is full.", "node:n1", "log-full")
        return cluster_status(alerts=[full, Alert("", "warning", "A clock is off.", "node:n1", "clock-off")])


@pytest.mark.parametrize(
    ("error", "waits_s", "cause"),
    [
        (OutcomeUnknown, 5, "\nThe cluster reports: The disk of n1 is full."),
        (ClusterError, 60, "\nThe cluster reports: The disk of n1 is full."),
        (ClusterError, 0, ""),
        (NotFound, 5, ""),
    ],
)
def test_an_operation_that_gives_up_names_the_cause(error: type[Exception], waits_s: int, cause: str) -> None:
    def give_up(admin: Admin) -> None:
        admin.clock.sleep(waits_s)
        raise error("no answer")

    admin = FullDisk()
    admin.clock = VirtualClock()
    with pytest.raises(error) as failure:
        Operation("user.wait", OPERATOR, Effect.CHANGES, True, give_up)(admin)
    assert str(failure.value) == f"no answer{cause}"
