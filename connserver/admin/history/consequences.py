"""Finds what actions have led to: the runs of their timers, and what their entities did or underwent."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from itertools import groupby, takewhile
from typing import Final, Literal, NamedTuple
from uuid import UUID

from connserver.admin.history.change import Change, fields_of, timer_of
from connserver.admin.history.entities import EntityHistory
from connserver.admin.history.lineage import Row, TimerEnd, target_of
from connserver.admin.history.reading import HistoryReader
from connserver.protocol.ids import FIRST_NAMED_LOCAL, local_of
from connserver.world.stored_chunk import chunk_kind
from connserver.world.stored_tiles import changed_tiles, is_chunk
from partition.interface.objects import TIMER

EARLIEST: Final = datetime(1970, 1, 1, tzinfo=UTC)

Key = tuple[int, ...]
"""Identifies a row of the history; see `Change.key`."""


class Link(NamedTuple):
    """How `action` follows from `cause`.

    * "run": it ran the timer that the row `setting` set, and consumed it in the row `ending`.
    * "end": it cancelled or replaced that timer.
    * "act": an entity that `cause` spawned began it by itself.
    * "touch": it changed such an entity and nothing else, so nobody gave or gained anything by it.
    """

    cause: UUID
    action: UUID
    kind: Literal["run", "end", "act", "touch"]
    setting: Key = ()
    ending: Key = ()


@dataclass(slots=True)
class Consequences:
    """`roots` maps each action that was found or followed to the one that it goes back to."""

    roots: dict[UUID, UUID] = field(default_factory=dict)
    links: list[Link] = field(default_factory=list)
    created: dict[int, UUID] = field(default_factory=dict)
    """The entities and unnamed objects that these actions have created, each with its action."""
    active: dict[int, UUID] = field(default_factory=dict)
    """Those of them that act by themselves."""
    repeating: dict[int, UUID] = field(default_factory=dict)
    """The pending timers that repeat, each with the last of these actions that set it."""
    continued: dict[Key, Change] = field(default_factory=dict)
    """For a row whose timer has had only idle runs since, the creation of the one that is pending now."""
    unfollowed: dict[UUID, str] = field(default_factory=dict)
    """The roots whose consequences are missing, and why."""


def find_consequences(
    history: HistoryReader,
    actions: Collection[UUID],
    limit: int,
    *,
    ignored: Set[UUID] = frozenset(),
    undone: Mapping[UUID, UUID] | None = None,
    of_server: bool = False,
    for_undo: bool = False,
) -> Consequences:
    """Find up to `limit` further actions. Those of the server are roots only with `of_server`.

    `ignored` are undone already, but may have had consequences since. `undone` maps actions to their
    undos. Only a search `for_undo` finds touches.
    """
    return _Search(history, set(actions), ignored, undone or {}, for_undo).run(limit, of_server)


def last_actions(
    history: HistoryReader, user: int, since: datetime | None, limit: int
) -> tuple[list[Change], bool]:
    """Return the changes of a user's last actions and their consequences, and whether there are more.

    Timers, the only system objects in the history, are left out. What their runs have changed is not.
    """
    actions = history.actions_of(user, since or EARLIEST, limit + 1, include_penalties=True, timers=False)
    roots = {*actions[:limit], *history.actions_of(user, since or EARLIEST, limit)}
    found = find_consequences(history, roots, max(limit, len(roots)))
    changes = [change for change in history.changes_by({*roots, *found.roots}) if change.kind != TIMER]
    return history.lineage.attributed(changes), len(actions) > limit or bool(found.unfollowed)


class _Search:
    """One run of `find_consequences`, which explains the arguments. `given` are its `actions`."""

    def __init__(
        self,
        history: HistoryReader,
        given: set[UUID],
        ignored: Set[UUID],
        undone: Mapping[UUID, UUID],
        for_undo: bool,
    ) -> None:
        self._history = history
        self._lineage = history.lineage
        self._given = given
        self._ignored = ignored
        self._undone = undone
        self._for_undo = for_undo
        self._found = Consequences()

    def run(self, limit: int, of_server: bool) -> Consequences:
        """Search breadth first. Beyond `limit`, give up the roots that have the most consequences."""
        found = self._found
        counts = Counter[UUID]()  # by root
        rows = self._lineage.rows_of(self._given)
        found.roots = {row.action: row.action for row in rows if of_server or row.user_oid}
        rows = [row for row in rows if row.action in found.roots]
        while rows:
            new = []
            for link in [*self._entity_links(rows), *self._timer_links(rows)]:
                if link.kind == "end":
                    found.links.append(link)
                    continue  # an action that cancels a timer is no consequence of setting it
                if link.action in self._ignored and link.cause not in self._ignored:
                    continue  # this consequence was undone by itself
                found.links.append(link)
                if link.action in found.roots:
                    continue
                root = found.roots[link.cause]
                found.roots[link.action] = root
                is_additional = link.action not in self._given and link.action not in self._ignored
                counts[root] += int(is_additional)
                new.append(link.action)
            while counts.total() > limit:
                ((root, _),) = counts.most_common(1)
                del counts[root]
                found.unfollowed[root] = "has led to too many other actions; restore the area instead"
            for root in found.unfollowed:
                counts.pop(root, None)
            new = [action for action in new if found.roots[action] not in found.unfollowed]
            rows = self._lineage.rows_of(new) if new else []
        return self._without_unfollowed()

    def _without_unfollowed(self) -> Consequences:
        found = self._found
        roots = {action: root for action, root in found.roots.items() if root not in found.unfollowed}
        return replace(
            found,
            roots=roots,
            links=[link for link in found.links if link.cause in roots],
            repeating={oid: action for oid, action in found.repeating.items() if action in roots},
            continued={key: row for key, row in found.continued.items() if row.action in roots},
        )

    # --- timers ---

    def _timer_links(self, rows: list[Row]) -> Iterator[Link]:
        """Yield a link to the action that ran or ended each timer which these rows set. Note pending ones."""
        timers = [row for row in rows if row.called == "ctx.timer" and self._lineage.kind_of(row) == TIMER]
        runs = {(row.action, target_of(row.former)) for row in rows if row.kind == TIMER and not row.depth}
        for row, end in zip(timers, map(self._past_undos, self._lineage.timer_ends(timers)), strict=True):
            pending = self._history.stored_image(end.oid)
            if end.row is None:
                if pending is not None and self._is_followed(row, end, pending.data):
                    self._note_pending(row, end, is_set_again=(row.action, target_of(pending.data)) in runs)
            elif end.row.is_creation or not self._is_followed(row, end, end.row.former):
                continue  # the row was a deletion, which an undo has reversed
            elif end.is_run and pending is None:
                yield Link(row.action, end.row.action, "run", row.key, end.row.key)
            elif end.row.action != row.action:
                yield Link(row.action, end.row.action, "end", row.key, end.row.key)

    def _past_undos(self, end: TimerEnd) -> TimerEnd:
        """Follow a timer that was cancelled, but has returned because that was undone."""
        while end.row is not None and not end.is_run:
            undo = self._undone.get(end.row.action)
            if undo is None:
                break
            wanted = self._identity(end.row.oid)
            created = (row for row in self._lineage.rows_of([undo]) if row.is_creation and row.kind == TIMER)
            restored = next((row for row in created if self._identity(row.oid) == wanted), None)
            if restored is None:
                break
            (later,) = self._lineage.timer_ends([restored])
            end = later._replace(idle_runs=end.idle_runs + later.idle_runs)
        return end

    def _identity(self, timer: int) -> tuple[int, str]:
        """Return the object and the name of a stored timer, which stay the same when it is restored."""
        fields = fields_of(self._history.last_state(timer)) or {}
        target = fields.get("target", 0)
        if (entity := self._history.entity(target)) is not None:
            target = entity.oid
        return target, fields.get("name", "")

    def _is_followed(self, row: Row, end: TimerEnd, timer: bytes | None) -> bool:
        """Whether the fate of a timer counts as a consequence of `row`, which set it. `timer` is its data."""
        if timer is None:  # a patch has replaced it, and any other state names the same object
            last = self._history.last_state(end.oid)
            timer = last.data if last else None
        target = target_of(timer)
        if self._for_undo and self._is_skipped(self._lineage.last_kind(target)):
            return False
        if row.user_name and not end.idle_runs:
            return True  # the very timer that a player has set
        # A player who happens to start the clock of a guild or a world does not own all its later runs.
        return not self._lineage.is_shared(target)

    def _is_skipped(self, kind: str) -> bool:
        return self._history.declarations.undo_policy(kind) == "skip"

    def _note_pending(self, row: Row, end: TimerEnd, *, is_set_again: bool) -> None:
        """Record a pending timer in `repeating` if it will keep causing actions.

        That is so if it has `every_s`, has had idle runs, or `is_set_again` by the run of a timer on the same
        object. It is also so if its entity was spawned by a consequence, as when a fire spreads.
        """
        history = self._history
        found = self._found
        timer = fields_of(history.stored_image(end.oid)) or {}
        entity = history.entity(timer.get("target", 0))
        creator = found.created.get(entity.oid) if entity else None
        spreads = creator is not None and creator not in self._given
        repeats = end.idle_runs or timer.get("every_s") or is_set_again
        if not repeats and not spreads:
            return
        if (newest := next(history.stored_changes(end.oid), None)) is None:
            return
        (change,) = history.with_entity_timers(replace(newest, called=row.called, before=None))
        found.repeating[change.oid] = row.action
        if end.idle_runs:
            found.continued[row.key] = replace(change, action=row.action, user=row.user_name)

    # --- entities ---

    def _entity_links(self, rows: list[Row]) -> Iterator[Link]:
        """Record what these rows created, and yield links to the acts and touches of those entities."""
        history = self._history
        found = self._found
        spawned = dict[int, UUID]()
        for row in rows:
            if not row.is_creation or row.kind == TIMER:
                continue
            if local_of(row.oid) >= FIRST_NAMED_LOCAL:
                continue  # a named object or an avatar
            found.created[row.oid] = row.action
            if history.entity(row.oid) is not None and not self._is_skipped(row.kind):
                spawned[row.oid] = row.action
                if row.kind in history.declarations.kinds and history.declarations.kinds[row.kind].is_active:
                    found.active[row.oid] = row.action
        restored = {row.oid for row in rows if row.called == "undo"}
        for oid, action in self._lineage.acts_of(spawned):
            # An entity that an undo has restored also acted before its removal.
            if action > spawned[oid] or oid not in restored:
                yield Link(spawned[oid], action, "act")
        if not self._for_undo:
            return
        for oid, cause in spawned.items():
            if cause in self._ignored:
                continue
            if (entity := history.entity(oid)) is not None:
                yield from (Link(cause, action, "touch") for action in self._touches(entity, cause))

    def _touches(self, entity: EntityHistory, spawn: UUID) -> list[UUID]:
        """Return the later actions that changed nothing but an entity, its timers and whether it blocks."""
        later = {change.action for change in takewhile(lambda each: each.action != spawn, entity.changes())}
        later = {action for action in later if action not in self._given and action not in self._ignored}
        if not later:
            return []
        touches = []
        unsure = []  # only their states tell whether the timers and chunks concern just this entity
        for action, rows in groupby(self._lineage.rows_of(later), lambda row: row.action):
            kinds = {self._lineage.kind_of(row) for row in rows if row.oid not in entity.bodies}
            if not kinds:
                touches.append(action)
            elif all(kind == TIMER or kind.endswith(chunk_kind("")) for kind in kinds):
                unsure.append(action)
        changes = self._history.changes_by(unsure) if unsure else []
        others = {change.action for change in changes if not is_part_of(change, entity.oid)}
        return touches + [action for action in unsure if action not in others]


def is_part_of(change: Change, entity: int) -> bool:
    """Whether a change concerns only an entity, one of its timers, or a chunk's list of blocking entities."""
    before, after = fields_of(change.before), fields_of(change.after)
    if is_chunk(change.kind, after):
        return not change.is_erased and not changed_tiles(before, after)
    return bool(timer_of(change).get("target", change.oid) == entity)
