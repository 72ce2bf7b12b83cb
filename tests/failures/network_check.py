"""The release check `scripts/chaos --network`: each network fault once, and a recovery after each."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final

from tests.failures import faults_gray as gray
from tests.failures import faults_network as cuts
from tests.failures import trial
from tests.failures.faults import Fault, Nothing
from tests.failures.faults_gray import Gray
from tests.failures.judge import Thresholds
from tests.failures.nodes import World, until

HEALTHY_S: Final = 70.0
LIMIT_S: Final = 30 * 60.0
"""No trial begins after this time, and the check fails."""
DEMAND: Final = Thresholds(min_acked=150, unknown_share=0.5, in_flight=4)
"""A gateway gives up on requests after ten seconds without their worker, and some faults last longer."""

CASES: Final[dict[str, Callable[[], Fault]]] = {
    "nothing": Nothing,
    "isolate": lambda: cuts.Isolate(until_served=True),
    "deaf": lambda: cuts.DropIncoming(until_served=True),
    "mute": lambda: cuts.DropOutgoing(until_served=True),
    "link-down": lambda: cuts.LinkDown(until_served=True),
    "all-apart": lambda: cuts.IsolateAll(8.0),
    "flapping": lambda: cuts.Flapping(12, 0.4),
    "flapping-link": lambda: cuts.FlappingLink(4, 2.0),
    "closed-ports": lambda: Gray(gray.closed_ports),
    "loss-1": lambda: Gray(gray.loss(1), everywhere=True),
    "loss-5": lambda: Gray(gray.loss(5), everywhere=True),
    "loss-20-at-primary": lambda: Gray(gray.loss(20), expects="safety"),
    "rtt-20": lambda: Gray(gray.round_trip(20), everywhere=True),
    "rtt-80": lambda: Gray(gray.round_trip(80), everywhere=True),
    "rtt-160-loss-2": lambda: Gray(
        gray.round_trip(160), gray.loss(2), everywhere=True, expects="safety", lasts_s=20
    ),
    "mtu": lambda: Gray(gray.dropped("meta length > 1400"), expects="safety", lasts_s=20),
    "forgotten-connections": lambda: Gray(gray.forgotten_connections),
    "vanished": lambda: Gray(gray.vanished),
    "worker-ports": lambda: Gray(gray.closed_worker_ports, expects="handoff"),
    "no-postgres": lambda: Gray(gray.no_postgres, expects="handoff"),
    "no-postgres-anywhere": lambda: Gray(gray.no_postgres, everywhere=True, expects="no handoff"),
    "overload": lambda: Gray(gray.overload, everywhere=True, expects="no handoff"),
    "slow-worker": lambda: Gray(gray.throttled("w-", 0.9, 0.03), expects="handoff"),
    "slow-machine": lambda: Gray(gray.throttled("", 0.12, 0.008)),
}


def run(world: World, names: Sequence[str], seed: int, show: Callable[[trial.Result], bool]) -> bool:
    """Run these cases, and return whether all passed. `show` prints a result and returns whether it did."""
    began, passed = time.monotonic(), 0
    print(trial.HEAD, flush=True)
    for number, name in enumerate(names, 1):
        if time.monotonic() - began > LIMIT_S:
            print("out of time; not run:", *names[number - 1 :])
            break
        print(f"[{number}/{len(names)}] {name}", flush=True)
        world.rest()
        # Calls between groups should cross the network. The last trial's alert may still prevent that.
        until("balance", lambda: not world.nodes["n1"].run("balance").returncode, 10, interval_s=2)
        known = world.bugs()
        result = trial.run(
            world,
            "mixed",
            CASES[name](),
            tag=f"n{number}",
            seed=seed,
            demand=DEMAND,
            period_s=0.5,
            window=DEMAND.in_flight,
        )
        result.fault = name
        for line in sorted(world.bugs() - known)[:1]:
            result.verdict.add_error("bug", line)
        if not until("health", lambda: not world.health_problem(), HEALTHY_S, interval_s=0.5):
            result.verdict.add_error("bug", f"not healthy after {HEALTHY_S:g} s: {world.health_problem()}")
        passed += show(result)
    print(f"{passed} of {len(names)} trials held, in {time.monotonic() - began:.0f} s", flush=True)
    return passed == len(names)
