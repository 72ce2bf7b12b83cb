"""Selects the actions to undo, and reads what `plan_undo` must know about them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime
from typing import Final
from uuid import UUID

from connserver.admin.calls import list_parked_calls
from connserver.admin.client import Admin
from connserver.admin.history.change import Change
from connserver.admin.history.payments import find_payments
from connserver.admin.history.plan import KeptAction, Options, Plan, plan_undo
from connserver.admin.history.reading import HistoryReader, open_history
from connserver.admin.history.timer_runs import find_timer_runs
from connserver.admin.history.unfinished import unfinished_actions
from connserver.admin.times import action_start, format_time
from connserver.admin.users import find_user, login_name_of
from connserver.cluster.admin_api.objects import MAX_UNDO_ACTIONS, ListUndos, UndoState
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id, parse_oid

MAX_LISTED_OTHERS: Final = 20


def plan_user(admin: Admin, user: str, since: datetime, options: Options) -> Plan:
    """Plan to undo the actions by and on a user that began after `since`."""
    with open_history(admin, consistent=True) as history:
        login = login_name_of(admin, user)
        selection, notes = _Selection(admin, history, replace(options, user=login)), []
        history_start = history.start_of(history.groups)
        if history_start > since:
            notes.append(f"The history begins at {format_time(history_start)} UTC. Earlier actions stay.")
        limit = MAX_UNDO_ACTIONS + len(selection.ignored) + 1
        actions = history.actions_of(named_id("user", login), max(history_start, since), limit)
        in_effect = [action for action in actions if action not in selection.ignored]
        if len(in_effect) > MAX_UNDO_ACTIONS:
            raise ClusterError(
                f"{user} has taken part in more than {MAX_UNDO_ACTIONS} actions since then: undo a shorter "
                "period first"
            )
        if not actions and find_user(admin, user) is None:
            notes.append(
                f"There is no user {user}, and the history has no action under that name: check the name."
            )
        others: list[Change] = []
        changes = history.changes_by(in_effect, others)
        plan = selection.plan(changes, others)
    plan.notes = notes + plan.notes
    return plan


def plan_action(admin: Admin, action: UUID, options: Options) -> Plan:
    """Plan to undo a single action, which may itself be an undo."""
    with open_history(admin, consistent=True) as history:
        selection = _Selection(admin, history, options)
        if action in selection.undone:
            raise ClusterError(f"the action {action} has already been undone")
        history.require_since(history.groups, action_start(action))
        others: list[Change] = []
        changes = history.changes_by([action], others)
        if not changes:
            raise ClusterError(f"the history has no action {action}")
        return selection.plan(changes, others)


class _Selection:
    """What both kinds of plan need from the running cluster.

    `undone` maps actions to the undos that reversed them. `ignored` holds those actions, and all undos.
    """

    def __init__(self, admin: Admin, history: HistoryReader, options: Options) -> None:
        _check_request(history, options)
        self._history = history
        self._options = options
        undos = [undo for group in admin.groups for undo in admin.rows(ListUndos(group=group))]
        self._parked_calls = [parse_oid(call.call) for call in list_parked_calls(admin).calls]
        self.undone = _undone_actions(undos)
        self.ignored = self.undone.keys() | {UUID(bytes=undo.action) for undo in undos}

    def plan(self, changes: list[Change], others: list[Change]) -> Plan:
        """Plan to reverse `changes`. `others` are the later changes of the same objects by other actions."""
        history = self._history
        setters = find_timer_runs(history, changes, self.ignored)
        changes = sorted(changes + history.changes_by(setters, others), key=lambda change: change.action)
        plan = self._plan_with_runs(changes, setters)
        unlisted = self.ignored | {change.action for change in changes}
        latest = {
            (change.oid, change.user, change.called): change
            for change in sorted(others, key=lambda change: change.at)
            if change.action not in unlisted and history.image(change.oid) is not None
        }
        plan.others = sorted(latest.values(), key=lambda change: change.at)[-MAX_LISTED_OTHERS:]
        return plan

    def _plan_with_runs(self, changes: list[Change], setters: dict[UUID, UUID]) -> Plan:
        """Keep the runs of timers whose `setters` stay, because a restored timer would just fire again."""
        history, options = self._history, self._options
        unfinished = unfinished_actions(history, self._parked_calls)
        payments = find_payments(history, changes, self.undone)
        stays: dict[UUID, KeptAction] = {}
        while True:
            plan = plan_undo(
                changes, history, history.declarations, options, payments, unfinished, self.ignored
            )
            # An action's first reason is the one that the operator can act on.
            plan.stays = [stays.setdefault(kept.changes[0].action, kept) for kept in plan.stays]
            undone = {rows[0].action: rows for rows in plan.undone}
            for run, setter in setters.items():
                if setter in stays and run in undone:
                    stays[run] = KeptAction(undone[run], "conflict", "ran a timer of an action that stays")
            if undone.keys().isdisjoint(stays):
                return plan
            options = replace(options, excluded=options.excluded.union(stays))


def _check_request(history: HistoryReader, options: Options) -> None:
    if groups := history.declarations.outdated_groups:
        raise ClusterError(
            f"group {groups[0]} runs an earlier release, which cannot protect payments and credentials from "
            "an undo; upgrade the remaining nodes first"
        )
    for action in options.excluded:
        if not history.has_action(action):
            raise ClusterError(f"--except: the history has no action {action}; copy the id from the plan")


def _undone_actions(undos: Iterable[UndoState]) -> dict[UUID, UUID]:
    """Map the actions that are undone at present to their undos. An undo that was undone does not count."""
    undone: dict[UUID, UUID] = {}
    for undo in sorted(undos, key=lambda undo: undo.action, reverse=True):
        undo_id = UUID(bytes=undo.action)
        if undo.state == "running":
            raise ClusterError(f"the undo {undo_id} is not finished yet; try again")
        if undo.state == "done" and undo_id not in undone:
            undone |= {UUID(bytes=action): undo_id for action in undo.actions}
    return undone
