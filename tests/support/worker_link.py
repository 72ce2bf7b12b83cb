"""Builds a gateway's link to a worker in known states."""

from __future__ import annotations

from connserver.cluster.messages import RouteEntry
from gateway.binding import Binding
from gateway.worker_link import WorkerLink

BOOT = 77


def route(grant: int = 1, *, state: str = "ready", endpoint: str = "") -> RouteEntry:
    return RouteEntry(
        3,
        0,
        9,
        1,
        0,
        grant,
        "n1",
        endpoint or f"ipc://w-{grant}",
        ["n1"],
        state,
        "" if state == "ready" else "down",
    )


def fresh() -> WorkerLink:
    return WorkerLink(3, "gw", BOOT, "d", 0.0)


def joined(link: WorkerLink, number: int, *, token: str = "") -> Binding:
    binding = Binding(number)
    link.add_binding(binding)
    binding.token = token
    return binding
