"""What systemd is told about a host whose processes wait for other hosts."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.admin.host import service
from connserver.admin.host.blockers import StartupBlockers
from connserver.cli.host import up
from connserver.cli.host.reporters import NOTIFY_SOCKET, ServiceReporter
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig, LocalConfig, Locations
from connserver.config.active_settings import NodeSettings, store_settings
from connserver.config.shared import shared_text
from connserver.errors import ClusterError

pytestmark = pytest.mark.linux("services use systemd")


def test_a_host_that_waits_for_others_has_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a script that starts the machines one after the other would wait for ever."""
    rows = [ProcessRecord("n1", "gossip", "g-n1", 7, "ready", 0, "", "")]
    rows += [ProcessRecord("n1", "worker", "w-n1-0", 8, "starting", 0, "", "no primary")]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        monkeypatch.setenv(NOTIFY_SOCKET, str(tmp_path / "notify"))
        reporter = ServiceReporter(ClusterConfig())
        assert not reporter.starting(rows)
        assert manager.recv(4096) == b"STATUS=w-n1-0: no primary\nWATCHDOG=1"
        reporter.cannot_serve(rows, StartupBlockers())
        reporter.cannot_serve(rows, StartupBlockers(("n2, n3 must run",)))
        assert manager.recv(4096) == b"READY=1"
        reporter.starting(rows)
        assert manager.recv(4096) == b"STATUS=waits: n2, n3 must run; w-n1-0: no primary\nWATCHDOG=1"


def test_systemd_does_not_restart_a_removed_node(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    config = ClusterConfig(local=LocalConfig(state_dir=tmp_path))
    store_settings(Locations(config).node_dir("n1"), NodeSettings(file=shared_text(config), is_removed=True))
    monkeypatch.setenv(NOTIFY_SOCKET, str(tmp_path / "notify"))
    monkeypatch.setattr(ServiceReporter, "_notify", notify := Mock())
    assert up._run_service(config, None) == 0 and "READY=1" in notify.call_args.args
    monkeypatch.setattr(service, "unit_file", Mock(side_effect=AssertionError))
    with pytest.raises(ClusterError, match="n1 was removed"):
        service.install(config, None, print)


def test_unloadable_plugins_are_in_the_journal_and_are_no_start(monkeypatch, capsys):
    monkeypatch.setenv(NOTIFY_SOCKET, "unused")
    monkeypatch.setattr(ServiceReporter, "_notify", notify := Mock())
    reporter = ServiceReporter(ClusterConfig())
    reporter.cannot_serve([], StartupBlockers(unloadable=("plugin vale: no dice",)))
    reporter.cannot_serve([], StartupBlockers())
    assert capsys.readouterr().out == "cannot load plugin vale: no dice\n" and not notify.called


def test_service_install_explains_unloadable_plugins_and_gives_up(monkeypatch):
    blockers, said = StartupBlockers(unloadable=("plugin vale: no dice",)), []
    waits = [subprocess.TimeoutExpired("systemctl", 0)] * (service.GIVE_UP_AFTER_S // service.POLL_INTERVAL_S)
    monkeypatch.setattr("connserver.admin.host.blockers.read_blockers", lambda *_: blockers)
    monkeypatch.setattr(service, "Locations", Mock())
    monkeypatch.setattr(subprocess, "Popen", Mock(return_value=Mock(wait=Mock(side_effect=[*waits, 0]))))
    with pytest.raises(ClusterError, match="cannot load plugin vale: no dice"):
        service.await_start(ClusterConfig(), ["systemctl"], said.append)
    assert said == ["still starting, because workers cannot load plugin vale: no dice"]
