"""Lists, attaches, reloads, rolls back and detaches plugins, and ends quarantines.

`groups` is "all", or comma-separated numbers such as "0,2". A change that deletes stored data needs `yes`,
and one that harms it needs `allow_harm`, unless `approve` obtains the consent. With `based_on`, a change
raises StateChanged if it would replace or load other code than the operator saw.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable
from functools import partial

from msgspec import UNSET, UnsetType, field
from msgspec.structs import asdict, replace

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, ignore, operation
from connserver.admin.plugins.change import Change, SeenDigests, all_groups, parse_groups
from connserver.admin.plugins.consent import Approve, Harm, Risks, require_consent
from connserver.admin.plugins.folders import describe_modified_sources, find_folder, pack_folder, plan_reload
from connserver.admin.plugins.retries import with_retries
from connserver.admin.plugins.rollback_target import Choose
from connserver.admin.plugins.rollout import Rollout, roll_out
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.plugins import (
    ClusterPlugins,
    InvisibleFieldRow,
    ListPlugins,
    QuarantinedMethod,
    QuarantineReleased,
    ReleaseQuarantine,
    ResetFieldRow,
)
from connserver.cluster.findings import Finding
from connserver.errors import ClusterError


class PluginListing(ClusterPlugins):
    """The plugins of all workers. `notes` names the source folders that changed after they were loaded."""

    notes: list[str]


class ChangeReport(AdminRecord, kw_only=True, omit_defaults=True):
    """A `Rollout` as operators see it. A dry run has the action "check" and no `way_back`.

    The lists are filters on its findings.
    """

    action: str
    plugin: str
    was: list[str]
    now: str
    versions: str
    digest: str | UnsetType = UNSET
    """For a dry run: the code that it has checked."""
    groups: list[int]
    same: list[int]
    way_back: str | UnsetType = UNSET
    took_ms: int
    invisible: list[InvisibleFieldRow]
    resets: list[ResetFieldRow] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    deletes: list[str] = field(default_factory=list)
    """Sentences about the stored data that the change deletes."""
    harms: list[Harm] = field(default_factory=list)
    """Their sentences are also among the `warnings` or `client_breaks`."""
    client_breaks: list[str] = field(default_factory=list)
    verdict: str | UnsetType = UNSET
    """For a dry run: whether the change is possible, or which consent it needs."""


@operation("plugin.list", VIEWER, Effect.READS)
def list_plugins(admin: Admin) -> PluginListing:
    """List the plugins of every running worker."""
    listing = admin.call(ListPlugins())
    notes = describe_modified_sources(admin, listing.plugins)
    return PluginListing(listing.plugins, listing.more, notes=notes)


@operation("plugin.attach", OPERATOR, Effect.DISRUPTS)
def attach_plugin(
    admin: Admin,
    path: Name,
    groups: Name = "all",
    yes: bool = False,
    allow_harm: bool = False,
    *,
    timeout_ms: int | None = None,
    approve: Approve | None = None,
    warn: Callable[[str], None] = ignore,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Attach the plugin in a directory. `warn` is called if its HTTP routes will not be served."""
    folder = find_folder(path, admin.config)
    change = Change(
        action="attach",
        package=pack_folder(folder),
        folder=str(folder.resolve()),
        timeout_ms=timeout_ms,
        allow_harm=allow_harm,
    )
    approve = approve or partial(require_consent, yes=yes, allow_harm=allow_harm)
    rollout = roll_out(admin, change, _selection(admin, groups), approve, show=show)
    if routes := rollout.unreachable_routes:
        warn(f"{', '.join(routes)}: served only when the plugin is attached to all groups")
    return _report("attach", rollout)


@operation("plugin.reload", OPERATOR, Effect.DISRUPTS)
def reload_plugin(
    admin: Admin,
    name: Name,
    path: Name | None = None,
    groups: Name = "all",
    yes: bool = False,
    allow_harm: bool = False,
    based_on: SeenDigests | None = None,
    *,
    timeout_ms: int | None = None,
    approve: Approve | None = None,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Reload a plugin from `path`, or from its source directory."""
    change = plan_reload(admin, name, path, groups, timeout_ms)
    change = dataclasses.replace(change, allow_harm=allow_harm, based_on=based_on)
    approve = approve or partial(require_consent, yes=yes, allow_harm=allow_harm)
    rollout = roll_out(admin, change, _selection(admin, groups), approve, show=show)
    return _report("reload", rollout)


@operation("plugin.check", OPERATOR, Effect.READS)  # not for viewers, because it runs the code in `path`
def check_reload(
    admin: Admin,
    name: Name,
    path: Name | None = None,
    groups: Name = "all",
    complete: bool = True,
    *,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Report what `reload_plugin` would do. A `complete` check also reads all that a reload only samples."""
    change = plan_reload(admin, name, path, groups, verb="reload --dry-run")
    if complete:
        change = dataclasses.replace(change, depth="full")
    rollout = roll_out(admin, change, _selection(admin, groups), dry_run=True, show=show)
    assert change.package is not None
    verdict = Risks(rollout.findings).verdict()
    return replace(_report("check", rollout), digest=change.package.digest, way_back=UNSET, verdict=verdict)


@operation("plugin.rollback", OPERATOR, Effect.DISRUPTS)
def roll_back_plugin(
    admin: Admin,
    name: Name,
    groups: Name = "all",
    yes: bool = False,
    allow_harm: bool = False,
    based_on: SeenDigests | None = None,
    *,
    approve: Approve | None = None,
    choose: Choose | None = None,
    switch_at_once: Callable[[int], bool] | None = None,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Switch a plugin to the version that ran before its last change; see `roll_out` for the questions."""
    change = Change(action="rollback", name=name, allow_harm=allow_harm, based_on=based_on)
    approve = approve or partial(require_consent, yes=yes, allow_harm=allow_harm)
    rollout = roll_out(
        admin,
        change,
        _selection(admin, groups),
        approve,
        choose=choose,
        switch_at_once=switch_at_once,
        show=show,
    )
    return _report("rollback", rollout)


@operation("plugin.detach", OPERATOR, Effect.DISRUPTS)
def detach_plugin(
    admin: Admin,
    name: Name,
    groups: Name = "all",
    based_on: SeenDigests | None = None,
    *,
    approve: Approve = require_consent,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Detach a plugin. Its objects and timers are kept."""
    change = Change(action="detach", name=name, based_on=based_on)
    return _report("detach", roll_out(admin, change, _selection(admin, groups), approve, show=show))


@operation("plugin.release", OPERATOR, Effect.CHANGES)
def release_quarantine(admin: Admin, incident: Name) -> QuarantineReleased:
    """Let the methods that were quarantined under an incident id run again."""
    released: list[QuarantinedMethod] = []

    def release() -> None:
        for group in all_groups(admin):
            send = partial(admin.call, ReleaseQuarantine(group=group, incident=incident))
            released.extend(with_retries(admin, group, send).released)

    admin.with_stamp(release)
    if not released:
        raise ClusterError(f"nothing is quarantined under {incident}; `cs-cluster status` shows what is")
    return QuarantineReleased(released)


def _selection(admin: Admin, groups: str) -> list[int] | None:
    return None if groups == "all" else parse_groups(admin, groups)


def _report(action: str, rollout: Rollout) -> ChangeReport:
    findings = rollout.findings
    others = [each for each in findings if each.code not in ("invisible", "reset", "client")]
    return ChangeReport(
        action=action,
        plugin=rollout.name,
        was=rollout.old_versions,
        now=rollout.new_version,
        versions=rollout.versions,
        groups=rollout.groups,
        same=rollout.skipped_groups,
        way_back=rollout.rollback_problem,
        took_ms=rollout.took_ms,
        invisible=invisible_rows(findings),
        deletes=[str(each) for each in findings if each.severity == "deletion"],
        resets=[
            ResetFieldRow(each.lost.kind, each.lost.field, each.text[:-1], each.severity == "note")
            for each in findings
            if each.code == "reset" and each.lost
        ],
        harms=[Harm(str(each), each.count, each.affected) for each in findings if each.severity == "harm"],
        client_breaks=[each.text for each in findings if each.code == "client"],
        warnings=[str(each) for each in others if each.severity != "deletion"],
    )


def invisible_rows(findings: Iterable[Finding]) -> list[InvisibleFieldRow]:
    """Select the stored data that becomes invisible, for `--json`."""
    return [
        InvisibleFieldRow(
            **asdict(each.lost), objects=None if each.is_partial else each.count, text=str(each)
        )
        for each in findings
        if each.code == "invisible" and each.lost
    ]
