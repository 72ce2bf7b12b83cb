"""The transient and fast fields that a plugin change would reset, as workers report them to commands."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct


class ResetField(Struct, frozen=True, omit_defaults=True):
    """A field whose current values would be lost. `text` states the reason and the remedy."""

    kind: str
    field: str
    text: str
    is_removed: bool = False
    """Whether the new version just lacks the field, and nothing suggests a mistake."""

    @property
    def key(self) -> str:
        """What a command sends to accept the reset."""
        return f"{self.kind}.{self.field}"


def distinct(resets: Iterable[ResetField]) -> list[ResetField]:
    """Merge the reports of several objects or partition groups, so that each field is listed once."""
    by_urgency = sorted(resets, key=lambda reset: not reset.is_removed)  # the last report of a field wins
    return list({(reset.kind, reset.field): reset for reset in by_urgency}.values())
