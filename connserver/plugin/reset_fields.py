"""The transient and fast fields that a plugin change would reset, as workers report them to commands."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct


class ResetField(Struct, frozen=True):
    """A field whose current values would be lost. `text` states the reason and the remedy."""

    kind: str
    field: str
    text: str


def distinct(resets: Iterable[ResetField]) -> list[ResetField]:
    """Merge the reports of several objects or partition groups, so that each field is listed once."""
    return list({(reset.kind, reset.field): reset for reset in resets}.values())
