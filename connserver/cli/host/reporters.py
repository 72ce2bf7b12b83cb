"""Shows the state of a supervisor on the terminal, or reports it to systemd."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import weakref
from collections.abc import Sequence
from typing import Final

from connserver import system
from connserver.admin.host.blockers import StartupBlockers
from connserver.admin.host.startup_progress import progress
from connserver.admin.host.supervision import TASK_FAILED, Reporter
from connserver.cli.output import echo, print_json
from connserver.cli.screen import Screen, command, page_address, show_table
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig
from connserver.protocol.records import asdict
lazy from connserver.cli.plugins import print_pending_reloads

NOTIFY_SOCKET: Final = "NOTIFY_SOCKET"
CRASHES: Final = {
    "process.died": "{} crashed and is restarting: {}",
    "process.left_down": "{} {}",
    "process.out_of_memory": "{} is down: {}",
    TASK_FAILED: "{1}",
}
"""Log events of the supervisor that are also shown on the terminal, with their texts."""


class TerminalReporter(Reporter):
    """Shows the state on the terminal."""

    def __init__(self, config: ClusterConfig, *, as_json: bool) -> None:
        self._config = config
        self._as_json = as_json
        self._screen = Screen(config.cluster.name, config.file, quiet=as_json)
        self._is_up = False
        self._blockers = StartupBlockers()
        self._reload = command("plugin reload", config.file)

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        return self._screen.show(records, self._blockers.lines).ready

    def cannot_serve(self, records: Sequence[ProcessRecord], blockers: StartupBlockers) -> None:
        """See Reporter."""
        self._blockers = blockers

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        self._screen.clear()
        self._is_up = True
        if self._as_json:
            print_json({"processes": [asdict(record) for record in records]}, pretty=False)
        else:
            show_table(records, self._config.file, foreground=True, page=page_address(self._config, records))
            # In another thread, so that the supervisor's event loop is not blocked.
            arguments = self._config, self._reload
            threading.Thread(target=print_pending_reloads, args=arguments, daemon=True).start()

    def note(self, event: str, name: str, detail: str) -> None:
        """See Reporter."""
        if self._is_up and event in CRASHES:
            echo(CRASHES[event].format(name, detail), err=self._as_json)

    def stopping(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        self._screen.show_stop(records)

    def end(self, failure: str) -> None:
        """See Reporter."""
        self._screen.clear()
        if not failure and not self._as_json:
            echo(f"{self._config.cluster.name} has stopped.")


class ServiceReporter(Reporter):
    """Reports the progress of the start as the status of the service, and crashes to its journal.

    The service counts as started when all processes are ready, or when they only wait for other hosts, which
    may be started later. Messages are datagrams of `NAME=value` lines; see sd_notify(3).
    """

    def __init__(self, config: ClusterConfig) -> None:
        self._name = config.cluster.name
        self._blockers = StartupBlockers()
        address = os.environ.pop(NOTIFY_SOCKET)  # so that no plugin finds it
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._socket = system.unix_socket(socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        weakref.finalize(self, self._socket.close)

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        now = progress(records)
        waits = "; ".join([*self._blockers.lines, *now.waits[:1]])
        self._notify(f"STATUS={waits or ', '.join(now.steps)}", "WATCHDOG=1")
        return now.ready

    def cannot_serve(self, records: Sequence[ProcessRecord], blockers: StartupBlockers) -> None:
        """See Reporter."""
        if blockers != self._blockers:
            self._blockers = blockers
            if blockers.lines and not blockers.unloadable:  # that must not count as started
                self._notify("READY=1")
            for line in blockers.lines:
                echo(line)

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        failed = [f"{record.name}: {record.reason}" for record in records if record.state == "failed"]
        self._notify("READY=1", f"STATUS={'; '.join(failed) or 'all processes run'}")
        for line in failed or [f"{self._name} is ready"]:
            echo(line)

    def note(self, event: str, name: str, detail: str) -> None:
        """See Reporter."""
        if event in CRASHES:
            echo(CRASHES[event].format(name, detail))

    def alive(self) -> None:
        """See Reporter."""
        self._notify("WATCHDOG=1")

    def stopping(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        left = sum(bool(record.pid) for record in records if record.role != "supervisor")
        self._notify("STOPPING=1", f"STATUS=stopping: {left} processes left")

    def retire(self, reason: str) -> None:
        """Prepare to exit for good. systemd restarts a service that exits before it was ready."""
        self._notify("READY=1", f"STATUS={reason}")
        echo(f"{reason}. `cs-cluster service remove` deletes this service.")

    def _notify(self, *lines: str) -> None:
        text = "\n".join(line.replace("\n", " ") for line in lines)
        with contextlib.suppress(OSError):  # systemd is being restarted, for example
            self._socket.sendto(text.encode(), self._address)
