"""Plans an undo: which actions can be reversed, and what that changes.

Actions are considered newest first, because each may depend on earlier ones. An action is reversed on all the
objects that it changed or not at all, so what it moved between them is never lost or duplicated. The only
exceptions are objects of kinds declared with `undo="skip"`, and what the operator writes off.

* A *row* is a `Change`: one object before and after. Its `before` is None for a creation, and its `after` for
  a deletion. An action is passed around as the list of its rows.
* An action that is not reversed *stays*, or is *kept*.
* A *write-off* reverses an action except for a change that conflicts. The victim of a theft then gets the
  loot back even though the thief has spent it.
* A timer is an object with rows of its own. Its *target* is the object that it runs on.

Planning writes nothing. It reverses rows on copies of the present objects, and the plan lists the copies that
differ in the end.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, groupby, takewhile
from types import MappingProxyType
from typing import Any, Literal, NamedTuple
from uuid import UUID

from msgpack import packb

from connserver.admin.client import Admin
from connserver.admin.history.change import (
    CLEANUP_HANDLERS,
    Change,
    Fields,
    fields_of,
    is_same_call,
    is_same_timer,
    timer_of,
    title,
)
from connserver.admin.history.declarations import Declarations
from connserver.admin.history.entities import is_avatar_state, is_entity_state
from connserver.admin.history.reading import HistoryReader
from connserver.admin.undo.ordering import newest_first
from connserver.admin.undo.past import Past
from connserver.admin.undo.payments import MayBePaidFor, Payments, confirmable
from connserver.admin.undo.tiles import TileHistory, TilesChanged, is_bookkeeping, split_tiles
from connserver.admin.undo.trimmed import TrimmedChange, as_recorded
from connserver.cluster.admin_api.stamp import Stamp
from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid, named_id, parse_oid
from connserver.protocol.records import replace as replace_image
from connserver.world.stored_tiles import is_chunk
from partition.interface.history import MARK, REDACTED
from partition.interface.objects import NAME, TIMER, Masking
from partition.interface.undo import (
    REWRITE,
    Conflict,
    MergeRules,
    Path,
    other_differences,
    reversed_in,
    reversed_tiles,
    with_timers,
    without_zone,
)

UNFINISHED = "is not finished: one of its calls is in flight or parked"

Cause = Literal["excluded", "payment", "purchase", "protected", "staff", "erased", "conflict"]


@dataclass(frozen=True, slots=True)
class Options:
    """The operator's choices; see the options of `cs-cluster undo`. `user` is a login name.

    `excluded` are actions, and `spared` are entities that the restore of an area leaves alone. `action` is
    the one that was selected by its ID.
    """

    excluded: frozenset[UUID] = frozenset()
    include_payments: bool = False
    include_protected: bool = False
    include_staff: bool = False
    counters: frozenset[str] = frozenset()
    write_off: bool = False
    user: str = ""
    spared: frozenset[int] = frozenset()
    action: UUID | None = None

    def protects_staff(self, change: Change) -> bool:
        """Whether staff has made a change, and the operator has not asked to undo just that."""
        is_selected = change.action == self.action or bool(self.user and change.user == self.user)
        return change.is_by_staff and not (self.include_staff or is_selected)


@dataclass(frozen=True, slots=True)
class KeptAction:
    """An action that is not reversed, and why. For `counters`, see `Conflict`.

    It `is_forgivable` if a write-off would leave the conflicting change alone. It `can_write_off` if the
    rest then restores something to others.
    """

    changes: list[Change]
    cause: Cause
    reason: str
    counters: tuple[str, ...] = ()
    is_forgivable: bool = False
    can_write_off: bool = False
    may_be_paid_for: bool = False


class _Refusal(NamedTuple):
    """Why changes cannot be reversed. A write-off would reverse the `rest`, and leave those `left`."""

    kept: KeptAction
    rest: Sequence[Change] = ()
    left: Sequence[Change] = ()


@dataclass(frozen=True, slots=True)
class ObjectUndo:
    """What happens to an object."""

    image: Image
    before: Fields | None
    """The fields before the undo, which are the present ones; None if the object does not exist."""
    after: Fields | None
    """The fields after the undo; None if it deletes the object. Equals `before` if only a timer changes."""
    rules: MergeRules
    timers: tuple[str, ...]
    """The names of its pending timers."""
    entity: int = 0
    """The ID of the entity that the object is, or whose timer it is, or else 0."""
    volatile: tuple[Path, ...] | None = None
    """None unless the object keeps changing by itself; see `partition.features.undo.steps.Step`."""
    newest: tuple[int, ...] = ()
    """With `volatile`, the key of the last change that the plan knows."""
    remark: str = ""
    """Tells the operator more than the fields do."""


@dataclass(slots=True)
class Plan:
    """`undone` and `stays` list actions, newest first.

    `skipped`: the changes that stay because their kind is declared with `undo="skip"`, or that are written
    off. `payments`: the payments and actions of staff that the plan took into account.

    Two lists only inform the operator. `others` holds later changes of the same objects by other actions: the
    last one for each object, user and handler. `notes` holds warnings.

    `remaining` describes what else is known to stay. After the execution, `follow_up` does what cannot be
    planned, and both it and `recheck` return more of what stays.
    `area` names the area that is restored. `undone` then lists only the parts of actions that lie in it.
    `known_undos` are those that had begun when it was made, and `stamp` is the cluster's of that time.
    """

    masking: Masking
    payments: Payments
    undone: list[list[Change]] = field(default_factory=list)
    stays: list[KeptAction] = field(default_factory=list)
    skipped: list[Change] = field(default_factory=list)
    objects: list[ObjectUndo] = field(default_factory=list)
    others: list[Change] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    remaining: list[str] = field(default_factory=list)
    follow_up: Callable[[Admin], list[str]] | None = None
    recheck: Callable[[Admin, HistoryReader], list[str]] | None = None
    area: str = ""
    known_undos: frozenset[UUID] = frozenset()
    stamp: Stamp | None = None

    @property
    def is_complete(self) -> bool:
        """Whether nothing is known to stay."""
        return not (self.stays or self.skipped or self.remaining)


def plan_undo(
    changes: Iterable[Change],
    past: Past,
    declarations: Declarations,
    options: Options,
    payments: Payments,
    unfinished: Mapping[UUID, str] = MappingProxyType({}),
    ignored: Collection[UUID] = (),
    restores: Collection[UUID] = (),
) -> Plan:
    """Plan to reverse `changes`, which must be grouped by action.

    `unfinished` says why some actions have to stay.
    `ignored` are the undos and the undone actions, and `restores` the restores of areas that are in effect.
    """
    undoable = (_with_defaults(row, declarations) for row in changes if _can_be_undone(row))
    relevant = (row for row in undoable if row is not None)
    actions = [list(rows) for _, rows in groupby(relevant, lambda row: row.action)]
    actions = [rows for rows in actions if not only_creates_avatar(_as_recorded(rows))]
    add_timer_targets(actions, past)
    return _Planner(past, declarations, options, payments, unfinished, ignored, restores).plan(actions)


def _as_recorded(rows: Iterable[Change]) -> list[Change]:
    """Return the rows as the history has them, before `Ties` left out their spent timers."""
    return [as_recorded(row) for row in rows]


def _can_be_undone(row: Change) -> bool:
    if row.called in CLEANUP_HANDLERS and row.after is None:
        return False
    return row.called != REWRITE and not is_bookkeeping(row)


def only_creates_avatar(rows: list[Change]) -> bool:
    """Whether an action is a player's first join, and changed nothing else. There is nothing to undo then."""
    avatars = {row.oid for row in rows if row.before is None and is_avatar_state(fields_of(row.after))}
    return all(timer_of(row).get("target", row.oid) in avatars for row in rows)


def is_own(image: Image | None, name: str) -> bool:
    """Whether an object is the user with this login name, or one of that user's avatars."""
    if image is None or not name:
        return False
    user = named_id("user", name)
    if image.oid == user:
        return True
    fields = fields_of(image) or {}
    return is_avatar_state(fields) and fields["user"] == format_oid(user)


def volatile_paths(undo: ObjectUndo, changes: Iterable[Change]) -> tuple[Path, ...]:
    """Return the values of an object that these changes set, and that its reversal can overwrite.

    Counters are left out unless the object is removed, because later changes merge with them.
    """
    paths: dict[Path, None] = {}
    for change in changes:
        before, after = fields_of(change.before), fields_of(change.after)
        if not before or not after or is_chunk(change.kind, after):
            continue
        if undo.after is None:
            paths |= {(name,): None for name in after if after[name] != before.get(name)}
        else:
            differences = other_differences(before, after, undo.rules)
            paths |= {each.path: None for each in differences if isinstance(each.new, str | int | float)}
    return tuple(paths)


def _changed_fields(row: Change) -> set[str]:
    before, after = fields_of(row.before) or {}, fields_of(row.after) or {}
    return {name for name in before.keys() & after.keys() if before[name] != after[name]}


def _target_of(row: Change) -> int:
    """Return the object whose timer a row changes, or 0."""
    if isinstance(row, TrimmedChange) and row.timer_target:
        return row.timer_target
    return int(timer_of(row).get("target", 0))


def _object_of(row: Change) -> int:
    """Return the object that a row changes. A timer counts as a part of its object."""
    return _target_of(row) or row.oid


def _without_objects(rows: list[Change], oids: Collection[int]) -> list[Change]:
    """Leave out the changes of some objects and of their timers."""
    return [row for row in rows if _object_of(row) not in oids]


def _with_defaults(row: Change, declarations: Declarations) -> Change | None:
    """Turn the creation of a named object into a change from its defaults; None if it still had them.

    Named objects are created when they are first needed, so an undo deletes only those that another undo has
    brought back.
    """
    if row.before is not None or row.after is None:
        return row  # not a creation
    if row.called == "undo":
        return row
    after = fields_of(row.after) or {}
    if NAME not in after or row.kind not in declarations.kinds:
        return row
    defaults = declarations.defaults(row.kind)
    before = {name: defaults.get(name, value) for name, value in after.items()}
    if before == after:
        return None
    return replace(row, before=replace_image(row.after, data=packb(before)))


def is_empty(row: Change) -> bool:
    """Whether a change left its object as it was, like those that `add_timer_targets` adds."""
    return row.before == row.after and not row.is_erased


def _net_changes(rows: Sequence[Change]) -> list[Change]:
    """Join the consecutive changes that an action made to each object. Returns them newest first."""
    joined: list[Change] = []
    for row in sorted(rows, key=lambda row: (row.oid, row.position), reverse=True):
        newer = joined[-1] if joined else None
        if newer is not None and newer.oid == row.oid and newer.before == row.after:
            joined[-1] = replace(newer, before=row.before)
        else:
            joined.append(row)
    # An object that the action both created and deleted needs no reversal.
    return [row for row in joined if row.before is not None or row.after is not None]


@dataclass(slots=True)
class _Tracked:
    """An object during planning. `state` is `present` without the actions that were reversed so far.

    `before_payments` holds, in the same way, its state before each payment, by the payment's change.
    `changed_by` maps the actions that changed a timer to their positions.
    """

    image: Image | None
    present: Fields | None
    state: Fields | None
    timers: set[int] = field(default_factory=set)
    before_payments: list[tuple[Change, Fields | None]] = field(default_factory=list)
    changed_by: dict[UUID, tuple[int, ...]] = field(default_factory=dict)


class _Planner:
    """One run of `plan_undo`, which explains the arguments."""

    def __init__(
        self,
        past: Past,
        declarations: Declarations,
        options: Options,
        payments: Payments,
        unfinished: Mapping[UUID, str],
        ignored: Collection[UUID],
        restores: Collection[UUID],
    ) -> None:
        self._past = past
        self._declarations = declarations
        self._options = options
        self._payments = payments
        self._unfinished = unfinished
        self._ignored = ignored
        self._restores = restores
        self._corrections: dict[int, list[Change]] = {}
        """By object, the changes that staff and `restores` have made to it."""
        self._oldest_positions: dict[int, tuple[int, ...]] = {}
        """By object, the position of its oldest change among the actions."""
        self._rollback_positions: dict[int, tuple[int, ...]] = {}
        """By object, the position of its latest change in a lower schema than the current one, or ()."""
        self._tile_histories: dict[int, TileHistory] = {}
        self._plan = Plan(declarations.masking, payments)
        self._objects: dict[int, _Tracked] = {}
        self._undone: set[UUID] = set()
        """The actions that this plan has reversed so far."""
        self._timers_run: set[int] = set()
        """The timers whose runs are among those actions."""
        self._spawned: set[int] = set()
        """The entities that any of the considered actions has spawned."""

    def plan(self, actions: Sequence[list[Change]]) -> Plan:
        """Return the plan for these actions."""
        created = (row for rows in actions for row in rows if row.before is None)
        self._spawned = {row.oid for row in created if is_entity_state(fields_of(row.after))}
        for row in chain.from_iterable(actions):
            oldest = self._oldest_positions.get(row.oid, row.position)
            self._oldest_positions[row.oid] = min(row.position, oldest)
        for rows in newest_first(actions):
            self._consider(rows)
        return self._finish()

    def _consider(self, rows: list[Change]) -> None:
        """Reverse an action if possible. Newer actions on the same objects must have been considered."""
        skipped = {row.oid for row in rows if self._declarations.undo_policy(row.kind) == "skip"}
        reversible = _without_objects(rows, skipped)
        if kept := self._protection(rows, reversible):
            self._keep(kept)
            return
        left_alone = [row for row in rows if _object_of(row) in skipped]
        while True:
            refusal = self._try_reverse(rows, reversible)
            if refusal is None:
                break
            if not (self._options.write_off and refusal.kept.can_write_off):
                self._keep(refusal.kept)
                return
            # A thief has spent the loot, for example. Try again without taking it back from the thief.
            reversible = list(refusal.rest)
            left_alone += refusal.left
        self._plan.skipped += [row for row in left_alone if not is_empty(row)]
        changed = _as_recorded(
            row for row in reversible if isinstance(row, TrimmedChange) or not is_empty(row)
        )
        if changed:
            self._plan.undone.append(changed)

    def _keep(self, kept: KeptAction) -> None:
        self._plan.stays.append(replace(kept, changes=_as_recorded(kept.changes)))

    def _protection(self, rows: list[Change], reversible: list[Change]) -> KeptAction | None:
        """Return why an action must be kept regardless of later changes to its objects, or None."""
        action = rows[0].action
        if action in self._options.excluded:
            return KeptAction(rows, "excluded", "was excluded by the operator")
        if any(row.is_erased or row.user == REDACTED or _removed_erased_data(row) for row in reversible):
            return KeptAction(rows, "erased", "involves data that was erased")
        if any(row.after is None and row.kind in self._declarations.user_kinds for row in rows):
            return KeptAction(rows, "erased", "deleted a user, which is final")
        if action in self._payments.actions and (kept := self._kept_payment(rows)):
            return kept
        protected = [row for row in rows if self._declarations.undo_policy(row.kind) == "protect"]
        if protected and not self._options.include_protected:
            name = title(protected[0].after or protected[0].before)
            return KeptAction(rows, "protected", f"changed {name}, which is protected")
        # If staff has only removed what the user had spawned, that stays removed either way.
        lasting = (row for row in rows if row.after or (row.before and _object_of(row) not in self._spawned))
        if any(map(self._options.protects_staff, lasting)):
            return KeptAction(rows, "staff", "was done by staff")
        if action in self._unfinished:
            return KeptAction(rows, "conflict", self._unfinished[action])
        return None

    def _kept_payment(self, rows: list[Change]) -> KeptAction | None:
        """Return why a payment stays, or None if it may be reversed."""
        if not self._options.include_payments:
            return KeptAction(rows, "payment", "is a payment")
        # `on_refund` would take the goods a second time.
        if any(self._declarations.is_purchase(row.kind, row.called) for row in rows):
            return KeptAction(rows, "purchase", "follows a store's books; refund the purchase there")
        return None

    # --- reversing an action ---

    def _try_reverse(self, action: list[Change], reversible: list[Change]) -> _Refusal | None:
        """Reverse these changes of an action, or else change nothing and return why."""
        rows = _net_changes(reversible)
        own = {row.oid for row in rows if row.after and is_own(row.before, self._options.user or row.user)}
        # The user's own objects come last, because a write-off helps only if nothing else conflicts.
        rows.sort(key=lambda row: _object_of(row) in own)
        # These are copies, so that a conflict in one object leaves all of them as they were.
        updated = {row.oid: replace(self._track(row.oid, row.before or row.after)) for row in rows}
        # `rows` lacks the timers that have no net change, such as spent ones, but their targets count too.
        timer_targets = {row.oid: target for row in (*rows, *reversible) if (target := _target_of(row))}
        for row in rows:
            try:
                if row.kind == TIMER:
                    self._reverse_timer(row, updated[row.oid])
                else:
                    self._reverse_object(row, updated[row.oid], timer_targets)
            except Conflict as conflict:
                reason = f"{title(row.after or row.before)} {conflict}"
                is_paid = isinstance(conflict, MayBePaidFor)
                kept = KeptAction(action, "conflict", reason, conflict.counters, may_be_paid_for=is_paid)
                return self._with_write_off(kept, reversible, row, conflict, own)
        self._objects |= updated
        self._undone.add(action[0].action)
        self._timers_run.update(row.oid for row in rows if timer_of(row).get("method") == row.called)
        for oid in timer_targets.keys() & updated.keys():
            self._track(timer_targets[oid]).timers.add(oid)
        return None

    def _with_write_off(
        self, kept: KeptAction, reversible: list[Change], row: Change, conflict: Conflict, own: set[int]
    ) -> _Refusal:
        """Work out what is left of an action without the change that conflicts, if that can be written off.

        It can if it is the user's own, if its tiles were rebuilt, or if the user's entity is gone already.
        """
        conflicting_oid = _object_of(row)
        rest = _without_objects(reversible, [conflicting_oid])
        left = [each for each in reversible if _object_of(each) == conflicting_oid]
        if isinstance(conflict, TilesChanged) and row.after is not None:
            removed = (each for each in rest if each.after is None and each.oid not in self._spawned)
            if any(is_entity_state(fields_of(each.before)) for each in removed):
                return _Refusal(kept)  # an entity would return inside what was built
            rebuilt, others = split_tiles(row, conflict.tiles)
            left = [rebuilt]
            if not is_bookkeeping(others):
                rest.append(others)
        elif conflicting_oid not in own:
            is_gone = conflicting_oid in self._spawned and self._track(conflicting_oid).state is None
            if not is_gone:
                return _Refusal(kept)
        changes_to_others = _without_objects(rest, own)
        helps_others = any(each.kind != TIMER and not is_empty(each) for each in changes_to_others)
        return _Refusal(replace(kept, is_forgivable=True, can_write_off=helps_others), rest, left)

    @staticmethod
    def _reverse_timer(row: Change, timer: _Tracked) -> None:
        if not is_same_timer(timer.state, fields_of(row.after)):
            raise Conflict("has fired or was rescheduled")
        timer.state = fields_of(row.before)

    def _reverse_object(self, row: Change, tracked: _Tracked, timer_targets: dict[int, int]) -> None:
        """Reverse a row in `tracked`, or raise Conflict.

        `timer_targets` maps the timers that the action changed to their objects.
        """
        schemas = {image.schema for image in (row.before, row.after, tracked.image) if image is not None}
        if schemas != {self._declarations.schema(row.kind)}:
            raise Conflict("was stored by another version of its plugin")
        has_migrations = schemas != {1}
        if has_migrations and self._was_rolled_back_since(row):
            raise Conflict("was stored by a version of its plugin that was rolled back")
        before, after = self._fields(row.before), self._fields(row.after)
        if is_chunk(row.kind, after or before):
            self._tile_history(row).check_unchanged_since(row, tracked.state)
            tracked.state = reversed_tiles(tracked.state, after, before)
            return
        if is_entity_state(after or before):
            self._check_spawn_or_removal(before, after)
            if after is None:
                self._check_tiles_free(row)
        elif row.kind in self._declarations.instance_kinds:
            self._check_owner(before, after)
        self._check_not_corrected(row)
        rules = self._rules(row.kind, has_timer=row.oid in timer_targets.values())
        later_timers = self._timers_set_after(row, tracked.timers - timer_targets.keys())
        state = reversed_in(with_timers(tracked.state, later_timers), after, before, rules)
        timer_keys = with_timers({}, later_timers) or {}  # they were added only to detect conflicts
        if state:
            state = {name: value for name, value in state.items() if name not in timer_keys}
        tracked.state = state
        self._reverse_before_payments(row, tracked, rules)
        if self._was_paid_since(row, tracked) and (conflict := confirmable(before, after, rules)):
            raise conflict

    def _was_paid_since(self, row: Change, tracked: _Tracked) -> bool:
        if self._options.include_payments:
            return False
        has_later_row = any(row.position < payment.position for payment, _ in tracked.before_payments)
        return has_later_row or row.at.timestamp() <= self._payments.paid_at.get(row.oid, -1)

    def _reverse_before_payments(self, row: Change, tracked: _Tracked, rules: MergeRules) -> None:
        """Raise Conflict unless the row could also have been reversed just before each later payment.

        A cheater who has spent the cheated gold and then bought more must keep what was paid for.
        """
        states = []
        for payment, state in tracked.before_payments:
            if payment.action in self._undone or payment.action == row.action:
                continue  # --include-payments reverses this payment too
            if row.position < payment.position:
                try:
                    state = reversed_in(state, self._fields(row.after), self._fields(row.before), rules)
                except Conflict as conflict:
                    reason = f"{conflict}, apart from what was paid for later"
                    raise Conflict(reason, conflict.counters) from None
            states.append((payment, state))
        tracked.before_payments = states

    def _was_rolled_back_since(self, row: Change) -> bool:
        """Whether the object was stored in a lower schema after this row.

        A later version can reuse the row's schema number for another migration, such as to another unit.
        """
        if row.oid not in self._rollback_positions:
            later = self._since_oldest(row)
            schema = self._declarations.schema(row.kind) or 0
            lowered = (each.position for each in later if each.after and each.after.schema < schema)
            self._rollback_positions[row.oid] = next(lowered, ())
        return self._rollback_positions[row.oid] > row.position

    def _since_oldest(self, row: Change) -> Iterable[Change]:
        """Return the changes of a row's object that follow its oldest one among the actions."""
        oldest = self._oldest_positions.get(row.oid, row.position)
        return takewhile(lambda each: each.position > oldest, self._past.changes(row.oid))

    def _tile_history(self, row: Change) -> TileHistory:
        if row.oid not in self._tile_histories:
            chunk = fields_of(row.after or row.before) or {}
            self._tile_histories[row.oid] = TileHistory(
                self._past,
                row.oid,
                self._declarations.has_floors(row.kind, chunk["place"]),
                is_undone=lambda action: action in self._undone or action in self._ignored,
                exists=lambda entity: self._track(entity).state is not None,
            )
        return self._tile_histories[row.oid]

    def _check_tiles_free(self, removal: Change) -> None:
        """Check the tiles of an entity whose zone has freed them, in an action apart from its removal."""
        for report in self._past.reports_of(removal):
            try:
                self._tile_history(report).check_room(report, self._track(report.oid).state, removal.oid)
            except Conflict as conflict:
                raise Conflict(f"cannot return, because its chunk {conflict}") from None

    def _check_not_corrected(self, row: Change) -> None:
        """Raise Conflict if staff or the restore of an area has since changed any of the same fields.

        Either may have set a counter to its right value already, which the undo would adjust a second time.
        """
        if row.oid not in self._corrections:
            self._corrections[row.oid] = [
                each
                for each in self._since_oldest(row)
                if each.action in self._restores
                or (each.action not in self._ignored and self._options.protects_staff(each))
            ]
        for later in self._corrections[row.oid]:
            if later.position <= row.position or not (names := _changed_fields(later) & _changed_fields(row)):
                continue
            if later.action in self._restores:
                raise Conflict(
                    f"was restored with its area; `cs-cluster undo --action {later.action}` reverts that"
                )
            raise Conflict(
                f"has its {min(names)} from staff now; see --include-staff with --except {later.action}"
            )

    def _check_owner(self, before: Fields | None, after: Fields | None) -> None:
        former_owner = (before or {}).get("owner")
        new_owner = (after or {}).get("owner")
        if not former_owner or former_owner == new_owner:
            return
        if self._past.image(parse_oid(former_owner)) is None:
            raise Conflict("would return to a deleted user, and be deleted too")

    def _check_spawn_or_removal(self, before: Fields | None, after: Fields | None) -> None:
        if before is not None and after is not None:
            return
        fields = after or before or {}
        event = "spawned" if after else "removed"
        if is_avatar_state(fields):
            raise Conflict(f"was {event}, which is final for an avatar")
        if fields["spawn_point"]:
            raise Conflict(f"was {event}, which is final for the entity of a spawn point")

    def _timers_set_after(self, row: Change, timers: Iterable[int]) -> dict[str, Any]:
        """Map the names of these timers to their arguments, if an action that stays set them after `row`."""
        later = {}
        for timer in map(self._track, timers):
            kept = (position for action, position in timer.changed_by.items() if action not in self._undone)
            if timer.state and any(position > row.position for position in kept):
                later[timer.state["name"]] = timer.state["arguments"]
        return later

    def _track(self, oid: int, former: Image | None = None) -> _Tracked:
        """Start tracking an object if necessary. `former` stands in for its image if it no longer exists."""
        if (tracked := self._objects.get(oid)) is not None:
            tracked.image = tracked.image or former
            return tracked
        current = self._past.image(oid)
        tracked = _Tracked(
            image=current or former, present=self._fields(current), state=self._fields(current)
        )
        self._objects[oid] = tracked
        if tracked.image is not None and tracked.image.kind == TIMER:
            for change in self._past.changes(oid):
                # A timer that just repeats says nothing about the fields of its object.
                if change.user or timer_of(change).get("arguments"):
                    tracked.changed_by.setdefault(change.action, change.position)
        else:
            tracked.timers.update(self._past.timers_of(oid))
            paid = (change for change in self._payments.changes if change.oid == oid and not change.is_erased)
            tracked.before_payments = [(payment, self._state_before(payment)) for payment in paid]
        return tracked

    def _state_before(self, payment: Change) -> Fields | None:
        """Return an object's state before a payment, without the actions that were undone since."""
        state = self._fields(payment.before)
        rules = self._rules(payment.kind)
        for row in self._payments.withdrawn.get((payment.oid, payment.action), ()):
            # The creation of a named object with only its defaults becomes an empty change.
            row = _with_defaults(row, self._declarations) or replace(row, before=row.after)
            with suppress(Conflict):  # that undo took from the payment, or the history has a gap
                state = reversed_in(state, self._fields(row.after), self._fields(row.before), rules)
        return state

    def _fields(self, image: Image | None) -> Fields | None:
        """Return the stored fields, with defaults for those that the plugin has declared since."""
        if image is None:
            return None
        fields = {**self._declarations.defaults(image.kind), **(fields_of(image) or {})}
        return without_zone(fields) if is_entity_state(fields) else fields

    def _rules(self, kind: str, *, has_timer: bool = False) -> MergeRules:
        return merge_rules(self._declarations, kind)._replace(
            named=self._options.counters, has_timer=has_timer
        )

    # --- the result ---

    def _finish(self) -> Plan:
        """Return the plan for the actions that were considered."""
        changed = {oid for oid, tracked in self._objects.items() if tracked.state != tracked.present}
        for tracked in list(self._objects.values()):
            changed -= self._repeating_timers(tracked, changed)
        for oid, tracked in list(self._objects.items()):  # a copy, because `_track` adds objects
            if tracked.image is None:
                continue
            has_changed_timer = tracked.present is not None and not tracked.timers.isdisjoint(changed)
            if oid not in changed and not has_changed_timer:
                continue
            timers = (self._track(timer).present for timer in sorted(tracked.timers))
            undo = ObjectUndo(
                image=tracked.image,
                before=tracked.present,
                after=tracked.state,
                rules=self._rules(tracked.image.kind, has_timer=has_changed_timer),
                timers=tuple(timer["name"] for timer in timers if timer),
                entity=self._entity_of(oid),
            )
            self._plan.objects.append(undo)
        self._plan.remaining += [
            f"The timer {timer['name']} is restored and runs again, because the action that set it stays."
            for oid in sorted(self._timers_run & changed)
            if (timer := self._objects[oid].state) is not None
        ]
        kinds = {row.kind for rows in self._plan.undone for row in rows}
        self._plan.notes += transient_notes(self._declarations, kinds)
        return self._plan

    def _entity_of(self, oid: int) -> int:
        """Return the ID of the entity that an object is, or whose timer it is, or else 0."""
        image = self._track(oid).image
        fields = fields_of(image) or {}
        if image is not None and image.kind == TIMER:
            return self._entity_of(fields["target"])
        return oid if is_entity_state(fields) else 0

    def _repeating_timers(self, target: _Tracked, changed: set[int]) -> set[int]:
        """Find the timers that can just go on: they set themselves again, and only counters are restored.

        Replacing the last timer of such a chain with the first would race with its next run.
        """
        timers = {oid: self._objects[oid] for oid in target.timers & changed}
        if not timers or target.image is None or target.present is None or target.state is None:
            return set()
        if other_differences(target.present, target.state, self._rules(target.image.kind)):
            return set()
        repeating: set[int] = set()
        for first in timers.keys() & self._timers_run:
            restored = timers[first]
            for last, cancelled in timers.items():
                if first != last and is_same_call(restored.state, cancelled.present):
                    repeating.update((first, last))
        return repeating


def merge_rules(declarations: Declarations, kind: str) -> MergeRules:
    """Return what the game has declared that an undo may merge in a kind."""
    sensitive = frozenset(declarations.masking.sensitive.get(kind, ()))
    if (declared := declarations.kinds.get(kind)) is None:
        return MergeRules(sensitive=sensitive)
    return MergeRules(
        declared=frozenset(declared.counters), sets=frozenset(declared.sets), sensitive=sensitive
    )


def transient_notes(declarations: Declarations, kinds: Collection[str]) -> list[str]:
    """Name the fields that the undone actions may also have changed, but that have no history."""
    return [
        f"Undo does not restore the transient and fast fields of {name} ({', '.join(kind.transients)}), "
        "because they have no history. What these actions changed in them stays."
        for name, kind in sorted(declarations.kinds.items())
        if name in kinds and kind.transients
    ]


def _removed_erased_data(row: Change) -> bool:
    """Whether reversing a change would put the placeholders of an erasure into the object."""
    return _count_placeholders(row.before) > _count_placeholders(row.after)


def _count_placeholders(image: Image | None) -> int:
    if image is None or image.data is None:
        return 0
    return image.data.count(MARK)


def add_timer_targets(actions: Sequence[list[Change]], past: Past) -> None:
    """Where an action changed a timer but not its object, add an empty change of that object.

    An object and its timers are undone as a unit. The empty change holds the state of the object at that
    time, so later changes of it can be detected.
    """
    # By target, each change of one of its timers, with the rows of the action that made it.
    timers_by_target: dict[int, list[tuple[Change, list[Change]]]] = {}
    for rows in actions:
        by_target = {target: row for row in rows if (target := _target_of(row))}
        for target in by_target.keys() - {row.oid for row in rows}:
            timers_by_target.setdefault(target, []).append((by_target[target], rows))
    for target, timers in timers_by_target.items():
        # Walk back from the present state to that at each change of a timer.
        state = past.image(target)
        newer = past.changes(target)
        change = next(newer, None)
        for timer_change, rows in sorted(timers, key=lambda pair: pair[0].position, reverse=True):
            while change is not None and change.position > timer_change.position:
                state = change.before
                change = next(newer, None)
            if state is not None:
                empty = replace(as_recorded(timer_change), oid=target, before=state, after=state)
                rows.append(empty)
