"""Plans an undo in which an action and the runs of its timers are reversed together or not at all.

Joining their changes would not do, because other actions lie between them. The plan is therefore repeated,
and each round holds back the actions that are tied to one that stays.

A timer that one of these actions set and another ended is *spent*. It is left out of both, so it is neither
restored, nor does it make the reversal of its object depend on unrelated fields.

A `Link` leads from a `cause` to a later `action`. A *tie* is a link along which an action that stays can hold
the other one back. A *root* is the action that a chain of links goes back to.

The rounds end, because the actions that stay only grow in number, and the ties only shrink.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Set
from dataclasses import replace
from uuid import UUID

from connserver.admin.history.change import Change, fields_of, timer_of
from connserver.admin.history.consequences import Consequences, Link
from connserver.admin.undo.past import Past
from connserver.admin.undo.plan import (
    KeptAction,
    ObjectUndo,
    Options,
    Plan,
    is_empty,
    is_own,
    only_creates_avatar,
    volatile_paths,
)
from connserver.admin.undo.trimmed import trimmed
from partition.interface.objects import TIMER

Planner = Callable[[list[Change], Options], Plan]


def _action_of(kept: KeptAction) -> UUID:
    return kept.changes[0].action


class Ties:
    """The `changes` of the actions that the operator has `chosen`, and of those that were `found`."""

    def __init__(
        self, past: Past, changes: list[Change], chosen: Set[UUID], found: Consequences, options: Options
    ) -> None:
        self._past = past
        self._chosen = chosen
        self._consequences = found
        self._options = options
        self._rows_of: dict[UUID, list[Change]] = {}
        """The changes of each action that the plan considers."""
        for change in changes:
            self._rows_of.setdefault(change.action, []).append(change)
        self._ties = {link for link in found.links if self._is_tie(link)}
        """The links that still tie two actions together."""
        self._links_of: dict[UUID, list[Link]] = defaultdict(list)
        """By action, all links from or to it, including those that no longer tie."""
        for link in found.links:
            self._links_of[link.cause].append(link)
            self._links_of[link.action].append(link)
        self._stays: dict[UUID, KeptAction] = {
            action: KeptAction(self._rows_of[action], "conflict", reason)
            for action, reason in found.unfollowed.items()
            if action in self._rows_of
        }
        """The actions that are not reversed, each with its first reason. It grows with every round."""
        self._held: set[UUID] = set()
        """The actions that stay only because they are tied to another one that does."""
        self._first_joins = {action for action, rows in self._rows_of.items() if only_creates_avatar(rows)}
        """The actions that only created an avatar. They stay without a reason, and are never listed."""
        self._stays |= {
            action: KeptAction(self._rows_of[action], "conflict", "") for action in self._first_joins
        }
        timer_targets = {timer_of(row).get("target", 0) for row in changes} - {0}
        self._own_timer_targets = {oid for oid in timer_targets if self._belongs_to_user(oid)}
        """The user's object and avatars, as far as the changes include their timers."""

    def _is_tie(self, link: Link) -> bool:
        """Whether the plan considers the later action of a link, or an earlier undo has reversed its root."""
        root = self._consequences.roots[link.cause]
        is_root_undone = root not in self._rows_of
        return link.action in self._rows_of or is_root_undone

    def _belongs_to_user(self, oid: int) -> bool:
        # If the operator has named no user, it is the user of the first action.
        user = self._options.user or next((rows[0].user for rows in self._rows_of.values()), "")
        return is_own(self._past.image(oid), user)

    def plan(self, planner: Planner) -> Plan:
        """Run the planner until a round holds back and unties nothing more, and return its last plan."""
        while True:
            excluded = self._options.excluded.union(self._stays)
            plan = planner(self._planner_input(), replace(self._options, excluded=excluded))
            # An action's first reason is the one that the operator can act on.
            for kept in plan.stays:
                self._stays.setdefault(_action_of(kept), kept)
            sizes_before = len(self._stays), len(self._ties)
            self._hold_tied()
            if sizes_before == (len(self._stays), len(self._ties)):
                break  # nothing more was held back or untied
        players_actions = self._players_actions()
        # The planner reports the actions of earlier rounds as excluded, so put their first reasons back.
        stays = (self._stays[_action_of(kept)] for kept in plan.stays)
        plan.stays = [kept for kept in stays if _action_of(kept) in players_actions and self._is_listed(kept)]
        plan.remaining += [
            f"The action {action} {reason}."
            for action, reason in self._consequences.unfollowed.items()
            if action not in self._rows_of or action in self._first_joins
        ]
        return plan

    # --- spent timers ---

    def _planner_input(self) -> list[Change]:
        """Return the changes for the planner, without the spent timers."""
        settings = {link.setting for link in self._ties}
        endings = {link.ending for link in self._ties}
        changes: list[Change] = []
        for _, rows in sorted(self._rows_of.items()):
            for row in rows:
                changes += self._without_spent(
                    row, sets_spent=row.key in settings, ends_spent=row.key in endings
                )
        return changes

    def _without_spent(self, row: Change, *, sets_spent: bool, ends_spent: bool) -> list[Change]:
        """Return what the planner sees of a row that may set a spent timer, end one, or both.

        The spent timer's side of the change becomes None.
        """
        target = timer_of(row).get("target", 0)
        if self._is_gone(target or row.oid):
            return [trimmed(row, None, None)]
        if not target:
            return [row]
        successor = self._consequences.continued.get(row.key)
        if not (sets_spent or ends_spent or successor):
            return [row]
        # A target that is neither the user's nor created by these actions still counts as having a changed
        # timer, so later changes of its fields can conflict (see `MergeRules.has_timer`).
        is_private = target in self._own_timer_targets or target in self._consequences.created
        before = None if ends_spent else row.before
        after = None if sets_spent or successor else row.after
        rest = trimmed(row, before, after, 0 if is_private else target)
        if successor is None:
            return [rest]
        # The timer has only set itself again since, so this action counts as having set the pending one.
        return [rest, replace(successor, action=row.action, user=row.user)]

    def _is_gone(self, oid: int) -> bool:
        """Whether an earlier undo has removed an object that had acted since that undo was planned."""
        creator = self._consequences.created.get(oid)
        return creator is not None and creator not in self._rows_of and self._past.image(oid) is None

    # --- holding actions back ---

    def _hold_tied(self) -> None:
        """Spread `_stays` along the links. A chosen action is untied from its timer's setter instead."""
        pending = list(self._stays)
        while pending:
            action = pending.pop()
            kept = self._stays[action]
            for link in self._links_of[action]:
                other = link.action if link.cause == action else link.cause
                is_undecided = other in self._rows_of and other not in self._stays
                if link not in self._ties or not is_undecided:
                    continue
                has_set_timer = link.cause == action and bool(link.setting)
                if has_set_timer and other in self._chosen:
                    self._untie(link)
                elif reason := self._reason_to_hold(link, other, kept):
                    self._held.add(other)
                    self._stays[other] = KeptAction(
                        self._rows_of[other],
                        "conflict",
                        reason,
                        is_forgivable=kept.is_forgivable,
                        can_write_off=kept.is_forgivable and self._affects_others(other),
                        may_be_paid_for=kept.may_be_paid_for,
                    )
                    pending.append(other)

    def _untie(self, first: Link) -> None:
        """Let chosen actions be reversed without the one before them, which restores its timer."""
        pending = [first]
        while pending:
            link = pending.pop()
            self._ties.discard(link)
            following = (each for each in self._links_of[link.action] if each.cause == link.action)
            pending += [each for each in following if each in self._ties and each.action in self._chosen]

    def _reason_to_hold(self, link: Link, other: UUID, kept: KeptAction) -> str:
        """Say why an action must stay because the one at the other end of a link does, or return ""."""
        is_consequence = other == link.action
        if not link.setting:  # the link is an entity, not a timer
            if not is_consequence:
                return ""  # an entity's later actions never hold back its spawn
            if link.kind == "act" and kept.cause == "conflict":
                return ""  # the spawn cannot be reversed, but the damage that the entity did still can
            return "follows from an action that stays"
        if self._options.write_off and kept.is_forgivable and self._affects_others(other):
            return ""  # the action that stays is written off, so that others get back what they lost
        if is_consequence:
            return "ran a timer of an action that stays"
        return f"set a timer that was {'run' if link.kind == 'run' else 'ended'} by an action that stays"

    def _object_changes(self, action: UUID) -> Iterator[Change]:
        return (row for row in self._rows_of[action] if row.kind != TIMER and not is_empty(row))

    def _affects_others(self, action: UUID, besides: Collection[int] = ()) -> bool:
        """Whether an action changed an object that is neither the user's own nor among `besides`."""
        return any(
            row.oid not in besides and not is_own(row.before, self._options.user or row.user)
            for row in self._object_changes(action)
        )

    def _is_listed(self, kept: KeptAction) -> bool:
        """Leave out what is merely held back and has changed nothing that the operator asked about."""
        action = _action_of(kept)
        if action in self._chosen:
            return action not in self._held or any(self._object_changes(action))
        root = self._stays.get(self._consequences.roots[action])
        if root is not None and root.cause in ("payment", "purchase"):
            return False
        return action not in self._held or self._is_damage(action)

    def _is_damage(self, action: UUID) -> bool:
        """Whether an action changed an object that is neither the user's nor created by these actions."""
        return self._affects_others(action, self._consequences.created)

    def _players_actions(self) -> set[UUID]:
        """Return the actions that count as the player's.

        These are the chosen actions and the roots, what their timers and entities went on to do, and any
        action that did damage. Links of the kinds "touch" and "end" are not followed.
        """
        actions = {*self._chosen, *self._consequences.roots.values()}
        pending = list(actions)
        while pending:
            cause = pending.pop()
            for link in self._links_of[cause]:
                is_consequence = link.cause == cause and link.kind in ("run", "act")
                if is_consequence and link.action not in actions:
                    actions.add(link.action)
                    pending.append(link.action)
        return actions | {action for action in self._rows_of if self._is_damage(action)}

    # --- objects that keep changing ---

    def live_roots(self, plan: Plan) -> set[UUID]:
        """Return the reversed actions that can have more consequences until the plan is executed."""
        found = self._consequences
        existing = {undo.image.oid for undo in plan.objects if undo.before is not None}
        sources = found.repeating | found.active  # timers and objects that act by themselves → their actions
        live_actions = (action for oid, action in sources.items() if oid in existing)
        return {found.roots[action] for action in live_actions if action in found.roots}

    def with_volatile(self, plan: Plan) -> list[ObjectUndo]:
        """Return the plan's objects, with `volatile` set for what the `live_roots` keep changing.

        Those values differ by the time the plan runs, so the undo would otherwise be refused again and again.
        """
        found = self._consequences
        live = self.live_roots(plan)
        changes: dict[int, list[Change]] = defaultdict(list)
        for action in {link.action for link in found.links if link.kind in ("run", "act")}:
            if found.roots.get(action) in live and action not in self._stays:
                for row in self._rows_of.get(action, ()):
                    changes[row.oid].append(row)
        timers = (fields_of(each.image) or {} for each in plan.objects if each.image.oid in found.repeating)
        self_changing = found.active.keys() | {timer["target"] for timer in timers}

        def marked(undo: ObjectUndo) -> ObjectUndo:
            oid = undo.image.oid
            if undo.image.kind == TIMER:
                return replace(undo, volatile=()) if oid in found.repeating else undo
            if undo.before is None:
                return undo  # it does not exist now, so nothing changes it
            paths = volatile_paths(undo, changes.get(oid, ()))
            is_removed_while_active = undo.after is None and oid in self_changing
            if not paths and not is_removed_while_active:
                return undo
            newest_change = next(self._past.changes(oid))
            return replace(undo, volatile=paths, newest=newest_change.key)

        return [marked(undo) for undo in plan.objects]
