"""What `cs-cluster status` prints."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest
from click.testing import CliRunner

from connserver.cli import group
from connserver.cluster.admin_api.status import ReplicaStatus
from connserver.cluster.backup_progress import BackupAges
from connserver.cluster.disk_usage import DatabaseUsage
from tests.support.admin import FakeAdmin
from tests.support.status import cluster_status, group_status, node_status, process_status, replica_status

REPLICAS = [
    replica_status("n1"),
    replica_status("n2", lag=3),
    replica_status("n3", "unknown", commit=None, lag=None, archived=None),
]
PrintStatus = Callable[..., list[str]]


@pytest.fixture
def print_status(monkeypatch: pytest.MonkeyPatch) -> PrintStatus:
    """A function that returns the printed lines for a status with some fields; "|" separates the cells."""

    def run(**fields: object) -> list[str]:
        class Cluster(FakeAdmin):
            def answer(self, command: str, arguments: dict[str, Any]) -> object:
                return cluster_status(**fields)

        monkeypatch.setattr("connserver.cli.status.admin", lambda context: Cluster())
        output = CliRunner().invoke(group, ["status"], catch_exceptions=False).output
        return [re.sub(" {2,}", "|", line.strip()) for line in output.splitlines()]

    return run


def test_values_of_the_whole_group_are_only_in_its_first_row(print_status: PrintStatus) -> None:
    group = group_status(2, view=(1 << 32) + 4, members=REPLICAS, busy_percent=72)
    assert print_status(groups=[group])[-4:] == [
        "group|partitions|state|busy|view|node|replica|commit|lag|archived",
        "2|0–65535|ready|72%|1.4|n1|primary|7|0|6",
        "n2|behind by 3 ops|7|3|5",
        "n3|no report",
    ]


def test_the_players_of_all_groups_are_added_up(print_status: PrintStatus) -> None:
    groups = [group_status(number, players_online=count) for number, count in enumerate((1_000, 5, None))]
    assert "1,005 players online" in print_status(groups=groups[:2])
    assert "at least 1,005 players online" in print_status(groups=groups)
    assert not any("online" in line for line in print_status(groups=groups[2:]))


def test_maintenance_is_shown(print_status: PrintStatus) -> None:
    assert "the game is closed for maintenance" in print_status(groups=[group_status(0, is_closed=True)])
    assert "the game is closed for maintenance" not in print_status(groups=[group_status(0)])


def test_a_group_without_replicas_has_a_row(print_status: PrintStatus) -> None:
    assert print_status(groups=[group_status(2, [])])[-1] == "2|0–65535|ready|0|none yet|7|6"


@pytest.mark.parametrize(
    ("replica", "group_state", "expected"),
    [
        (replica_status("n1"), "ready", "primary"),
        (replica_status("n1", ready=False), "ready", "primary, no worker ready"),
        (replica_status("n2"), "ready", "up to date"),
        (replica_status("n2", lag=2, ready=False), "ready", "behind by 2 ops, no worker ready"),
        (replica_status("n1"), "unavailable", "has the log up to op 9"),
        (replica_status("n1", "view_change"), "ready", "changing view"),
        (replica_status("n1", "recovering"), "unavailable", "recovering"),
        (replica_status("n1", "blank"), "unavailable", "being formed"),
        (replica_status("n1", "strange"), "ready", "strange"),
    ],
)
def test_replica_states(
    print_status: PrintStatus, replica: ReplicaStatus, group_state: str, expected: str
) -> None:
    row = print_status(groups=[group_status(0, state=group_state, members=[replica])])[-1]
    assert row.split("|")[5] == expected


def test_why_a_group_is_not_served_is_shown_once(print_status: PrintStatus) -> None:
    problem = "two replicas lost their disks"
    replicas = [
        replica_status("n2", "recovering", problem=problem),
        replica_status("n3", problem="it is full"),
    ]
    lines = print_status(
        groups=[group_status(2, state="unavailable", reason=f"n2: {problem}", members=replicas)]
    )
    assert [line for line in lines if line.startswith("group 2")] == [
        f"group 2 is unavailable: n2: {problem}",
        "group 2 on n3: it is full",
    ]


@pytest.mark.parametrize(
    ("reason", "last_end", "expected"),
    [
        ("loading", "exit status 1", "loading"),
        ("", "killed by SIGKILL; last log line: event=link.opened", "restarted after: killed by SIGKILL"),
        (
            "",
            "exit status 1; last log line: no room",
            "restarted after: exit status 1; last log line: no room",
        ),
    ],
)
def test_the_last_log_line_is_left_out_if_a_process_was_killed_externally(
    print_status: PrintStatus, reason: str, last_end: str, expected: str
) -> None:
    lines = print_status(processes=[process_status("w-n1-0", reason=reason, last_end=last_end)])
    assert f"n1|w-n1-0|7|ready|{expected}" in lines


def test_columns_without_information_are_left_out(print_status: PrintStatus) -> None:
    lines = print_status(processes=[process_status("w-n1-0", endpoint="ipc:///run/w.sock")])
    assert {"node|state|incarnation", "node|process|pid|state|endpoint", "n1|w-n1-0|7|ready|w.sock"} <= {
        *lines
    }
    lines = print_status(
        nodes=[node_status("n1", version="1"), node_status("n2", version="2")],
        processes=[process_status("w-n1-0", restarts=2, reason="loading")],
    )
    assert {"node|state|incarnation|version", "node|process|pid|state|restarts|reason"} <= {*lines}


def test_four_groups_fit_on_a_screen(print_status: PrintStatus, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.cli.output.PLAIN_WIDTH", 100)
    lines = print_status(nodes=[], groups=[group_status(number, members=REPLICAS) for number in range(4)])
    assert sum("behind by 3 ops" in line for line in lines) == 4, lines
    assert len(lines) < 30


@pytest.mark.parametrize(
    ("days", "text"), [(0, "less than an hour"), (0.25, "6.0 hours"), (2.93, "2.9 days")]
)
def test_the_history_shows_its_reach_and_its_reader(
    print_status: PrintStatus, days: float, text: str
) -> None:
    sizes = dict.fromkeys(
        ("size_bytes", "growth_bytes_per_day", "history_bytes", "history_limit_bytes"), 10**9
    )
    database = DatabaseUsage(
        history_days=days, history_days_left=0, is_history_short=True, history_reader="process 7", **sizes
    )
    output = " ".join(print_status(database=database))
    assert f"reaches back {text}, full not trimmed while PostgreSQL's process 7" in output


@pytest.mark.parametrize("is_continuous", [True, False])
def test_the_age_of_the_newest_saved_data_is_shown(print_status: PrintStatus, is_continuous: bool) -> None:
    ages = BackupAges(
        local_age_s=4.2, offsite_age_s=600, has_remote=True, is_offsite_continuous=is_continuous
    )
    lines = print_status(backups=ages)
    assert "newest data in backups: local 4 seconds old, off-site 10 minutes old" in lines
    assert any("copy_mode" in line for line in lines) != is_continuous


def test_refused_deletions_are_shown(print_status: PrintStatus) -> None:
    assert "is locked" in " ".join(print_status(backups=BackupAges(expiry_problem="The bucket is locked.")))


def test_an_outage_comes_first_and_does_not_deny_the_backups(print_status: PrintStatus) -> None:
    lost = group_status(0, state="unavailable", needs_recovery=True)
    lines = print_status(groups=[lost], processes=[process_status("backup", role="backup", state="starting")])
    assert lines[0].startswith("The game is down: group 0 has lost its logs. Run ")
    assert "no backup yet" not in lines
