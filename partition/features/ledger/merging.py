"""Adds the ledger of later game data to that of a backup, and finds the entries to apply again. Pure.

Entries are compared by their keys, never by the backup's time. After earlier restores, the later data need
not descend from the backup, and either can have applied what the other has only listed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from connserver.cluster.admin_api.ledger import LedgerRow
from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, format_oid, object_id
from connserver.protocol.records import pack_record, replace
from partition.features.administration.plugin_secrets import SECRETS_LOCAL, EncryptedSecret, StoredSecrets
from partition.features.ledger.entries import (
    IN_EFFECT_STATES,
    KINDS,
    NOT_YET_APPLIED_STATES,
    OWED_STATES,
    WITHDRAWN_STATES,
    Entry,
    entries_in,
    entry_ids,
)
from partition.features.ledger.ledger import failed
from partition.features.ledger.replay import Replay, ReplayPage, replay_images
from partition.kernel.system_objects import records_in
from partition.messages.operations import Refusal

MERGED_KINDS: Final = (*KINDS, StoredSecrets.KIND, Replay.KIND, ReplayPage.KIND)
"""The objects that a `Merge` needs."""

_PRECEDENCE: Final = ("applied", "running", "pending", "failed", "dismissed", "moved")
_INTERRUPTED: Final = Refusal("conflict", "a restore has interrupted its move to another player")


class _Stored(NamedTuple):
    oid: int
    entry: Entry


class Merge:
    """The ledger after a restore. `later` can have several versions of an entry, the newest last.

    `leave_out` selects entries by their id, by TYPE or TYPE:SOURCE, or all with "all".
    """

    def __init__(self, backup: Collection[Image], later: Collection[Image], leave_out: Iterable[str]) -> None:
        self.left_out: list[LedgerRow] = []
        self.unused_selectors = set(leave_out) - {"all"}
        self._selectors = set(leave_out)
        self._backup = backup
        self._used_ids = {image.oid for image in backup if image.data is not None}
        unaffected = _unaffected(backup, later)
        self._entries = _by_key(image for image in backup if image.oid not in unaffected)
        self._changed: set[int] = set()
        later_entries = _by_key(image for image in later if image.oid not in unaffected)
        for stored in later_entries.values():
            if not stored.entry.is_payment:
                self._merge_decision(stored)
        self._leave_out_selected()  # the payments depend on which erasures are repeated
        self._erased = {
            entry.target
            for _, entry in self._entries.values()
            if entry.type == "erasure" and entry.state != "dismissed"
        }
        for keys in _payments(self._entries, later_entries):
            self._merge_payment(keys, later_entries)
        self._leave_out_selected()
        self.secrets = self._later_secrets(later)
        """The secrets that were set after the backup. A former value may have been replaced after a leak."""

    def replayed(self) -> list[LedgerRow]:
        """The entries that will be applied, in order."""
        return [entry.describe(oid) for oid, entry in self._pending()]

    def changes(self, groups: Groups) -> list[Image]:
        """Return what to write over the backup's objects. Deleted ones have no data."""
        unfinished = (image for image in self._backup if image.kind in (Replay.KIND, ReplayPage.KIND))
        images = [replace(image, data=None) for image in unfinished]
        images += [entry.image(oid) for oid, entry in map(self._entries.__getitem__, self._changed)]
        images += replay_images([oid for oid, _ in self._pending()], groups)
        if self.secrets:
            data = pack_record(StoredSecrets(_secrets_in(self._backup) | self.secrets))
            for first in groups.firsts:
                images.append(Image(object_id(first, SECRETS_LOCAL), StoredSecrets.KIND, 1, data))
        return list({image.oid: image for image in images}.values())

    def _pending(self) -> list[_Stored]:
        pending = (stored for stored in self._entries.values() if stored.entry.state == "pending")
        return sorted(pending, key=lambda stored: (stored.entry.at, stored.oid))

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
            if known.entry.state == "applied":
                is_left_out = self._select(oid, entry)
                if is_left_out:
                    return  # the earlier decision stays in effect, and a further restore needs its entry
        self._put(oid, replace(entry, state="pending", error=None))

    def _merge_payment(self, keys: list[int], later_entries: dict[int, _Stored]) -> None:
        """Choose the one entry that stands for a payment, and mark its other keys as moved."""
        known = [self._entries[key] for key in keys if key in self._entries]
        later = [later_entries[key] for key in keys if key in later_entries]
        if not later:
            return
        newest = min(later, key=_precedence)
        best_known = min(known, key=_precedence, default=None)
        if best_known is not None and best_known.entry.state == "moved":
            self._await_move(known, later)
            return
        oid, holder = self._choose_holder(best_known, newest)
        self._put(oid, holder)
        for other_oid, other in (*known, *later):
            if other.key != holder.key:
                self._put(other_oid, replace(other, state="moved", successor=holder.key, error=None))

    def _choose_holder(self, known: _Stored | None, later: _Stored) -> _Stored:
        """Return a payment's entry after the restore, given its most advanced one on either side."""
        if known is None:
            return _Stored(later.oid, replace(self._without_effects(later.entry), has_begun=False))
        if known.entry.state in IN_EFFECT_STATES:
            # The backup has its effects, or the calls that complete them.
            is_unproven = known.entry.is_unproven and later.entry.is_unproven
            return _Stored(known.oid, replace(known.entry, is_unproven=is_unproven))
        has_begun = known.entry.has_begun
        if has_begun and known.entry.key != later.entry.key:
            # It was given to another player in data that lacked its first steps, which would run twice.
            return _Stored(known.oid, replace(known.entry, state="pending", error=None))
        return _Stored(later.oid, replace(self._without_effects(later.entry), has_begun=has_begun))

    def _await_move(self, known: list[_Stored], later: list[_Stored]) -> None:
        """Leave a payment to the backup's call that is taking it to another key. Later keys stay used."""
        successors = {entry.successor for _, entry in known}
        for oid, entry in later:
            if entry.key not in self._entries and entry.key not in successors:
                self._put(oid, replace(entry, state="moved", successor=known[0].entry.key, error=None))

    def _without_effects(self, payment: Entry) -> Entry:
        """Return a payment's entry for game data in which it has not begun."""
        if payment.state == "moved":  # the later data ends between the two halves of a move
            return failed(replace(payment, successor=0), _INTERRUPTED)
        if payment.state in OWED_STATES:
            return payment
        if payment.is_anonymous and payment.target in self._erased:
            return replace(payment, state="applied")  # its goods would be erased too
        return replace(payment, state="pending")

    def _leave_out_selected(self) -> None:
        for oid, entry in self._pending():
            if self._select(oid, entry):
                self._put(oid, replace(entry, state="dismissed"))

    def _select(self, oid: int, entry: Entry) -> bool:
        """Return whether the operator leaves an entry out, and note that."""
        if not self._matches("all", format_oid(oid), entry.type, f"{entry.type}:{entry.source}"):
            return False
        self.left_out.append(replace(entry, state="dismissed").describe(oid))
        return True

    def _matches(self, *selectors: str) -> bool:
        """Return whether the operator has given any of these selectors, and mark them as used."""
        self.unused_selectors.difference_update(selectors)
        return not self._selectors.isdisjoint(selectors)

    def _put(self, oid: int, entry: Entry) -> None:
        if known := self._entries.get(entry.key):
            if known.entry == entry:
                return
            oid = known.oid
        elif oid in self._used_ids:  # two keys with one slot have each been the first in their data
            oid = next(free for free in entry_ids(entry.slot(oid)) if free not in self._used_ids)
        self._entries[entry.key] = _Stored(oid, entry)
        self._used_ids.add(oid)
        self._changed.add(entry.key)

    def _later_secrets(self, later: Iterable[Image]) -> dict[str, EncryptedSecret]:
        known = _secrets_in(self._backup)
        secrets = {}
        for name, secret in _secrets_in(later).items():
            is_later = name not in known or known[name].updated < secret.updated
            if not is_later:
                continue
            if not self._matches("all", "secret", f"secret:{name}"):
                secrets[name] = secret
        return secrets


def _unaffected(backup: Collection[Image], later: Collection[Image]) -> set[int]:
    """Return the ids of the entries that play no part in a merge. In a large ledger, that is nearly all."""
    known = {image.oid: image for image in backup}
    changed = [image for image in later if image.oid not in known or known[image.oid].data != image.data]
    needed_keys = {key for _, entry in entries_in(changed) for key in (entry.key, *entry.linked_keys)}
    needed_keys.update(key for _, entry in entries_in(backup) for key in entry.linked_keys)
    needed_ids = {image.oid for image in changed}
    unaffected = set()
    for oid, entry in entries_in(backup):
        if entry.key in needed_keys or oid in needed_ids:
            continue
        if entry.type == "erasure":
            continue  # it decides about later payments of its player
        if entry.state == "applied" and not entry.predecessors:
            unaffected.add(oid)
    return unaffected


def _by_key(images: Iterable[Image]) -> dict[int, _Stored]:
    by_key: dict[int, _Stored] = {}
    for oid, entry in entries_in(images):
        if entry.key not in by_key or by_key[entry.key].entry.at <= entry.at:
            by_key[entry.key] = _Stored(oid, entry)
    return by_key


def _precedence(stored: _Stored) -> int:
    return _PRECEDENCE.index(stored.entry.state)


def _payments(*ledgers: dict[int, _Stored]) -> Iterator[list[int]]:
    """Yield the keys of each payment. It has several if it was given to another player."""
    entries = [entry for ledger in ledgers for _, entry in ledger.values() if entry.is_payment]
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
