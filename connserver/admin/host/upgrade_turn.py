"""Obtains a host's turn in a rolling restart, for its upgrade.

The upgrade publishes a *claim*: any step after the first. Its nodes then request the turn, and grant it once
all others have acknowledged that (`gossip.settings.rollout`). Of two simultaneous claims, the one that sorts
later is withdrawn. The host still runs the previous release at this point.

The upgrade waits up to a minute while another machine is down, restarting or catching up. A machine with a
majority of a group's replicas does not wait, because no other can serve that group meanwhile.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.host.readiness import why_needed
from connserver.admin.host.rolling import RollingRestart
from connserver.admin.host.tasks import HostTask
from connserver.cluster.admin_api.status import (
    UPGRADE_CLAIMS,
    UPGRADE_TURN,
    UPGRADE_WAITS,
    Status,
    is_restarting_host,
)
from connserver.config.differences import listed

WAITING: Final = "waiting until the other nodes can serve its groups"
HANDING_OFF: Final = "handing its groups to other nodes"
UNACKNOWLEDGED: Final = "the other nodes have not acknowledged its turn yet"


def take_turn(admin: Admin, nodes: Sequence[str], task: HostTask) -> None:
    """Return once this host may restart its `nodes`. Raises ClusterError if that takes too long."""
    turn = UpgradeTurn(nodes)

    def advance(status: Status) -> str:
        problem = turn.advance(status)
        task.step(turn.step, WAITING if problem else HANDING_OFF, problem)
        return problem

    RollingRestart(admin, task.say, task.checkpoint).wait_until_dispensable(nodes[0], advance)


class UpgradeTurn:
    """Decides which `step` an upgrade publishes, and when it may restart its host's `nodes`."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self.step = UPGRADE_WAITS
        self._nodes = nodes

    def advance(self, status: Status) -> str:
        """Return why the host must not restart yet, or ""."""
        own_claim = listed(self._nodes)
        claims = _claims(status)
        if problem := _blocker(status, self._nodes):
            rivals = claims - {own_claim}
            outranks_rivals = bool(rivals) and own_claim < min(rivals)
            if not outranks_rivals:
                self.step = UPGRADE_WAITS
            return problem
        if self.step == UPGRADE_CLAIMS:
            return self._why_no_turn(status)
        # A blocked `apply` restarts no node, and may be waiting for this upgrade.
        if any(each.kind == "apply" and not each.problem for each in status.operations):
            return "the nodes are restarting with new settings"
        if own_claim not in claims:  # or the turn of a withdrawn claim could be taken for the new one's
            self.step = UPGRADE_CLAIMS
        return UNACKNOWLEDGED

    def _why_no_turn(self, status: Status) -> str:
        for node in status.nodes:
            if node.name in self._nodes and node.turn != UPGRADE_TURN:
                return node.waits or UNACKNOWLEDGED
        return ""


def _claims(status: Status) -> set[str]:
    return {each.subject for each in status.operations if is_restarting_host(each)}


def _blocker(status: Status, nodes: Sequence[str]) -> str:
    """Say why these nodes must not restart now, or return ""."""
    if others := _claims(status) - {listed(nodes)}:
        return f"the upgrade of {min(others)} has not finished"
    return next(filter(None, (why_needed(status, node) for node in nodes)), "")
