"""Decides what the restore of an area does with each entity that has changed since the time.

Positions have no history. An entity therefore belongs to the area if it was spawned there, and is still
there or has been removed. Avatars never do.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import takewhile
from math import floor
from typing import Any
from uuid import UUID

from msgpack import packb

from connserver.admin.client import Admin
from connserver.admin.history.change import Change, Fields, fields_of, is_same_call, timer_of, title
from connserver.admin.history.entities import EntityHistory
from connserver.admin.history.lineage import Row
from connserver.admin.history.reading import HistoryReader
from connserver.admin.undo.contents import describe_entity, strings_in
from connserver.admin.undo.payments import confirmable, last_paid
from connserver.admin.undo.plan import (
    Cause,
    KeptAction,
    ObjectUndo,
    Options,
    Plan,
    merge_rules,
    transient_notes,
    volatile_paths,
)
from connserver.cluster.admin_api.worlds import AreaLayout, LocateBodies
from connserver.cluster.messages import Image
from connserver.limits import ADMIN_ROWS
from connserver.protocol.ids import format_oid, parse_oid, partition_of
from connserver.world.entity import SERVER_FIELDS
from partition.interface.history import MARK, REDACTED
from partition.interface.objects import TIMER
from partition.interface.undo import MergeRules, erasing_actions, without_zone
from partition.interface.worlds import place_of

Reason = tuple[Cause, str]
"""Why something is not restored. The string continues a sentence that begins with its name."""


@dataclass(frozen=True, slots=True)
class _Changed:
    """An entity with its `changes` since the time, newest first, and the `last` state that it had."""

    history: EntityHistory
    changes: list[Change]
    last: Image
    is_from_area: bool
    """Whether it was spawned in the area."""
    then: Fields | None
    """Its fields at the time, or None if it did not exist yet."""
    now: Fields | None
    """Its present fields, or None if it was removed."""


class AreaEntities:
    """Call `choose`, then `keep` for any that are in the way, and then `add_to`."""

    def __init__(
        self, history: HistoryReader, layout: AreaLayout, since: datetime, changed: list[int]
    ) -> None:
        self._history = history
        self._layout = layout
        self._since = since
        self._former_timers: dict[int, dict[int, list[Image]]] = {}
        """Caches `_timers_then_in`, by partition."""
        self._chosen: dict[int, _Changed] = {}
        """Those of `_entities` that are restored."""
        self._entities: dict[int, _Changed] = {}
        """By ID, all entities of the map that differ from their state at the time, in the area or not."""
        for oid in changed:
            if (entity := self._read(oid)) is not None and entity.history.oid not in self._entities:
                self._entities[entity.history.oid] = entity

    @property
    def actions(self) -> set[UUID]:
        """All actions that have changed the entities."""
        return {change.action for entity in self._entities.values() for change in entity.changes}

    @property
    def existed(self) -> bool:
        """Whether any of the entities was there at the time."""
        return any(entity.then is not None for entity in self._entities.values())

    @property
    def removed(self) -> set[int]:
        """The entities that the restore removes."""
        return {oid for oid, entity in self._chosen.items() if entity.then is None}

    @property
    def spreading_kinds(self) -> set[str]:
        """The kinds of the `removed` entities that no player has spawned, and that can spawn more."""
        unattended = (self._chosen[oid] for oid in self.removed if not self._chosen[oid].changes[-1].user)
        return {entity.last.kind for entity in unattended if self._is_restless(entity)}

    def staying(self, kinds: Iterable[str]) -> set[int]:
        """Return the entities of some kinds that the plan knows, and does not remove."""
        stored = (fields_of(image) or {} for image in self._history.all_images(kinds))
        return {*self._entities, *(parse_oid(each["entity_id"]) for each in stored if each)} - self.removed

    def _is_restless(self, entity: _Changed) -> bool:
        """Whether it changes without a player: it has timers, or its kind acts by itself."""
        return bool(entity.history.timers()) or self._history.declarations.kinds[entity.last.kind].is_active

    def _read(self, body: int) -> _Changed | None:
        history = self._history
        layout = self._layout
        image = history.last_state(body)
        if image is None or image.kind not in layout.entity_kinds:
            return None
        fields = fields_of(image)
        if not fields or place_of(fields["zone"]) != layout.place:
            return None
        entity = history.entity(body)
        if entity is None:
            return None
        changes = list(takewhile(lambda change: change.at > self._since, entity.changes()))
        if not changes:
            return None
        last = entity.image() or changes[0].before
        if last is None:
            return None
        then = self._fields(changes[-1].before)
        now = self._fields(entity.image())
        if then == now:
            return None
        is_from_area = layout.contains(floor(fields["spawn_x"]), floor(fields["spawn_y"])) or layout.is_whole
        return _Changed(entity, changes, last, is_from_area, then, now)

    def _fields(self, image: Image | None) -> Fields | None:
        if image is None:
            return None
        return without_zone({**self._history.declarations.defaults(image.kind), **(fields_of(image) or {})})

    # --- which entities ---

    def choose(self, admin: Admin, plan: Plan, options: Options) -> None:
        """Select the entities to restore, and list the others in the plan."""
        inside = self._inside_now(admin)
        untraced = Counter[str]()
        ended = Counter[str]()
        erasing = erasing_actions(self._history)
        for oid, entity in self._entities.items():
            state = fields_of(entity.last) or {}
            kind = entity.last.kind
            is_on_map = place_of(state.get("zone", "")) == self._layout.place
            is_here = is_on_map and (entity.now is None or oid in inside)
            if state.get("spawn_point") and entity.then is None:
                continue  # the map has put it there
            has_moved_in = is_here and entity.now is not None
            if not entity.is_from_area and not has_moved_in:
                # A sheep from elsewhere may have been killed in the area, but positions have no history.
                can_move = kind not in self._layout.immobile_kinds
                if is_here and can_move and not state["spawn_point"]:
                    untraced[kind] += 1
            elif entity.now is None and self._would_end_again(entity):
                ended[kind] += 1
            elif self._history.declarations.undo_policy(kind) == "skip":
                plan.skipped += entity.changes
            else:
                reason = self._obstacle(entity, is_here, erasing)
                if reason is None:
                    reason = protection(self._history, entity.changes, plan, options)
                if reason is None and not options.include_payments and self._may_be_paid_for(entity, plan):
                    reason = "payment", "got a payment, which may have confirmed its fields"
                if reason is None and oid in options.spared:
                    reason = "excluded", "was excluded by the operator"
                if reason is None:
                    self._chosen[oid] = entity
                else:
                    cause, text = reason
                    plan.stays.append(KeptAction(entity.changes, cause, f"{title(entity.last)} {text}"))
        for oid in sorted(options.spared - self._entities.keys()):
            plan.notes.append(
                f"--except: {format_oid(oid)} is no entity that has changed here; check the id."
            )
        for counts, why_not in (
            (untraced, "they were spawned outside the area, and the history does not say where they were"),
            (ended, "their own timers would remove them again at once"),
        ):
            if counts:
                kinds = ", ".join(f"{count:,} × {kind}" for kind, count in counts.most_common())
                plan.notes.append(f"Some removed entities do not return ({kinds}), because {why_not}.")

    def _may_be_paid_for(self, entity: _Changed, plan: Plan) -> bool:
        paid_at = plan.payments.paid_at[entity.history.oid] = last_paid(self._history, entity.history.oid)
        rules = merge_rules(self._history.declarations, entity.last.kind)
        is_later = paid_at >= entity.changes[-1].at.timestamp()
        return is_later and confirmable(entity.then, entity.now, rules) is not None

    def _inside_now(self, admin: Admin) -> set[int]:
        by_group: dict[int, dict[str, int]] = {}
        for oid, entity in self._entities.items():
            if entity.now is not None:
                body = self._history.body_of(oid)
                by_group.setdefault(admin.groups.of(body), {})[format_oid(body)] = oid
        inside = set()
        for group, entities in by_group.items():
            bodies = list(entities)
            for start in range(0, len(bodies), ADMIN_ROWS):
                batch = bodies[start : start + ADMIN_ROWS]
                positions = admin.call(LocateBodies(group=group, oids=batch)).positions
                for body_id in batch:
                    oid = entities[body_id]
                    if self._is_inside(self._entities[oid], positions.get(body_id)):
                        inside.add(oid)
        return inside

    def _is_inside(self, entity: _Changed, position: tuple[float, float] | None) -> bool:
        if position is None:
            # A short-lived entity can have gone since the snapshot. Its removal then changes nothing.
            return entity.then is None and entity.is_from_area
        x, y = position
        return self._layout.is_whole or self._layout.contains(floor(x), floor(y))

    def _would_end_again(self, entity: _Changed) -> bool:
        """Whether a timer that it had at the time has removed it, or its `lasts_s` are over."""
        for timer in self._timers_then(entity).values():
            if timer["method"] == entity.changes[0].called:
                return True
            if timer["method"].endswith("._remove") and timer["due"] <= self._layout.now:
                return True
        return False

    def _obstacle(self, entity: _Changed, is_here: bool, erasing: set[UUID]) -> Reason | None:
        if not entity.is_from_area:
            return "conflict", "has come from outside the area"
        if not is_here:
            return "conflict", "has left the area"
        if entity.then is None:
            is_current = entity.last.schema == self._history.declarations.schema(entity.last.kind)
            return None if is_current else ("conflict", "was stored by another version of its plugin")
        if self._has_erased_data(entity, erasing):
            return "erased", "held data of a user who was erased"
        if entity.now is None and entity.then["spawn_point"]:
            return "conflict", "was removed, which is final for the entity of a spawn point"
        schemas = {state.schema for state in (entity.last, entity.changes[-1].before) if state is not None}
        if schemas != {self._history.declarations.schema(entity.last.kind)}:
            return "conflict", "was stored by another version of its plugin"
        return None

    @staticmethod
    def _has_erased_data(entity: _Changed, erasing: set[UUID]) -> bool:
        """Whether its former state is unknown, or would bring back a string that an erased user wrote."""
        former = entity.changes[-1].before
        if any(change.is_erased or change.action in erasing for change in entity.changes):
            return True
        if former is not None and MARK in (former.data or b""):
            return True
        returning = _game_strings(entity.then) - _game_strings(entity.now)
        if not returning:
            return False
        for change in entity.history.changes():
            if change.user == REDACTED:
                written = _game_strings(fields_of(change.after)) - _game_strings(fields_of(change.before))
                if written & returning:
                    return True  # such as the text of a sign, which another player has overwritten since
        return False

    def keep(self, plan: Plan, oid: int, reason: str) -> None:
        """Do not bring an entity back after all."""
        if (entity := self._chosen.get(oid)) is not None and entity.now is None:
            del self._chosen[oid]
            plan.stays.append(KeptAction(entity.changes, "conflict", f"{title(entity.last)} {reason}"))

    # --- their reversals ---

    def add_to(self, plan: Plan) -> None:
        """Add the chosen entities and their timers to a plan."""
        history = self._history
        bodies = {body for entity in self._chosen.values() for body in entity.history.bodies}
        actions = {change.action for entity in self._chosen.values() for change in entity.changes}
        # The actions that also changed something outside the restore; see `contents`.
        exchanges = {
            row.action
            for row in history.lineage.rows_of(actions)
            if row.oid not in bodies and history.lineage.kind_of(row) not in (TIMER, self._layout.chunk_kind)
            if not self._is_spent(row)
        }
        for oid, entity in self._chosen.items():
            pending = {timer["name"]: timer for timer in map(_timer_fields, entity.history.timers())}
            timers = list(self._timer_undos(entity, pending))
            rules = merge_rules(history.declarations, entity.last.kind)
            undo = ObjectUndo(entity.last, entity.now, entity.then, rules, tuple(pending), oid)
            paths = volatile_paths(undo, (change for change in entity.changes if not change.user))
            is_restless = entity.then is None and self._is_restless(entity)
            exchanged = history.lineage.attributed(
                each for each in entity.changes if each.action in exchanges
            )
            remarks = describe_entity(undo, exchanged, plan.masking)
            remarks += [
                f"its timer {each.after['name']} returns with its former due time"
                for each in timers
                if each.after
            ]
            undo = replace(undo, remark="; ".join(remarks))
            keeps_changing = bool(paths) or is_restless
            if entity.now is not None and keeps_changing:
                undo = replace(undo, volatile=paths, newest=entity.changes[0].key)
            plan.objects += [undo, *timers]
            plan.undone += [[change] for change in entity.changes]
        plan.notes += transient_notes(
            history.declarations, {each.last.kind for each in self._chosen.values()}
        )

    def _is_spent(self, row: Row) -> bool:
        """Whether the server has deleted a row's object in that action, so it gained nothing, like a bomb."""
        is_gone = not row.user_name and self._history.stored_image(row.oid) is None
        return is_gone and next(self._history.stored_changes(row.oid)).action == row.action

    def _timer_undos(self, entity: _Changed, pending: dict[str, Fields]) -> Iterator[ObjectUndo]:
        """A timer that makes the same call now as then just goes on."""
        former = {} if entity.then is None else self._timers_then(entity)
        for name in sorted(pending.keys() | former.keys()):
            now, then = pending.get(name), former.get(name)
            if not is_same_call(now, then):
                image = entity.history.timer_image(Image(entity.history.oid, TIMER, 1, packb(now or then)))
                assert image is not None
                # An empty tuple makes the worker accept a pending timer whose due time has changed.
                volatile = None if now is None else ()
                yield ObjectUndo(image, now, then, MergeRules(), (), entity.history.oid, volatile)

    def _timers_then(self, entity: _Changed) -> dict[str, Fields]:
        """Return the timers that an entity had at the time, by name."""
        images = [
            entity.history.timer_image(image)
            for body in sorted(entity.history.bodies)
            for image in self._timers_then_in(body).get(body, ())
        ]
        return {timer["name"]: timer for timer in map(_timer_fields, filter(None, images))}

    def _timers_then_in(self, body: int) -> dict[int, list[Image]]:
        """Return the timers that the partition of a body had at the time, by their objects."""
        history = self._history
        partition = partition_of(body)
        if partition not in self._former_timers:
            timers = {timer.oid: timer for timer in history.timers_in(partition)}
            for oid in history.changed_in(partition, self._since):
                if (last := history.last_state(oid)) is not None and last.kind == TIMER:
                    timers.pop(oid, None)
                    changes = list(takewhile(lambda each: each.at > self._since, history.stored_changes(oid)))
                    if changes and timer_of(changes[-1]) and changes[-1].before is not None:
                        timers[oid] = changes[-1].before
            by_target = self._former_timers[partition] = {}
            for timer in timers.values():
                by_target.setdefault(_timer_fields(timer).get("target", 0), []).append(timer)
        return self._former_timers[partition]


def protection(history: HistoryReader, changes: list[Change], plan: Plan, options: Options) -> Reason | None:
    """Return why these changes of one object must not be reversed, or None."""
    declarations = history.declarations
    if paid := {change.action for change in changes} & plan.payments.actions:
        if not options.include_payments:
            return "payment", "was changed by a payment"
        if any(declarations.is_purchase(row.kind, row.called) for row in history.lineage.rows_of(paid)):
            return "purchase", "follows a store's books; refund the purchase there"
    if declarations.undo_policy(changes[0].kind) == "protect" and not options.include_protected:
        return "protected", "is protected"
    if any(map(options.protects_staff, changes)):
        return "staff", "was changed by staff"
    return None


def _timer_fields(timer: Image) -> Fields:
    return fields_of(timer) or {}


def _game_strings(fields: Fields | None) -> set[Any]:
    values: Iterable[Any] = (value for name, value in (fields or {}).items() if name not in SERVER_FIELDS)
    return set(strings_in([*values]))
