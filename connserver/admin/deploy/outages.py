"""Tells from the surveys whether the game is down, and keeps a deployment from giving up its data. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from connserver.admin.deploy.roles import Newcomer
from connserver.admin.deploy.survey import Survey
from connserver.cluster.outage import Outage, find_outage
from connserver.config.differences import listed
from connserver.errors import ClusterError


def surveyed_outage(surveys: Mapping[str, Survey]) -> Outage | None:
    """Return None if any machine sees the game served, or if that is unknown."""
    views = sorted((each.cluster for each in surveys.values()), key=lambda view: -len(view.live))
    if outages := [find_outage(view.status) for view in views if view.status is not None]:
        return None if None in outages else outages[0]
    stopped = [name for name, each in surveys.items() if each.cluster.is_stopped]
    machines = max((len(view.nodes) for view in views if view.is_networked), default=1)
    if 2 * len(stopped) <= machines:
        return None
    return Outage(f"its service is not running on {listed(stopped)}", "A deployment starts it")


def refuse_needed_disk(newcomer: Newcomer, outage: Outage | None) -> None:
    """Raise ClusterError if the game may need the machine that this one replaces."""
    old = newcomer.replaces
    if outage is None or old is None:
        return
    if newcomer.has_same_address:  # that disk is gone already
        return
    if old.name in outage.needed_nodes:
        raise ClusterError(
            f"{old.name} ({old.host}) was not replaced, because the game is down and may need its disk. "
            "Start that machine. If it is lost for good, deploy to empty machines with --from BACKUP"
        )
    if outage.may_pass:
        raise ClusterError(
            f"{old.name} ({old.host}) was not replaced, because the game has yet to start without it. Keep "
            "its disk, and deploy again once the game is served"
        )
