"""The times and marks that select a moment in the backups."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from datetime import datetime
from unittest.mock import patch

import click
import pytest
from click.testing import CliRunner

from connserver.admin.backup.targets import format_time, parse_time
from connserver.admin.times import parse_past_time
from connserver.cli import group
from connserver.cli.game_data.time_options import readable_time
from connserver.cli.host.moments import moment_options
from connserver.errors import ClusterError

pytestmark = pytest.mark.skipif(not hasattr(time, "tzset"), reason="cannot change the time zone")


def utc(text: str) -> float:
    return datetime.fromisoformat(f"2025-{text}Z").timestamp()


NOW = utc("11-04 14:30")


@pytest.fixture(autouse=True)
def move_to() -> Iterator[Callable[[str], None]]:
    def move(zone: str) -> None:
        patch.setenv("TZ", zone)
        time.tzset()

    with pytest.MonkeyPatch.context() as patch:
        move("CET-1CEST,M3.5.0,M10.5.0/3")
        yield move
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("14:05", "11-04 13:05"),
        ("9:05", "11-04 08:05"),
        ("16:00", "11-03 15:00"),
        ("Yesterday at 18:30", "11-03 17:30"),
        ("2pm", "11-04 13:00"),
        ("today 12:10 AM", "11-03 23:10"),
        ("12pm utc", "11-04 12:00"),
        ("10 minutes ago", "11-04 14:20"),
        ("an hour ago", "11-04 13:30"),
        ("1h30m", "11-04 13:00"),
        ("1.5h", "11-04 13:00"),
        ("2025-07-01 14:05", "07-01 12:05"),
        ("2025-07-01T14:05:00-03:30", "07-01 17:35"),
        ("14:05 UTC+2", "11-04 12:05"),
        ("9:00 America/New_York", "11-04 14:00"),
        ("01:00 pacific/auckland", "11-04 12:00"),
        ("2025-10-26 02:30 CEST", "10-26 00:30"),
        ("2025-10-26 02:30 CET", "10-26 01:30"),
        ("20251101T040000Z", "11-01 04:00"),
        ("2025-11-01 04:00:00.250", "11-01 03:00:00.250"),
        ("18:30 yesterday", "11-03 17:30"),
        ("6 pm, Yesterday UTC", "11-03 18:00"),
        ("9:00 UTC today", "11-04 09:00"),
    ],
)
def test_times_as_people_type_them(text: str, expected: str) -> None:
    assert parse_time(text, NOW) == utc(expected)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("today 16:00", "is in the future: it is 2025-11-04 15:30:00 CET"),
        ("01/02 14:05", "year-month-day"),
        ("14.05", "is ambiguous"),
        ("2025-10-26 02:30", r"02:30:00\+02:00 or 2025-10-26T02:30:00\+01:00"),
        ("2025-11-02 01:30 America/New_York", "clocks went back"),
        ("2025-03-30 02:30", "does not exist"),
        ("14:05 IST", "IST is not this computer's zone"),
        ("14:05 Europe/Atlantis", "unknown zone"),
        ("yesterday", "add the time"),
        ("2025-11-01 13:05:00 CET (13:05:00 UTC)", "two different times"),
        ("2025-11-01 22:00:00 JST (13:05:00 UTC)", "two different times"),
        *((text, "not a valid time") for text in ("10", "14pm", "2025-02-30 1:00", "999999999w", "2 months")),
    ],
)
def test_unclear_times_are_refused(text: str, message: str) -> None:
    with pytest.raises(ClusterError, match=message):
        parse_time(text, NOW)


@pytest.mark.parametrize("reader", ["CET-1CEST,M3.5.0,M10.5.0/3", "UTC0", "JST-9"])
def test_a_printed_time_includes_its_moment_in_any_zone(reader: str, move_to: Callable[[str], None]) -> None:
    moments = [utc("10-26 00:30"), utc("10-26 01:30"), utc("11-01 23:30:00.4"), NOW + 0.2]
    printed = [format_time(moment) for moment in moments]
    assert printed[0] == "2025-10-26 02:30:00 CEST (00:30:00 UTC)"
    move_to(reader)
    for moment, text in zip(moments, printed, strict=True):
        assert 0 <= parse_time(text, NOW + 0.3) - moment < 1


def test_operations_default_to_utc() -> None:
    assert parse_past_time("2025-07-01 14:05").timestamp() == utc("07-01 14:05")


def test_the_option_pins_the_zone_and_refuses_an_empty_value() -> None:
    command = click.command("show")(moment_options(lambda at, before, cluster_id: print([at, before])))
    assert CliRunner().invoke(command, []).output == "['', '']\n"
    assert (
        "2025-07-01T12:05:00+00:00" in CliRunner().invoke(command, ["--at", "2025-07-01 14:05 +02:00"]).output
    )
    assert "it is empty" in CliRunner().invoke(command, ["--at", ""]).output


HISTORY_COMMANDS = [
    "undo --since",
    "user history ann --since",
    "user history ann --at",
    "object history a:b --at",
]
BACKUP_COMMANDS = ["restore --at", "up --at", "deploy a@b --at", "backup extract --at", "user show ann --at"]


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.system.is_terminal", lambda stream: True)


def read(line: str, text: str, *flags: str) -> float:
    """Return the time that a command receives, without running it."""
    words = line.split()
    command = group
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(group), words.pop(0))
    options = command.make_context("", [*words, text, *flags]).params
    return datetime.fromisoformat(options[words[-1].lstrip("-")]).timestamp()


@pytest.mark.parametrize("command", HISTORY_COMMANDS + BACKUP_COMMANDS)
def test_a_typed_time_means_the_same_in_every_command(command, terminal, capsys) -> None:
    for fraction in ("", ".12", ".120", ".120000"):
        assert read(command, f"2025-07-01 14:05:00{fraction}") == utc(f"07-01 12:05:00{fraction}")
        assert "14:05:00 CEST (12:05:00 UTC)" in capsys.readouterr().err


@pytest.mark.parametrize("command", HISTORY_COMMANDS + BACKUP_COMMANDS)
def test_a_script_must_name_the_zone(command) -> None:
    for text in ("14:05", "2025-07-01 14:05:00.120"):
        with pytest.raises(click.BadParameter, match="needs a zone"):
            read(command, text)
    assert read(command, "2025-07-01 14:05 UTC") == utc("07-01 14:05")


@pytest.mark.parametrize("command", ["undo --since", "restore --at", "up --at"])
def test_a_script_may_run_at_a_terminal(command, terminal) -> None:
    with pytest.raises(click.BadParameter, match="needs a zone"):
        read(command, "2025-07-01 14:05", "--yes")


@pytest.mark.parametrize("moment", ["10-26 00:30:00", "10-26 01:30:00.120"])
def test_a_time_from_a_table_is_the_same_everywhere(moment, terminal, move_to, capsys) -> None:
    for_person = readable_time(f"2025-{moment}Z")
    with patch("connserver.cli.output.at_terminal", return_value=False):
        for_script = readable_time(f"2025-{moment}Z")
    assert " 02:30:00" in for_person
    move_to("JST-9")
    for command in HISTORY_COMMANDS + BACKUP_COMMANDS:
        assert read(command, for_person) == read(command, for_script) == utc(moment)
    assert not capsys.readouterr().err
