"""Says which stored data a change of plugins makes invisible, in the same words everywhere."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace


class InvisibleField(Struct, frozen=True):
    """A field of a kind that is stored, but not declared any more.

    `field`: its path, such as "ships" or "merchants.*.wins"; "" if the whole kind is not declared any more.
    `objects`: how many have it; None if that is unknown. `schema`: that of the kind now. `successor`: a new
    field that may be the same under another name, or "".
    """

    kind: str
    field: str
    objects: int | None
    schema: int
    successor: str = ""

    def row(self) -> dict[str, Any]:
        """As a map, for messages between processes and `--json`."""
        return {**asdict(self), "text": str(self)}

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> InvisibleField:
        """The one with this `row`."""
        return cls(row["kind"], row["field"], row["objects"], row["schema"], row["successor"])

    def __str__(self) -> str:
        """What has happened, and what the author can do."""
        many = {None: "", 1: " in 1 object"}.get(self.objects, f" in {self.objects} objects")
        if not self.field:
            return (
                f"kind {self.kind} is not declared any more, and now invisible. It stays stored{many}, and "
                "is there again when you declare it again"
            )
        to, successor = self.schema + 1, self.successor or "NEW NAME"
        return (
            f"kind {self.kind}: {self.field} is not declared any more, and now invisible. It stays "
            f"stored{many}, and is there again when you declare it again. To rename it, declare the kind "
            f'with schema={to}, and add plugin.migrate("{self.kind}", to={to}, '
            f'renamed={{"{self.field}": "{successor}"}}). To delete it, write '
            f'dropped=["{self.field}"] instead'
        )


def merged(found: Iterable[InvisibleField]) -> list[InvisibleField]:
    """Those of several partition groups together, each once."""
    sums: dict[tuple[str, str], InvisibleField] = {}
    for one in found:
        key = one.kind, one.field
        if (other := sums.get(key)) is not None:
            unknown = one.objects is None or other.objects is None
            one = replace(one, objects=None if unknown else (one.objects or 0) + (other.objects or 0))
        sums[key] = one
    return list(sums.values())
