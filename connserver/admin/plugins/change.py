"""Changes the plugins of a running cluster: validates a change everywhere, then switches group by group.

* Every primary, and one backup per node, checks the change before the first group switches. If any of them
  rejects it, nothing is changed.
* Then every worker imports the new version, one at a time and backups first. A version that ends a worker
  despite the check therefore ends only one, and has not been stored when that worker restarts.
* The operator's consent travels with the change, so a primary can refuse harm that arose after the check.
* Groups that switch later, or not at all, first get the migrations they need for the new version's calls.
* A rollback ignores backups that are down, and waits for a crashed primary to be retried, because it is the
  remedy for a version that keeps crashing workers.
* If a worker crashes during the switch, its successor is asked whether the change committed. If not, only a
  detach is sent again, because the new version's migrations may have caused the crash.
* If the change fails or is interrupted after some groups have switched, the error names those groups and the
  command that completes the change.
* If a group splits before it has switched, the new group gets the change as well.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, Literal

from msgspec.structs import asdict, replace

from connserver import system
from connserver.admin.backup.marks import try_mark
from connserver.admin.client import Admin
from connserver.admin.operations import ignore
from connserver.admin.plugins.consent import ALLOW_HARM, UNCHANGED, Approve, Harm, Risks, require_consent
from connserver.admin.plugins.retries import (
    FAILOVER_TIMEOUT_S,
    RETRY_INTERVAL_S,
    call_with_progress,
    wait_until_served,
    with_retries,
)
from connserver.admin.plugins.rewrites import count_rewrites, wait_for_rewrites
from connserver.admin.plugins.workers import describe_loss, loss_advice, ready_workers, worker_of
from connserver.admin.polling import attempts, until
from connserver.admin.status import route_of
from connserver.cluster.admin_api.plugins import (
    ALL_HARM,
    ChangePlugin,
    CheckPluginChange,
    GroupPlugins,
    ListGroupPlugins,
    PluginChanged,
    PluginPlan,
    PluginRow,
    PreloadPluginChange,
)
from connserver.cluster.admin_api.status import GetStatus, ProcessStatus, Route
from connserver.errors import (
    OUTCOME_UNKNOWN,
    TRY_AGAIN,
    ClusterError,
    DeliversAgain,
    OutcomeUnknown,
    Retryable,
)
from connserver.plugin.impacts import Impact, deletions, totals
from connserver.plugin.invisible_fields import InvisibleField, merged
from connserver.plugin.package import Package
from connserver.plugin.reset_fields import ResetField, distinct
from connserver.protocol.ids import Groups, object_id

CRASH_LOOP_TIMEOUT_S: Final = 45.0
"""Longer than a supervisor waits before it retries a worker that keeps crashing."""
PREVIEW_TIMEOUT_S: Final = 10.0


class WorkerUnavailable(ClusterError):
    """A change was not made because a worker could not take it, for example during its restart."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A requested change. `name` is empty for an attach, because the package contains it."""

    action: Literal["attach", "detach", "reload", "rollback"]
    name: str = ""
    package: Package | None = None
    folder: str = ""
    """The folder that the package was read from."""
    timeout_ms: int | None = None
    allow_harm: bool = False
    """Whether primaries also accept harm that arises after the check."""
    accepted: tuple[str, ...] = ()
    """The harms and resets that were approved. `roll_out` fills this in."""

    def request(self, group: int, revision: int) -> ChangePlugin:
        """Return the request that applies this change to one revision of a group's plugin set."""
        return ChangePlugin(
            group=group,
            action=self.action,
            name=self.name,
            code=self.package.data if self.package else b"",
            folder=self.folder,
            timeout_ms=self.timeout_ms,
            revision=revision,
        )

    def approved_request(self, group: int, plan: PluginPlan) -> ChangePlugin:
        """Return the request with the operator's consent, which only a primary that tests values needs."""
        request = self.request(group, plan.revision)
        if not plan.tests_values:
            return request
        if self.allow_harm:
            return replace(request, accepted=(ALL_HARM, *self.accepted))
        return replace(request, accepted=self.accepted)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """A completed change, or the prediction of a dry run."""

    name: str
    old_versions: list[str]
    new_version: str
    groups: list[int]
    skipped_groups: list[int]
    """The groups that already had the change."""
    rollback_problem: str
    """Why a rollback is impossible once the new version has written objects, or ""."""
    took_ms: int
    invisible: list[InvisibleField]
    risks: Risks
    impacts: list[str]
    """What it does to stored data, apart from deletions."""
    warnings: list[str]
    unreachable_routes: list[str]
    """The HTTP routes of a plugin that was attached to only some of the groups."""


class GroupPlugin(PluginRow):
    """A plugin, and the group whose primary runs it."""

    group: int


def all_groups(admin: Admin) -> list[int]:
    """Return the numbers of all partition groups."""
    return list(range(len(admin.groups)))


def parse_groups(admin: Admin, text: str) -> list[int]:
    """Parse the value of `--groups`. Raises ClusterError if a group does not exist."""
    existing = all_groups(admin)
    if text == "all":
        return existing
    try:
        groups = sorted({int(part) for part in text.split(",")})
    except ValueError:
        raise ClusterError(f"--groups {text}: expected all, or group numbers such as 0,2") from None
    if not all(group in existing for group in groups):
        raise ClusterError(f"--groups {text}: the partition groups are 0 to {existing[-1]}")
    return groups


def running_plugins(admin: Admin, groups: Iterable[int]) -> list[GroupPlugin]:
    """Return the plugins that the primaries of these groups run, with one row per plugin and group."""
    return [
        GroupPlugin(**asdict(plugin), group=group)
        for group in groups
        for plugin in _read_plugin_set(admin, group).plugins
    ]


def running_warnings(admin: Admin) -> list[str]:
    """Return the load-time warnings of the plugins that the primaries run."""
    return sorted({text for group in all_groups(admin) for text in _read_plugin_set(admin, group).warnings})


def roll_out(
    admin: Admin,
    change: Change,
    groups: Sequence[int],
    approve: Approve = require_consent,
    *,
    dry_run: bool = False,
    check_backups: bool = True,
    show: Callable[[str], None] = ignore,
) -> Rollout:
    """Make a change in these groups. After a ClusterError nothing has changed, unless its message says so.

    `show` gets the current step, and "" before `approve` is called. A dry run needs no approval.
    Without `check_backups`, only primaries try the change in a separate process. Backups still import it
    before the switch, and refuse it if they lack the memory, but the import may crash one of them.
    """
    started_at = admin.clock.monotonic()
    group_count = len(admin.groups)
    if change.action == "rollback":
        _wait_for_primaries(admin, groups, show)
    skipped = _groups_with_change(admin, change, groups)
    checked_nodes = set() if check_backups else {node.name for node in admin.call(GetStatus()).nodes}
    with nullcontext() if dry_run else _before_switching(change, groups):
        plans = _check_all(
            admin, change, [group for group in groups if group not in skipped], checked_nodes, show
        )
    _check_receipts_elsewhere(admin, change, groups, checked_nodes, show)
    show("")
    _refuse_diverging_rollback(change, plans)
    canary_impacts = [*_canary_impacts(admin, change, plans), *_third_versions(admin, change, plans)]
    impacts = [*_impacts(plans.values()), *canary_impacts]
    risks = _risks(list(plans.values()), impacts)
    switched: list[PluginChanged] = []
    warnings = {text for plan in plans.values() for text in plan.warnings}
    if not dry_run:
        approve(_risks_to_approve(change, risks, plans, impacts))
        accepted = (*(each.text for each in impacts if each.harms), *(reset.key for reset in risks.resets))
        change = dataclasses.replace(change, accepted=accepted)
        if problem := _prepare_switch(admin, change, plans, show):
            warnings.add(problem)
        switched = _switch_all(admin, change, plans, group_count, show)
        # Players have kept writing since the check, so only the switch knows who was harmed.
        harms = [impact for impact in (*_impacts(switched), *canary_impacts) if impact.harms]
        impacts = [*harms, *(impact for impact in impacts if not impact.harms)]
        risks = _risks([*plans.values(), *switched], impacts)
    results: Sequence[PluginPlan] = switched or list(plans.values())
    is_partial_attach = change.action == "attach" and len(groups) < len(admin.groups)
    return Rollout(
        name=results[-1].name,
        old_versions=sorted({result.was for result in results}),
        new_version=results[-1].now,
        groups=list(plans),
        skipped_groups=skipped,
        rollback_problem=next((result.way_back for result in switched if result.way_back), ""),
        took_ms=round((admin.clock.monotonic() - started_at) * 1000),
        invisible=_invisible_fields(results),
        risks=risks,
        impacts=[str(impact) for impact in impacts if not impact.deletes],
        warnings=sorted(warnings),
        unreachable_routes=switched[-1].paths if switched and is_partial_attach else [],
    )


def _risks_to_approve(
    change: Change, risks: Risks, plans: dict[int, PluginPlan], impacts: Sequence[Impact]
) -> Risks:
    if change.action == "detach":
        # A detach keeps all stored data, and removes the plugin's fields and methods on purpose.
        return Risks(risks.deletes, [replace(reset, is_removed=True) for reset in risks.resets])
    if change.package is not None:
        risks = dataclasses.replace(risks, doubts=_doubts(plans.values(), impacts))
    return dataclasses.replace(risks, is_rollback=change.action == "rollback")


def _check_receipts_elsewhere(
    admin: Admin, change: Change, groups: Sequence[int], nodes: set[str], show: Callable[[str], None]
) -> None:
    """Refuse a canary that would accept receipts which other groups have recorded as redeemed."""
    if change.package is None:  # a rollback must not wait for other groups
        return
    for group in sorted(set(all_groups(admin)) - set(groups)):
        try:
            if _read_plugin_set(admin, group).fixed_kinds:
                _check(admin, change, group, nodes, show)
        except DeliversAgain:
            raise
        except ClusterError:
            continue  # any other objection concerns only that group, which does not change


def preview(admin: Admin, change: Change, groups: Sequence[int]) -> list[str]:
    """Describe what a change would do to the stored data of these groups.

    Raises ClusterError if the change would be rejected, and TimeoutError rather than wait for a long scan.
    This is cheaper than a dry run. Unless the verdict depends on each group's values, it asks only the first
    group's primary, and one primary for each kind with fixed options that has objects elsewhere.
    """
    deadline = admin.clock.monotonic() + PREVIEW_TIMEOUT_S

    def check_deadline(progress: str = "") -> None:
        if admin.clock.monotonic() >= deadline:
            raise TimeoutError

    first, *others = groups
    all_nodes = {node.name for node in admin.call(GetStatus()).nodes}
    plans = [_check(admin, change, first, all_nodes, check_deadline)]
    if not plans[0].tests_values:
        by_kind = {kind: group for group in others for kind in _read_plugin_set(admin, group).fixed_kinds}
        others = sorted(set(by_kind.values()))
    for group in others:
        check_deadline()
        plans.append(_check(admin, change, group, all_nodes, check_deadline))
    invisible = _invisible_fields(plans)
    impacts = _impacts(plans)
    if len(plans) < len(groups):
        invisible = [replace(field, objects=None) for field in invisible]
        impacts = [replace(impact, is_partial=True) for impact in impacts]
    risks = _risks(plans, impacts)
    return [
        *([f"that {risks.verdict()}"] if risks.missing_flags() else []),
        *(f"then {field}" for field in invisible),
        *(reset.text for reset in risks.resets),
        *map(str, impacts),
        *risks.client_breaks,
    ]


def _risks(plans: Sequence[PluginPlan], impacts: Sequence[Impact]) -> Risks:
    return Risks(
        deletes=deletions(impacts),
        resets=distinct(ResetField(**asdict(reset)) for plan in plans for reset in plan.resets),
        harms=[Harm(str(impact), impact.count, impact.affected) for impact in impacts if impact.harms],
        client_breaks=sorted({text for plan in plans for text in plan.client_breaks}),
    )


def _doubts(plans: Iterable[PluginPlan], impacts: Iterable[Impact]) -> list[str]:
    invisible = [f"With this version, {field}." for field in _invisible_fields(plans)]
    return invisible + [str(impact) for impact in impacts if impact.asks]


def _impacts(plans: Iterable[PluginPlan]) -> list[Impact]:
    return totals([Impact(**asdict(row)) for plan in plans for row in plan.impacts or ()])


def _invisible_fields(plans: Iterable[PluginPlan]) -> list[InvisibleField]:
    return merged(InvisibleField.of(asdict(field)) for plan in plans for field in plan.invisible)


# --- checking ---


def _groups_with_change(admin: Admin, change: Change, groups: Sequence[int]) -> list[int]:
    """Return the groups in which an earlier, interrupted attempt has already made the change."""
    plugins = running_plugins(admin, groups)
    changed: set[int] = set()
    if change.action == "detach":
        changed = set(groups) - {plugin.group for plugin in plugins if plugin.name == change.name}
    elif change.package is not None and change.timeout_ms is None:
        changed = {plugin.group for plugin in plugins if plugin.digest == change.package.digest}
    # If no group needs the change, skip none, so that a worker rejects it with the reason.
    return [] if changed == set(groups) else sorted(changed)


def _check_all(
    admin: Admin, change: Change, groups: Sequence[int], checked_nodes: set[str], show: Callable[[str], None]
) -> dict[int, PluginPlan]:
    """Check a change in these groups. If it raises a schema, an earlier rollback has to finish first."""
    is_rewriting = change.action == "reload" and count_rewrites(admin) > 0
    plans = {}
    for group in groups:
        show(f"checking the {change.action} in group {group}")
        plans[group] = _check(admin, change, group, checked_nodes, show)
        if is_rewriting and plans[group].raises_schema:
            wait_for_rewrites(admin, show)
            is_rewriting = False
            plans[group] = _check(admin, change, group, checked_nodes, show)
    return plans


def _check(
    admin: Admin, change: Change, group: int, checked_nodes: set[str], show: Callable[[str], None] = ignore
) -> PluginPlan:
    """Check a change on the group's primary and on its backups outside `checked_nodes`, which it extends.

    Returns the primary's plan.
    """
    wait_until_served(admin, group)
    route = route_of(admin, group)
    if route.state != "ready":
        raise WorkerUnavailable(f"group {group} is {route.state}: {route.reason}{UNCHANGED}")
    unchecked = {node.name for node in admin.call(GetStatus()).nodes if node.state == "alive"} - checked_nodes
    backups = [node for node in route.replicas if node != route.node and node in unchecked]
    if change.action == "rollback":
        ready = {worker.node for worker in ready_workers(admin, group, skip_others=True)}
        backups = [node for node in backups if node in ready]
    # Given the revision, a backup that has not yet applied the previous change asks for a retry.
    arguments = asdict(change.request(group, _read_plugin_set(admin, group).revision))
    for node in [*backups, route.node]:
        request = CheckPluginChange(node=node, **arguments)
        try:
            plan = with_retries(admin, group, partial(call_with_progress, admin, group, request, show))
        except ClusterError as error:
            raise _unchanged(error, f"group {group} on {node}") from None
        checked_nodes.add(node)
    return plan


def _refuse_diverging_rollback(change: Change, plans: dict[int, PluginPlan]) -> None:
    """After a change of only some groups, a rollback of all would swap their versions or add a third."""
    by_digest: dict[str, list[int]] = {}
    for group, plan in plans.items():
        by_digest.setdefault(plan.digest, []).append(group)
    if change.action == "rollback" and len(by_digest) > 1:
        outcomes = (
            f"{plans[groups[0]].now} in group {', '.join(map(str, groups))}" for groups in by_digest.values()
        )
        raise ClusterError(
            f"the groups have different previous versions of {change.name}: {' and '.join(outcomes)}. See "
            f"`cs-cluster plugin list`, and choose the groups to roll back with --groups{UNCHANGED}"
        )


def _read_plugin_set(admin: Admin, group: int) -> GroupPlugins:
    try:
        return with_retries(admin, group, lambda: admin.call(ListGroupPlugins(group=group)))
    except ClusterError as error:
        raise _unchanged(error, f"while reading the plugins of group {group}") from None


def _wait_for_split_groups(admin: Admin, parents: Iterable[int]) -> None:
    """Wait until `admin.groups` includes every group that has split off from these groups.

    A primary serves again right after its split, but the routing table lags until it has a worker's report.
    """
    count = max(_read_plugin_set(admin, group).group_count for group in parents)
    if not until(admin.clock, lambda: len(admin.groups) >= count, FAILOVER_TIMEOUT_S):
        raise WorkerUnavailable(f"group {count - 1} is still starting after a split: {TRY_AGAIN}{UNCHANGED}")


def _unchanged(error: ClusterError, where: str) -> ClusterError:
    """Reword the error of a read-only request, whose outcome is known even if the worker crashed."""
    reason = str(error).removesuffix(UNCHANGED).partition(f"; {OUTCOME_UNKNOWN}")[0]
    text = f"{reason} ({where}){UNCHANGED}"
    if isinstance(error, Retryable):
        return WorkerUnavailable(text)
    return DeliversAgain(text) if isinstance(error, DeliversAgain) else ClusterError(text)


# --- groups that run different versions ---


def _other_versions(admin: Admin, change: Change, plans: dict[int, PluginPlan]) -> dict[int, str]:
    """Return the digest of each group in the cluster that runs another version than the new one."""
    groups = all_groups(admin)
    plan = next(iter(plans.values()))
    if change.action == "rollback":  # it can be urgent, so it does not depend on groups that it leaves alone
        groups = [group for group in groups if group in plans or route_of(admin, group).state == "ready"]
    plugins = running_plugins(admin, groups)
    return {
        each.group: each.digest for each in plugins if each.name == plan.name and each.digest != plan.digest
    }


def _canary_impacts(admin: Admin, change: Change, plans: dict[int, PluginPlan]) -> list[Impact]:
    """Return what happens to calls between groups, if a group keeps a version that the change replaces."""
    impacts = {row.text: Impact(**asdict(row)) for plan in plans.values() for row in plan.canary_impacts}
    if not impacts:
        return []
    digests = _other_versions(admin, change, plans)
    replaced = {digest for group, digest in digests.items() if group in plans}
    kept = {digest for group, digest in digests.items() if group not in plans}
    if replaced.isdisjoint(kept):
        return []
    return list(impacts.values())


def _third_versions(admin: Admin, change: Change, plans: dict[int, PluginPlan]) -> list[Impact]:
    """Stop a second canary, which may give the same schema number or name another meaning than the first."""
    if change.action != "reload" or not any(plan.needs_announcement for plan in plans.values()):
        return []
    digests = _other_versions(admin, change, plans)
    compared = {digest for group, digest in digests.items() if group in plans}
    others = [str(group) for group, digest in digests.items() if digest not in compared]
    if not others:
        return []
    text = (
        f"Group {', '.join(others)} runs a third version, which may misread what this one migrates. "
        "To prevent that, first finish or roll back that canary."
    )
    return [Impact(text, "group", len(others), harms=True)]


def _announce(
    admin: Admin, change: Change, plans: dict[int, PluginPlan], show: Callable[[str], None]
) -> None:
    """Give the new version's migrations to every group that can get its calls while running another."""
    first, plan = next(iter(plans.items()))
    group_count = len(admin.groups)
    pending = sorted(_other_versions(admin, change, plans).keys() - {first})
    parents = [first]
    while True:
        for group in pending:
            _announce_to(admin, change, plan.name, group, show)
        # A group that splits off before its parent has the announcement does not inherit it.
        parents += pending
        _wait_for_split_groups(admin, parents)
        children = all_groups(admin)[group_count:]
        if not children:
            return
        group_count += len(children)
        pending = [
            each.group
            for each in running_plugins(admin, children)
            if each.name == plan.name and each.digest != plan.digest
        ]


def _announce_to(admin: Admin, change: Change, name: str, group: int, show: Callable[[str], None]) -> None:
    step = f"announcing the new version to group {group}"
    show(step)
    code = change.package.data if change.package else b""
    request = ChangePlugin(group=group, action="announce", name=name, code=code, folder=change.folder)
    try:
        with_retries(admin, group, partial(call_with_progress, admin, group, request, show))
    except ClusterError as error:
        raise _unchanged(error, f"while {step}") from None


# --- preloading ---


def _preload(admin: Admin, change: Change, group: int, plan: PluginPlan, show: Callable[[str], None]) -> None:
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
        raise _unchanged(error, where) from None


# --- switching ---


def _prepare_switch(
    admin: Admin, change: Change, plans: dict[int, PluginPlan], show: Callable[[str], None]
) -> str:
    """Load the new version everywhere, and mark a restore point. Return the mark's problem, or ""."""
    with _before_switching(change, list(plans)):
        for group, plan in plans.items():
            _preload(admin, change, group, plan, show)
        # Not earlier: `restore --before update` must not select a version that failed to load.
        label = f"{change.action} {next(iter(plans.values())).name}"
        problem = try_mark(admin, label, show, is_urgent=change.action in ("rollback", "detach"))
        if any(plan.needs_announcement for plan in plans.values()):
            _announce(admin, change, plans, show)
    return problem


def _switch_all(
    admin: Admin, change: Change, plans: dict[int, PluginPlan], group_count: int, show: Callable[[str], None]
) -> list[PluginChanged]:
    """Make a checked change in one group after another.

    `group_count` is the number of groups before the check. Newer groups that lack the change join `plans`.
    """
    switched: list[PluginChanged] = []
    while len(switched) < len(plans):
        groups = list(plans)
        for group in groups[len(switched) :]:
            show(
                f"switching group {group} ({len(switched) + 1} of {len(groups)}), once its indexes are built"
            )
            try:
                if group >= group_count:  # it has split off since the check
                    _preload(admin, change, group, plans[group], show)
                switched.append(_switch(admin, change, group, plans[group], show))
            except KeyboardInterrupt as interrupt:
                unknown = OutcomeUnknown("Interrupted; `cs-cluster plugin list` shows what runs")
                interrupt.add_note(str(_partial_failure(change, groups, len(switched), unknown)))
                raise
            except ClusterError as error:
                if not switched:
                    raise
                raise _partial_failure(change, groups, len(switched), error) from None
        _add_split_groups(admin, plans, group_count)
    return switched


def _add_split_groups(admin: Admin, plans: dict[int, PluginPlan], group_count: int) -> None:
    """Add a plan for each group that split off from a planned group before that group switched."""
    with suppress(ClusterError):  # these groups have switched, so their outage does not fail the change
        _wait_for_split_groups(admin, plans)
    groups = admin.groups
    for child in range(group_count, len(groups)):
        parent = Groups(groups.firsts[:child]).of(object_id(groups.firsts[child], 0))
        if child in plans or parent not in plans:
            continue
        has_change = False
        with suppress(ClusterError):  # the attempt to switch the group reports the problem
            has_change = _read_plugin_set(admin, child).revision > plans[parent].revision
        if not has_change:
            plans[child] = plans[parent]


def _switch(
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


def _partial_failure(change: Change, groups: Sequence[int], count: int, error: ClusterError) -> ClusterError:
    """Return the error for a change that succeeded only in the first `count` groups."""
    changed = ", ".join(map(str, groups[:count]))
    outcomes = [f"was done in group {changed}"] if count else []
    if isinstance(error, OutcomeUnknown):
        perhaps = "perhaps" if count else "may have been done"
        outcomes.append(f"{perhaps} in group {groups[count]}; if so, leave that one out of the next command")
    else:
        outcomes.append("not in the others")
    error_type = OutcomeUnknown if isinstance(error, OutcomeUnknown) else ClusterError
    return error_type(
        f"{error}. The {change.action} {' and '.join(outcomes)}. {_continuation(change, groups[count:])}"
    )


@contextmanager
def _before_switching(change: Change, groups: Sequence[int]) -> Iterator[None]:
    """Explain an interruption of a step that changes no group."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(f"Interrupted{UNCHANGED}. {_continuation(change, groups)}")
        raise


def _continuation(change: Change, groups: Sequence[int]) -> str:
    arguments = system.shell_words(change.folder) if change.action == "attach" else change.name
    if change.action == "reload":
        arguments += f" {system.shell_words(change.folder)}"
    if change.timeout_ms is not None:
        arguments += f" --handler-timeout-ms {change.timeout_ms}"
    if change.allow_harm:
        arguments += f" {ALLOW_HARM}"
    remaining = ",".join(map(str, groups))
    return f"Continue with `cs-cluster plugin {change.action} {arguments} --groups {remaining}`"


# --- failovers ---


def _wait_for_primaries(admin: Admin, groups: Sequence[int], show: Callable[[str], None]) -> None:
    def are_served() -> bool:
        unserved = next((group for group in groups if route_of(admin, group).state != "ready"), None)
        if unserved is not None:
            show(f"waiting for a worker of group {unserved} to restart")
        return unserved is None

    until(admin.clock, are_served, CRASH_LOOP_TIMEOUT_S)
