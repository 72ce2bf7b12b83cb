"""Measures how the CPU time and traffic of one gossip process grow with the number of nodes.

    python scripts/bench/cluster_size.py [--nodes 3,16,64] [--commit COMMIT]

The gossip processes of a cluster with one group per node run in this process, in virtual time. Each cell has
the CPU time of the average node, and the messages and bytes that it receives from the others. Encoding and
decoding count. Sockets, disks and the routes that are published to gateways and workers do not.
"""

from __future__ import annotations

import argparse
import gc
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.commits import unpack
from tests.unit.gossip.metered_mesh import MeteredMesh, Usage

ROOT = Path(__file__).resolve().parents[2]
SCRIPT, HARNESS = "scripts/bench/cluster_size.py", "tests/unit/gossip/metered_mesh.py"
IDLE_S = 3.0


def print_cell(usage: Usage, seconds: float = 1.0) -> None:
    """Print a usage, divided by `seconds`."""
    cpu_ms, messages, size_kb = usage.cpu_s * 1000, usage.messages, usage.size / 1000
    cell = f"{cpu_ms / seconds:,.1f} ms; {messages / seconds:,.0f}; {size_kb / seconds:,.0f} kB"
    print(f" {cell} |", end="", flush=True)


def print_row(nodes: int) -> None:
    """Run all scenarios on a cluster of this size."""
    mesh = MeteredMesh(nodes)
    print(f"| {nodes} |", end="", flush=True)
    print_cell(mesh.measure(mesh.boot))
    mesh.quiesce()
    print_cell(mesh.measure(partial(mesh.run, IDLE_S)), IDLE_S)
    print_cell(mesh.measure(mesh.lose_node))
    print_cell(mesh.measure(mesh.write))
    print()


def run_in_commit(commit: str, nodes: str) -> int:
    """Run this benchmark on the source of another commit. Returns its exit status."""
    with TemporaryDirectory() as folder:
        unpack(commit, Path(folder))
        for path in (SCRIPT, HARNESS):
            shutil.copy(ROOT / path, Path(folder, path))
        return subprocess.call([sys.executable, str(Path(folder, SCRIPT)), "--nodes", nodes])


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--nodes", default="3,16,64", help="the cluster sizes, each at least 3")
    parser.add_argument("--commit", help="measure this commit instead of the working tree")
    options = parser.parse_args()
    if options.commit:
        sys.exit(run_in_commit(options.commit, options.nodes))
    gc.disable()  # a collection would charge one node for the objects of all
    print("| Nodes | Start (3 s) | Idle (1 s) | A node dies (6 s) | 20 writes per group (1 s) |")
    print("|---|---|---|---|---|")
    for nodes in options.nodes.split(","):
        print_row(int(nodes))


if __name__ == "__main__":
    main()
