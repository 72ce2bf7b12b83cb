"""Runs the swarm test: one game with all features, under operators' commands and faults.

    scripts/simulate --swarm --seeds 1000 [--first 1] [--coverage]   run seeds; by default, new ones
    scripts/simulate --swarm --replay PLAN... [--trace]              repeat runs exactly
    scripts/simulate --swarm --shrink PLAN [--out FILE]              shorten a plan that fails

A PLAN is a seed, or a file that --shrink has written. The exit status is 1 if a run has failed.
"""

from __future__ import annotations

import argparse
import gc
import os
import secrets
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from tests.simulation.swarm.coverage import Coverage
from tests.simulation.swarm.mutations import MUTATIONS, planted
from tests.simulation.swarm.plans import Plan
from tests.simulation.swarm.run import plan_of, run_plan
from tests.simulation.swarm.shrinking import shrink

COMMAND = "scripts/simulate --swarm"
BATCH_SEEDS = 100
"""In this many runs, every kind of request and command must succeed at least once."""


def main() -> int:
    options = _parse_options()
    if sys.flags.hash_randomization:  # the server iterates over sets of strings
        return subprocess.call([sys.executable, *sys.argv], env={**os.environ, "PYTHONHASHSEED": "0"})
    gc.set_threshold(50_000, 5, 5)
    with planted(options.mutation):
        if options.shrink:
            return _shrink(_read_plan(options.shrink), options.out)
        seeds = range(options.first, options.first + options.seeds)
        return _run_all(options.replay or [str(seed) for seed in seeds], options)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--swarm", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--seeds", type=int, default=20, metavar="N")
    parser.add_argument("--first", type=int, default=secrets.randbelow(10**9), metavar="SEED")
    parser.add_argument("--replay", nargs="+", type=_plan_name, metavar="PLAN")
    parser.add_argument("--shrink", type=_plan_name, metavar="PLAN")
    parser.add_argument("--out", type=Path, default=Path("swarm-plan.json"), metavar="FILE")
    parser.add_argument("--trace", action="store_true", help="print every event")
    parser.add_argument("--counts", action="store_true", help="print how often each thing has happened")
    parser.add_argument("--coverage", action="store_true", help="print the executed share of partition/")
    parser.add_argument("--mutation", choices=sorted(MUTATIONS), help="plant this bug")
    return parser.parse_args()


def _plan_name(name: str) -> str:
    if not name.isdecimal() and not Path(name).is_file():
        raise argparse.ArgumentTypeError(f"{name} is neither a seed nor a file")
    return name


def _read_plan(name: str) -> Plan:
    return plan_of(int(name)) if name.isdecimal() else Plan.from_json(Path(name).read_text())


def _run_all(names: list[str], options: argparse.Namespace) -> int:
    coverage = Coverage() if options.coverage else None
    counts = Counter[str]()
    failed = []
    for number, name in enumerate(names, start=1):
        outcome = run_plan(_read_plan(name), trace=options.trace)
        counts += outcome.counts
        sys.stdout.writelines(f"{line}\n" for line in outcome.lines)
        print(
            f"[{number}/{len(names)}] {name}, trace {outcome.trace_hash}: {outcome.error or 'passed'}",
            flush=True,
        )
        if outcome.error:
            failed.append(name)
    if options.counts:
        print(*(f"  {name:40s} {count}" for name, count in sorted(counts.items())), sep="\n")
    if coverage is not None:
        print(*coverage.report(), sep="\n")
    untested = _never_successful(counts) if len(names) >= BATCH_SEEDS else []
    for name in untested:
        print(f"{name} has never succeeded, so these runs have not tested it")
    print(f"{len(names)} runs, {len(failed)} failed, {time.process_time():.0f} s of CPU")
    if failed:
        command = f"{COMMAND} --mutation {options.mutation}" if options.mutation else COMMAND
        print(f"Repeat:  {command} --replay {' '.join(failed)}")
        print(f"Shorten: {command} --shrink {failed[0]}")
    return 1 if failed or untested else 0


def _never_successful(counts: Counter[str]) -> list[str]:
    failed = [name.removesuffix(" failed") for name in counts if name.endswith(" failed")]
    return sorted(name for name in failed if not counts[f"{name} ok"])


def _shrink(plan: Plan, file: Path) -> int:
    """Write each shorter plan at once, so that an interruption keeps the best one."""
    rule = run_plan(plan).rule
    if not rule:
        print("This plan passes, so there is nothing to shrink.")
        return 0

    def fails(candidate: Plan) -> bool:
        outcome = run_plan(candidate)
        print(f"{len(candidate.steps)} steps: {outcome.rule or 'passed'}", flush=True)
        return outcome.rule == rule

    print(f"{len(plan.steps)} steps: {rule}; {file} has the shortest such plan so far", flush=True)
    file.write_text(plan.to_json())
    for shorter in shrink(plan, fails):
        file.write_text(shorter.to_json())
    print(file.read_text(), end="")
    return 1
