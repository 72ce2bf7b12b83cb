"""Runs a benchmark on several source trees, each in a process of its own, so that they can take turns."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

THIS_TREE = Path(__file__).parents[2]


def source_tree(argument: str) -> Path:
    """Convert an argument of the command line."""
    tree = Path(argument)
    if not (tree / "partition").is_dir():
        remedy = "create one with `git worktree add FOLDER COMMIT`"
        raise argparse.ArgumentTypeError(f"{tree} is not a source tree; {remedy}")
    return tree


def start_workers(trees: Iterable[Path]) -> list[subprocess.Popen[bytes]]:
    """Run the current command with `--serve` on the code of each tree, all on one CPU core."""
    if hasattr(os, "sched_setaffinity"):  # cores can differ in speed more than trees do
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    return [
        subprocess.Popen(
            [sys.executable, *sys.argv, "--serve"],
            env={**os.environ, "PYTHONHASHSEED": "0", "PYTHONPATH": str(tree.resolve())},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        for tree in trees
    ]


def take_turn(worker: subprocess.Popen[bytes], line: str = "") -> Any:
    """Send a worker a line, and return the JSON with which it answers."""
    assert worker.stdin is not None and worker.stdout is not None
    worker.stdin.write(f"{line}\n".encode())
    return json.loads(worker.stdout.readline() or sys.exit("a worker has failed"))
