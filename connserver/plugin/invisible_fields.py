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
        where = {None: "", 1: " in 1 object"}.get(self.objects, f" in {self.objects} objects")
        if not self.field:
            return (
                f"kind {self.kind} is not declared any more, and now invisible. It stays stored{where}, and "
                "is there again when you declare it again"
            )
        to, successor = self.schema + 1, self.successor or "NEW NAME"
        return (
            f"kind {self.kind}: {self.field} is not declared any more, and now invisible. It stays "
            f"stored{where}, and is there again when you declare it again. To rename it, declare the kind "
            f'with schema={to}, and add plugin.migrate("{self.kind}", to={to}, '
            f'renamed={{"{self.field}": "{successor}"}}). To delete it, write '
            f'dropped=["{self.field}"] instead'
        )


def merged(fields: Iterable[InvisibleField]) -> list[InvisibleField]:
    """Those of several partition groups together, each once."""
    totals: dict[tuple[str, str], InvisibleField] = {}
    for field in fields:
        key = field.kind, field.field
        if (other := totals.get(key)) is not None:
            is_unknown = field.objects is None or other.objects is None
            field = replace(
                field, objects=None if is_unknown else (field.objects or 0) + (other.objects or 0)
            )
        totals[key] = field
    return list(totals.values())
