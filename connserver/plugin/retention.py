"""`Retention`: an option that deletes stored data when it is lowered."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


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
