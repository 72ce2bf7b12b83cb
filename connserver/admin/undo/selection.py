"""Selects the actions to undo, and reads what `plan_undo` must know about them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from itertools import chain
from typing import Final
from uuid import UUID

from connserver.admin.client import Admin
from connserver.admin.history.change import Change, fields_of
from connserver.admin.history.consequences import Consequences, find_consequences
from connserver.admin.history.reading import HistoryReader, open_history
from connserver.admin.history.tiles import REPORTED
from connserver.admin.players.users import find_user, login_name_of
from connserver.admin.times import action_start, format_time
from connserver.admin.undo.execution import list_undos
from connserver.admin.undo.memberships import STILL_A_MEMBER, current_joins
from connserver.admin.undo.payments import find_payments
from connserver.admin.undo.plan import UNFINISHED, Options, Plan, is_own, plan_undo
from connserver.admin.undo.ties import Ties
from connserver.cluster.admin_api.objects import MAX_UNDO_ACTIONS, UndoState
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id
from connserver.util.quantities import counted
from partition.interface.objects import TIMER
from partition.interface.undo import discarded_work, undone_actions, unfinished_actions

MAX_LISTED_OTHERS: Final = 20
DISCARDED: Final = (
    "has discarded work, for which staff could pay too; unless they have, `cs-cluster parked remove {}` first"
)


def plan_user(admin: Admin, user: str, since: datetime, options: Options) -> Plan:
    """Plan to undo the actions by and on a user that began after `since`."""
    with open_history(admin, consistent=True) as history:
        login = login_name_of(admin, user)
        selection = Selection(admin, history, replace(options, user=login))
        notes = []
        history_start = history.start_of(history.groups)
        if history_start > since:
            notes.append(f"The history begins at {format_time(history_start)} UTC. Earlier actions stay.")
            if history.is_awaited:
                notes.append("Their history is still on another machine; see `cs-cluster status`.")
        limit = MAX_UNDO_ACTIONS + len(selection.ignored) + 1
        actions = history.actions_of(named_id("user", login), max(history_start, since), limit)
        in_effect = [action for action in actions if action not in selection.ignored]
        if len(in_effect) > MAX_UNDO_ACTIONS:
            raise ClusterError(
                f"{user} has taken part in more than {MAX_UNDO_ACTIONS} actions since then: undo a shorter "
                "period first"
            )
        if not actions and find_user(admin, user) is None:
            raise ClusterError(
                f"there is no user {user}, and the history has no action under that name; check the name. "
                "The actions of a deleted user are anonymous, but an area can be restored without a name"
            )
        plan = selection.plan(actions, set(in_effect))
    plan.notes = notes + plan.notes
    plan.remaining += _warn_of_gains(plan, user, login)
    return plan


def _warn_of_gains(plan: Plan, user: str, login: str) -> Iterator[str]:
    """Say if a plan reverses what a user has spent, but not what the user has gained."""
    has_payments = any(kept.cause == "payment" for kept in plan.stays)
    keeps_gains = any(kept.is_forgivable and (has_payments or not kept.counters) for kept in plan.stays)
    if keeps_gains and any(is_own(each.image, login) for each in plan.objects):
        remedy = "If another player has spent a gift, undo that with --action, and then plan again."
        if has_payments and any(kept.may_be_paid_for for kept in plan.stays):
            remedy = (
                "A payment can protect the actions before it, so include payments, and leave out each one."
            )
        yield (
            f"{user} can end up richer: this undo returns what the undone actions spent, and leaves what the "
            f"actions that stay have gained. {remedy}"
        )


def plan_action(admin: Admin, action: UUID, options: Options) -> Plan:
    """Plan to undo a single action, which may itself be an undo.

    For one that is undone already, plan to undo what its timers and entities have done since that plan.
    """
    with open_history(admin, consistent=True) as history:
        selection = Selection(admin, history, options)
        history.require_since(history.groups, action_start(action))
        if not history.has_action(action):
            raise ClusterError(f"the history has no action {action}")
        undo = selection.undone.get(action)
        # Undoing only the run of a player's timer would restore the timer, and so repeat the run.
        setter = history.lineage.setter_of(action)
        root = action
        if setter is not None and setter.user_oid and selection.undone.get(setter.action) == undo:
            root = setter.action
        selection.options = replace(options, action=root)
        plan = selection.plan([root], set() if undo else {root}, of_server=True)
    if undo and not plan.objects and not plan.stays:
        raise ClusterError(f"the action {action} has already been undone")
    return plan


class Selection:
    """What all kinds of plan need from the running cluster.

    `undone` maps actions to the undos that reversed them. `ignored` holds those actions, and all undos.
    `restores` are the restores of areas that are in effect.
    """

    def __init__(self, admin: Admin, history: HistoryReader, options: Options) -> None:
        _check_request(history, options)
        self._admin = admin
        self._history = history
        self.options = options
        undos = list_undos(admin)
        self.undone = _undone_actions(undos)
        self.undos = frozenset(UUID(bytes=undo.action) for undo in undos)
        self.ignored = self.undone.keys() | self.undos
        restores = {UUID(bytes=undo.action) for undo in undos if undo.state == "done" and not undo.actions}
        self.restores = restores - self.undone.keys()

    def plan(self, actions: list[UUID], chosen: set[UUID], *, of_server: bool = False) -> Plan:
        """Plan to reverse the `chosen` among these actions, and whatever any of them has led to."""
        history = self._history
        ignored = self.ignored - chosen
        others = list[Change]()
        limit = MAX_UNDO_ACTIONS - len(chosen)
        found = find_consequences(
            history, actions, limit, ignored=ignored, undone=self.undone, of_server=of_server, for_undo=True
        )
        selected = chosen | (found.roots.keys() - ignored)
        changes = history.lineage.attributed(history.changes_by(selected, others))
        _check_counters(history, changes, self.options)
        unfinished = {action: DISCARDED.format(oid) for action, oid in discarded_work(history).items()}
        unfinished |= dict.fromkeys(unfinished_actions(history), UNFINISHED)
        unfinished |= dict.fromkeys(current_joins(self._admin, changes), STILL_A_MEMBER)
        payments = find_payments(history, changes, self.undone)
        ties = Ties(history, changes, chosen, found, self.options)
        plan = ties.plan(
            lambda rows, options: plan_undo(
                rows,
                history,
                declarations=history.declarations,
                options=options,
                payments=payments,
                unfinished=unfinished,
                ignored=self.ignored,
                restores=self.restores,
            )
        )
        if live := ties.live_roots(plan):
            plan.objects = ties.with_volatile(plan)
            removed = {each.image.oid for each in plan.objects if each.after is None}
            plan.recheck = lambda _, later: _late_consequences(later, live, found, removed)
        plan.known_undos = self.undos
        plan.others = self._latest(others, self.ignored | selected)
        return plan

    def _latest(self, others: list[Change], unlisted: set[UUID]) -> list[Change]:
        """Return the last change that each other user and handler has made to each object."""
        history = self._history
        others = [
            each
            for each in others
            if each.action not in unlisted and each.called != REPORTED and history.image(each.oid)
        ]
        latest = {
            (change.oid, change.user, change.called): change
            for change in sorted(history.lineage.attributed(others), key=lambda change: change.at)
        }
        return sorted(latest.values(), key=lambda change: change.at)[-MAX_LISTED_OTHERS:]


def _late_consequences(
    history: HistoryReader, roots: set[UUID], known: Consequences, removed: set[int]
) -> list[str]:
    """Report what timers and entities have done between the plan and its execution."""
    found = find_consequences(history, roots, len(known.roots) + MAX_UNDO_ACTIONS, of_server=True)
    changes = history.changes_by(found.roots.keys() - known.roots.keys())
    late = {each.action for each in changes if each.kind != TIMER and each.oid not in removed}
    if not late and not found.unfollowed:
        return []
    return [
        f"Timers or entities went on after the plan was made, with {counted(len(late), 'more action')}; run "
        "the command again. If they spread faster than that, restore the area."
    ]


def _check_request(history: HistoryReader, options: Options) -> None:
    for action in options.excluded:
        if not history.has_action(action):
            raise ClusterError(f"--except: the history has no action {action}; copy the id from the plan")


def _check_counters(history: HistoryReader, changes: list[Change], options: Options) -> None:
    declared = history.declarations.masking.declared.values()
    for counter in sorted(options.counters):
        name = counter.partition(".")[0]
        stored = (fields_of(change.after) or {} for change in changes)  # a plugin may have dropped the field
        if not any(name in fields for fields in chain(declared, stored)):
            raise ClusterError(
                f"--counter {counter}: no kind has a field {name}; copy its name from the plan"
            )


def _undone_actions(undos: list[UndoState]) -> dict[UUID, UUID]:
    if running := next((undo for undo in undos if undo.state == "running"), None):
        raise ClusterError(f"the undo {UUID(bytes=running.action)} is not finished yet; try again")
    undone = undone_actions({undo.action: undo.actions for undo in undos if undo.state == "done"})
    return {UUID(bytes=action): UUID(bytes=undo) for action, undo in undone.items()}
