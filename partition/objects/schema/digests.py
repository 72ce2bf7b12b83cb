"""Proves that a migration is unchanged, by a digest of all that its result can depend on."""

from __future__ import annotations

import copyreg
import dis
import sys
from collections.abc import Iterator, Mapping
from functools import cached_property
from hashlib import blake2b
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from connserver.plugin.imports.names import ROOT

DYNAMIC_NAMES: Final = {"__file__", "__import__", "eval", "exec", "globals", "import_module", "open"}
"""With these, a function can reach code or data that its instructions do not name."""
FILE_MODULES: Final = ("pathlib", "importlib", "pkgutil")
GENERATED_ATTRIBUTES: Final = ("__annotate_func__", "_abc_impl", "_hashable_values_", "_unhashable_values_")


def digest_of(value: object) -> int:
    """Return a digest of a function with all constants, globals, closures and helpers that it uses.

    It is 0 if any of them cannot be inspected. Libraries count by their names.
    """
    try:
        parts = ascii(list(_parts(value, {})))
    except Exception:  # this runs the game's own `__reduce__` methods
        return 0
    return int.from_bytes(blake2b(parts.encode(), digest_size=7).digest()) or 1


def _is_of_game(module: object) -> bool:
    """Whether a module may differ between two versions, unlike those of Python and installed libraries."""
    package = str(module).partition(".")[0]
    if package == ROOT:  # its own module is installed like a library
        return True
    if package in sys.stdlib_module_names or package in ("connserver", "partition"):
        return False
    return "site-packages" not in str(getattr(sys.modules.get(package), "__file__", ""))


def _parts(value: Any, seen: dict[int, tuple[int, object]]) -> Iterator[object]:
    """`seen` numbers the visited values by ID, and keeps them alive. Raises if one cannot be inspected."""
    if value is None or type(value) in (bool, int, float, complex, str, bytes):
        yield value
    elif id(value) in seen:
        yield ("seen", seen[id(value)][0])
    elif type(value) in (set, frozenset):  # their order differs between processes
        yield sorted(ascii(list(_parts(each, dict(seen)))) for each in value)
    else:
        if type(value) is not tuple:  # the compiler decides whether equal tuples are one object
            seen[id(value)] = len(seen), value
        yield type(value).__name__
        for each in _contents(value):
            yield list(_parts(each, seen))


def _contents(value: Any) -> list[Any]:
    if type(value) in (tuple, list):
        return list(value)
    if type(value) is dict:
        return list(value.items())
    if isinstance(value, CodeType):
        return [value.co_code, value.co_names, value.co_consts, value.co_exceptiontable]
    if isinstance(value, FunctionType):
        return _contents_of_function(value)
    if isinstance(value, ModuleType | type):
        return _contents_of_namespace(value)
    if isinstance(value, property):
        return [value.fget]
    if isinstance(value, cached_property):
        return [value.func]
    if hasattr(value, "__wrapped__"):  # a cache, or a static or class method
        return [value.__wrapped__]
    reducer = copyreg.dispatch_table.get(type(value))
    reduced = reducer(value) if reducer else value.__reduce_ex__(2)  # all that pickle needs to rebuild it
    if isinstance(reduced, str):
        return [reduced]
    return [list(each) if isinstance(each, Iterator) else each for each in reduced]


def _contents_of_namespace(value: ModuleType | type) -> list[Any]:
    module = value.__name__ if isinstance(value, ModuleType) else value.__module__
    if module.startswith(FILE_MODULES) or (isinstance(value, ModuleType) and _is_of_game(module)):
        raise TypeError("any file or attribute may be read")
    if isinstance(value, ModuleType) or not _is_of_game(module):
        return [module, value.__name__]
    attributes = {
        name: each
        for name, each in vars(value).items()
        if name not in GENERATED_ATTRIBUTES and (isinstance(each, FunctionType) or not name.startswith("__"))
    }
    return [value.__name__, value.__bases__, attributes]


def _contents_of_function(function: FunctionType) -> list[Any]:
    module = function.__globals__.get("__name__")
    closure = [cell.cell_contents for cell in function.__closure__ or ()]
    if not _is_of_game(module):
        if str(module).startswith(FILE_MODULES):
            raise TypeError("any file may be read")
        return [module, function.__qualname__, closure]  # a library's decorator can hold the game's function
    used = list(_globals_in(function.__code__, function.__globals__))
    return [function.__code__, function.__defaults__, function.__kwdefaults__, vars(function), closure, used]


def _globals_in(code: CodeType, namespace: Mapping[str, Any]) -> Iterator[object]:
    """Yield the globals that some code reads. Of `prices.RATE`, that is only the attribute."""
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    for index, instruction in enumerate(instructions):
        is_global = instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME")
        if instruction.opname == "IMPORT_NAME" or not DYNAMIC_NAMES.isdisjoint(code.co_names):
            raise TypeError("any code may be run")
        if not is_global:
            continue
        value = namespace.get(instruction.argval)
        for following in instructions[index + 1 :]:
            if not isinstance(value, ModuleType) or following.opname not in ("LOAD_ATTR", "LOAD_METHOD"):
                break
            value = getattr(value, following.argval)
        yield value
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _globals_in(constant, namespace)
