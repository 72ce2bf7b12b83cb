"""Edits the active settings from any machine, and brings a stale cluster.toml up to date."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from connserver.admin.client import Admin
from connserver.admin.following import continuing
from connserver.admin.host.apply import ApplyPlan, ApplyResult, plan_apply
from connserver.admin.host.settings import follow_change, propose_change, report_file
from connserver.admin.host.settings_file import ConfigLoader, FileState, active_text, file_state, file_text
from connserver.admin.operations import Effect, operation
from connserver.admin.output_files import save
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.topology import GetActiveSettings
from connserver.config.differences import Difference
from connserver.config.shared import shared_text
from connserver.errors import ClusterError
from connserver.util.text_file import encode_like


@dataclass(frozen=True, slots=True)
class Draft:
    """The active settings as the `text` of a cluster.toml, and the `state` and `content` of that file."""

    text: str
    state: FileState
    content: bytes


def open_draft(admin: Admin) -> Draft:
    """Return the settings for an operator to edit."""
    state = file_state(admin, admin.call(GetActiveSettings()))
    return Draft(active_text(admin, state), state, admin.config.file.read_bytes())


def plan_edit(
    admin: Admin,
    draft: Draft,
    text: str,
    load_config: ConfigLoader,
    on_differences: Callable[[Sequence[Difference]], None],
) -> ApplyPlan:
    """Plan the change from a draft to `text`. Changes that others have made in the meantime are kept."""
    with Admin(load_config(text), admin.locations, admin.operator, lazy=True, clock=admin.clock) as edited:
        return plan_apply(edited, undo=False, on_differences=on_differences, base=draft.state.active)


@operation("config.edit", OPERATOR, Effect.DISRUPTS, in_console=False)
def edit_settings(
    admin: Admin, *, draft: Draft, text: str, plan: ApplyPlan, say: Callable[[str], None]
) -> ApplyResult:
    """Activate an edit, save it in this host's cluster.toml if possible, and wait for the rolling restart."""
    file = admin.config.file
    number = propose_change(admin, plan.change, plan.before)
    if draft.state.edits or file.read_bytes() != draft.content:
        say(f"{file.name} has edits that were not applied, so it is left as it is.")
    else:
        try:
            save(file, encode_like(text, draft.content))
            report_file(admin, plan.file_text)
        except ClusterError as error:
            say(f"{error}. The change applies without it.")
    with continuing(say):
        follow_change(admin, plan.change, plan.before, number, say)
    return plan.result(is_applied=True)


@operation("config.pull", OPERATOR, Effect.CHANGES, in_console=False)
def pull_settings(admin: Admin, *, load_config: ConfigLoader) -> list[Difference]:
    """Write the newer settings that cluster.toml lacks into it, and return them. Its own edits stay."""
    file = admin.config.file
    state = file_state(admin, admin.call(GetActiveSettings()))
    if state.written == state.wanted:
        return []
    text = file_text(admin.config, state.wanted)
    assert shared_text(load_config(text)) == state.wanted, "the settings cannot be written as TOML"
    save(file, encode_like(text, file.read_bytes()))
    report_file(admin, state.active)  # what differs from that is an edit
    return state.missing
