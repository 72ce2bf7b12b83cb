"""Starts the supervisor in the background, and follows its start through a pipe."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, TypeAlias

from msgspec import convert

from connserver import system
from connserver.admin.host.blockers import StartupBlockers
from connserver.admin.host.startup_progress import progress
from connserver.admin.host.supervision import Reporter
from connserver.admin.status import wait_until_listed
from connserver.cluster.admin_api.base import AdminRecord, to_document
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from connserver.util.files import open_appending

PROGRAM: Final = "connserver.cli"
"""The module that is run in the background."""


class _Starting(AdminRecord, tag=True):
    processes: list[ProcessRecord]


class Started(AdminRecord, tag=True):
    """The processes of a host whose start has completed or is blocked."""

    processes: list[ProcessRecord]
    blockers: StartupBlockers

    @property
    def has_failures(self) -> bool:
        """Whether a process has failed, the node is refused, or a plugin cannot be loaded."""
        is_stuck = bool(self.blockers.refused or self.blockers.unloadable)
        return is_stuck or any(process.state == "failed" for process in self.processes)


class _Ended(AdminRecord, tag=True):
    failure: str


_Report: TypeAlias = _Starting | Started | _Ended
"""One line of JSON on the pipe. Both ends run the same installation, so the format is free to change."""


def start_detached(
    config: ClusterConfig,
    on_progress: Callable[[Sequence[ProcessRecord]], object] = lambda processes: None,
    *,
    environment: Mapping[str, str] | None = None,
    directory: Path | None = None,
) -> Started:
    """Start the supervisor, and return once its processes run, even if they are waiting for other nodes.

    The supervisor inherits the environment and working directory unless they are given. Raises ClusterError
    if it exits during the start.
    """
    from connserver.config import Locations
    from connserver.telemetry.last_line import last_log_line

    locations = Locations(config)
    log = locations.log_file("supervisor")
    process, pipe = _launch(config, log, environment, directory)
    try:
        for line in system.interruptible_lines(pipe):
            report: _Report = convert(json.loads(line), _Report)
            match report:
                case _Starting():
                    on_progress(report.processes)
                case Started():
                    wait_until_listed(config, locations, report.processes)
                    return report
                case _Ended():
                    raise ClusterError(
                        report.failure or f"{config.cluster.name} was stopped during its start"
                    )
    except KeyboardInterrupt:
        with suppress(ProcessLookupError):
            system.request_stop(process.pid)
        raise
    process.wait()
    raise ClusterError(last_log_line(log).removeprefix("cs-cluster: ") or f"the supervisor exited; see {log}")


def _launch(
    config: ClusterConfig, log: Path, environment: Mapping[str, str] | None, directory: Path | None
) -> tuple[subprocess.Popen[bytes], IO[bytes]]:
    read_end, write_end = os.pipe()
    command = [sys.executable, "-P", "-m", PROGRAM, "up", str(config.file)]
    command += [
        "--state-dir",
        str(config.local.state_dir),
        "--report-fd",
        str(system.export_descriptor(write_end)),
    ]
    command += ["--node", config.local.node] if config.local.node else []
    with open_appending(log) as stream, system.hangup_held():
        process = system.start_process(
            command,
            stdin=subprocess.DEVNULL,
            stdout=stream,
            stderr=stream,
            env=environment,
            cwd=directory,
            keep=(write_end,),
            detached=True,
        )
    os.close(write_end)
    return process, os.fdopen(read_end, "rb")


class PipeReporter(Reporter):
    """Runs in the background supervisor, and reports its start to `start_detached`."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """Send the process table."""
        self._send(_Starting(list(records)))
        return progress(records).ready

    def cannot_serve(self, records: Sequence[ProcessRecord], blockers: StartupBlockers) -> None:
        """Let the command return, if there are blockers."""
        if blockers.lines:
            self._send(Started(list(records), blockers))
            self._close()

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """Let the command return."""
        self._send(Started(list(records), StartupBlockers()))
        self._close()

    def end(self, failure: str) -> None:
        """Make the command fail, unless it has already returned."""
        self._send(_Ended(failure))
        self._close()

    def _send(self, report: _Report) -> None:
        if self._descriptor < 0:
            return
        try:
            os.write(self._descriptor, json.dumps(to_document(report)).encode() + b"\n")
        except OSError:
            self._close()  # `up --detach` was interrupted; the cluster keeps running

    def _close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
