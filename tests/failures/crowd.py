"""Kills a gateway with many clients, all of which have unanswered requests that must not execute twice.

The trial counts only if the clients' windows were full at that time. All clients therefore connect to this
gateway first and send more than it can answer, and `run` checks how many requests each had in flight.
"""

from __future__ import annotations

from typing import Final

from tests.failures import trial
from tests.failures.faults import KillGateway
from tests.failures.judge import Thresholds
from tests.failures.load import Load
from tests.failures.nodes import World
from tests.failures.reading import History, notes, read
from tests.failures.transcript import Part
from tests.failures.wire import BOTH
from tests.failures.workloads import AUDITOR, home

OPEN: Final = 4_800
"""Open requests of all clients: more than can be answered while the process is being killed."""
MIN_WINDOW: Final = 16
IN_FLIGHT: Final = 8
MEMBERS_PER_ROOM: Final = 50
TALKERS_PER_ROOM: Final = 2
PERIOD_S: Final = 0.05
STALL_S: Final = 6.0
"""A client that receives nothing for this long changes the gateway. Longer than usual, because many clients
are answered slowly."""


class KillCrowdedGateway(KillGateway):
    """Kills the gateway to which all clients connect first."""

    gateway = 2


def parts(clients: int, tag: str, groups: int) -> list[Part]:
    """Clients with different users, in rooms; a few of each room send events, the others increment
    counters."""
    found = []
    for number in range(clients):
        room, place = divmod(number, MEMBERS_PER_ROOM)
        user = f"{tag}-crowd{number}"
        role = "talker" if place < TALKERS_PER_ROOM else "writer"
        encoding = BOTH[number % len(BOTH)]
        found.append(Part(number, user, role, encoding, home("user", user, groups), f"{tag}-room{room}"))
    return found


def run(world: World, clients: int, *, tag: str, seed: int = 1) -> trial.Result:
    """Kill a gateway with this many clients; also checks that each had open requests and resumed
    elsewhere."""
    fault = KillCrowdedGateway()
    load = Load(
        world.gateways,
        parts(clients, tag, world.groups),
        seed=seed,
        window=max(MIN_WINDOW, OPEN // clients),
        period_s=PERIOD_S,
        stall_s=STALL_S,
        first_gateway=fault.gateway,
    )
    result = trial.run_with_load(
        world, f"crowd {clients}", fault, load, seed, Thresholds(min_acked=clients * IN_FLIGHT), full=True
    )
    struck = next(at for at, text in notes(result.transcript) if text.startswith("strike"))
    histories = [history for history in read(result.transcript) if history.part.role != AUDITOR]
    idle = [history.part.user for history in histories if open_at(history, struck) < IN_FLIGHT]
    if idle:
        result.ineffective = (
            f"{len(idle)} of {clients} clients had fewer than {IN_FLIGHT} requests open: {idle[:3]}"
        )
    stayed = [history.part.user for history in histories if history.connections < 2]
    if stayed:
        result.verdict.add_error("weak", f"{len(stayed)} clients did not resume elsewhere: {stayed[:3]}")
    return result


def open_at(history: History, at: float) -> int:
    """The number of a client's unanswered requests at this time."""
    asked = history.asked.values()
    return sum(request.begun <= at and (not request.answers or request.ended > at) for request in asked)
