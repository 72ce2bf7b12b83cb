"""`cs-cluster config` and `apply`, on a machine whose cluster.toml is stale."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from connserver.cli import group
from connserver.cluster.admin_api.base import to_document
from connserver.config import Locations, Overrides, load_cluster
from connserver.config.active_settings import InForce, NodeSettings, store_settings, stored_settings
from connserver.config.shared import digest_of, shared_text
from connserver.supervisor.node_settings import write_settings
from tests.support.admin import stamped_routes
from tests.support.status import cluster_status, node_status

FILE = "# My game\n[limits]\nburst = 5\n"


class Machine:
    """`active` are the cluster's settings, in which another machine has enabled the history."""

    settings_number = 1

    def __init__(self, folder: Path) -> None:
        self.file, self.state = folder / "cluster.toml", folder / "state"
        self.file.write_text(FILE)
        config = load_cluster(self.file, flags=Overrides(state_dir=self.state))
        self.folder = Locations(config).node_dir("n1")
        write_settings(self.folder.parent, {"n1": config})
        self.active = json.loads(shared_text(config)) | {"storage": {"history_days": 30}}
        store_settings(self.folder, NodeSettings(InForce(2, self.text), shared_text(config)))

    @property
    def text(self) -> str:
        return json.dumps(self.active, sort_keys=True)

    def send(self, command: str, arguments: dict[str, str], timeout_s: float) -> object:
        if command == "routes":
            return stamped_routes(self.settings_number)
        if command == "settings.propose":
            self.active = json.loads(arguments["text"])
        if command == "settings.file":
            text = arguments["text"]
            store_settings(self.folder, replace(stored_settings(self.folder), file=text, base=text))
        if command.startswith("settings"):
            return {"number": 2, "text": self.text, "digest": digest_of(self.text), "former": "", "nodes": {}}
        return to_document(cluster_status(nodes=[node_status("n1")], groups=[]))

    def run(self, *words: str) -> Result:
        return CliRunner().invoke(
            group, ["--cluster", str(self.file), "--state-dir", str(self.state), *words]
        )

    @property
    def values(self) -> tuple[int, int]:
        return self.active["limits"]["burst"], self.active.get("storage", {}).get("history_days", 0)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine(tmp_path)
    monkeypatch.setattr("connserver.admin.client._Connection", Mock())
    monkeypatch.setattr("connserver.admin.client.Admin.send", machine.send)
    monkeypatch.setattr("connserver.admin.host.apply.deletions", lambda *arguments: [])
    monkeypatch.setattr("connserver.admin.host.checks.ports._bind_error", lambda endpoint: None)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return machine


def edit(machine: Machine, monkeypatch: pytest.MonkeyPatch, editor: Callable[[str], str]) -> Result:
    monkeypatch.setattr("click.edit", lambda text, **options: editor(text))
    return machine.run("config", "edit", "--yes")


def test_show_prints_the_clusters_settings_and_says_that_the_file_is_stale(machine: Machine) -> None:
    shown = machine.run("config", "show")
    assert shown.stdout == FILE + "\n[storage]\nhistory_days = 30\n"
    assert "cluster.toml is stale" in shown.stderr and "storage.history_days: 0 → 30" in shown.stderr


def test_apply_changes_only_what_was_edited_in_a_stale_file_unless_forced(machine: Machine) -> None:
    assert "cluster.toml is stale" in machine.run("apply", "--yes").stderr and machine.values == (5, 30)
    for burst in (6, 5):
        machine.file.write_text(FILE.replace("5", str(burst)))
        assert machine.run("apply", "--yes").exit_code == 0 and machine.values == (burst, 30)
    assert machine.run("apply", "--yes", "--force").exit_code == 0 and machine.values == (5, 0)


def test_pull_keeps_the_files_edits_for_the_next_apply(machine: Machine) -> None:
    machine.file.write_text(FILE.replace("5", "6"))
    assert machine.run("config", "pull").exit_code == 0 and machine.values == (5, 30)
    assert machine.file.read_text() == FILE.replace("5", "6") + "\n[storage]\nhistory_days = 30\n"
    assert machine.run("apply", "--yes").exit_code == 0 and machine.values == (6, 30)


def test_an_edit_keeps_a_change_that_was_made_while_the_editor_was_open(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def editor(text: str) -> str:
        machine.active["storage"]["history_days"] = 40
        machine.settings_number += 1
        return text.replace("burst = 5", "burst = 7")

    assert edit(machine, monkeypatch, editor).exit_code == 0 and machine.values == (7, 40)
    assert "burst = 7" in machine.file.read_text()
    assert machine.run("apply", "--yes").exit_code == 0 and machine.values == (7, 40)


def test_an_edit_does_not_overwrite_a_file_with_edits_of_its_own(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.file.write_text(FILE.replace("5", "6"))
    assert edit(machine, monkeypatch, lambda text: text.replace("30", "31")).exit_code == 0
    assert machine.values == (5, 31) and machine.file.read_text() == FILE.replace("5", "6")


def test_an_invalid_edit_changes_nothing_and_is_kept(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    done = edit(machine, monkeypatch, lambda text: text.replace("burst", "brust"))
    assert "did you mean 'burst'" in str(done.exception) and machine.values == (5, 30)
    (kept,) = machine.file.parent.glob("cluster-*.toml")
    assert str(kept) in done.stderr and "brust" in kept.read_text() and machine.file.read_text() == FILE


def test_pull_keeps_scattered_tables_with_their_comments(machine: Machine) -> None:
    text = (
        '# at home\n[[nodes]]\nname = "n1"\n\n'
        "# for the tournament\n[limits]\nburst = 5\n\n"
        '# rented until May\n[[nodes]]\nname = "n2"\ngossip_port = 9410\n\n'
        '# for the log collector\n[log]\nformat = "json"\n'
    )
    machine.file.write_text(text)
    assert machine.run("config", "pull").exit_code == 0
    assert machine.file.read_text() == text + "\n[storage]\nhistory_days = 30\n"
