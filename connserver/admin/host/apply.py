"""Applies a modified cluster.toml to the running cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.following import continuing
from connserver.admin.host.checks.check import validate
from connserver.admin.host.checks.memory import memory_warnings
from connserver.admin.host.checks.ports import refuse_taken_endpoints
from connserver.admin.host.checks.prerequisites import few_nodes
from connserver.admin.host.deletions import deletions
from connserver.admin.host.service_limits import refuse_unrunnable
from connserver.admin.host.settings import (
    SettingsChange,
    Snapshot,
    follow_change,
    on_this_host,
    plan_change,
    propose_change,
    read_snapshot,
    refuse_full_stop,
)
from connserver.admin.host.settings_file import file_state
from connserver.admin.operations import Effect, ignore, operation
from connserver.admin.roles import OPERATOR
from connserver.admin.status import refuse_lost_groups
from connserver.cluster.admin_api.base import AdminRecord
from connserver.config import ClusterConfig
from connserver.config.changes import Change
from connserver.config.checks import check_all
from connserver.config.differences import Difference, listed
from connserver.config.merge import merge
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ClusterError
from connserver.supervisor.interface.settings import read_settings, with_dsn

PLUGINS_STAY: Final = (
    "the partition groups keep their current plugins. `cs-cluster plugin attach` and `cs-cluster plugin "
    "detach` change them."
)


class ChangedSetting(AdminRecord):
    """A setting with its old and new value."""

    setting: str
    old: object
    new: object


class ApplyResult(AdminRecord, omit_defaults=True):
    """What `apply` has changed. `differing` lists the other hosts' nodes that a dry run would restart."""

    changes: list[ChangedSetting]
    restarted: list[str]
    differing: list[str]
    deletes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyPlan:
    """A validated change, with warnings for the operator and a description of the data that it deletes."""

    change: SettingsChange
    before: Snapshot
    local_nodes: list[str]
    notes: list[str]
    deletes: list[str]
    file_text: str = ""
    """The shared settings in the file that is applied. If it is stale, they differ from the new ones."""

    def result(self, *, is_applied: bool) -> ApplyResult:
        """Describe the change after it was applied, or for a dry run."""
        nodes = self.change.nodes
        return ApplyResult(
            changes=[ChangedSetting(each.setting, each.old, each.new) for each in self.change.differences],
            restarted=nodes if is_applied else [],
            differing=[] if is_applied else [node for node in nodes if node not in self.local_nodes],
            deletes=tuple(self.deletes),
        )


def plan_apply(
    admin: Admin,
    *,
    undo: bool,
    on_differences: Callable[[Sequence[Difference]], None],
    show: Callable[[str], None] = ignore,
    base: str | None = None,
) -> ApplyPlan:
    """Plan a change to the configuration of `admin` or, with `undo`, back to the previous settings.

    Only what differs from the shared settings `base` is applied. The default is what cluster.toml had when it
    last took effect, and "" applies all of it.

    Raises ConfigError or ClusterError if the change is impossible. `on_differences` is called before the
    change is checked, so that the operator also sees a change that is rejected.
    """
    notes = [] if undo else validate(admin.config)
    before = read_snapshot(admin)
    running = read_settings(admin.locations.cluster_dir)
    first = next(iter(running.values()))
    if undo and not before.settings.former:
        raise ClusterError(
            "there is nothing to restore: the settings have not changed since the cluster was created"
        )
    config = with_shared(first, before.settings.former) if undo else on_this_host(admin.config, first)
    written = "" if undo else shared_text(config)
    if not undo:
        state = file_state(admin, before.settings, running)
        if base is not None:
            state = replace(state, wanted=merge(base, written, state.active))
        if state.wanted != written:
            config = _merged(config, state.wanted)
            if few_nodes(admin.config) != few_nodes(config):
                notes = [note for note in notes if note != few_nodes(admin.config).note]
            notes.append(state.stale_note(config.file.name))
    change = plan_change(config, running, before.settings)
    on_differences(change.differences)
    refuse_full_stop(change.differences)
    refuse_lost_groups(before.status, [node.name for node in config.nodes])
    refuse_unrunnable(config, first)
    refuse_taken_endpoints(
        config, [replace(old, local=replace(old.local, node=node)) for node, old in running.items()]
    )
    if plugins := [each.setting for each in change.differences if each.change is Change.PLUGINS]:
        notes.append(f"{listed(plugins)}: {PLUGINS_STAY}")
    own_opt_outs = {*(config.local.opt_outs or ()), *(first.local.opt_outs or ())}
    opt_outs = [each.setting for each in change.differences if each.setting in own_opt_outs]
    if opt_outs and len(running) < len(config.nodes):
        notes.append(
            f"{listed(opt_outs)}: each machine's own {config.file.name} decides whether the safe default is "
            "turned off. Apply this edit on the other machines too, or use `cs-cluster deploy`."
        )
    if first.https.domain not in ("", config.https.domain) and config.obtains_certificate:
        notes.append(
            f"https.domain: {first.https.domain} is no longer served, and {config.https.domain} only once it "
            "has a certificate. Its DNS records must already name this machine."
        )
    active = with_shared(first, before.settings.text or shared_text(first))
    if any(
        each.limits.worker_memory_mb != config.limits.worker_memory_mb for each in (active, *running.values())
    ):
        notes += memory_warnings(with_dsn(config))
    deletes = deletions(active, with_dsn(config), show)
    return ApplyPlan(
        change=change,
        before=before,
        local_nodes=list(running),
        notes=notes,
        deletes=deletes,
        file_text=written,
    )


def _merged(config: ClusterConfig, settings: str) -> ClusterConfig:
    """Return `config` with the settings of a merge. Each side was valid, but their combination may not be."""
    merged = with_shared(config, settings)
    if problems := [problem.message for problem in check_all(with_dsn(merged), frozenset({"plugins"}))]:
        raise ClusterError(
            f"{config.file.name} is stale, and its edits conflict with newer settings: "
            f"{'; '.join(problems)}. Run `cs-cluster config pull`, and correct the file"
        )
    return merged


@operation("apply", OPERATOR, Effect.DISRUPTS, in_console=False)
def apply_settings(
    admin: Admin,
    file: str | None = None,
    undo: bool = False,
    *,
    plan: ApplyPlan,
    say: Callable[[str], None] = ignore,
) -> ApplyResult:
    """Carry out a plan, and wait until the nodes have restarted. `file` is only for the audit log."""
    number = propose_change(admin, plan.change, plan.before, plan.file_text)
    with continuing(say):
        follow_change(admin, plan.change, plan.before, number, say)
    return plan.result(is_applied=True)
