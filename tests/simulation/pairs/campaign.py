"""Runs pairs of operations: at each step of one, another begins, the command is killed or a primary crashes.

    scripts/simulate --pairs                                    run the standard selection
    scripts/simulate --pairs 'reload/*/split0/*'                run all cases that match
    scripts/simulate --pairs reload/reload@1/kill --trace       repeat one case exactly

A case is named FIRST[/STEP/SECOND[/STEP]]. The exit status is 1 if one has failed, or if a name matches none.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys

from tests.simulation.pairs.cases import Case, Outcome
from tests.simulation.pairs.enumeration import Enumeration, Matching, Standard
from tests.simulation.pairs.mutations import MUTATIONS, planted

COMMAND = "scripts/simulate --pairs"


def main() -> int:
    options = _parse_options()
    if not hasattr(os, "fork"):
        sys.exit(f"{COMMAND} needs fork(), which this system lacks; run it on Linux")
    if sys.flags.hash_randomization:  # the server iterates over sets of strings
        return subprocess.call([sys.executable, *sys.argv], env={**os.environ, "PYTHONHASHSEED": "0"})
    with planted(options.mutation):
        return _run_all(options)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--pairs", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("selections", nargs="*", type=_pattern, metavar="CASE")
    parser.add_argument("--trace", action="store_true", help="print every event")
    parser.add_argument("--mutation", choices=sorted(MUTATIONS), help="plant this bug")
    return parser.parse_intermixed_args()


def _pattern(text: str) -> Matching:
    parts = text.split("/")
    if len(parts) not in (1, 3, 4):
        raise argparse.ArgumentTypeError(f"{text} does not have the form FIRST[/STEP/SECOND[/STEP]]")
    return Matching(Case(*parts))


def _run_all(options: argparse.Namespace) -> int:
    count = 0
    failed = []
    for selection in options.selections or [Standard()]:
        enumeration = Enumeration(selection, trace=options.trace)
        count_before = count
        for case, outcome in enumeration.run():
            count += 1
            _print(f"[pair {enumeration.started_pairs}/{len(enumeration.pairs)}] {case}", outcome)
            if outcome.error:
                failed.append(case)
        if count == count_before:
            sys.exit(f"no case matches {selection.pattern}; put * in place of a part to see the names")
    print(f"{count} cases, {len(failed)} failed, {sum(os.times()[:4]):.0f} s of CPU")
    if failed:
        command = f"{COMMAND} --mutation {options.mutation}" if options.mutation else COMMAND
        print(f"Repeat: {command} {failed[0]} --trace")
    return 1 if failed else 0


def _print(title: str, outcome: Outcome) -> None:
    sys.stdout.writelines(f"{line}\n" for line in outcome.lines)
    print(f"{title}, trace {outcome.trace_hash}: {outcome.error or 'passed'}")
    if outcome.error or outcome.lines:
        sys.stdout.writelines(f"    {command}\n" for command in outcome.commands)
    sys.stdout.flush()
