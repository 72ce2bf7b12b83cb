"""Describes the stored data that a plugin change makes invisible, for commands and `TestWorld`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace


class InvisibleField(Struct, frozen=True):
    """A field that is still stored but no longer declared.

    * `field`: its path, such as "ships" or "merchants.*.wins"; empty if the whole kind is no longer declared.
    * `objects`: the number of objects that have it, or None if unknown.
    * `schema`: the kind's current schema version.
    * `successor`: the new field, if exactly one is new and exactly one is removed. For a whole kind, it is
      the kind that a migration has renamed to this name.
    * `new_fields`: the fields that are new beside it.
    """

    kind: str
    field: str
    objects: int | None
    schema: int
    successor: str = ""
    new_fields: tuple[str, ...] = ()

    def row(self) -> dict[str, Any]:
        """Return the field as a dict, for messages between processes and `--json`."""
        return {**asdict(self), "text": str(self)}

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> InvisibleField:
        """Rebuild a field from the output of `row`."""
        return cls(
            row["kind"],
            row["field"],
            row["objects"],
            row["schema"],
            row["successor"],
            tuple(row.get("new_fields", ())),
        )

    def __str__(self) -> str:
        """Return a warning that tells the game's author how to rename or delete the field."""
        where = {None: "", 1: " in 1 object"}.get(self.objects, f" in {self.objects} objects")
        if not self.field and self.successor:
            return (
                f"kind {self.kind} now has the objects of {self.successor}. What was stored as {self.kind} "
                f"before that migration is now invisible. It stays stored{where}; to reach it, rename it to "
                "another kind in the same call"
            )
        if not self.field:
            return (
                f"kind {self.kind} is no longer declared, and is now invisible. It stays stored{where}, and "
                "reappears when you declare it again. If you renamed it, add "
                f'plugin.migrate(kinds={{"{self.kind}": "NEW NAME"}}); rooms and parts must keep their names'
            )
        to = self.schema + 1
        successor = self.successor or "NEW NAME"
        added = f" New beside it: {', '.join(self.new_fields)}." if self.new_fields else ""
        cost = ". Until then, each write to such an object is slower" if "." in self.field else ""
        how = f"declare the kind with schema={to}"
        if self.schema > 1:  # this is shown both before and after the switch
            how = f"extend the migration to={self.schema} if that is not deployed yet; otherwise {how}"
        return (
            f"kind {self.kind}: {self.field} is no longer declared, and is now invisible. It stays "
            f"stored{where}, and reappears when you declare it again.{added} {advise_on_move(self.field)}. "
            f'To rename it, {how}, and add plugin.migrate("{self.kind}", to={to}, renamed={{"{self.field}": '
            f'"{successor}"}}). To delete it, write dropped=["{self.field}"] instead{cost}'
        )


def advise_on_move(path: str) -> str:
    """Say how a stored value gets into another record, which no declaration can do."""
    return (
        f'To move it elsewhere, take it with pop("{path.rpartition(".")[2]}") in a migration function of the '
        "kind, and put it back in one with down=True"
    )


def merged(fields: Iterable[InvisibleField]) -> list[InvisibleField]:
    """Merge the reports of several partition groups, adding up the counts of each field."""
    totals: dict[tuple[str, str], InvisibleField] = {}
    for field in fields:
        key = field.kind, field.field
        if (other := totals.get(key)) is not None:
            if field.objects is None or other.objects is None:
                field = replace(field, objects=None)
            else:
                field = replace(field, objects=field.objects + other.objects)
        totals[key] = field
    return list(totals.values())
