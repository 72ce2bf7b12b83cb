"""`Finding`: what the check of a plugin change has found. `merged` adds them up, and `unaccepted` decides."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal, TypeAlias

import msgspec
from msgspec import Struct
from msgspec.structs import force_setattr, replace

from connserver.cluster.states import Extensible
from connserver.util.quantities import counted

MAX_AFFECTED: Final = 1_000
"""How many players or objects a finding lists."""

ROLLBACK_ADVICE: Final = (
    "A rollback loads the previous code unchanged, so a migration takes a new version: add it to a copy of "
    "that code, and reload the copy."
)

Severity: TypeAlias = Literal["note", "reset", "deletion", "harm"]
"""A note is only reported. A deletion and a harm each need their own consent, and either accepts a reset."""

Code: TypeAlias = Extensible[
    Literal[
        "unreadable", "misread", "dropped", "invisible", "reset", "constraint", "handler", "kind",
        "migration", "way_back", "grown_default", "default", "record_default", "client", "canary",
        "retention", "room", "map", "route", "speed", "revealed", "warning", "uncoded",
    ]
]  # fmt: skip


class LostField(Struct, frozen=True):
    """The field that becomes invisible or is reset.

    * `field`: its path, such as "ships" or "merchants.*.wins"; empty if the whole kind is no longer declared.
    * `schema`: the kind's current schema version.
    * `successor`: the new field, if exactly one is new and exactly one is removed. For a whole kind, it is
      the kind that a migration has renamed to this name.
    * `new_fields`: the fields that are new beside it.
    """

    kind: str
    field: str
    schema: int = 0
    successor: str = ""
    new_fields: tuple[str, ...] = ()


class Finding(Struct, frozen=True):
    """`text` is for people. If there is a `noun`, its first `{}` stands for the `count` of those.

    With `is_partial`, the count is only a lower bound. `affected` names players as "user NAME", and other
    objects by kind and ID.
    """

    code: Code = "uncoded"
    severity: Severity = "note"
    text: str = ""
    noun: str = ""
    count: int = 1
    is_partial: bool = False
    example: str = ""
    affected: tuple[str, ...] = ()
    lost: LostField | None = None
    # During an upgrade, the processes of 0.9.0 send and read these flags instead of a code and a severity.
    _harms: bool = msgspec.field(default=False, name="harms")
    _deletes: bool = msgspec.field(default=False, name="deletes")
    _may_harm: bool = msgspec.field(default=False, name="asks")

    def __post_init__(self) -> None:
        if self.code == "uncoded" and (self._harms or self._may_harm or self._deletes):
            force_setattr(self, "severity", "deletion" if self._deletes else "harm")
        force_setattr(self, "_harms", self.severity == "harm" or self.severity == "reset")
        force_setattr(self, "_deletes", self.severity == "deletion")

    @property
    def key(self) -> str:
        """Stays the same while counts and examples change, so a command names its consent with it."""
        return f"{self.lost.kind}.{self.lost.field}" if self.lost and self.code == "reset" else self.text

    def __str__(self) -> str:
        if not self.noun:
            return self.text
        amount = counted(self.count, self.noun)
        if self.is_partial:
            amount = f"at least {amount}" if self.count else f"an unknown number of {self.noun}s"
        return self.text.replace("{}", amount, 1) + (f" Example: {self.example}" if self.example else "")


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Add up the findings of several objects or groups, and leave out those that affect nothing."""
    totals: dict[tuple[str, str], Finding] = {}
    for finding in findings:
        if other := totals.get((finding.key, finding.noun)):
            finding = replace(
                finding if other.severity == "note" else other,
                count=finding.count + other.count,
                is_partial=finding.is_partial or other.is_partial,
                affected=tuple(dict.fromkeys((*other.affected, *finding.affected)))[:MAX_AFFECTED],
            )
        totals[finding.key, finding.noun] = finding
    return [finding for _, finding in sorted(totals.items()) if finding.count or finding.is_partial]


def unaccepted(findings: Iterable[Finding], *, deletion: bool = False, harm: bool = False) -> list[Finding]:
    """Return the findings that stop a change, given the consent to `deletion` and to `harm`."""
    is_accepted = {"note": True, "reset": deletion or harm, "deletion": deletion, "harm": harm}
    return [finding for finding in findings if not is_accepted[finding.severity]]
