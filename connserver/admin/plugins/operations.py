"""Lists, attaches, reloads, rolls back and detaches plugins, and ends quarantines.

`groups` is "all", or comma-separated numbers such as "0,2". A change that deletes stored data is refused,
unless `yes` is true or `handlers` obtain the consent.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import UNSET, UnsetType, field
from msgspec.structs import replace

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, ignore, operation
from connserver.admin.plugins.change import (
    NO_HANDLERS,
    Change,
    DataLossHandlers,
    Rollout,
    all_groups,
    parse_groups,
    roll_out,
)
from connserver.admin.plugins.folders import describe_modified_sources, find_folder, pack_folder, plan_reload
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.plugins import (
    ClusterPlugins,
    InvisibleFieldRow,
    ListPlugins,
    QuarantineReleased,
    ReleaseQuarantine,
)
from connserver.errors import ClusterError
from connserver.plugin.reset_fields import ResetField


class PluginListing(ClusterPlugins):
    """The plugins of all workers. `notes` names the source folders that changed after they were loaded."""

    notes: list[str]


class ChangeReport(AdminRecord, kw_only=True, omit_defaults=True):
    """A `Rollout` as operators see it. A dry run has the action "check" and no `way_back`."""

    action: str
    plugin: str
    was: list[str]
    now: str
    groups: list[int]
    same: list[int]
    way_back: str | UnsetType = UNSET
    took_ms: int
    invisible: list[InvisibleFieldRow]
    resets: list[ResetField] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    deletes: list[str] = field(default_factory=list)
    """Sentences about the stored data that the change deletes."""


@operation("plugin.list", VIEWER, Effect.READS)
def list_plugins(admin: Admin) -> PluginListing:
    """List the plugins of every running worker."""
    listing = admin.call(ListPlugins())
    return PluginListing(listing.plugins, listing.more, notes=describe_modified_sources(listing.plugins))


@operation("plugin.attach", OPERATOR, Effect.DISRUPTS)
def attach_plugin(
    admin: Admin,
    path: Name,
    groups: Name = "all",
    yes: bool = False,
    *,
    timeout_ms: int | None = None,
    handlers: DataLossHandlers | None = None,
    warn: Callable[[str], None] = ignore,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Attach the plugin in a directory. `warn` is called if its HTTP routes will not be served."""
    folder = find_folder(path, admin.config)
    change = Change(
        action="attach", package=pack_folder(folder), folder=str(folder.resolve()), timeout_ms=timeout_ms
    )
    rollout = roll_out(admin, change, parse_groups(admin, groups), handlers or _unattended(yes), show=show)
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
    *,
    timeout_ms: int | None = None,
    handlers: DataLossHandlers | None = None,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Reload a plugin from `path`, or from its source directory."""
    change = plan_reload(admin, name, path, groups, timeout_ms)
    rollout = roll_out(admin, change, parse_groups(admin, groups), handlers or _unattended(yes), show=show)
    return _report("reload", rollout)


@operation("plugin.check", OPERATOR, Effect.READS)  # not for viewers, because it runs the code in `path`
def check_reload(
    admin: Admin,
    name: Name,
    path: Name | None = None,
    groups: Name = "all",
    *,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Report what `reload_plugin` would do, without changing anything."""
    change = plan_reload(admin, name, path, groups, verb="check")
    rollout = roll_out(admin, change, parse_groups(admin, groups), dry_run=True, show=show)
    return replace(_report("check", rollout), way_back=UNSET)


@operation("plugin.rollback", OPERATOR, Effect.DISRUPTS)
def roll_back_plugin(
    admin: Admin,
    name: Name,
    groups: Name = "all",
    yes: bool = False,
    *,
    handlers: DataLossHandlers | None = None,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Switch a plugin to the version that ran before its last reload or rollback."""
    change = Change(action="rollback", name=name)
    return _report(
        "rollback",
        roll_out(admin, change, parse_groups(admin, groups), handlers or _unattended(yes), show=show),
    )


@operation("plugin.detach", OPERATOR, Effect.DISRUPTS)
def detach_plugin(
    admin: Admin,
    name: Name,
    groups: Name = "all",
    *,
    handlers: DataLossHandlers = NO_HANDLERS,
    show: Callable[[str], None] = ignore,
) -> ChangeReport:
    """Detach a plugin. Its objects and timers are kept."""
    change = Change(action="detach", name=name)
    return _report("detach", roll_out(admin, change, parse_groups(admin, groups), handlers, show=show))


@operation("plugin.release", OPERATOR, Effect.CHANGES)
def release_quarantine(admin: Admin, incident: Name) -> QuarantineReleased:
    """Let the methods that were quarantined under an incident id run again."""
    released = [
        method
        for group in all_groups(admin)
        for method in admin.call(ReleaseQuarantine(group=group, incident=incident)).released
    ]
    if not released:
        raise ClusterError(f"nothing is quarantined under {incident}; `cs-cluster status` shows what is")
    return QuarantineReleased(released)


def _unattended(yes: bool) -> DataLossHandlers:
    return DataLossHandlers(on_deletions=ignore) if yes else NO_HANDLERS


def _report(action: str, rollout: Rollout) -> ChangeReport:
    return ChangeReport(
        action=action,
        plugin=rollout.name,
        was=rollout.old_versions,
        now=rollout.new_version,
        groups=rollout.groups,
        same=rollout.skipped_groups,
        way_back=rollout.rollback_problem,
        took_ms=rollout.took_ms,
        invisible=[InvisibleFieldRow(**invisible.row()) for invisible in rollout.invisible],
        deletes=rollout.deletes,
        resets=rollout.resets,
        warnings=[*rollout.impacts, *rollout.warnings],
    )
