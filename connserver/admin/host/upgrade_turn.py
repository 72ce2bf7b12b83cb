"""Keeps two hosts from restarting at once when their upgrades are started together.

This is the one-bit mutual exclusion algorithm of Burns and Lamport. A host's bit is its *claim*: any step of
its upgrade after the first. A host withdraws its claim while one that sorts earlier has a claim, and then
keeps it while it waits for the later ones.

A claim goes unnoticed if it takes longer than GOSSIP_DELAY_S to spread, or if one of the two hosts still runs
release 4ef248e. Groups then pause until one of the hosts is back, and lose nothing.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.host.readiness import NO_ANSWER, POLL_INTERVAL_S, why_needed
from connserver.admin.host.rolling import RollingRestart, try_status
from connserver.admin.host.tasks import HostTask
from connserver.admin.polling import until
from connserver.cluster.admin_api.status import Status, is_restarting_host
from connserver.config.differences import listed

REPORT_TIMEOUT_S: Final = 1.5
"""The supervisor passes a step on to its nodes within a second."""
GOSSIP_DELAY_S: Final = 0.3
WAITING: Final = "waiting until the other nodes can serve its groups"
HANDING_OFF: Final = "handing its groups to other nodes"


def take_turn(admin: Admin, nodes: Sequence[str], task: HostTask) -> None:
    """Return once this host may restart its `nodes`. Raises ClusterError if that takes too long."""
    subject, has_claim = listed(nodes), False

    def is_claim_published() -> bool:
        return (status := try_status(admin)) is not None and subject in _claims(status)

    def advance(status: Status) -> str:
        nonlocal has_claim
        if not has_claim and not _blocker(status, nodes):
            task.step(2, HANDING_OFF)
            until(is_claim_published, REPORT_TIMEOUT_S, POLL_INTERVAL_S)
            time.sleep(GOSSIP_DELAY_S)
            has_claim = True
            if (latest := try_status(admin)) is None:
                return NO_ANSWER
            status = latest
        problem = _blocker(status, nodes)
        has_claim &= not problem or min(_claims(status) - {subject}, default="") > subject
        task.step(2 if has_claim else 1, WAITING if problem else HANDING_OFF, problem)
        return problem

    RollingRestart(admin, task.say, task.checkpoint).wait_until_dispensable(nodes[0], advance)


def _claims(status: Status) -> set[str]:
    return {each.subject for each in status.operations if is_restarting_host(each)}


def _blocker(status: Status, nodes: Sequence[str]) -> str:
    """Say why these nodes must not restart now, or return ""."""
    if others := _claims(status) - {listed(nodes)}:
        return f"the upgrade of {min(others)} has not finished"
    # A blocked `apply` restarts no node, and may be waiting for this upgrade.
    if any(each.kind == "apply" and not each.problem for each in status.operations):
        return "the nodes are restarting with new settings"
    return next(filter(None, (why_needed(status, node) for node in nodes)), "")
