"""Predicts which transient and fast fields a plugin change would reset."""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import suppress

import msgpack
from msgspec import Struct

from connserver.cluster.findings import Finding, LostField, Severity
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from partition.objects.schema.conversion import TransientValues, convert
from partition.objects.schema.kinds import MISFIT_ERRORS, Kind


class LiveValues(Struct, frozen=True):
    """An object's `image` and its packed transient `values`, which are in this `schema`."""

    image: Image
    schema: int
    values: bytes


def resets_of_image(kind: Kind, image: Image, stored_until_now: Container[str]) -> Iterator[Finding]:
    """Yield the stored fields that become transient, and whose values in this image do not fit."""
    moved = [name for name in kind.transients if name in stored_until_now]
    if moved:
        for name, reason in convert(kind, image, TransientValues({})).misfits.items():
            if name in moved:
                yield _misfit(kind, name, image.schema, reason)


def resets_of_values(kind: Kind, live: LiveValues) -> Iterator[Finding]:
    """Yield the fields that lose their values. Raises PluginLoadError if a migration fails on them."""
    conversion = convert(kind, live.image, TransientValues(msgpack.unpackb(live.values), live.schema))
    if conversion.failure:
        raise PluginLoadError(conversion.failure)
    for name, reason in conversion.misfits.items():
        if conversion.is_too_large and name in kind.stored:
            yield _too_large(kind, name, reason)
        else:
            yield _misfit(kind, name, live.schema, reason)
    unset = [name for name in kind.transients if name not in conversion.values | conversion.misfits]
    is_only_pair = len(unset) == len(conversion.undeclared) == 1
    for name, value in conversion.undeclared.items():
        if value and _fits_any(kind, unset, value):
            yield _undeclared_rename(kind, name, unset, unset[0] if is_only_pair else "NEW NAME", live.schema)
        elif value:
            yield _removed(kind, name)


def _reset(kind: Kind, name: str, text: str, severity: Severity = "reset") -> Finding:
    return Finding("reset", severity, f"{text}.", lost=LostField(kind.name, name))


def _fits_any(kind: Kind, names: list[str], value: object) -> bool:
    for name in names:
        with suppress(*MISFIT_ERRORS):
            kind.fields[name].adapted(value)
            return True
    return False


def _misfit(kind: Kind, name: str, old_schema: int, reason: str) -> Finding:
    schema = max(kind.schema, old_schema + 1)
    text = (
        f"kind {kind.name}: the current values of {name} do not fit the new version ({reason}), so a reload "
        "resets the field to its default. To keep them, give a new key a default or make it NotRequired, or "
        f'declare the kind with schema={schema} and convert them in @plugin.migrate("{kind.name}", '
        f"to={schema})"
    )
    return _reset(kind, name, text)


def _too_large(kind: Kind, name: str, reason: str) -> Finding:
    text = (
        f"kind {kind.name}: the current values of {name} are too large to be stored ({reason}), so a reload "
        "resets the field to its default. To keep them, leave the field transient, or first spread them "
        "over several objects"
    )
    return _reset(kind, name, text)


def _removed(kind: Kind, name: str) -> Finding:
    text = (
        f"kind {kind.name}: {name} is no longer declared, so a reload discards its current values, and a "
        "rollback does not restore them. To keep them, keep the field declared"
    )
    return _reset(kind, name, text, "note")


def _undeclared_rename(
    kind: Kind, old_name: str, unset: list[str], new_name: str, old_schema: int
) -> Finding:
    schema = max(kind.schema, old_schema + 1)
    text = (
        f"kind {kind.name}: {old_name} is no longer declared, so a reload discards its current values, and "
        f"{' or '.join(unset)} starts with its default. "
        f"To rename it, declare the kind with schema={schema}, and add "
        f'plugin.migrate("{kind.name}", to={schema}, renamed={{"{old_name}": "{new_name}"}})'
    )
    return _reset(kind, old_name, text)
