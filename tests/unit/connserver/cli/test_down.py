"""`cs-cluster down` warns about changes that did not reach PostgreSQL or the backups during this shutdown."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from connserver.admin.host import down
from connserver.cli import group

INCOMPLETE = 'time=2026-01-01T00:00:00.000Z level=warning event=archive.incomplete error="disk full"\n'
NOT_UPLOADED = 'time=2026-01-01T00:00:00.000Z level=warning event=backup.incomplete reason="no route"\n'


def test_groups_that_were_not_archived_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "cluster.toml").write_text('[cluster]\nname = "demo"\n')
    logs = tmp_path / "state" / "demo" / "log"
    logs.mkdir(parents=True)
    (logs / "w-n1-0.log").write_text(INCOMPLETE)  # from an earlier shutdown
    (logs / "w-n1-1.log").touch()
    (logs / "backup.log").touch()

    def stop(supervisor: object, clock: object) -> None:
        with (logs / "w-n1-1.log").open("a") as stream:
            stream.write(INCOMPLETE)
        with (logs / "backup.log").open("a") as stream:
            stream.write(NOT_UPLOADED)

    monkeypatch.setattr(down, "is_locked", lambda lock: True)
    monkeypatch.setattr(down, "holder", lambda lock: None)
    monkeypatch.setattr(down, "stop_supervisor", stop)
    words = ["--cluster", str(tmp_path / "cluster.toml"), "--state-dir", str(tmp_path / "state"), "down"]
    printed = CliRunner().invoke(group, words)
    assert printed.stdout == "demo has stopped.\n"
    assert "lacks the latest changes of groups 1 (disk full)." in printed.stderr
    assert "the backups lack the latest changes (no route)." in printed.stderr
    document = json.loads(CliRunner().invoke(group, [*words, "--json"]).stdout)
    assert document == {"cluster": "demo", "stopped": True, "not_archived": [1], "not_backed_up": "no route"}
