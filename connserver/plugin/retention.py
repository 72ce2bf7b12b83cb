"""`Retention`: an option that deletes stored data when it is lowered."""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

from connserver.cluster.findings import Finding

TEMPORARY_S: Final = 600.0
"""Rooms and instances that were kept no longer than this default can be deleted sooner without consent."""


class Retention(Struct, frozen=True):
    """An `option`, as messages name it, and its `value`. It `limits` one of these:

    * "rooms": how long the empty rooms of the kind `subject` are kept.
    * "instances": the same for the instances of the map `subject`, written WORLD:MAP.
    * "entries": the length of the field `subject`, written KIND.FIELD.
    * "timers": when the timers named `subject` delete their objects.

    `effect` says what a lower value does, with `{}` for the number and the `noun`.
    """

    option: str
    value: float
    limits: Literal["rooms", "instances", "entries", "timers"]
    subject: str
    noun: str
    effect: str

    @property
    def key(self) -> str:
        """Identifies the option across versions."""
        return f"{self.limits} {self.subject}"

    def lowered_from(self, old: float, count: int) -> Finding:
        """Describe the change from a higher value."""
        is_temporary = self.limits in ("rooms", "instances") and old <= TEMPORARY_S
        text = f"Changing {self.option} from {old:.12g} to {self.value:.12g} {self.effect}."
        return Finding("retention", "note" if is_temporary else "deletion", text, self.noun, count)


def room_retention(kind: str, kept_s: float) -> Retention:
    """Return the `kept_s` of a room kind."""
    effect = "deletes {} and the state stored there, after that long without a member"
    return Retention(f"kept_s of the room kind {kind}", kept_s, "rooms", kind, "room", effect)
