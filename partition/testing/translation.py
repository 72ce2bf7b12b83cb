"""Translates enums and records between two imports of a plugin, whose classes are alike but not identical."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from copy import copy
from enum import Enum
from operator import attrgetter, is_
from types import ModuleType
from typing import Any

from msgspec import Struct


def class_in(module: ModuleType | None, cls: type) -> type | None:
    """Return the class of the same name in a module, unless its members or fields differ."""
    try:
        other = attrgetter(cls.__qualname__)(module)
    except AttributeError:
        return None
    return other if isinstance(other, type) and members_of(other) == members_of(cls) else None


def members_of(cls: type) -> tuple[str, ...]:
    """Return the names of an enum's members or of a record's fields."""
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    lists = ("__members__", "_fields", "__struct_fields__", "__pydantic_fields__")
    return tuple(name for attribute in lists for name in getattr(cls, attribute, ()))


def translate(value: Any, counterpart: Callable[[type], type | None]) -> Any:
    """Return a value with the classes that `counterpart` finds. What contains none is not copied."""
    cls = type(value)
    if value is None or cls in (str, int, float, bool, bytes):
        return value
    if cls not in (dict, list, tuple) and members_of(cls):
        return _translate_record(value, counterpart)
    if not issubclass(cls, dict | list | tuple | set | frozenset):
        return value
    before = list(value.items() if isinstance(value, dict) else value)
    after = [translate(each, counterpart) for each in before]
    if all(map(is_, before, after)):
        return value
    if cls.__module__ == "collections":  # a Counter or a defaultdict
        mapping = copy(value)
        mapping.clear()
        mapping.update(dict(after))
        return mapping
    return next(base for base in cls.__mro__ if base.__module__ == "builtins")(after)


def _translate_record(value: Any, counterpart: Callable[[type], type | None]) -> Any:
    cls: Any = counterpart(type(value))
    if cls is None:
        return value
    if isinstance(value, Enum):
        return cls[value.name] if value.name in cls.__members__ else cls(value.value)
    names = [name for name in members_of(cls) if hasattr(value, name)]
    fields = {name: translate(getattr(value, name), counterpart) for name in names}
    if isinstance(value, tuple | Struct):
        return cls(**fields)
    if not dataclasses.is_dataclass(value):
        return cls.model_construct(**fields)
    record = object.__new__(cls)  # `__post_init__` has already run
    for name, field in fields.items():
        object.__setattr__(record, name, field)
    return record
