"""A case, its name and its outcome."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct


class Case(NamedTuple):
    """`first` runs up to `step`, and `second` up to `second_step`. Then `first` ends, and then `second`.

    `second` is an operation or a fault. Without `second_step` it runs to its end, and without `step`, `first`
    runs alone.
    """

    first: str
    step: str = ""
    second: str = ""
    second_step: str = ""

    def __str__(self) -> str:
        return "/".join(part for part in self if part)


class Outcome(Struct, kw_only=True):
    """`error` is empty if the case has passed. `steps` are those of the last operation in its name."""

    error: str
    steps: list[str] = []
    commands: list[str] = []
    trace_hash: str = ""
    lines: list[str] = []
