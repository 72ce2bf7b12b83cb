"""Keeps what a migration back would lose, for when the same migration runs again. Pure.

A rollback turns 550 cents into 5 gold, which would become only 500 cents again. The object therefore gets a
*remainder*: the fields that the round trip does not reproduce, in an invisible field of its own.

Invariant: a remainder returns as a whole or not at all, and only if the game has not changed what those
fields are computed from. Otherwise gold that a rollback has merged from two purses could be spent, and return
too.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from hashlib import blake2b
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import Struct

from connserver.protocol.packing import reusable_packer
from partition.objects.schema.identity import Identity

REMAINDERS: Final = "cs.rolled_back"
"""Their key in an object's stored form. The value is a byte string, which is hidden from operators."""

Fields: TypeAlias = dict[str, Any]
Trial: TypeAlias = Callable[[Fields], Fields | None]
"""Runs a migration on a copy of some fields. Returns None if it is missing or fails."""

_pack = reusable_packer()


class Remainder(Struct, frozen=True, array_like=True):
    """The `fields` as the rolled-back version had them.

    `checksum` covers what the `migration` computes in their place. If that cannot be predicted, as when it
    draws random numbers, the checksum covers its `inputs` instead.
    """

    migration: Identity
    fields: Fields
    checksum: bytes
    inputs: list[str] | None = None

    def applied(self, before: Fields, after: Fields, migration: Identity, down: Trial) -> Fields:
        """Return the fields `after` a migration, with this remainder if it still belongs to them."""
        if not self._is_unchanged(before, after):
            return after
        restored = after | self.fields
        if migration.is_same_as(self.migration):
            return restored
        # The code was edited, so the values must still lead back to the present ones. If the unit has changed
        # from thousandths to cents, they do not: 500 is no longer 0 gold.
        back_with_remainder = down(restored)
        if back_with_remainder is None:
            return after
        back_without_remainder = down(after) or {}
        for name, value in back_with_remainder.items():
            # A difference that the round trip causes anyway is not the remainder's fault.
            if value not in (before.get(name), back_without_remainder.get(name)):
                return after
        return restored

    def in_place_of_failure(self, before: Fields, migration: Identity) -> Fields | None:
        """Return the fields from before the rollback, if a migration rejects what its way back has made.

        The same migration has then failed on the same inputs in `remainder_of`, which kept all fields.
        """
        if (
            self.inputs is None
            or not migration.is_same_as(self.migration)
            or not self._is_unchanged(before, {})
        ):
            return None
        return {name: value for name, value in before.items() if name not in self.inputs} | self.fields

    def _is_unchanged(self, before: Fields, after: Fields) -> bool:
        if self.inputs is None:
            return _checksum(after, self.fields) == self.checksum
        return _checksum(before, self.inputs) == self.checksum


def without_derived(older: Fields, declared: Container[str], up: Trial) -> Fields:
    """Leave out the invisible fields that `up` would compute again.

    A corrected migration could otherwise take what the faulty one has computed for stored data.
    """
    visible = {name: value for name, value in older.items() if name in declared}
    if len(visible) == len(older):
        return older
    computed = up(visible) or {}
    invisible = older.keys() - visible.keys()
    derived = {name for name in invisible if name in computed and computed[name] == older[name]}
    return {name: value for name, value in older.items() if name not in derived}


def remainder_of(newer: Fields, older: Fields, migration: Identity, up: Trial) -> Remainder | None:
    """Return what `up` would not bring back of the `newer` fields, which have become the `older` ones."""
    again = up(older)
    if again is None:  # any field may be lost, so all are kept
        return Remainder(migration, newer, _checksum(older, older.keys()), inputs=list(older))
    lost = {name: value for name, value in newer.items() if name not in again or again[name] != value}
    if not lost:
        return None
    is_unpredictable = up(older) != again  # a second run differs if, for example, it draws random numbers
    if is_unpredictable:
        return Remainder(migration, lost, _checksum(older, older.keys()), inputs=list(older))
    return Remainder(migration, lost, _checksum(again, lost.keys()))


def _checksum(fields: Fields, names: Iterable[str]) -> bytes:
    return blake2b(_pack([fields.get(name) for name in names]), digest_size=8).digest()


_decode = msgspec.msgpack.Decoder(dict[int, Remainder]).decode


def take_remainders(fields: Fields) -> dict[int, Remainder]:
    """Remove an object's remainders from its fields, and return them by schema."""
    if REMAINDERS not in fields:
        return {}
    try:
        return _decode(fields.pop(REMAINDERS))
    except msgspec.DecodeError, TypeError:
        return {}  # a game's migration may have changed them in stored data


def pack_remainders(remainders: dict[int, Remainder]) -> bytes:
    """Return the value of REMAINDERS."""
    return _pack(msgspec.to_builtins(remainders, builtin_types=[bytes]))
