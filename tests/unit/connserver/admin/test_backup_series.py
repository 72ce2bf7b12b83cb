"""When scheduled backups are due, and how they are named."""

from __future__ import annotations

import tomllib
from datetime import datetime

import pytest

from connserver.admin.backup.series import Series, last_scheduled_time
from connserver.admin.backup.settings import for_one_machine
from connserver.config import BackupConfig

SERIES = Series("my-game", "n1", "0123456789abcdef")


def at(text: str) -> float:
    return datetime.fromisoformat(f"2026-03-{text}Z").timestamp()


@pytest.mark.parametrize(
    ("hours", "time", "now", "expected"),
    [
        (24, "04:00", "10T03:59:59", "09T04:00"),
        (24, "04:00", "10T04:00", "10T04:00"),
        (6, "4:30", "10T03:00", "09T22:30"),
        (1, "23:15", "10T00:14", "09T23:15"),
    ],
)
def test_the_schedule(hours, time, now, expected):
    assert last_scheduled_time(BackupConfig(every_hours=hours, at=time), at(now) + 0.3) == at(expected)


def test_other_files_do_not_belong_to_the_series():
    name = SERIES.name(0)
    others = [f"old-{name}", f"{name}.1", name.replace("n1", "n11"), name.replace("0123", "ffff")]
    assert SERIES.among([name, name.replace("0101", "1341"), *others]) == {name: 0}


def test_a_restored_copy_has_neither_the_domain_nor_the_remote_of_the_original():
    text, notes = for_one_machine('[https]\ndomain = "a.test"\n[backup]\nevery_hours = 1\ncopy_to = "s3:a"\n')
    assert (tomllib.loads(text), notes) == (
        {},
        ["no domain instead of a.test", "backups only in this machine's state directory"],
    )
