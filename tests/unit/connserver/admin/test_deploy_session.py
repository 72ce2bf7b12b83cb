"""The connection to a server, with the real scripts and an `ssh` that runs them on this machine."""

from __future__ import annotations

import os
import shutil
import signal
from hashlib import sha256
from random import Random
from unittest.mock import Mock

import pytest

from connserver.admin.deploy import network, session
from connserver.admin.deploy.order import Facts
from connserver.admin.deploy.scripts import script
from connserver.admin.deploy.ssh import ConnectionLost, Server
from connserver.admin.deploy.upload import Prepared, activate
from connserver.admin.operations import ignore
from connserver.errors import ClusterError
from tests.support.cluster import wait_for
from tests.support.ports import free_ports

pytestmark = pytest.mark.linux("runs the scripts of a server")

SSH = """echo "$*" >>"$0.log"; echo Welcome; for last; do :; done
SSH_PID=$$ exec setsid --fork --wait sh -c "$last"
"""
PYTHON = """shift 4; echo "$1 ${3-}"
printf 'connserver-reply:{"result": "true"}' >&3
"""
"""Stands in for `server.main`."""


def write_program(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"#!/bin/sh\n{text}")
    file.chmod(0o755)


@pytest.fixture(autouse=True)
def logins(tmp_path, monkeypatch):
    write_program(tmp_path / "ssh", SSH)
    write_program(tmp_path / "id", "echo 0")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return lambda: (tmp_path / "ssh.log").read_text().splitlines()


def prepared(home):
    write_program(home / "environments/new/bin/python", PYTHON)
    write_program(home / "uploads/1/install.sh", script("install.sh"))
    facts = Facts(machines=3, old_runs_in_new=False, new_runs_in_old=False)
    return Prepared(Mock(environment="new"), Server(home.name), Mock(), str(home / "uploads/1"), facts)


def test_words_input_and_output_pass_unchanged(logins):
    server = Server("a")
    words = ["", " it's $(a) `b` \\ *\n", "ü"]
    assert server.read(r'printf "%s\0" "$@"', *words).decode().split("\0") == [*words, ""]
    data = Random(0).randbytes(2 * session.CHUNK_BYTES + 5)
    lines = []
    assert server.run(["sha256sum"], lines.append, lambda stream: stream.write(data))
    assert lines == [f"{sha256(data).hexdigest()}  -"]
    assert not server.run(["false"], ignore)
    (login,) = logins()
    assert "-oServerAliveInterval=15" in login
    assert "-oControlPath=none" in login


def test_input_that_a_command_leaves_unread_is_never_executed(tmp_path):
    server = Server("a")
    request = f"\nrun 2\ntouch\0{tmp_path}/ran\0".encode() + b"0\n"
    assert not server.run(["false"], ignore, lambda stream: stream.write(request * 50_000))
    assert server.read("echo next") == b"next\n"
    assert not (tmp_path / "ran").exists()


def test_a_stopping_update_logs_in_once_to_each_machine(tmp_path, logins):
    assert activate([prepared(tmp_path / name) for name in "abc"], Mock())
    assert len((tmp_path / "a/deploy.log").read_text().splitlines()) > 10
    assert len(logins()) == 3


def test_machines_that_are_cut_off_during_a_stop_are_left_to_rescue_themselves(tmp_path, logins):
    machines = [prepared(tmp_path / name) for name in "abc"]

    def cut(line):
        if '"stop"' in line:
            for each in machines:
                each.server._session.close()
            raise EOFError

    machines[2].progress.say = cut
    with pytest.raises(ClusterError, match="starts the game by itself"):
        activate(machines, Mock())
    for name in "abc":
        wait_for("the rescue", lambda name=name: "rescue" in (tmp_path / name / "deploy.log").read_text())
    assert len(logins()) == 3


def test_a_guard_runs_when_the_heartbeats_end(tmp_path, monkeypatch):
    monkeypatch.setattr(session, "SILENCE_S", 0.05)
    monkeypatch.setattr(session, "HEARTBEAT_S", 3_600)
    server = Server("a")
    server.guard(["touch", str(tmp_path / "ran")])
    wait_for("the guard", (tmp_path / "ran").exists)
    with pytest.raises(ConnectionLost):
        server.read("true")


def test_heartbeats_arrive_between_requests(tmp_path, monkeypatch):
    write_program(tmp_path / "ssh", 'for last; do :; done; tee "$0.input" | sh -c "$last"')
    monkeypatch.setattr(session, "HEARTBEAT_S", 0.001)
    server = Server("a")
    server.guard(["true"])
    wait_for("heartbeats", lambda: (tmp_path / "ssh.input").read_bytes().endswith(b"\n\n\n"))
    assert server.read("cat; echo end") == b"end\n"


def test_ssh_outlasts_ctrl_c(logins):
    inherited = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        ignored = Server("a").read('grep SigIgn "/proc/$SSH_PID/status"').split()[1]
        assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    finally:
        signal.signal(signal.SIGINT, inherited)
    assert int(ignored, 16) & 1 << (signal.SIGINT - 1)


@pytest.mark.parametrize(
    ("status", "message"),
    [(0, "login as admin"), (142, "login as admin"), (77, "NOPASSWD"), (255, "check that `ssh a` works")],
)
def test_a_refused_login_is_explained(tmp_path, status, message):
    write_program(tmp_path / "ssh", f"echo Please login as admin; exit {status}")
    with pytest.raises(ClusterError, match=message):
        Server("a").read("true")


@pytest.mark.skipif(not shutil.which("perl"), reason="needs Perl")
def test_a_free_port_counts_as_open_but_a_refused_connection_does_not():
    (port,) = free_ports(1)
    candidates = {"a": ["127.0.0.1"], "b": ["127.0.0.2"], "rejecting": ["127.0.0.3"]}
    answers = network.probe_all([Server("a"), Server("b")], candidates, [port])
    assert [*answers["a"]] == [("127.0.0.2", port)]
    assert [*answers["b"]] == [("127.0.0.1", port)]
