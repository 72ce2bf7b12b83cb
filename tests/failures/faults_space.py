"""Faults that exhaust the memory of workers or the disk of a node."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from connserver.errors import ConnServerError
from tests.failures.faults import FAULT_TIMEOUT_S, Fault, kill_node
from tests.failures.judge_objects import AddError
from tests.failures.line import Line
from tests.failures.nodes import World, until
from tests.failures.transcript import Transcript
from tests.failures.workloads import names
from tests.integration.bad_disk import fill

LIMITED: Final = "[limits]\nworker_memory_mb = 256"
PORTIONS: Final = 20, 10, 5, 2, 1
"""Objects of 100 KB in a request: the last ones fill what is left."""
MIN_ADDED: Final = 500
FEW_BYTES: Final = 64 << 10


class MemoryLimit(Fault):
    """Fills the workers of a group up to `worker_memory_mb`, and kills the primary's one.

    Requests must still be answered, and users can log in. The objects are deleted afterwards.
    """

    name = "memory-limit"
    hold_s = 3.0

    def __init__(self) -> None:
        super().__init__()
        self._user = ""
        self._added = 0
        self._unanswered: list[str] = []

    def prepare(self, world: World) -> None:
        world.restart(world.file.read_text().replace("[limits]", LIMITED))
        self._user = names("user", "fat", world.groups)[self.target_group]
        self.groups = frozenset({self.target_group})

    def strike(self, world: World) -> None:
        with self._trying("store objects up to the limit"), self._logged_in(world) as line:
            for portion in PORTIONS:
                while line.ask({"msg": "ballast.add", "item": portion})["status"] == 0:
                    self._added += portion
        with self._trying("log in at the limit"), self._logged_in(world):
            pass
        os.kill(world.living(f"w-{self.primary(world)}-{self.target_group}"), signal.SIGKILL)
        with self._trying("log in after the worker was killed"), self._logged_in(world):
            pass

    @contextlib.contextmanager
    def _logged_in(self, world: World) -> Iterator[Line]:
        with Line(world.gateways[0]) as line:
            answer = line.ask({"msg": "login", "user": self._user})
            if answer["status"]:
                raise ConnectionError(str(answer))
            yield line

    @contextlib.contextmanager
    def _trying(self, what: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._unanswered.append(f"{what}: {error}")

    def heal(self, world: World) -> None:
        if self._unanswered:
            self.end(world)
        if not until("room", lambda: self._emptied(world), FAULT_TIMEOUT_S):
            self._unanswered.append("delete the objects")

    def _emptied(self, world: World) -> bool:
        """Delete all objects; False if a gateway or worker cannot serve yet."""
        with contextlib.suppress(OSError), self._logged_in(world) as line:
            while (answer := line.ask({"msg": "ballast.drop"}))["status"] == 0:
                if not answer["value"]:
                    return True
        return False

    def end(self, world: World) -> None:
        config_text = world.file.read_text()
        if LIMITED in config_text:
            world.restart(config_text.replace(LIMITED, "[limits]"))

    def check_hidden_errors(self, world: World, transcript: Transcript, add_error: AddError) -> None:
        for what in self._unanswered:
            add_error("lost", f"unanswered: {what}")

    def why_ineffective(self, world: World) -> str:
        return "" if self._added > MIN_ADDED else f"only {self._added} objects of 100 KB were stored"


class FullDisk(Fault):
    """Fills the disk of a primary's node. All clients must be served by others until there is space again.

    For the trial the node gets a small disk in memory, which is empty at first, as after the loss of a disk.
    """

    name = "full-disk"
    needs_cuts = True
    until_served = True
    served_s = 20.0
    size = "96m"

    def __init__(self) -> None:
        super().__init__()
        self._node = ""
        self._disk = self._ballast = Path()
        self._free = -1

    def prepare(self, world: World) -> None:
        self._node = self.primary(world)
        self._disk = world.nodes[self._node].state
        kill_node(world, self._node)
        shutil.rmtree(self._disk / "failures")  # otherwise an old log would be there again after the trial
        subprocess.run(
            ["mount", "-t", "tmpfs", "-o", f"size={self.size},mode=711", "tmpfs", self._disk], check=True
        )
        world.up()
        until("its primary", lambda: self._leads(world), FAULT_TIMEOUT_S)
        self.primary(world)

    def _leads(self, world: World) -> bool:
        primary = world.primaries().get(self.target_group)
        if primary not in (None, self._node):
            with contextlib.suppress(ConnServerError), world.nodes[primary].admin() as admin:
                admin.ask("failover", group=self.target_group, to=self._node)
        return primary == self._node

    def strike(self, world: World) -> None:
        self._ballast = fill(self._disk)
        self._free = shutil.disk_usage(self._disk).free

    def heal(self, world: World) -> None:
        self._ballast.unlink()

    def end(self, world: World) -> None:
        kill_node(world, self._node)
        subprocess.run(["umount", self._disk], check=True)
        world.up()

    def why_ineffective(self, world: World) -> str:
        return f"{self._free} bytes were free" if self._free > FEW_BYTES else ""
