"""Adds the ledger of later game data to that of a backup, and finds the entries to apply again. Pure.

Entries are compared by their keys, never by the backup's time. After earlier restores, the later data need
not descend from the backup, and either can have applied what the other has only listed.

`known` is an entry on the backup's side, and `later` one from the later data. An entry that ends up pending
is applied again, unless the operator leaves it out, which dismisses it. The first matching row counts.

A decision (a ban, a role or an erasure):

    known                       later                   outcome
    none, pending or failed     dismissed or erased     later, as it is
    any other                   dismissed or erased     known
    newer                       any                     known
    equally old and in effect   any                     known
    applied                     left out                known
    any other, or none          any                     later, pending

A payment has several keys if it was given to another player. The most advanced entry of each side counts.
The outcome is the payment's *holder*, and the entries under its other keys become moved:

    known                       later                   outcome
    any                         none                    nothing changes
    moved                       any                     no holder yet: the backup's own call ends the move
    applied or running          any                     known
    settled by hand             settled by hand         known
    any other, or none          settled by hand         later, failed
    has begun                   under another key       known, pending
    any other, or none          moved                   later, failed
    any other, or none          failed or dismissed     later, in that state
    any other, or none          only of erased players  later, applied without running
    any other, or none          undone                  later, failed
    any other, or none          any other               later, pending

The newer side says whether a payment is undone. A known one in effect that contradicts this is listed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from connserver.cluster.admin_api.ledger import LedgerRow
from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, format_oid, object_id
from connserver.protocol.records import pack_record, replace
from partition.features.administration.plugin_secrets import SECRETS_LOCAL, EncryptedSecret, StoredSecrets
from partition.features.ledger.closures import HOLD_LOCAL, StoredHold, closed_gates, closure_to_hold
from partition.features.ledger.comparing import Reversals
from partition.features.ledger.entries import (
    IN_EFFECT_STATES,
    KINDS,
    NOT_YET_APPLIED_STATES,
    OWED_STATES,
    UNDONE,
    WITHDRAWN_STATES,
    Entry,
    entries_in,
    entry_ids,
)
from partition.features.ledger.ledger import failed
from partition.features.ledger.replay import REPLAY_KINDS, replay_images
from partition.kernel.stops import Closure, StoredStops
from partition.kernel.system_objects import records_in
from partition.messages.operations import Refusal

CLOSURE_KINDS: Final = (StoredStops.KIND, StoredHold.KIND)
MERGED_KINDS: Final = (*KINDS, StoredSecrets.KIND, *REPLAY_KINDS, *CLOSURE_KINDS)
"""The objects that a `Merge` needs."""

_MOST_ADVANCED_FIRST: Final = ("applied", "running", "pending", "failed", "dismissed", "moved")
"""The states of a payment. "moved" is last, because such an entry only points to another one."""
_INTERRUPTED: Final = Refusal("conflict", "a restore has interrupted its move to another player")
_SETTLED_LATER: Final = Refusal(
    "conflict", "an operator had removed it, but the restore has taken back any credit by hand"
)
_UNDONE: Final = Refusal("conflict", f"{UNDONE}; remove it, or retry it by its ID to deliver it again")


class _Stored(NamedTuple):
    oid: int
    entry: Entry


class Merge:
    """The ledger after a restore, as `Merge.of` computes it."""

    def __init__(self, backup: Collection[Image], selectors: set[str]) -> None:
        self.left_out: list[LedgerRow] = []
        self.unused_selectors = selectors - {"all"}
        self.secrets: dict[str, EncryptedSecret] = {}
        """The secrets that were set after the backup. A former value may have been replaced after a leak."""
        self.closure: Closure | None = None
        self.is_backup_closed = bool(closed_gates(backup))
        self._selectors = selectors
        self._backup = backup
        self._used_ids = {image.oid for image in backup if image.data is not None}
        self._entries: dict[int, _Stored] = {}
        """By key, the backup's entries with the changes so far. Those of `_skippable_ids` are missing."""
        self._changed_keys: set[int] = set()
        self._erased_users: set[int] = set()

    @staticmethod
    def of(backup: Collection[Image], later: Collection[Image], leave_out: Iterable[str]) -> Merge:
        """Merge two ledgers. `later` can have several versions of an entry, the newest last.

        `leave_out` selects entries by their id, by TYPE or TYPE:SOURCE, or all with "all".
        """
        merge = Merge(backup, set(leave_out))
        merge._merge_entries(later)
        merge._merge_secrets(later)
        merge.closure = closure_to_hold(backup, later)
        return merge

    def replayed(self) -> list[LedgerRow]:
        """The entries that will be applied, in order."""
        return [entry.describe(oid) for oid, entry in self._pending()]

    def waiting(self) -> list[LedgerRow]:
        """The payments that will wait for an operator, without being tried."""
        payments = (stored for stored in self._entries.values() if stored.entry.is_payment)
        return [entry.describe(oid) for oid, entry in payments if entry.shown_state == "failed"]

    def changes(self, groups: Groups) -> list[Image]:
        """Return what to write over the backup's objects. Deleted ones have no data."""
        unfinished = (image for image in self._backup if image.kind in (*REPLAY_KINDS, StoredHold.KIND))
        images = [replace(image, data=None) for image in unfinished]
        images += [entry.image(oid) for oid, entry in map(self._entries.__getitem__, self._changed_keys)]
        images += replay_images([oid for oid, _ in self._pending()], groups)
        if self.secrets:
            data = pack_record(StoredSecrets(_secrets_in(self._backup) | self.secrets))
            for first in groups.firsts:
                images.append(Image(object_id(first, SECRETS_LOCAL), StoredSecrets.KIND, 1, data))
        if self.closure is not None:
            data = pack_record(StoredHold(self.closure))
            images += [
                Image(object_id(first, HOLD_LOCAL), StoredHold.KIND, 1, data) for first in groups.firsts
            ]
        # The last image of an id counts, so a new replay replaces the deletion of an unfinished one.
        return list({image.oid: image for image in images}.values())

    def _pending(self) -> list[_Stored]:
        pending = (stored for stored in self._entries.values() if stored.entry.state == "pending")
        return sorted(pending, key=lambda stored: (stored.entry.at, stored.oid))

    def _merge_entries(self, later: Collection[Image]) -> None:
        skipped = _skippable_ids(self._backup, later)
        self._entries = _by_key(image for image in self._backup if image.oid not in skipped)
        later_entries = _by_key(image for image in later if image.oid not in skipped)

        # Decisions come first, because the payments depend on which erasures are repeated.
        for stored in later_entries.values():
            if not stored.entry.is_payment:
                self._merge_decision(stored)
        self._leave_out_selected()
        for _, entry in self._entries.values():
            if entry.type == "erasure" and entry.state != "dismissed":
                self._erased_users.add(entry.target)

        for keys in _payments(self._entries, later_entries):
            self._merge_payment(keys, later_entries)
        self._mark_reversals()
        self._leave_out_selected()

    def _mark_reversals(self) -> None:
        reversals = Reversals()
        repeated = [each for each in self._entries.values() if each.entry.state != "applied"]
        for oid, entry in sorted(repeated, key=lambda stored: (stored.entry.at, stored.oid)):
            if entry.is_repeated and entry.steps and entry.state != "moved":
                self._put(oid, replace(entry, steps=reversals.mark(entry.steps)))

    def _merge_decision(self, later: _Stored) -> None:
        """Repeat a ban, a role or an erasure, unless the backup has it or a newer one about its subject."""
        oid, entry = later
        known = self._entries.get(entry.key)
        if entry.state in WITHDRAWN_STATES:
            # The backup keeps a version that is in effect there. A repeated erasure removes it.
            if known is None or known.entry.state in NOT_YET_APPLIED_STATES:
                self._put(oid, entry)
            return
        if known is not None:
            if known.entry.at > entry.at:
                return
            if known.entry.at == entry.at and known.entry.state in IN_EFFECT_STATES:
                return
            if known.entry.state == "applied" and self._is_selected(_selectors_of(oid, entry)):
                self._record_left_out(oid, entry)
                return  # the earlier decision stays in effect, and a further restore needs its entry
        self._put(oid, replace(entry, state="pending", error=None))

    def _merge_payment(self, keys: list[int], later_entries: dict[int, _Stored]) -> None:
        """Choose the one entry that stands for a payment, and mark its other keys as moved."""
        known = [self._entries[key] for key in keys if key in self._entries]
        later = [later_entries[key] for key in keys if key in later_entries]
        if not later:
            return
        best_known = _most_advanced(known) if known else None
        best_later = _most_advanced(later)
        if best_known is not None and best_known.entry.state == "moved":
            self._await_move(known, later)
            return
        oid, holder = self._choose_holder(best_known, best_later)
        self._put(oid, holder)
        for other_oid, other in (*known, *later):
            if other.key != holder.key:
                self._put(other_oid, replace(other, state="moved", successor=holder.key, error=None))
        for _, entry in later:
            self._add_lost_predecessors(entry, holder)

    def _add_lost_predecessors(self, entry: Entry, holder: Entry) -> None:
        """Keep a payment's former keys used, even if their groups have archived no entry for them.

        A provider resends a webhook under its first key, which would otherwise count as a new payment.
        """
        for key, oid in zip(entry.predecessors, entry.predecessor_ids, strict=False):
            if key not in self._entries:
                lost = Entry(key=key, at=entry.at, type=entry.type, source=entry.source)
                self._put(oid, replace(lost, state="moved", successor=holder.key))

    def _choose_holder(self, known: _Stored | None, later: _Stored) -> _Stored:
        """Return a payment's entry after the restore, given its most advanced one on either side."""
        if known is None:
            return _Stored(later.oid, replace(self._without_effects(later.entry), has_begun=False))
        if known.entry.state in IN_EFFECT_STATES:
            # The backup has its effects, or the calls that complete them.
            is_unproven = known.entry.is_unproven and later.entry.is_unproven
            holder = _with_newer_undo(known.entry, later.entry)
            return _Stored(known.oid, replace(holder, is_unproven=is_unproven))
        if known.entry.is_settled_by_hand and later.entry.is_settled_by_hand:
            return known
        has_begun = known.entry.has_begun
        if has_begun and known.entry.key != later.entry.key:
            # It was given to another player in data that lacked its first steps, which would run twice.
            return _Stored(known.oid, replace(known.entry, state="pending", error=None))
        holder = replace(self._without_effects(later.entry), has_begun=has_begun)
        if has_begun and known.entry.steps is None:
            holder = replace(holder, owed=())  # it continues as it has begun, without reporting its steps
        elif has_begun:
            done = {step.path for step in known.entry.steps or ()}.difference(known.entry.owed)
            holder = replace(holder, owed=tuple(path for path in holder.owed if path not in done))
        return _Stored(later.oid, holder)

    def _await_move(self, known: list[_Stored], later: list[_Stored]) -> None:
        """Leave a payment to the backup's call that is taking it to another key. Later keys stay used."""
        successors = {entry.successor for _, entry in known}
        for oid, entry in later:
            if entry.key not in self._entries and entry.key not in successors:
                self._put(oid, replace(entry, state="moved", successor=known[0].entry.key, error=None))

    def _without_effects(self, payment: Entry) -> Entry:
        """Return a payment's entry for game data in which it has not begun."""
        payment = replace(payment, contradicts_undo=False)
        if payment.is_settled_by_hand:
            payment = failed(payment, _UNDONE if payment.is_undone else _SETTLED_LATER)
        if payment.state == "applied" or payment.is_repeated:
            owed = tuple(step.path for step in payment.steps or ())
            payment = replace(payment, is_repeated=True, owed=owed, parked=(), remainder="awaited")
        if payment.state == "moved":  # the later data ends between the two halves of a move
            return failed(replace(payment, successor=0), _INTERRUPTED)
        if payment.state in OWED_STATES:
            return payment
        erased = {payment.target} if payment.is_anonymous else set(payment.erased_users)
        has_other_players = bool(payment.players) or payment.is_about_user or payment.is_truncated
        if erased and erased <= self._erased_users and not has_other_players:
            return replace(payment, state="applied", is_repeated=False)  # its goods would be erased too
        return failed(payment, _UNDONE) if payment.is_undone else replace(payment, state="pending")

    def _leave_out_selected(self) -> None:
        for oid, entry in self._pending():
            if self._is_selected(_selectors_of(oid, entry)):
                self._record_left_out(oid, entry)
                self._put(oid, replace(entry, state="dismissed"))

    def _is_selected(self, selectors: set[str]) -> bool:
        """Whether the operator has given any of these selectors."""
        return not self._selectors.isdisjoint(selectors)

    def _record_left_out(self, oid: int, entry: Entry) -> None:
        self.left_out.append(replace(entry, state="dismissed").describe(oid))
        self.unused_selectors -= _selectors_of(oid, entry)

    def _put(self, oid: int, entry: Entry) -> None:
        """Set the entry of a key. It gets the id `oid` only if the key is new and that id is free."""
        if known := self._entries.get(entry.key):
            if known.entry == entry:
                return
            oid = known.oid
        elif oid in self._used_ids:  # two keys with one slot have each been the first in their data
            oid = next(free for free in entry_ids(entry.slot(oid)) if free not in self._used_ids)
        self._entries[entry.key] = _Stored(oid, entry)
        self._used_ids.add(oid)
        self._changed_keys.add(entry.key)

    def _merge_secrets(self, later: Iterable[Image]) -> None:
        known = _secrets_in(self._backup)
        for name, secret in _secrets_in(later).items():
            is_later = name not in known or known[name].updated < secret.updated
            if not is_later:
                continue
            selectors = {"all", "secret", f"secret:{name}"}
            if self._is_selected(selectors):
                self.unused_selectors -= selectors
            else:
                self.secrets[name] = secret


def _with_newer_undo(known: Entry, later: Entry) -> Entry:
    """Return a payment that is in effect in the backup, with what undos have decided about it since."""
    if later.decided_at <= known.decided_at:
        return known
    has_goods = known.is_undone == known.contradicts_undo
    contradicts = has_goods == later.is_undone
    return replace(
        known, is_undone=later.is_undone, decided_at=later.decided_at, contradicts_undo=contradicts
    )


def _selectors_of(oid: int, entry: Entry) -> set[str]:
    """Return the selectors with which an operator can leave out this entry."""
    return {"all", format_oid(oid), entry.type, f"{entry.type}:{entry.source}"}


def _skippable_ids(backup: Collection[Image], later: Collection[Image]) -> set[int]:
    """Return the ids of the backup's entries that a merge neither changes nor consults.

    In a large ledger, that is nearly all, so skipping them saves time and memory.
    """
    known = {image.oid: image for image in backup}
    changed = [image for image in later if image.oid not in known or known[image.oid].data != image.data]
    changed_ids = {image.oid for image in changed}
    changed_keys: set[int] = set()
    linked_keys = {key for _, entry in entries_in(backup) for key in entry.linked_keys}
    for _, entry in entries_in(changed):
        changed_keys.add(entry.key)
        linked_keys.update(entry.linked_keys)

    skippable = set()
    for oid, entry in entries_in(backup):
        if entry.key in changed_keys:
            continue  # the later data has another version, perhaps under another id
        if oid in changed_ids:
            continue  # the later data may use this id for another key, which would be skipped with it
        if entry.key in linked_keys or entry.predecessors:
            continue  # all entries of a moved payment are merged together
        if entry.type == "erasure":
            continue  # it decides about later payments of its player
        if entry.state == "applied" and not entry.is_open:
            skippable.add(oid)
    return skippable


def _by_key(images: Iterable[Image]) -> dict[int, _Stored]:
    """Return the newest version of each entry. Of equally old ones, the last counts."""
    by_key: dict[int, _Stored] = {}
    for oid, entry in entries_in(images):
        if entry.key not in by_key or by_key[entry.key].entry.at <= entry.at:
            by_key[entry.key] = _Stored(oid, entry)
    return by_key


def _most_advanced(entries: list[_Stored]) -> _Stored:
    """Return the entry that stands for a payment on one side, given those under all its keys."""
    # If all are moved, prefer one that can be applied. Those of `_add_lost_predecessors` have no details.
    return min(
        entries, key=lambda stored: (_MOST_ADVANCED_FIRST.index(stored.entry.state), not stored.entry.packed)
    )


def _payments(*ledgers: dict[int, _Stored]) -> Iterator[list[int]]:
    """Yield the keys of each payment. It has several if it was given to another player."""
    entries = [entry for ledger in ledgers for _, entry in ledger.values() if entry.is_payment]
    # Each key maps to all keys of its payment. Moves from A to B and from B to C join into {A, B, C}.
    linked: dict[int, frozenset[int]] = {}
    for entry in entries:
        if entry.linked_keys:
            own = frozenset({entry.key, *entry.linked_keys})
            keys = own.union(*(linked.get(key, ()) for key in own))
            linked.update(dict.fromkeys(keys, keys))
    yield from map(sorted, set(linked.values()))
    yield from ([key] for key in {entry.key for entry in entries} if key not in linked)


def _secrets_in(images: Iterable[Image]) -> dict[str, EncryptedSecret]:
    """Return the newest version of each secret. Every group stores a copy of them."""
    versions = [item for stored in records_in(images, StoredSecrets) for item in stored.secrets.items()]
    return dict(sorted(versions, key=lambda item: item[1].updated))
