"""Searches and tails reach every line of a log and of its rotated file."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.admin.logs import tail
from connserver.admin.operator_log import OperatorLog
from connserver.runtime import log_files
from connserver.runtime.log_files import read_incidents
from connserver.supervisor.rotation import rotate
from connserver.telemetry.lines import json_line, logfmt

TIME = "2026-12-22T14:05:00.000Z"


@pytest.mark.parametrize("block_bytes", [7, 100, 4096])
@pytest.mark.parametrize("write", [logfmt, json_line])
def test_every_line_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, block_bytes, write) -> None:
    monkeypatch.setattr(log_files, "BLOCK_BYTES", block_bytes)
    names = [f"n1-{number}" for number in range(40)]
    texts = []
    for name in names:
        texts += [write({"time": TIME, "event": "plugin.incident"}, {"incident": name}), f"see {name} " * 30]
    (tmp_path / "w.log.1").write_text("\n".join(texts[:50]) + "\n")
    (tmp_path / "w.log").write_text("\n".join(texts[50:]) + "\n")
    assert [line["incident"] for line in read_incidents(tmp_path, "", 100)] == names
    assert [line["incident"] for line in read_incidents(tmp_path, "n1-1", 100)] == ["n1-1"]
    for count in (0, 1, 35, 100):
        assert [line.text for line in tail(tmp_path, [], count, follow=False)] == texts[max(0, 80 - count) :]


def test_the_audit_log_survives_its_rotation(tmp_path: Path) -> None:
    log = OperatorLog(tmp_path / "operators.log", "n1")
    log.add("ann", "operator", "user.ban", {}, "")
    rotate(tmp_path, largest_bytes=0)
    assert [entry["operation"] for entry in log.newest(10)] == ["user.ban"]
