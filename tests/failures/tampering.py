"""Injects faults into a node's processes: a wrong clock, lost messages, a stalled disk, a crash during an
install.

The product has no switches for them. Such a cluster runs `patched/patched_cluster.py`, and preloads the
library `patched/clock.c`. Both are controlled by files in a folder of the test.
"""

from __future__ import annotations

import mmap
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from gossip.consensus.records import DurableGroup
from gossip.wal.encoding import restore
from tests.failures.controls import PATCHED

NODE: Final = "{node}"
"""Placeholder for the node's name in the values of a cluster's environment."""
COMPILER: Final = shutil.which("cc")
PAGE_BYTES: Final = 4096
_SEEN: Final = struct.Struct("<iI")
_OFFSET: Final = struct.Struct("<q")


class Tampering:
    """Controls the patched processes by files in a folder, which `close` removes."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="cf-wrong-"))
        self.folder.chmod(0o711)
        self._shim = self.folder / "clock.so"
        if COMPILER:
            command = [
                COMPILER,
                "-shared",
                "-fPIC",
                "-O2",
                "-o",
                str(self._shim),
                str(PATCHED / "clock.c"),
                "-ldl",
            ]
            subprocess.run(command, check=True, timeout=180)

    def begin(self, nodes: tuple[str, ...]) -> None:
        """Create the files that control the nodes' clocks."""
        for node in nodes:
            self._page(node).write_bytes(bytes(PAGE_BYTES))

    def given(self) -> dict[str, Any]:
        """Arguments of `new_world` for a cluster with patched processes."""
        environment = {"PYTHONPATH": str(PATCHED), "FAILURES_WRONG": str(self.folder)}
        if COMPILER:
            environment |= {"LD_PRELOAD": str(self._shim), "FAILURES_CLOCK": str(self._page(NODE))}
        return {"program": ("patched_cluster",), "environment": environment, "tampering": self}

    def close(self) -> None:
        """Delete the folder."""
        shutil.rmtree(self.folder, ignore_errors=True)

    # --- the clock ---

    def set_clock(self, node: str, by_s: float) -> None:
        """Set the wall clock of this node ahead by so many seconds; 0: to the right time."""
        with self._page(node).open("r+b") as file, mmap.mmap(file.fileno(), PAGE_BYTES) as page:
            page[: _OFFSET.size] = _OFFSET.pack(round(by_s * 1e9))

    def misled(self, node: str) -> frozenset[int]:
        """The pids of processes that have read a wrong time."""
        rows = self._page(node).read_bytes()[_OFFSET.size : _OFFSET.size + 62 * _SEEN.size]
        return frozenset(pid for pid, asked in _SEEN.iter_unpack(rows) if pid and asked)

    def _page(self, node: str) -> Path:
        return self.folder / f"{node}.clock"

    # --- published messages ---

    def drop(self, node: str, *, on: bool) -> None:
        """Drop every second burst of messages that this node publishes."""
        self._set(f"{node}.drop", on)

    def dropped(self, node: str) -> int:
        """The number of messages dropped by `drop`."""
        return len(self._read(f"{node}.dropped"))

    def ballast(self, node: str, *, on: bool) -> None:
        """Let this node publish so much that a suspended subscriber soon reaches the high-water mark."""
        self._set(f"{node}.ballast", on)

    def missed(self, node: str) -> int:
        """The number of published messages that this node did not receive although it was connected."""
        return len(self._read(f"{node}.missed"))

    # --- the disk ---

    def stall(self, node: str, *, on: bool) -> None:
        """Block all writes to this node's log."""
        self._set(f"{node}.stall", on)

    def stalled(self, node: str) -> bytes:
        """One byte per blocked write: b"l" if the event loop waited, b"t" if the writing thread did."""
        return self._read(f"{node}.stalled")

    def _set(self, name: str, on: bool) -> None:
        if on:
            (self.folder / name).touch()
        else:
            (self.folder / name).unlink(missing_ok=True)

    def _read(self, name: str) -> bytes:
        file = self.folder / name
        return file.read_bytes() if file.exists() else b""

    # --- an install ---

    def die_in_install(self, node: str, *, on: bool) -> None:
        """Crash the gossip process of this node while it writes its next install."""
        for name in ("before", "after"):
            shutil.rmtree(self.folder / f"{node}.{name}", ignore_errors=True)
        self._set(f"{node}.install", on)

    def died_in_install(self, node: str) -> bool:
        """Whether this crash has happened."""
        return (self.folder / f"{node}.after").exists()

    def logs_around(self, node: str) -> tuple[Mapping[int, DurableGroup], Mapping[int, DurableGroup]]:
        """The groups that a restart reads from the disk as it was before the install, and after the crash."""
        before, after = (read_log(self.folder / f"{node}.{name}") for name in ("before", "after"))
        return before, after


def read_log(folder: Path) -> dict[int, DurableGroup]:
    """Group → the state that a restart reads from a log's folder."""
    paths = sorted(folder.glob("????????????.wal"))
    state = restore([(int(path.stem), path.read_bytes()) for path in paths])
    assert not state.damage, state.damage
    return {int(group): durable for group, durable in state.node.groups.items()}
