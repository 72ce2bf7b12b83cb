"""Hides sensitive values from operators. Pure.

Fields declared with `sensitive()` are hidden, even after their plugin has dropped them or has been detached.
The content of other undeclared data, such as a field of an older release or the arguments of a stored call,
is unknown. Byte strings in it are hidden, because hashes, keys and packed messages are stored as bytes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, field

from partition.objects.schema.kinds import SYSTEM, USER, Kinds

MASK: Final = "(hidden)"
"""What operators see in place of a sensitive value."""

CALL: Final = "cs.call"
"""The kind of calls that wait for a result or are parked."""

JOB: Final = "cs.job"
"""The kind of durable jobs."""


class Masking(Struct, frozen=True):
    """`declared` and `sensitive` list field names by kind."""

    declared: dict[str, list[str]] = field(default_factory=dict)
    sensitive: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def of(cls, kinds: Kinds) -> Masking:
        """Create the masking for the attached plugins."""
        declared = {name: list(kind.fields) for name, kind in kinds.by_name.items()}
        dropped = {(kind, name) for kind, name in kinds.once_sensitive if name not in declared.get(kind, ())}
        sensitive: dict[str, list[str]] = {}
        for kind, name in sorted(kinds.sensitive_fields() | dropped):
            sensitive.setdefault(kind, []).append(name)
        if kinds.user in sensitive:
            sensitive[USER] = sensitive[kinds.user]
        return cls(declared, sensitive)

    def apply(self, kind: str, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields of an object as operators may see them."""
        if kind.startswith(SYSTEM):
            return self._mask_system_object(kind, fields)
        declared = self.declared.get(kind, ())
        sensitive = self.sensitive.get(kind, ())
        masked: dict[str, Any] = {}
        for name, value in fields.items():
            if name in sensitive:
                masked[name] = MASK
            elif name in declared:
                masked[name] = value
            else:
                masked[name] = _mask_undeclared(value, set())
        return masked

    def _mask_system_object(self, kind: str, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Timers and calls carry arguments, which may be copies of sensitive fields."""
        names = {name for names in self.sensitive.values() for name in names}
        if kind == CALL:
            names.add("value")  # the result with which a `then` is parked
        masked: dict[str, Any] = _mask_undeclared(dict(fields), names)
        if kind in (CALL, JOB) and isinstance(masked.get("arguments"), dict):
            masked["arguments"] = dict.fromkeys(masked["arguments"], MASK)
        return masked


def _mask_undeclared(value: Any, sensitive_names: set[str]) -> Any:
    if isinstance(value, dict):
        return {
            name: MASK if name in sensitive_names else _mask_undeclared(item, sensitive_names)
            for name, item in value.items()
        }
    if isinstance(value, list):
        return [_mask_undeclared(item, sensitive_names) for item in value]
    return MASK if isinstance(value, bytes) else value
