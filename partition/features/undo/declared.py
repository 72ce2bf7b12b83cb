"""Reads from a kind's annotations what an undo may merge. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from connserver.protocol.annotations import Record, Type
from partition.features.administration.objects import sensitive_fields
from partition.features.undo.reversal import MergeRules
from partition.objects.schema.kinds import Kind


def declared_rules(kind: Kind) -> MergeRules:
    """Return the rules for a kind's `Counted` fields, and for its values of the types `Counter` and `set`."""
    fields = [kind.fields[name] for name in kind.stored]
    classes = dict(pair for field in fields for pair in _classes(field.name, field.declared))
    sets = frozenset(path for path, cls in classes.items() if cls in (set, frozenset))
    counters = {path for path, cls in classes.items() if cls is Counter}
    counters.update(field.name for field in fields if field.is_counted)
    return MergeRules(declared=sets | counters, sets=sets, sensitive=sensitive_fields(kind))


def _classes(path: str, declared: Type) -> Iterator[tuple[str, object]]:
    """Yield the path and class of a value, or of the members of a record."""
    if isinstance(declared, Record):
        for member in declared.members:
            yield from _classes(f"{path}.{member.name}", member.type)
    else:
        yield path, getattr(declared, "cls", None)
