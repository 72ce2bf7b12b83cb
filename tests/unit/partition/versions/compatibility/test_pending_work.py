"""The scan finds the calls in all records that carry one, and never takes a game value for a record."""

from __future__ import annotations

from msgspec import inspect

from partition.kernel.system_objects import StoredRecord
from partition.messages.operations import Operation
from partition.versions.compatibility.pending_work import NESTED, NOUNS


def subclasses(cls):
    return [each for child in cls.__subclasses__() for each in (child, *subclasses(child))]


def fields_in(type_, path=()):
    yield path, type_
    for field in getattr(type_, "fields", ()):
        yield from fields_in(field.type, (*path, field.encode_name))
    for inner in (*getattr(type_, "types", ()), *filter(None, [getattr(type_, "item_type", None)])):
        yield from fields_in(inner, path)


def test_the_searched_fields_match_the_declared_records():
    with_arguments = 0
    for cls in (*subclasses(Operation), *subclasses(StoredRecord)):
        is_scanned = issubclass(cls, Operation) or getattr(cls, "KIND", "") in NOUNS
        for path, type_ in (
            fields_in(inspect.type_info(cls)) if cls.__module__.startswith("partition.") else ()
        ):
            if path[-1:] == ("arguments",):
                with_arguments += 1
                assert is_scanned and NESTED.issuperset(path[:-1]), (cls, path)
            elif is_scanned and NESTED.issuperset(path):
                assert not isinstance(type_, inspect.AnyType | inspect.DictType), (cls, path)
    assert with_arguments >= 10
