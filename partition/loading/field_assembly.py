"""Compiles the annotation and the default of one field."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from types import SimpleNamespace
from typing import Any, NoReturn, get_type_hints

from msgspec.structs import replace

from connserver.protocol.annotations import (
    Boundable,
    Choice,
    Primitive,
    Record,
    Type,
    Unknown,
    options_of,
    read_annotation,
    unenforced,
    walk,
)
from connserver.protocol.constraints import is_pydantic_field
from partition.objects.schema.codecs import codec_of
from partition.objects.schema.field_constraints import violations_of
from partition.objects.schema.fields import compile_type
from partition.objects.schema.kinds import REQUIRED, Field
from partition.objects.teams import team_violations
from partition.objects.tracking.watched_maps import normalized


def compile_field(name: str, annotation: Any, default: Any, report: Callable[[str], None]) -> Field:
    """Return a stored field without markers. Raises TypeError, with advice."""
    type_ = read_annotation(annotation)
    if any(isinstance(each, Unknown) for each in walk(type_)):
        _refuse_unknown(annotation)
    field = Field(
        name,
        compile_type(type_),
        REQUIRED,
        transient=False,
        codec=codec_of(type_),
        violations=violations_of(type_),
        limits_whole=isinstance(type_, Boundable) and bool(type_.constraints),
        mixes_booleans=_mixes_booleans(type_),
        declared=type_,
    )
    for problem in unenforced(type_):
        report(problem)
    if _has_own_bounds(type_):
        report("Bounds has no effect on fields; write msgspec.Meta(ge=…, max_length=…) to enforce limits")
    if default is REQUIRED:
        return field
    if is_pydantic_field(default):
        raise TypeError("write Annotated[TYPE, Field(…)] = DEFAULT, instead of Field(…) as the default")
    try:
        plain = normalized(field.codec.encode(default) if field.codec else default)
        field.type.check(plain)
    except ValueError as error:
        raise TypeError(f"the default does not match the annotation: {error}") from None
    return replace(field, default=plain)


def as_teams_field(field: Field) -> Field:
    """Add the rules for the names of teams to a field's constraints. Raises TypeError."""
    if field.default is not REQUIRED and (problem := next(team_violations(field.default), None)):
        raise TypeError(problem)
    declared = field.violations or (lambda value: ())
    return replace(field, violations=lambda value: chain(declared(value), team_violations(value)))


def _refuse_unknown(annotation: Any) -> NoReturn:
    """Raise TypeError for a type that cannot be stored, or else for the `Bounds` that do not fit it."""
    compile_type(read_annotation(get_type_hints(SimpleNamespace(__annotations__={"": annotation}))[""]))
    raise TypeError("its Bounds do not fit its type; remove them")


def _has_own_bounds(type_: Type) -> bool:
    """The bounds in a record do not count, because it is often the type of an argument too."""
    in_records = {id(inner) for each in walk(type_) if isinstance(each, Record) for inner in walk(each)}
    return any(getattr(each, "bounds", None) and id(each) not in in_records for each in walk(type_))


def _mixes_booleans(type_: Type) -> bool:
    classes: set[type | None] = set()
    for option in options_of(type_):
        if isinstance(option, Choice):
            classes.update(map(type, option.values))
        elif isinstance(option, Primitive):
            classes.add({"boolean": bool, "integer": int, "number": int}.get(option.name))
    return {bool, int} <= classes
