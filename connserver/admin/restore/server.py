"""The program that `remote` runs on a server: `python -m connserver.admin.restore.server FILE STAGE`.

The first line of its input is a `Request`, and an uploaded backup follows. It answers like a stage of a
deployment.
"""

from __future__ import annotations

import shutil
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from connserver import system
from connserver.admin.deploy.layout import REPLY_MARKER, Reply
from connserver.admin.host.database import is_running, is_shared
from connserver.admin.restore import steps
from connserver.admin.restore.fetched import Fetched
from connserver.admin.restore.journal import Journal, Order, is_restoring, read_journal, refuse_during_restore
from connserver.admin.restore.local import LocalGame, await_result, read_outcome
from connserver.admin.restore.planning import plan_restore
from connserver.admin.restore.runner import Runner
from connserver.admin.restore.saving import Heads, ledger_heads, log_heads
from connserver.admin.restore.source import Selection
from connserver.admin.restore.switch import await_restore, present_id
from connserver.config import ClusterConfig, load_cluster
from connserver.config.active_settings import active_config
from connserver.errors import ClusterError, ConnServerError
from connserver.storage.replacement import stored_replacement
from connserver.util.files import replacing

SHOW_MARKER: Final = "connserver-progress:"
SHOW_INTERVAL_S: Final = 0.5


class Request(Struct, frozen=True):
    """The arguments of all stages. `upload` describes the backup that follows."""

    journal: Journal | None = None
    selection: Selection = field(default_factory=Selection)
    upload: Fetched | None = None
    leave_out: tuple[str, ...] = ()
    heads: Heads = field(default_factory=list)
    facts: Heads = field(default_factory=list)


class MachineState(Struct, frozen=True, kw_only=True):
    """`archive` has the generation and node of a shared embedded PostgreSQL.

    After a stop, `heads` are the machine's `log_heads`, and `facts` its `ledger_heads`.
    """

    cluster_id: str
    own_nodes: list[str]
    all_nodes: list[str]
    archive: tuple[int, str] = (0, "")
    unfinished: Order | None = None
    heads: Heads = field(default_factory=list)
    facts: Heads = field(default_factory=list)


class _PipedProgress:
    def __init__(self) -> None:
        self._shown_at = 0.0

    def say(self, line: str) -> None:
        print(line)

    def show(self, text: str) -> None:
        if time.monotonic() - self._shown_at >= SHOW_INTERVAL_S:
            self._shown_at = time.monotonic()
            print(SHOW_MARKER + text)


def _state(config: ClusterConfig) -> MachineState:
    journal = read_journal(config)
    return MachineState(
        cluster_id=present_id(config),
        own_nodes=[node.name for node in config.host_nodes],
        all_nodes=[node.name for node in config.nodes],
        archive=stored_replacement(config).rank if is_shared(config) else (0, ""),
        unfinished=journal.order if journal else None,
    )


def _receive(fetched: Fetched, file: Path) -> Fetched:
    with replacing(file) as stream:
        shutil.copyfileobj(sys.stdin.buffer, stream)
    return fetched


def _run(config: ClusterConfig, stage: str, request: Request) -> object:
    progress = _PipedProgress()
    if stage == "inspect":
        if is_restoring(config):
            refuse_during_restore(config)
        Runner(config).check()
        return _state(config)
    if stage == "plan":
        source = partial(_receive, request.upload) if request.upload else request.selection
        return plan_restore(config, source, progress, request.leave_out)
    assert request.journal is not None
    order = request.journal.order
    run_step = partial(steps.run_step, config, progress=progress)
    if stage == "resume" and is_restoring(config):
        # The connection was cut during "stop" or "load", whose detached task is still running.
        progress.say("Waiting for the step that is still running")
        await_restore(config)
    result: object = None
    match stage:
        case "discard":
            LocalGame(config, progress).discard(order)
        case "restore":
            result = LocalGame(config, progress).restore(order)
        case "check":
            run_step(steps.check_task, order)
        case "stop":
            run_step(steps.stop_task, order)
            result = replace(_state(config), heads=log_heads(config), facts=ledger_heads(config))
        case "load":
            run_step(steps.load_task, order, request.heads, request.facts)
        case "resume" if is_running(config) and read_journal(config) is None:
            # After a reboot, the leader's supervisor has this host's task until the others have started.
            LocalGame(config, progress).discard(order)
            result = read_outcome(config, order)
        case "resume":
            run_step(steps.resume_task, request.journal)
            result = read_outcome(config, order)
        case "await":
            result = await_result(config, order, progress)
        case _:
            raise ClusterError("the server has another ConnServer than this computer; restore with that one")
    return result


def main(file: str, stage: str) -> Reply:
    """Run a stage for the game with this cluster.toml."""
    request = msgspec.json.decode(sys.stdin.buffer.readline(), type=Request)
    try:
        result = _run(active_config(load_cluster(Path(file))), stage, request)
    except (ConnServerError, OSError) as error:
        return Reply.of_error(error)
    return Reply(msgspec.json.encode(result).decode())


if __name__ == "__main__":
    system.configure_output()
    with suppress(BrokenPipeError):  # the connection has ended, and the task continues
        print(REPLY_MARKER + msgspec.json.encode(main(*sys.argv[1:])).decode())
