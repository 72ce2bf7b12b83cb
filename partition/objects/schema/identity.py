"""Recognizes a migration in another version of its plugin, whatever schema number it has there."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final
from zlib import crc32

from msgspec import Struct

from connserver.plugin.migrations import DeclaredMigration
from partition.objects.schema.digests import digest_of

RENAMING: Final = "the renaming or dropping of fields"
"""The title of every migration that computes nothing."""


class Identity(Struct, frozen=True, array_like=True):
    """`title` survives a correction of the migration. Its `fingerprint` survives a new function name.

    The fingerprint is 0 for native code, which cannot be inspected. It misses some edits, but stored data
    has it. The `digest` misses none, and is 0 if it is unknown; see `digest_of`.
    """

    title: str
    fingerprint: int
    digest: int = 0

    def differs_from(self, other: Identity) -> bool:
        """Whether they are known to have different code."""
        has_digests = self.digest != 0 and other.digest != 0
        return self.fingerprint != other.fingerprint or (has_digests and self.digest != other.digest)

    def is_same_as(self, other: Identity) -> bool:
        """Whether both can be inspected, and no difference shows."""
        return self.fingerprint != 0 and not self.differs_from(other)


def identity_of(step: Callable[..., Any]) -> Identity:
    """Identify a kind's migration."""
    if str(getattr(step, "__module__", "")).startswith("partition.native."):
        return Identity("a native function", 0)
    if not isinstance(step, DeclaredMigration):
        return Identity(
            f"the function {getattr(step, '__name__', '')}", fingerprint_of(step), digest_of(step)
        )
    title = RENAMING
    if step.converts:
        title = f"the conversion of {', '.join(sorted(step.converted))}"
    content = (tuple(step.moved.items()), step.dropped, tuple(step.converted.items()))
    return Identity(title, fingerprint_of(content), digest_of(content))


def fingerprint_of(function: object) -> int:
    """Return a checksum of a function's code, with the constants and helpers of its module that it uses.

    Comments and line numbers do not count. Neither do mutable globals, so a migration can change although its
    checksum stays. The checksum also changes with the version of Python.
    """
    return crc32(ascii(list(_parts(function, set()))).encode())


def _parts(value: object, visited: set[FunctionType]) -> Iterator[object]:
    if value is None or type(value) in (bool, int, float, str, bytes):
        yield value
    elif isinstance(value, tuple):
        for item in value:
            yield from _parts(item, visited)
    elif isinstance(value, partial):
        yield from _parts((value.func, value.args, tuple(value.keywords.items())), visited)
    elif isinstance(value, CodeType):
        yield from _parts((value.co_code, value.co_names, value.co_consts), visited)
    elif isinstance(value, type):
        yield value.__name__
    elif isinstance(value, FunctionType) and value not in visited:
        visited.add(value)
        yield from _parts((value.__code__, value.__defaults__, *_used_values(value)), visited)


def _used_values(function: FunctionType) -> Iterator[object]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable was never assigned
            yield cell.cell_contents
    names = list(_names_in(function.__code__))
    values = [function.__globals__.get(name) for name in names]
    for namespace in [vars(each) for each in values if isinstance(each, type | ModuleType)]:
        values += map(namespace.get, names)  # such as `prices.RATE`
    for value in values:
        is_imported = isinstance(value, FunctionType) and value.__globals__ is not function.__globals__
        if value is not None and not is_imported:
            yield value


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)
