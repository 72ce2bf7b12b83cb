"""Reports the state of a supervisor to systemd, which has started it as a service.

The messages are lines `NAME=value` in a datagram to the socket that NOTIFY_SOCKET names; see sd_notify(3).
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Sequence

from connserver.admin.host.startup_progress import progress
from connserver.cli.host.outlook import Outlook
from connserver.cli.host.reporters import CRASHES, Reporter
from connserver.cli.output import echo
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig

VARIABLE = "NOTIFY_SOCKET"


class ServiceReporter(Reporter):
    """Reports the progress of the start as the status of the service, and crashes to its journal.

    The service counts as started when all processes are ready, or when they only wait for other hosts, which
    may be started later.
    """

    def __init__(self, config: ClusterConfig) -> None:
        self._name = config.cluster.name
        self._outlook = Outlook()
        address = os.environ.pop(VARIABLE)  # so that no plugin finds it
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        now = progress(records)
        waits = "; ".join([*self._outlook.lines, *now.waits[:1]])
        self._tell(f"STATUS={waits or ', '.join(now.steps)}", "WATCHDOG=1")
        return now.ready

    def cannot_serve(self, records: Sequence[ProcessRecord], outlook: Outlook) -> None:
        """See Reporter."""
        if outlook != self._outlook:
            self._outlook = outlook
            self._tell("READY=1")
            for line in outlook.lines:
                echo(line)

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        failed = [f"{record.name}: {record.reason}" for record in records if record.state == "failed"]
        self._tell("READY=1", f"STATUS={'; '.join(failed) or 'all processes run'}")
        for line in failed or [f"{self._name} is ready"]:
            echo(line)

    def note(self, event: str, name: str, detail: str) -> None:
        """See Reporter."""
        if event in CRASHES:
            echo(CRASHES[event].format(name, detail))

    def alive(self) -> None:
        """See Reporter."""
        self._tell("WATCHDOG=1")

    def stopping(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        left = sum(bool(record.pid) for record in records if record.role != "supervisor")
        self._tell("STOPPING=1", f"STATUS=stopping: {left} processes left")

    def _tell(self, *lines: str) -> None:
        text = "\n".join(line.replace("\n", " ") for line in lines)
        with contextlib.suppress(OSError):  # systemd is being restarted, for example
            self._socket.sendto(text.encode(), socket.MSG_DONTWAIT, self._address)
