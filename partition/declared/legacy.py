"""Keeps the conversions of releases before 0.6.0 for the plugin versions that those releases stored.

Such a *legacy* version receives lists for its `tuple` arguments, and plain values in background functions
that are not durable. Constraints other than `Bounds` have no effect on its arguments and fields.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from connserver.protocol.annotations import (
    Boundable,
    ListOf,
    MapOf,
    OneOf,
    Record,
    TupleOf,
    Type,
    has_classes,
    has_constraints,
    read_annotation,
)
from connserver.protocol.conversion import named_converter
from partition.kernel.handlers.arguments import Parameter, Signature
from partition.kernel.handlers.methods import is_server_code
from partition.objects.schema.kinds import Field


class Conversions(Struct):
    """Whether a plugin is a legacy version. `differences` says where that matters, even if it is not."""

    is_legacy: bool = False
    differences: set[str] = set()

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Apply to the signatures and fields that this thread reads within the block."""
        before = _current.set(self)
        try:
            yield
        finally:
            _current.reset(before)


_current: ContextVar[Conversions] = ContextVar("conversions")


def adapt_field(field: Field, kind: str) -> Field:
    """Return a field as the current plugin has it."""
    conversions = _current.get(Conversions())
    if field.violations is not None:
        conversions.differences.add(f"kind {kind} enforces the constraints of `{field.name}`")
    return replace(field, violations=None, limits_whole=False) if conversions.is_legacy else field


def adapt_signature(signature: Signature, function: Callable[..., Any], *, raw: bool = False) -> Signature:
    """Return a signature as the current plugin has it. `raw`: earlier releases ignored its annotations."""
    if is_server_code(function):
        return signature
    conversions = _current.get(Conversions())
    label = signature.label
    for parameter in signature.parameters:
        if parameter.codec is not None and (raw or not has_new_type(parameter)):
            form = "its annotated class instead of a plain value" if raw else "a tuple instead of a list"
            conversions.differences.add(f"{label} receives {form} in `{parameter.name}`")
        if has_constraints(read_annotation(parameter.annotation)):
            conversions.differences.add(f"{label} enforces the constraints of `{parameter.name}`")
    if not conversions.is_legacy:
        return signature
    parameters = () if raw else tuple(map(_legacy_parameter, signature.parameters))
    borrows = tuple(parameter for parameter in parameters if parameter.borrowed)
    return replace(signature, parameters=parameters, borrows=borrows, wraps_maps=False, is_legacy=True)


def _legacy_parameter(parameter: Parameter) -> Parameter:
    if has_new_type(parameter):
        return parameter
    declared = legacy_type(parameter.declared)
    return replace(parameter, convert=named_converter(declared)[1], codec=None, declared=declared)


def has_new_type(parameter: Parameter) -> bool:
    """Whether a parameter has a class that releases before 0.6.0 refused, such as a dataclass."""
    return has_classes(legacy_type(read_annotation(parameter.annotation)))


def legacy_type(type_: Type) -> Type:
    """Return a type without its constraints, and with lists for its tuples."""
    copy = dataclasses.replace
    match type_:
        case OneOf(options):
            return OneOf(tuple(map(legacy_type, options)))
        case ListOf(item) | MapOf(item):
            type_ = copy(type_, item=legacy_type(item))
        case TupleOf(items, cls=cls):
            type_ = copy(type_, items=tuple(map(legacy_type, items)), cls=None if cls is tuple else cls)
        case Record(_, members):
            type_ = copy(type_, members=tuple(copy(each, type=legacy_type(each.type)) for each in members))
    return copy(type_, constraints=()) if isinstance(type_, Boundable) else type_


def reload_notes(plugin: str, differences: Iterable[str], *, is_certain: bool = True) -> list[str]:
    """Describe what changes when new code replaces a legacy version, in one sentence or none."""
    changes = "; ".join(sorted(differences))
    note = (
        f"plugin {plugin}: {'because' if is_certain else 'if'} a release before 0.6.0 stored its running "
        f"version, reloading edited code changes this: {changes}. To keep the earlier behavior, annotate "
        "plain types such as `list`, without constraints"
    )
    return [note] if changes else []
