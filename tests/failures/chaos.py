"""Repeatedly breaks a cluster of real processes under load, and checks what its clients received.

    scripts/chaos --minutes 10 [--seed 1] [--workload W]... [--fault F]...   a table, row by row
    scripts/chaos --rows 5 --fault kill-node                                 as many trials
    scripts/chaos --pauses 200 --kill worker|gossip|node|power|handoff|move|split how long clients wait
    scripts/chaos --workload trade --kills 200                               trades, of which none is lost
    scripts/chaos --workload register                                        histories must be linearizable
    scripts/chaos --crowd 500                                                kills a gateway with 500 clients
    scripts/chaos --control NAME --fault F                                   a known bug must be found
    scripts/chaos --network [CASE]...                                        each network fault once
    scripts/chaos --list                                                     names

The cluster has three nodes and PostgreSQL; as root, each node has its own network namespace. A failed trial
leaves its transcript and the nodes' logs in the folder of --keep. Exit status 0: all trials passed (with
--control: the bug was found).
"""

from __future__ import annotations

import argparse
import itertools
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from random import Random
from typing import Any

from connserver.errors import ConnServerError
from tests.failures import border_crowd, borders, crowd, network_check, pauses, trades, trial
from tests.failures.catalogue import FAULTS, NEED_CUTS, NEED_TAMPERING
from tests.failures.controls import CONTROLS, with_control
from tests.failures.load import WINDOW
from tests.failures.nodes import World, new_world, tampered_world, until
from tests.failures.trades import ROUND
from tests.failures.wire import BOTH
from tests.failures.workloads import WORKLOADS
from tests.support import network

FULL_S = 180.0


def main() -> int:
    options = arguments()
    if options.list:
        print("workloads: ", *WORKLOADS, "\nfaults:    ", *FAULTS, "\ncontrols:  ", *CONTROLS)
        print("network:   ", *network_check.CASES)
        return 0
    signal.signal(signal.SIGTERM, end)
    more = f'[replication]\ndurability = "{options.durability}"\nreads = "{options.reads}"\n'
    if options.suspicion_ms:
        more += f"suspicion_ms = {options.suspicion_ms}\n"
    if options.network is not None:
        return check_network(options, more)
    with world_for(options, groups=options.groups, more=more) as world:
        world.up()
        if options.borders:
            return borders.run(world, options.borders, options.seed)
        if options.pauses:
            return measure(world, options)
        if "trade" in (options.workload or ()):
            return trade(world, options)
        if options.crowd:
            return int(not shown(crowd.run(world, options.crowd, tag="crowd", seed=options.seed), options))
        good = table(world, options)
    if options.control:
        print(f"{options.control} was {'NOT caught' if good else 'caught'}")
        return int(good)
    return int(not good)


def world_for(options: argparse.Namespace, **given: Any) -> AbstractContextManager[World]:
    """A cluster for these options: with a known bug, with patched processes if a fault needs them, or as
    shipped."""
    if options.borders:
        return new_world(**given, plugin=border_crowd.GAME)
    if "trade" in (options.workload or ()):
        return new_world(**given, plugin=trades.WORLD)
    if options.control:
        return new_world(**given, **with_control(options.control))
    if not (options.pauses or options.crowd) and NEED_TAMPERING.intersection(options.fault or FAULTS):
        return tampered_world(**given)
    return new_world(**given)


def check_network(options: argparse.Namespace, more: str) -> int:
    """Run the release check of network faults; returns the exit status."""
    if not (network.possible() and shutil.which("nft") and Path("/dev/net/tun").exists()):
        sys.exit("chaos: --network needs root, iproute2, nftables and /dev/net/tun")
    with new_world(groups=options.groups, more=more, remote_database=True) as world:
        names, good = options.network or [*network_check.CASES], False
        try:
            good = network_check.run(world.up(), names, options.seed, lambda result: shown(result, options))
        finally:
            if not good:
                keep_logs(world, options.keep / "network")
    return int(not good)


def trade(world: World, options: argparse.Namespace) -> int:
    """Run trades while processes are killed; returns the exit status."""
    done, good = 0, True
    for trade_round in trades.rounds(world, options.kills, tag=f"t{options.seed}-"):
        done, good = done + trade_round.kills, good and trade_round.verdict.good
        verdict = trade_round.verdict
        counts = f"{verdict.asked} asked, {verdict.acked} done, {verdict.unknown} unknown"
        print(f"{done} kills: {counts}: {verdict.words}")
        for reason in verdict.reasons:
            print("   ", reason)
        if not verdict.good:
            options.keep.mkdir(parents=True, exist_ok=True)
            trade_round.transcript.save(options.keep / f"trade-{done}.jsonl")
            keep_logs(world, options.keep / f"trade-{done}")
        sys.stdout.flush()
    return int(not good)


def end(number: int, frame: object) -> None:
    """Handles SIGTERM: exit normally, so that the cluster and its namespaces are removed."""
    signal.signal(number, signal.SIG_IGN)
    sys.exit(128 + number)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "scripts/chaos", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=10.0, metavar="M")
    parser.add_argument("--rows", type=int, default=1_000_000, metavar="N")
    parser.add_argument("--seed", type=int, default=1, metavar="S")
    parser.add_argument("--groups", type=int, default=4, metavar="G")
    parser.add_argument("--durability", choices=("process", "power"), default="power")
    parser.add_argument("--reads", choices=("lease", "quorum"), default="lease")
    parser.add_argument("--workload", action="append", choices=sorted([*WORKLOADS, "trade"]))
    parser.add_argument("--kills", type=int, default=ROUND, metavar="N")
    parser.add_argument("--fault", action="append", choices=sorted(FAULTS))
    parser.add_argument("--encoding", action="append", choices=BOTH)
    parser.add_argument("--pauses", type=int, default=0, metavar="N")
    parser.add_argument("--kill", choices=sorted(pauses.KINDS), default="worker")
    parser.add_argument("--sample", type=int, default=0, metavar="S", help="groups with clients; 0: all")
    parser.add_argument(
        "--window", type=int, default=WINDOW, metavar="N", help="requests of a client in flight"
    )
    parser.add_argument("--crowd", type=int, default=0, metavar="N")
    parser.add_argument("--control", choices=sorted(CONTROLS))
    parser.add_argument("--keep", type=Path, default=Path("chaos-kept"), metavar="FOLDER")
    parser.add_argument("--borders", type=int, metavar="KILLS", help="kill nodes under a world's crowd")
    parser.add_argument("--network", nargs="*", choices=[*network_check.CASES], metavar="CASE")
    parser.add_argument("--suspicion-ms", type=int, metavar="MS", help="raise it on a busy machine")
    parser.add_argument("--list", action="store_true")
    return parser.parse_args()


def plan(options: argparse.Namespace) -> Iterator[tuple[str, str]]:
    """Yield all pairs of a workload and a fault in random order, forever."""
    random = Random(options.seed)
    faults = options.fault or list(FAULTS)
    left_out = set() if network.possible() else NEED_CUTS.intersection(faults)
    if left_out:
        print("skipped, because they need network namespaces, which only root can create:", *sorted(left_out))
    if options.control:
        left_out |= NEED_TAMPERING
    pairs = list(
        itertools.product(
            options.workload or WORKLOADS,
            [fault_class for fault_class in faults if fault_class not in left_out],
        )
    )
    while pairs:
        random.shuffle(pairs)
        yield from pairs


def table(world: World, options: argparse.Namespace) -> bool:
    """Run trials until the time or the number of rows is reached; returns whether all passed."""
    random = Random(options.seed)
    ends = time.monotonic() + 60 * options.minutes
    good, count = True, 0
    print(trial.HEAD, flush=True)
    for count, (workload, name) in enumerate(plan(options), 1):
        good = one(world, options, workload, name, count, random) and good
        if time.monotonic() > ends or count >= options.rows or (options.control and not good):
            break
    print(f"{count} trials, {'all held' if good else 'NOT all held'}", flush=True)
    return good


def one(
    world: World, options: argparse.Namespace, workload: str, name: str, count: int, random: Random
) -> bool:
    """Run one trial on a complete cluster, which is restarted if necessary."""
    whole = refresh(world)
    fault = FAULTS[name]()
    fault.target_group = random.randrange(world.groups)
    fault.draw(random)
    known = world.bugs()
    try:
        result = trial.run(
            world,
            workload,
            fault,
            tag=f"c{count}",
            seed=random.randrange(1 << 30),
            period_s=0.1,
            encodings=tuple(options.encoding or BOTH),
        )
    except (AssertionError, OSError, ConnServerError, subprocess.SubprocessError) as error:
        print(f"{workload:8s} {fault.label:26s} the trial itself failed: {error}", flush=True)
        keep_logs(world, options.keep / f"{count}-{workload}-{name}")
        world.network.heal_all()
        again(world)
        return False
    for line in sorted(world.bugs() - known)[:1]:
        result.verdict.add_error("bug", line)
    good = shown(result, options)
    if not good and not options.control:
        keep_logs(world, options.keep / f"{count}-{workload}-{name}")
    return good and whole


def shown(result: trial.Result, options: argparse.Namespace) -> bool:
    """Print a trial's row; if it failed, also the reasons, and save its transcript."""
    print(result.row(), flush=True)
    if not result.good and not options.control:
        for reason in result.verdict.reasons:
            print("   ", reason)
        print(f"    transcript: {trial.save(result, options.keep)}", flush=True)
    return result.good


def refresh(world: World) -> bool:
    """Wait until the cluster is complete, and restart it otherwise; returns whether no restart was needed."""
    world.rest()
    world.renew()
    if until("a cluster in full", world.in_full, FULL_S):
        return True
    status = world.status()
    rows = (
        [f"{row['name']} {row['state']}" for row in status["processes"] if row["state"] != "ready"]
        if status
        else []
    )
    groups = (
        [f"group {row['id']} {row['state']} {row['reason']}" for row in status["groups"]] if status else []
    )
    print(f"    NOT in full {FULL_S:g} s after the last: {rows or 'no node answers'} {groups}", flush=True)
    again(world)
    return False


def again(world: World) -> None:
    """Kill all processes, and start the cluster again from its disks."""
    if not world.database.answers():
        world.database.thaw()
    world.restart()


def keep_logs(world: World, folder: Path) -> None:
    """Copy the nodes' logs."""
    for name, node in world.nodes.items():
        logs = node.state / "failures" / "log"
        if logs.is_dir():
            shutil.copytree(logs, folder / name, dirs_exist_ok=True)


def measure(world: World, options: argparse.Namespace) -> int:
    """Measure how long clients wait after kills; returns the exit status."""
    tag = f"p{options.seed}"
    rounds = pauses.rounds(world, options.kill, options.pauses, tag, options.sample, options.window)
    return report(rounds, f"{options.kill}, {options.pauses} times")


def report(rounds: Iterator[pauses.Round], what: str) -> int:
    """Print each round, and the percentiles of all pauses at the end; returns 1 if a round failed."""
    pauses_ms: list[float] = []
    good = True
    for number, done in enumerate(rounds, 1):
        good = good and done.verdict.good
        pauses_ms += done.pauses_ms
        print(
            f"round {number}: {done.verdict.words}, pauses {sorted(round(ms) for ms in done.pauses_ms)}",
            flush=True,
        )
        for reason in done.verdict.reasons:
            print("   ", reason)
    shares = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
    words = ", ".join(f"{name} {pauses.percentile(pauses_ms, share):.0f}" for name, share in shares.items())
    print(f"{what}: pause {words} ms")
    return int(not good)


if __name__ == "__main__":
    sys.exit(main())
