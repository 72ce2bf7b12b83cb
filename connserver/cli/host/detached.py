"""`cs-cluster up --detach`: starts the supervisor in the background, and shows its start."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from connserver.admin.status import wait_until_listed
from connserver.cli.host.outlook import Outlook
from connserver.cli.output import echo, print_json
from connserver.cli.screen import Screen, command, show_table
from connserver.cluster.messages import ProcessRecord
from connserver.errors import ClusterError
from connserver.protocol.records import asdict
from connserver.runtime import hangup

if TYPE_CHECKING:
    from connserver.config import ClusterConfig

PROGRAM: Final = "connserver.cli"
"""The module that `--detach` runs in the background: this program."""


class Detached:
    """`up --detach`: starts the supervisor in the background, and shows its start unless it is `quiet`.

    `environment`, `directory`: those of the supervisor, if not those of this process.
    """

    def __init__(
        self,
        config: ClusterConfig,
        *,
        as_json: bool = False,
        quiet: bool = False,
        environment: dict[str, str] | None = None,
        directory: Path | None = None,
    ) -> None:
        self._environment = environment
        self._directory = directory
        self._config = config
        self._as_json = as_json
        self._quiet = quiet
        self._screen = Screen(config.cluster.name, config.file, quiet=as_json or quiet)

    def run(self) -> int:
        """Return when the processes run, also if they wait for other nodes: 0, or 1 if some have failed or
        the node is refused. ClusterError if none runs."""
        from connserver.config import Locations
        from connserver.supervisor.launcher import last_log_line

        locations = Locations(self._config)
        log = locations.log_file("supervisor")
        process, report = self._launch(log)
        try:
            for line in report:
                document = json.loads(line)
                if "starting" in document:
                    self._screen.show(_records(document["starting"]))
                elif "up" in document:
                    outlook = Outlook(tuple(document.get("waits", ())), tuple(document.get("refused", ())))
                    records = _records(document["up"])
                    wait_until_listed(self._config, locations, records)
                    return self._up(records, outlook)
                else:
                    stopped = f"{self._config.cluster.name} was stopped during its start"
                    raise ClusterError(document["failed"] or stopped)
        except KeyboardInterrupt:
            process.terminate()
            raise
        finally:
            self._screen.clear()
        process.wait()
        raise ClusterError(
            last_log_line(log).removeprefix("cs-cluster: ") or f"the supervisor exited; see {log}"
        )

    def _launch(self, log: Path) -> tuple[subprocess.Popen[bytes], Any]:
        read, write = os.pipe()
        command = [sys.executable, "-P", "-m", PROGRAM, "up", str(self._config.file)]
        command += ["--state-dir", str(self._config.local.state_dir), "--report-fd", str(write)]
        command += ["--node", self._config.local.node] if self._config.local.node else []
        with log.open("ab") as stream, hangup.held():
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=stream,
                stderr=stream,
                env=self._environment,
                cwd=self._directory,
                pass_fds=(write,),
                start_new_session=True,
            )
        os.close(write)
        return process, os.fdopen(read, "rb")

    def _up(self, records: list[ProcessRecord], outlook: Outlook) -> int:
        from connserver.cli.plugins import print_pending_reloads

        self._screen.clear()
        if self._quiet:
            pass
        elif self._as_json:
            rows = [asdict(record) for record in records]
            print_json({"processes": rows, **asdict(outlook)}, pretty=False)
        else:
            show_table(records, self._config.file, foreground=False)
            for line in outlook.lines:
                echo(line)
            if outlook == Outlook():
                print_pending_reloads(self._config, command("plugin reload", self._config.file))
            if outlook.refused:
                echo("The processes keep running, and connect as soon as that is repaired.")
        return int(bool(outlook.refused) or any(record.state == "failed" for record in records))


def _records(rows: list[dict[str, Any]]) -> list[ProcessRecord]:
    return [ProcessRecord(**row) for row in rows]
