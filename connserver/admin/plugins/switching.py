"""The steps of a checked plugin change in one group: preloading, announcing and switching.

* Workers import the new version one at a time, backups first. A version that ends a worker despite the check
  therefore ends only one, and has not been stored when that worker restarts.
* If a worker crashes during the switch, its successor is asked whether the change committed. If not, only a
  detach is sent again, because the new version's migrations may have caused the crash.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import asdict, replace

from connserver.admin.client import Admin
from connserver.admin.plugins.change import Change, unchanged
from connserver.admin.plugins.retries import RETRY_INTERVAL_S, call_with_progress, with_retries
from connserver.admin.plugins.workers import describe_loss, loss_advice, ready_workers, worker_of
from connserver.admin.polling import attempts
from connserver.admin.status import route_of
from connserver.cluster.admin_api.plugins import (
    ChangePlugin,
    GroupPlugins,
    ListGroupPlugins,
    PluginChanged,
    PluginPlan,
    PreloadPluginChange,
)
from connserver.cluster.admin_api.status import GetStatus, ProcessStatus, Route
from connserver.errors import ClusterError, OutcomeUnknown, StalePlan


def preload(admin: Admin, change: Change, group: int, plan: PluginPlan, show: Callable[[str], None]) -> None:
    """Have each worker of a group import the new version, and stop at the first that cannot."""
    if change.action == "detach":
        return
    arguments = asdict(change.approved_request(group, plan))
    loaded_pids: dict[str, int] = {}  # by node
    where = f"group {group}"
    sent_at = 0.0

    def before_sending(step: str) -> None:
        nonlocal sent_at
        sent_at = admin.clock.monotonic()
        show(step)

    def load_next() -> bool:
        nonlocal where
        where = f"group {group}"
        ready = ready_workers(admin, group, skip_others=change.action == "rollback")
        if change.action == "rollback":
            # The running version may keep crashing workers, so their restarts are no reason to refuse.
            waiting = [each for each in ready if each.node not in loaded_pids]
        else:
            waiting = [each for each in ready if loaded_pids.get(each.node) != each.pid]
        if not waiting:
            return False
        worker = waiting[0]
        if worker.node in loaded_pids:  # a thread of the version may have ended it
            raise ClusterError(
                f"worker {worker.name} was restarted just after it had loaded the requested version. "
                f"{loss_advice(worker)}"
            )
        where += f" on {worker.node}"
        request = PreloadPluginChange(node=worker.node, **arguments)
        if worker.node != route_of(admin, group).node:  # a backup tests no values
            request = replace(request, accepted=())
        before_sending(f"loading the new version in {where}")
        try:
            call_with_progress(admin, group, request, before_sending)
        except OutcomeUnknown:
            raise ClusterError(
                describe_loss(admin, group, worker, admin.clock.monotonic() - sent_at)
            ) from None
        loaded_pids[worker.node] = worker.pid
        return True

    try:
        while with_retries(admin, group, load_next):
            pass
    except ClusterError as error:
        raise unchanged(error, where) from None


def announce(admin: Admin, change: Change, name: str, group: int, show: Callable[[str], None]) -> None:
    """Give a group that runs another version the migrations with which it can read the new one's calls."""
    step = f"announcing the new version to group {group}"
    show(step)
    code = change.package.data if change.package else b""
    request = ChangePlugin(
        group=group, action="announce", name=name, code=code, folder=change.folder, record=change.record
    )
    try:
        with_retries(admin, group, partial(call_with_progress, admin, group, request, show))
    except ClusterError as error:
        raise unchanged(error, f"while {step}") from None


def switch(
    admin: Admin, change: Change, group: int, plan: PluginPlan, show: Callable[[str], None]
) -> PluginChanged:
    """Make the change in one group exactly once. Workers reject it unless they have the plan's revision."""
    was_sent = False
    lost: tuple[Route, ProcessStatus] | None = None

    def attempt() -> PluginChanged:
        nonlocal was_sent, lost
        # The worker may have crashed between the commit and its reply.
        if was_sent and _has_committed(_wait_for_change(admin, group), plan):
            return PluginChanged(**asdict(plan), way_back="", paths=[])
        route = route_of(admin, group)
        if lost is not None:
            lost_route, lost_worker = lost
            is_replaced = (lost_route.node, lost_route.grant) != (route.node, route.grant)
            if is_replaced:  # the change may have crashed that primary, and would crash this one too
                raise ClusterError(describe_loss(admin, group, lost_worker))
        worker = worker_of(admin.call(GetStatus()), route.node, group)
        was_sent = True
        try:
            return call_with_progress(admin, group, change.approved_request(group, plan), show)
        except OutcomeUnknown:
            if worker is not None and change.action != "detach":
                lost = route, worker
            raise

    try:
        return with_retries(admin, group, attempt)
    except StalePlan:
        raise
    except OutcomeUnknown as error:
        raise OutcomeUnknown(f"{error} (group {group}; `cs-cluster plugin list` shows what runs)") from None
    except ClusterError as error:
        raise ClusterError(f"{error} (group {group})") from None


def _wait_for_change(admin: Admin, group: int) -> GroupPlugins:
    """Return a group's plugins once its primary is not changing them. Indexing can outlast a request."""
    for _ in attempts(admin.clock, every_s=RETRY_INTERVAL_S):
        if not (plugin_set := admin.call(ListGroupPlugins(group=group))).is_changing:
            break
    return plugin_set


def _has_committed(plugin_set: GroupPlugins, plan: PluginPlan) -> bool:
    digest = next((plugin.digest for plugin in plugin_set.plugins if plugin.name == plan.name), "")
    return plugin_set.revision == plan.revision + 1 and digest == plan.digest
