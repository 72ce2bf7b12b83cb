"""A cluster under a service manager: signals to all processes, reboots, and reports of its state."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess

import pytest

from gossip.wal.files import MARKER
from tests.support.cluster import FAKES, ROOT, STOP_S, Cluster, Mark, new_cluster, wait_for
from tests.support.terminal import take_terminal

pytestmark = pytest.mark.integration

HUP, TERM = signal.SIGHUP, signal.SIGTERM


def everything(cluster: Cluster) -> list[int]:
    """The supervisor, then all processes below it."""
    assert cluster.process is not None
    return [cluster.process.pid, *(mark.pid for mark in cluster.below())]


def send(pids: list[int], *numbers: signal.Signals) -> None:
    """Send the first signal to all, then the next one to all."""
    for number in numbers:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


def test_a_reboot_needs_no_operator_in_any_signal_order() -> None:
    with new_cluster(nodes=1, groups=1, plugins=[ROOT / "tests" / "integration" / "counter"]) as created:
        boot = created.folder / "boot"
        boot.write_text("first")
        created.program = ("booted_cluster",)
        created.environment = {"PYTHONPATH": str(FAKES), "BOOT_ID": str(boot)}
        put = created.up().cli("object", "put", "new", "--kind", "counter", '{"value":7}')
        assert put.returncode == 0, put.stderr
        marker = created.folder / "state" / "test" / "n1" / "log" / MARKER
        for name, numbers, order in (
            ("the supervisor is the last", (HUP, TERM, TERM, HUP, TERM), -1),
            ("systemd ends a login", (TERM, HUP), 1),
        ):
            if created.process is None:
                boot.write_text(f"before {name}")
                created.up()
                assert "7" in created.cli("object", "list", "--kind", "counter").stdout
            below = created.below()
            send(everything(created)[::order], *numbers)
            assert created.process is not None
            status = created.process.wait(STOP_S)
            wait_for("the end of all processes", lambda: not any(mark.alive() for mark in below))  # noqa: B023
            assert (status, marker.exists()) == (0, True), name
            created.kill()


def test_sighup_stops_the_cluster_only_if_its_terminal_closed(fake_cluster: Cluster) -> None:
    master, terminal = os.openpty()
    process = subprocess.Popen(
        [*fake_cluster.command, "up"],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        env=fake_cluster.environ(),
        preexec_fn=take_terminal,
    )
    os.close(terminal)
    fake_cluster.process = process  # type: ignore[assignment]  # its output is not text here
    shown = b""
    while b"^C stops the cluster" not in shown:
        if select.select([master], [], [], 0.01)[0]:
            shown += os.read(master, 4096)
        send([mark.pid for mark in fake_cluster.below()], HUP)  # also before they can handle it
    assert b"crashed" not in shown
    below = fake_cluster.below()
    send(everything(fake_cluster), HUP)
    killed = Mark(*next((m.pid, m.created) for m in below if m.pid == fake_cluster.named()["w-n1-0"]))
    os.kill(killed.pid, signal.SIGKILL)  # its restart shows that the supervisor goes on
    wait_for("a new worker", lambda: fake_cluster.named().get("w-n1-0", killed.pid) != killed.pid)
    assert all(mark.alive() for mark in below if mark != killed)

    os.close(master)
    process.wait(STOP_S)
    assert not any(mark.alive() for mark in below)


def test_a_service_reports_when_it_is_ready_and_when_it_stops(fake_cluster: Cluster) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(60)
        manager.bind(address := str(fake_cluster.folder / "notify"))
        fake_cluster.environment |= {"NOTIFY_SOCKET": address}
        fake_cluster.start()

        def lines_until(last: str) -> set[str]:
            seen: set[str] = set()
            while last not in seen:
                seen |= set(manager.recv(4096).decode().split("\n"))
            return seen

        start = lines_until("READY=1")
        assert any("gossip …" in line for line in start) and "STATUS=all processes run" in start
        assert set(fake_cluster.named()) >= {"g-n1", "w-n1-0", "gw-n1-0"}
        lines_until("WATCHDOG=1")
        assert fake_cluster.process is not None
        fake_cluster.process.send_signal(TERM)
        lines_until("STOPPING=1")
        assert fake_cluster.process.wait(STOP_S) == 0
