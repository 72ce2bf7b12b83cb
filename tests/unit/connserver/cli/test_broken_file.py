"""Which cluster a command acts on after its cluster.toml was broken, changed or copied."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from connserver.admin.host.checks.prerequisites import remember_file
from connserver.admin.host.started import UNREADABLE_DSN, remember_state_dir
from connserver.cli import group
from connserver.cli.find import load_started
from connserver.config import ClusterConfig, Locations, load_cluster
from connserver.errors import ClusterError, ConfigError
from connserver.storage.lock import StateLock
from connserver.supervisor.interface.settings import write_settings

GOOD = '[cluster]\nname = "vale"\n[[nodes]]\nname = "a"\ngateways = ["127.0.0.1:9000"]\n'
FILE = Path("cluster.toml")


@pytest.fixture(autouse=True)
def running(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ExitStack]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("CS_STATE_DIR", raising=False)
    monkeypatch.setattr("connserver.config.service_unit.manageable_services", list)
    for module in ("config.load", "admin.host.started"):
        monkeypatch.setattr(f"connserver.{module}.default_state_dir", lambda environ: tmp_path / "state")
    with ExitStack() as locks:
        yield locks


def start(text: str = GOOD, file: Path = FILE, locks: ExitStack | None = None) -> None:
    """Leave what a supervisor does. With `locks`, the cluster still runs."""
    file.write_text(text)
    config = load_cluster(file)
    remember_state_dir(config)
    locations = Locations(config)
    write_settings(locations.cluster_dir, {node.name: config for node in config.nodes})
    line = "time=2026-12-22T14:05:00.000Z event=plugin.incident incident=a-7\n"
    locations.log_file("w-a-0").write_text(line)
    if locks:
        locks.enter_context(StateLock(locations.cluster_dir))


def selected(**flags: str) -> ClusterConfig:
    options = {"cluster": "cluster.toml", "state_dir": None, "node": None, **flags}
    context = click.Context(click.Group(), obj=options)
    context.invoked_subcommand = "down"
    return load_started(context)


@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize(
    "text",
    [
        GOOD + "[limits]\nworker_memory = 1\n",
        GOOD + "[limits]\nworker_memory_mb = true\n",
        GOOD + '[[plugins]]\npath = "gone"\n[storage]\ndsn_file = "gone"\n',
        GOOD[:20],
        "cluster = 3",
        pytest.param("x = " + "9" * 5000, id="digits"),
        GOOD.replace("vale", "dale"),
        "",
        None,
    ],
)
def test_the_cluster_that_the_file_started_is_used(running, capsys, text, is_running) -> None:
    start(GOOD.replace("vale", "demo"), Path("demo.toml"), running)
    start(GOOD.replace("vale", "dale"), Path("dale.toml"), running)
    start(locks=running if is_running else None)
    FILE.unlink()
    if text is not None:
        FILE.write_text(text)
    assert selected().cluster.name == "vale"
    assert "warning: " in capsys.readouterr().err


def test_a_valid_edit_counts_unless_it_loses_the_running_nodes(running, capsys) -> None:
    start(locks=running)
    FILE.write_text(GOOD + "[limits]\nworker_memory_mb = 512\n")
    assert selected().limits.worker_memory_mb == 512
    assert not capsys.readouterr().err
    FILE.write_text(GOOD.partition("[[")[0])
    assert [node.name for node in selected().nodes] == ["a"]


@pytest.mark.parametrize("local", ['state_dir = "new"', "state_dir = ", ""])
def test_an_edit_of_the_state_directory_does_not_hide_the_cluster(running, local) -> None:
    Path("local.toml").write_text('state_dir = "old"')
    start(locks=running)
    Path("local.toml").write_text(local)
    assert selected().local.state_dir.name == "old"


@pytest.mark.parametrize("flags", [{"state_dir": "other"}, {"node": "b"}, {"cluster": "never.toml"}])
def test_another_selection_does_not_reach_the_cluster(running, flags) -> None:
    start(locks=running)
    for file in (FILE, Path("never.toml")):
        file.write_text(GOOD + "broken")
    with pytest.raises(ConfigError):
        selected(**flags)


def test_of_two_clusters_only_a_running_one_is_chosen(running) -> None:
    start(GOOD.replace("vale", "dale"))
    start(locks=running)
    FILE.write_text("broken")
    assert selected().cluster.name == "vale"
    running.close()
    with pytest.raises(ConfigError):
        selected()


def test_a_lost_dsn_file_does_not_select_the_embedded_database() -> None:
    Path("dsn").write_text("host=/tmp")
    start(GOOD + '[storage]\ndsn_file = "dsn"\n')
    Path("dsn").unlink()
    assert selected().storage.dsn == UNREADABLE_DSN


@pytest.mark.parametrize("options", [[], ["--incidents"], ["--incident", "a-7"]])
def test_the_logs_of_a_stopped_cluster_are_shown(options) -> None:
    start()
    FILE.write_text("broken")
    result = CliRunner().invoke(group, ["logs", *options])
    assert "a-7" in result.stdout and "is broken" in result.stderr


@pytest.mark.parametrize(
    "command",
    [
        ["up"],
        ["up", "--detach"],
        ["dev"],
        pytest.param(["service", "install"], marks=pytest.mark.linux("installs a systemd service")),
        ["reset"],
    ],
)
def test_a_copy_does_not_take_the_data_of_the_original(command, running, monkeypatch) -> None:
    start(locks=running)
    original = load_cluster(FILE)
    remember_file(original, Locations(original).cluster_dir)
    Path("copy").mkdir()
    monkeypatch.chdir("copy")
    FILE.write_text(GOOD)
    with pytest.raises(ClusterError, match="which last started it"):
        CliRunner().invoke(group, command, catch_exceptions=False)
