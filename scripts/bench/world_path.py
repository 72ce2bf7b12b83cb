"""Compares what the workers of several source trees spend on the game of scripts/bench/world.

    .venv/bin/python scripts/bench/world_path.py [--small] [--build] [--profile] [--costs|--overload] TREE...

Each tree plays in a process of its own, with a simulated clock, so it does all its work however slow it is.
They take turns at every tick, and their ratio therefore holds even on a busy machine. Figures are per
simulated second, and times are milliseconds of CPU time. `workers` counts the primaries and two backups of
each, without their event loops. Trees with the same digest have sent the same frames.

With `--costs`, variants of the game take turns instead. A player's cost is that of the second half of the
players, with their fights. A monster's is what monsters add for the first half. A border's is what four
groups cost more than one, which includes the calls to players' homes in other groups.

With `--overload`, the primaries get only a part of the CPU time that those of the first tree need, and the
table compares the work that they still do. Equal CPU times say nothing there. One tree's frames can differ by
a tenth between runs, and its thoughts by much more.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from itertools import product
from math import nan
from pathlib import Path
from types import FrameType

STAGES = {"inputs": 1, "ticks": 1, "commits": 1, "peers": 1, "backup": 2}
TICKS_PER_S = 10
SAMPLE_S = 0.001
CPU_SHARES = (0.9, 0.8, 0.7)
WORK = {"frames": "Frames", "thoughts": "Thoughts", "acknowledged": "Inputs"}


class Profile:
    """Samples the stack while a worker's code runs. Python handles a signal at its next call or loop."""

    def __init__(self) -> None:
        self._own, self._total, self._files = Counter[str](), Counter[str](), Counter[str]()
        signal.signal(signal.SIGPROF, self._sample)
        signal.setitimer(signal.ITIMER_PROF, SAMPLE_S, SAMPLE_S)

    def _sample(self, _: int, frame: FrameType | None) -> None:
        stack = []
        while frame is not None and frame.f_code.co_name not in ("timed", "_sample"):
            stack.append(f"{frame.f_code.co_filename.rpartition('/')[2]} {frame.f_code.co_qualname}")
            frame = frame.f_back
        if stack and frame is not None and frame.f_code.co_name == "timed":
            self._own[stack[0]] += 1
            self._files[stack[0].split()[0]] += 1
            self._total.update(set(stack))

    def stop(self) -> str:
        """Return the percentages by file, and by function with and without what it calls."""
        signal.setitimer(signal.ITIMER_PROF, 0)
        one = self._own.total() / 100
        lines = [", ".join(f"{name} {count / one:.1f}" for name, count in self._files.most_common(40))]
        for name, count in self._total.most_common(200):
            lines.append(f"{count / one:5.1f} {self._own[name] / one:5.1f}  {name}")
        return "\n".join(lines) + "\n"


def play(options: argparse.Namespace, folder: Path) -> None:
    """Play one tick for each line of input, and finally print the totals."""
    from realm.offline import STEP_S, OfflineWorld
    from realm.overloaded import OverloadedWorld

    scale = 2 if options.small else 1
    world = (OverloadedWorld if options.cores else OfflineWorld)(
        folder, 512 // scale, options.players // scale**2, options.groups, options.monsters, options.build
    )
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)  # as in a worker
    for step in range(round(options.warm_up / STEP_S)):
        if isinstance(world, OverloadedWorld) and step * STEP_S >= options.warm_up / 2:  # all have joined
            world.cores = options.cores
        world.step()
    world.totals.clear()
    profile = Profile() if options.profile else None
    print(flush=True)
    for _ in sys.stdin:
        for _ in range(round(1 / TICKS_PER_S / STEP_S)):
            world.step()
        print(flush=True)
    print(json.dumps([world.totals, world.digest, profile.stop() if profile else ""]), flush=True)
    for replicas in world.replicas:
        replicas.group.check_invariants()


def take_turns(games: list[tuple[Path, str]], seconds: int) -> list[tuple[Counter[str], int, str]]:
    """Play on each tree with its further options. Returns their totals per second, digests and profiles."""
    if hasattr(os, "sched_setaffinity"):  # the cores of a virtual machine differ in speed
        os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
    players = [
        subprocess.Popen(
            [sys.executable, *sys.argv, "--play", *variant.split()],
            env={**os.environ, "PYTHONHASHSEED": "0", "PYTHONPATH": str(tree.resolve())},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        for tree, variant in games
    ]
    for tick in range(1 + TICKS_PER_S * seconds):
        for (tree, _), player in zip(games, players, strict=True):
            assert player.stdin is not None and player.stdout is not None
            player.stdin.write(b"\n" if tick else b"")
            if not player.stdout.readline():
                sys.exit(f"the game has failed on {tree}")
    results = [json.loads(player.communicate()[0]) for player in players]
    return [
        (Counter({name: value / seconds for name, value in totals.items()}), digest, profile)
        for totals, digest, profile in results
    ]


def compare(options: argparse.Namespace) -> None:
    """Run the trees in turns, and print a line for each."""
    results, costs = take_turns([(tree, "") for tree in options.trees], options.seconds), []
    for tree, (totals, digest, profile) in zip(options.trees, results, strict=True):
        costs.append(sum(totals[stage] * count for stage, count in STAGES.items()))
        ratio = costs[-1] / costs[0]
        details = ", ".join(f"{name} {value:.0f}" for name, value in sorted(totals.items()))
        print(f"{profile}{tree}: workers {costs[-1]:.0f} ({ratio:.3f} ×); {details}; {digest:08x}")


def print_costs(tree: Path, options: argparse.Namespace) -> None:
    """Run variants of the game in turns, and print what their differences cost."""
    scale, fewer = 2 if options.small else 1, f"--groups 1 --players {options.players // 2}"
    games = [(tree, variant) for variant in (f"{fewer} --no-monsters", fewer, "--groups 1", "--groups 4")]
    peaceful, half, whole, divided = (totals for totals, _, _ in take_turns(games, options.seconds))
    print(f"| CPU time on {tree}, ms per second | Primary | Each backup |\n|---|---|---|")
    for name, more, less, count in (
        ("The whole game in one group", whole, Counter[str](), 1),
        ("100 players", whole, half, options.players / 2 / scale**2 / 100),
        ("100 awake monsters", half, peaceful, half["thoughts"] / 100),
        ("128 tiles of border between groups, both sides", divided, whole, 2 * 512 / scale / 128),
    ):
        added = {stage: (more[stage] - less[stage]) / count for stage in STAGES}
        backup = added.pop("backup")
        print(f"| {name} | {sum(added.values()):.1f} | {backup:.1f} |")


def compare_overloaded(options: argparse.Namespace) -> None:
    """Run each tree with several shares of the CPU time that it needs, and print the work per second."""
    ((unlimited, _, _),) = take_turns([(options.trees[0], "--cores inf")], options.seconds)
    needed = sum(unlimited[stage] for stage in STAGES if stage != "backup") / 1000
    variants = list(product(CPU_SHARES, options.trees))
    results = take_turns([(tree, f"--cores {share * needed}") for share, tree in variants], options.seconds)
    print(f"| CPU time | Tree | {' | '.join(WORK.values())} |\n{'|---' * (2 + len(WORK))}|")
    print(f"| Unlimited | {options.trees[0]} | {' | '.join(f'{unlimited[name]:.0f}' for name in WORK)} |")
    first_at: dict[float, Counter[str]] = {}
    for (share, tree), (totals, _, _) in zip(variants, results, strict=True):
        first = first_at.setdefault(share, totals)
        cells = [f"{totals[name]:.0f} ({totals[name] / (first[name] or nan):.2f} ×)" for name in WORK]
        print(f"| {share:.0%} | {tree} | {' | '.join(cells)} |")


def main() -> None:
    """Compare the trees, or play on one of them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="+", type=Path, metavar="TREE")
    parser.add_argument("--players", type=int, default=2_000)
    parser.add_argument("--groups", type=int, default=2)
    parser.add_argument("--small", action="store_true", help="a quarter of the map, monsters and players")
    parser.add_argument("--build", action="store_true", help="each player changes a tile every two seconds")
    parser.add_argument("--seconds", type=int, default=4)
    parser.add_argument("--warm-up", type=float, default=5.0, metavar="SECONDS")
    parser.add_argument("--profile", action="store_true", help="print where the time goes")
    parser.add_argument("--costs", action="store_true", help="print what players, monsters and borders cost")
    parser.add_argument("--overload", action="store_true", help="compare the work done with too little CPU")
    parser.add_argument("--cores", type=float, help=argparse.SUPPRESS)
    parser.add_argument("--no-monsters", dest="monsters", action="store_false", help=argparse.SUPPRESS)
    parser.add_argument("--play", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.play:
        for tree in options.trees:
            if not (tree / "partition").is_dir():
                parser.error(f"{tree} is not a source tree; create one with `git worktree add FOLDER COMMIT`")
        if options.costs:
            for tree in options.trees:
                print_costs(tree, options)
        elif options.overload:
            compare_overloaded(options)
        else:
            compare(options)
        return
    with tempfile.TemporaryDirectory() as folder:
        play(options, Path(folder))


if __name__ == "__main__":
    main()
