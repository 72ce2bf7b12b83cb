"""The points between two effects at which a worker can crash. They are found in the source, so none is
missed.

A failpoint is a call in `partition/` that commits, sends, confirms, applies or stores something.
`Failpoints` sees each of them just before it happens, and can kill the process there. One that is in the
source and never reached is reported.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import patch

import partition
from connserver.cluster.stream import Duplex
from partition.kernel.outbox import Outbox
from partition.process.gossip_link import GrantedLog
from partition.serving.backup import Backup
from partition.serving.commit_queue import CommitQueue
from partition.serving.inbound_streams import InboundStreams
from partition.serving.intake import Intake
from partition.serving.outbox_delivery import OutboxDelivery
from partition.serving.outbox_streams import OutboxStream
from partition.serving.primary import Primary
from partition.serving.retained_outputs import RetainedOutputs
from tests.simulation.whole.archiver import SimulatedArchiver
from tests.simulation.whole.processes import Process

FOLDER = Path(partition.__file__).parent

CALLS = (
    ("_log", "submit"), ("_log", "request_barrier"), ("queue", "submit"), ("queue", "committed"),
    ("queue", "barrier_passed"), ("streams", "outputs"), ("streams", "outbox_acked"),
    ("streams", "start_confirming"), ("_retained", "add"), ("retained", "add"), ("_archive", "add"),
    ("outbox", "confirmed"), ("outbox", "skip_forgotten"), ("_outbox", "synchronize"), ("_outbox", "accept"),
    ("_outbox", "send"), ("_intake", "requests"), ("_intake", "outbox_messages"), ("primary", "committed"),
    ("primary", "barrier_passed"), ("delivery", "send"), ("stream", "send"), ("duplex", "send"),
    ("_duplex", "send"), ("self", "_on_confirmed"), ("backup", "deliver"), ("_streams", "outputs"),
)  # fmt: skip
"""The receivers and methods that count as effects, as they are written in the source."""

EFFECTS: tuple[tuple[type, str], ...] = (
    (GrantedLog, "submit"), (GrantedLog, "request_barrier"), (CommitQueue, "submit"),
    (CommitQueue, "committed"), (CommitQueue, "barrier_passed"), (InboundStreams, "outputs"),
    (InboundStreams, "outbox_acked"), (InboundStreams, "start_confirming"),
    (RetainedOutputs, "add"), (SimulatedArchiver, "add"), (Outbox, "confirmed"), (Outbox, "synchronize"),
    (Outbox, "skip_forgotten"), (Outbox, "accept"), (Outbox, "send"), (Intake, "requests"),
    (Intake, "outbox_messages"),
    (Primary, "committed"), (Primary, "barrier_passed"), (OutboxDelivery, "send"), (OutboxStream, "send"),
    (Duplex, "send"), (Primary, "outbox_acked"), (Primary, "cursor_received"), (Backup, "deliver"),
)  # fmt: skip
"""The classes that implement the methods in CALLS."""


class Killed(BaseException):
    """The process was just killed; nothing after this is executed."""


@cache
def find_failpoints() -> dict[tuple[str, int], str]:
    """Map the (file, line) of each failpoint to its name, "module.function: receiver.method"."""
    failpoints: dict[tuple[str, int], str] = {}
    for file in sorted(FOLDER.rglob("*.py")):
        tree = ast.parse(file.read_text(encoding="utf-8"))
        for function, call in _calls(tree, ""):
            assert isinstance(call.func, ast.Attribute)
            receiver = _last_name(call.func.value)
            if (receiver, call.func.attr) in CALLS:
                name = f"{file.stem}.{function}: {receiver}.{call.func.attr}"
                for line in range(call.lineno, call.func.end_lineno + 1 if call.func.end_lineno else 0):
                    failpoints[str(file), line] = name
    return failpoints


def _calls(node: ast.AST, function: str) -> Iterator[tuple[str, ast.Call]]:
    for child in ast.iter_child_nodes(node):
        inside = child.name if isinstance(child, ast.FunctionDef) else function
        if isinstance(child, ast.Call) and isinstance(child.func, ast.Attribute):
            yield function, child
        yield from _calls(child, inside)


def _last_name(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


class Failpoints:
    """Records effects in order, and kills the process before effect number `kill_at`."""

    def __init__(self, kill_at: int = 0, kill: Callable[[Process], None] = lambda process: None) -> None:
        self.hits: list[tuple[str, str]] = []
        """(process, failpoint), since this was armed."""
        self.armed = False
        self._kill_at, self._kill = kill_at, kill
        self._kill_before = ""
        self._known = find_failpoints()

    def kill_before(self, name: str, kill: Callable[[Process], None]) -> None:
        """Kill the next process that reaches this failpoint."""
        assert name in self._known.values(), f"no failpoint {name} in the source"
        self.armed, self._kill_before, self._kill = True, name, kill

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Record effects for the duration of the block."""
        with ExitStack() as stack:
            for owner, name in EFFECTS:
                stack.enter_context(patch.object(owner, name, self._watched(getattr(owner, name))))
            yield

    def _watched(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def watched(this: Any, *arguments: Any, **named: Any) -> Any:
            frame = sys._getframe(1)
            name = self._known.get((frame.f_code.co_filename, frame.f_lineno))
            if name is None and frame.f_code.co_name == "<lambda>" and (caller := frame.f_back):
                name = self._known.get((caller.f_code.co_filename, caller.f_lineno))
            if name is not None and self.armed:
                self._hit(name)
            return original(this, *arguments, **named)

        return watched

    def _hit(self, name: str) -> None:
        process = Process.current
        assert process is not None
        self.hits.append((process.name, name))
        if len(self.hits) == self._kill_at or name == self._kill_before:
            self._kill_before = ""
            self._kill(process)
            raise Killed
