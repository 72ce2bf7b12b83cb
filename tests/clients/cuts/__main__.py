"""Plays seeds with the client libraries, through cuts, failovers and expired sessions."""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from pathlib import Path

from tests.clients.cuts.libraries import LIBRARIES
from tests.clients.cuts.runner import CONCURRENT_TRIALS, run_trials


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.clients.cuts", description=__doc__)
    parser.add_argument("--libraries", nargs="+", choices=LIBRARIES, default=list(LIBRARIES))
    parser.add_argument("--seeds", type=int, default=20, help="how many seeds each library plays")
    parser.add_argument("--first", type=int, default=random.randrange(10**6), help="default: a random seed")
    parser.add_argument("--concurrent", type=int, default=CONCURRENT_TRIALS, help="trials that run at once")
    parser.add_argument("--traces", type=Path, help="the folder for traces and logs; default: a new one")
    arguments = parser.parse_args()
    for name in arguments.libraries:
        if missing := LIBRARIES[name].missing_programs:
            parser.error(f"{name} needs {missing[0]}; install it, or select others with --libraries")
    folder = arguments.traces or Path(tempfile.mkdtemp(prefix="cs-cuts-"))
    folder.mkdir(parents=True, exist_ok=True)
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    print(f"seeds {seeds.start} to {seeds.stop - 1}", flush=True)
    results = run_trials(arguments.libraries, seeds, folder, arguments.concurrent)
    print(results)
    return 1 if results.broken_rules else 0


if __name__ == "__main__":
    sys.exit(main())
