"""The operations that only the console offers, or that need its state. `operations` registers them."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

import msgspec

from connserver.admin.client import Admin
from connserver.admin.operations import Group, Limit
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.status import GetWorkerUsage, ListRoutes
from connserver.console.caller import Answer, Caller
from connserver.console.measures import methods_of, node_usage
from connserver.errors import ClusterError

DRILL_S: Final = 60
"""Longest drill, because its whole course is sent to the page once a second."""


def status(caller: Caller) -> object:
    return caller.console.status.get()


def live(caller: Caller) -> Answer:
    return {"status": caller.console.status.get(), "jobs": caller.console.jobs.documents()}


def _worker_usage(cluster: Admin) -> list[dict[str, Any]]:
    """Return the usage of each group. One that does not answer has the reason in `error`."""
    rows = []
    for route in cluster.call(ListRoutes()).routes:
        row = {"node": route.node, "group": route.group, "error": ""}
        try:
            rows.append({**row, **to_document(cluster.call(GetWorkerUsage(group=route.group)))})
        except ClusterError as error:
            rows.append({**row, "error": str(error)})
    return rows


def resources(caller: Caller) -> Answer:
    with caller.cluster() as cluster:
        return {"nodes": node_usage(cluster), "workers": _worker_usage(cluster)}


def method_list(caller: Caller) -> Answer:
    with caller.cluster() as cluster:
        return {"methods": methods_of(_worker_usage(cluster))}


def drill(
    caller: Caller,
    kill: Literal["worker", "gossip", "node", "gateway"],
    group: Group | None = None,
    load: Annotated[float, msgspec.Meta(ge=1, le=5_000)] = 200.0,
    seconds: Annotated[float, msgspec.Meta(ge=3, le=DRILL_S)] = 9.0,
) -> Answer:
    from connserver.cli.drill.command import prepare
    from connserver.console.drilling import carry_out

    plan, victim = prepare(caller.console.config, kill, group, load, seconds)
    return caller.start("drill", lambda job: carry_out(plan, victim, job))


def operator_history(caller: Caller, limit: Limit = 100) -> Answer:
    return {"operations": caller.console.log.newest(limit)}
