"""The number of usable CPU cores, which limits how many workers start concurrently."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from connserver.system import usable_cores

ALL = len(os.sched_getaffinity(0))


@pytest.mark.parametrize(
    ("text", "expected"), [("max 100000\n", ALL), ("50000 100000\n", 1), ("9900000 100000\n", ALL), ("", ALL)]
)
def test_a_container_uses_its_cpu_quota(tmp_path: Path, text: str, expected: int) -> None:
    (tmp_path / "cpu.max").write_text(text)
    assert usable_cores(tmp_path / "cpu.max") == expected


def test_all_cores_are_usable_without_cgroups(tmp_path: Path) -> None:
    assert usable_cores(tmp_path / "missing") == ALL
