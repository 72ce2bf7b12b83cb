"""Shows the state of a supervisor on the terminal, or sends it to the `up --detach` that has started it."""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from connserver.cli.host.outlook import Outlook
from connserver.cli.output import echo, print_json
from connserver.cli.screen import Screen, command, show_table
from connserver.cluster.messages import ProcessRecord
from connserver.protocol.records import asdict

if TYPE_CHECKING:
    from connserver.config import ClusterConfig

TASK_FAILED: Final = "supervisor.task_failed"
CRASHES: Final = {
    "process.died": "{} crashed and is restarting: {}",
    "process.left_down": "{} {}",
    TASK_FAILED: "{1}",
}
"""Log events of the supervisor that are also shown on the terminal, with their texts."""


class Reporter:
    """Receives the state of a supervisor, to show it or pass it on."""

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """The table has changed during the start; returns whether the start is complete."""
        raise NotImplementedError

    def start_failure(self, records: Sequence[ProcessRecord]) -> str:
        """Why this command gives up a start that the cluster itself would continue; "" if it does not."""
        return ""

    def cannot_serve(self, records: Sequence[ProcessRecord], outlook: Outlook) -> None:
        """The processes run, and the start will not end before something changes on other hosts."""

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """The start is complete: every process is ready or has failed."""

    def note(self, event: str, name: str, detail: str) -> None:
        """A log event of the supervisor about a process."""

    def alive(self) -> None:
        """The supervisor works; called every FOLDER_S after the start."""

    def stopping(self, records: Sequence[ProcessRecord]) -> None:
        """The table has changed during the stop."""

    def end(self, failure: str) -> None:
        """All processes have stopped; `failure` is the reason, or "" if the user has stopped them."""


class TerminalReporter(Reporter):
    """Shows the state on the terminal."""

    def __init__(self, config: ClusterConfig, *, as_json: bool) -> None:
        self._config = config
        self._as_json = as_json
        self._screen = Screen(config.cluster.name, config.file, quiet=as_json)
        self._is_up = False
        self._outlook = Outlook()
        self._reload = command("plugin reload", config.file)

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        return self._screen.show(records, self._outlook.lines).ready

    def cannot_serve(self, records: Sequence[ProcessRecord], outlook: Outlook) -> None:
        """See Reporter."""
        self._outlook = outlook

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        from connserver.cli.plugins import print_pending_reloads

        self._screen.clear()
        self._is_up = True
        if self._as_json:
            print_json({"processes": [asdict(record) for record in records]}, pretty=False)
        else:
            show_table(records, self._config.file, foreground=True)
            # In a thread, because the supervisor needs this one.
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


class PipeReporter(Reporter):
    """Sends the state to the `up --detach` that has started this supervisor, as lines of JSON on a pipe."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        from connserver.admin.host.startup_progress import progress

        self._send({"starting": [asdict(record) for record in records]})
        return progress(records).ready

    def cannot_serve(self, records: Sequence[ProcessRecord], outlook: Outlook) -> None:
        """See Reporter."""
        if outlook != Outlook():
            self._send({"up": [asdict(record) for record in records], **asdict(outlook)})
            self._close()

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        self._send({"up": [asdict(record) for record in records]})
        self._close()

    def end(self, failure: str) -> None:
        """See Reporter."""
        self._send({"failed": failure})
        self._close()

    def _send(self, document: dict[str, Any]) -> None:
        if self._descriptor < 0:
            return
        try:
            os.write(self._descriptor, json.dumps(document).encode() + b"\n")
        except OSError:
            self._close()  # `up --detach` was interrupted; the cluster keeps running

    def _close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
