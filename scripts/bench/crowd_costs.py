"""Measures the costs that grow with a game's players and groups, and prints tables as Markdown.

    .venv/bin/python scripts/bench/crowd_costs.py [--only CASE,CASE] TREE...
    .venv/bin/python scripts/bench/crowd_costs.py --groups 1,4,16,64 [--only CASE,CASE] TREE

The first form compares friends lists, game state, the template's lobby and searches, per action. With two
trees, the ratio is that of the second to the first. The second form shows how capacity grows: how many
actions the busiest primary allows, and in parentheses their CPU time in all primaries, both relative to the
first number of groups.

Each tree or number of groups runs in a process of its own, without sockets, backups or a real clock. They
take turns, so their ratios hold even on a busy machine. `group_overhead.py` measures what this leaves out.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from crowd.cases import CAPACITY, COSTS, Case
from crowd.workers import Workers
from realm.results import Results

ALL, BUSIEST = "CPU time of all primaries, ms", "CPU time of the busiest, ms"


def play(case: Case, groups: int, folder: Path) -> None:
    """Run one step for each line of input, and finally print the figures per action."""
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)  # as in a worker
    workers = Workers(case.game(folder), groups, folder)
    cpu_ms, counts = Counter[int](), Counter[str]()
    total = 0.0
    input()
    for actions in case.play(workers):
        if actions:
            total += actions
            cpu_ms.update(dict(enumerate(workers.cpu_ms)))
            counts.update(workers.counts)
        else:
            gc.freeze()  # or one group would pay for a collection of all groups' objects
        workers.reset()
        print(flush=True)
        input()
    figures = {ALL: cpu_ms.total(), BUSIEST: max(cpu_ms.values()), **counts}
    print(json.dumps({name: value / total for name, value in figures.items()}), flush=True)


def take_turns(name: str, variants: list[tuple[Path, int]]) -> list[dict[str, float]]:
    """Return the figures of a case for each tree and number of groups."""
    with ExitStack() as stack:
        players = []
        for tree, groups in variants:
            player = subprocess.Popen(
                [sys.executable, *sys.argv, "--only", name, "--play", str(groups)],
                env={**os.environ, "PYTHONHASHSEED": "0", "PYTHONPATH": str(tree.resolve())},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
            )
            players.append(stack.enter_context(player))
        while True:
            lines = []
            for (tree, groups), player in zip(variants, players, strict=True):
                assert player.stdin is not None and player.stdout is not None
                player.stdin.write(b"\n")
                lines.append(player.stdout.readline())
                if not lines[-1]:
                    sys.exit(f"the case {name} has failed on {tree} with {groups} groups")
            if lines[0].strip():
                return list(map(json.loads, lines))


def compare_trees(names: list[str], trees: list[Path]) -> None:
    """Print a table for each case, with the last tree first."""
    for name in names:
        case, results = COSTS[name], Results()
        variants = [(tree, case.groups) for tree in reversed(trees)]
        for (tree, _), figures in zip(variants, take_turns(name, variants), strict=True):
            results.add(case.title, str(tree), dict(figures))
        print(results.format(), flush=True)


def compare_groups(names: list[str], tree: Path, counts: list[int]) -> None:
    """Print a row for each case."""
    print(f"| Groups | {' | '.join(map(str, counts))} |\n{'|---' * (len(counts) + 1)}|", flush=True)
    for name in names:
        first, *others = take_turns(name, [(tree, groups) for groups in counts])
        cells = [f"{first[BUSIEST] / each[BUSIEST]:.1f} × ({each[ALL] / first[ALL]:.1f})" for each in others]
        print(f"| {CAPACITY[name].title} | {first[ALL]:.2f} ms | {' | '.join(cells)} |", flush=True)


def main() -> None:
    """Compare the trees or groups, or play one case."""

    def numbers(text: str) -> list[int]:
        return list(map(int, text.split(",")))

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="+", type=Path, metavar="TREE")
    parser.add_argument("--groups", type=numbers)
    parser.add_argument("--only", help=f"of {','.join(COSTS)}; with --groups, of {','.join(CAPACITY)}")
    parser.add_argument("--play", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    cases = CAPACITY if options.groups else COSTS
    names = options.only.split(",") if options.only else list(cases)
    if not cases.keys() >= set(names):
        parser.error(f"--only takes {','.join(cases)}")
    if options.groups and (len(options.groups) < 2 or min(options.groups) < 1):
        parser.error("--groups takes at least two positive numbers, such as 1,4,16")
    for tree in options.trees:
        if not (tree / "partition").is_dir():
            parser.error(f"{tree} is not a source tree; create one with `git worktree add FOLDER COMMIT`")
    if hasattr(os, "sched_setaffinity"):  # the cores of a virtual machine differ in speed
        os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
    if options.play:
        with tempfile.TemporaryDirectory() as folder:
            play(cases[names[0]], options.play, Path(folder))
    elif options.groups:
        for tree in options.trees:
            compare_groups(names, tree, options.groups)
    else:
        compare_trees(names, options.trees)


if __name__ == "__main__":
    main()
