"""Undoes in place what handlers have done to a plugin's globals, and keeps what the test has done to them."""

from __future__ import annotations

import gc
from ast import literal_eval
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import _lru_cache_wrapper, partial
from itertools import chain, count
from operator import is_
from random import Random
from types import (
    BuiltinFunctionType,
    CellType,
    FunctionType,
    GenericAlias,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
    UnionType,
)
from typing import Any, Final

from connserver.plugin.imports.snapshot import is_constant_type

_ABSENT: Final = object()
_WRAPPERS: Final = (tuple, frozenset, staticmethod, classmethod, property, partial, MethodType)
_CONTAINERS: Final = (dict, set, list, deque, bytearray)
_DATA: Final = (int, str, SimpleNamespace, GenericAlias, UnionType, MappingProxyType)
_STATELESS: Final = ("connserver.", "partition.", "unittest.", "dataclasses.")
_IMMUTABLE_TYPE: Final = 1 << 8
"""The flag of classes that are written in C."""


class _Items(list[Any]):
    """The content of a sequence, which is restored as a whole."""


def _same(one: object, other: object) -> bool:
    if type(one) is _Items and type(other) is _Items:
        return len(one) == len(other) and all(map(is_, one, other))
    return one is other or (type(one) is bytes and type(other) is bytes and one == other)


def _read(holder: Any) -> dict[Any, Any]:
    """Return a shallow copy of a holder's content, under the keys that `_write` takes."""
    if isinstance(holder, dict):
        return dict(dict.items(holder))
    if isinstance(holder, type):
        return dict(vars(holder))
    if isinstance(holder, set):
        return dict.fromkeys(holder)
    if isinstance(holder, list | deque | bytearray):
        return {"": _Items(holder)}
    if isinstance(holder, memoryview):
        return {"": holder.tobytes()}
    slots = {}
    for name, slot in chain.from_iterable(vars(cls).items() for cls in type(holder).__mro__[:-1]):
        if isinstance(slot, MemberDescriptorType) or name == "cell_contents":
            with suppress(AttributeError, ValueError):
                slots[slot] = slot.__get__(holder)
    return slots


def _write(holder: Any, key: Any, value: Any) -> None:
    if value is _ABSENT:
        _delete(holder, key)
    elif isinstance(holder, dict):
        holder[key] = value
    elif isinstance(holder, type):
        type.__setattr__(holder, key, value)
    elif isinstance(holder, set):
        holder.add(key)
    elif isinstance(holder, list | deque | bytearray):
        holder.clear()
        holder.extend(value)
    elif isinstance(holder, memoryview):
        holder[:] = value
    else:
        key.__set__(holder, value)  # the key is a slot's descriptor


def _delete(holder: Any, key: Any) -> None:
    if isinstance(holder, dict):
        holder.pop(key)
    elif isinstance(holder, type):
        type.__delattr__(holder, key)
    elif isinstance(holder, set):
        holder.discard(key)
    else:
        key.__delete__(holder)


def _is_internal(key: object) -> bool:
    return isinstance(key, str) and key.startswith("_") and key.endswith("_")


class GlobalsJournal:
    """The changes to everything that is reachable from the watched modules.

    A *holder* is a container, a class, a closure's cell or an object with slots. Changes are found by
    comparing all holders whenever control passes between the test and a world.
    """

    def __init__(self) -> None:
        self.is_recording = False
        self.own_modules: set[str] = set()
        self._seen: dict[int, object] = {}
        self._holders: list[tuple[Any, dict[Any, Any]]] = []
        """Each holder, with its content at the last comparison."""
        self._generators: list[tuple[Any, Any]] = []
        """Each `Random`, `count` and `lru_cache`, with the start to which `_rewind` returns it."""
        self._changes: dict[tuple[int, Any], list[tuple[object, object]]] = {}
        """By holder and key, the values before and after. A test's change in between starts a new pair."""

    def watch(self, module: ModuleType) -> bool:
        """Watch a module that has just been executed. Returns whether all its state can be restored."""
        self.own_modules.add(module.__name__)
        self._add(vars(module))
        return self._follow(value for key, value in vars(module).items() if not _is_internal(key))

    @contextmanager
    def recording(self, is_on: bool = True) -> Iterator[None]:
        """Make the block's changes subject to `undo`, or exempt them."""
        was_on = self.is_recording
        self.switch(is_on)
        try:
            yield
        finally:
            self.switch(was_on)

    def switch(self, is_on: bool) -> None:
        """Start or stop recording."""
        if is_on != self.is_recording:
            self._compare()
            self.is_recording = is_on

    def undo(self) -> None:
        """Undo the recorded changes. One that a patch hides is undone by a call after the patch has ended."""
        self._compare()
        for (index, key), changes in list(self._changes.items()):
            holder, state = self._holders[index]
            for position, (before, after) in reversed(list(enumerate(changes))):
                if _same(state.get(key, _ABSENT), after) and not _same(before, after):
                    _write(holder, key, before)
                    _write(state, key, before)
                if _same(state.get(key, _ABSENT), before):
                    del changes[position:]
            if not changes:
                del self._changes[index, key]
        self._generators = [(self._rewind(each, start), start) for each, start in self._generators]

    def _rewind(self, generator: Any, start: Any) -> object:
        if isinstance(generator, Random):
            generator.setstate(start)
        elif not isinstance(generator, count):
            generator.cache_clear()
        elif repr(generator) != start:  # a counter cannot go back, so it is replaced
            new = count(*literal_eval(f"[{start.removeprefix('count(')[:-1]}]"))
            for holder, state in self._holders:
                for key in [key for key, value in state.items() if value is generator]:
                    _write(holder, key, new)
                    state[key] = new
            return new
        return generator

    def _compare(self) -> None:
        for index, (holder, old) in enumerate(self._holders):
            new = _read(holder)
            if len(new) == len(old) and all(map(is_, chain(new, new.values()), chain(old, old.values()))):
                continue
            self._holders[index] = holder, new
            for key in old | new:
                before, after = old.get(key, _ABSENT), new.get(key, _ABSENT)
                if _same(before, after) or isinstance(after, ModuleType):
                    continue
                if self.is_recording:
                    changes = self._changes.setdefault((index, key), [])
                    continues_last_change = changes and _same(changes[-1][1], before)
                    if continues_last_change:
                        before, _ = changes.pop()
                    changes.append((before, after))
                elif not _is_internal(key):
                    self._follow(after if type(after) is _Items else [after], is_patch=True)

    def _add(self, holder: object) -> list[object]:
        """Watch a holder, and return the values in it."""
        self._seen[id(holder)] = holder
        state = _read(holder)
        if state or isinstance(holder, _CONTAINERS):
            self._holders.append((holder, state))
        values = [value for key, value in state.items() if not _is_internal(key)]
        return values[0] if values and type(values[0]) is _Items else values

    def _follow(self, values: Iterable[object], *, is_patch: bool = False) -> bool:
        """Watch what these values lead to. The fakes and spies in a patch keep what they record."""
        pending: list[Any] = list(values)
        is_complete = True
        while pending:
            value = pending.pop()
            cls = type(value)
            if is_constant_type(cls) or id(value) in self._seen:
                continue
            self._seen[id(value)] = value
            if issubclass(cls, type | FunctionType):
                pending += self._parts_of_definition(value)
            elif issubclass(cls, _WRAPPERS):
                pending += gc.get_referents(value)
            elif cls in (Random, count, _lru_cache_wrapper):
                self._generators.append((value, value.getstate() if cls is Random else repr(value)))
            elif issubclass(cls, (*_CONTAINERS, CellType)) or cls.__module__ in self.own_modules:
                pending += [*self._add(value), _attributes(value)]
            elif is_patch or _is_stateless(value):
                continue
            elif _is_plain(value):
                pending += [*self._add(value), _attributes(value)]
            else:
                is_complete = False
                with suppress(TypeError, ValueError):
                    if hasattr(cls, "__array__"):
                        self._add(memoryview(value).cast("B"))
        return is_complete

    def _parts_of_definition(self, value: Any) -> list[object]:
        if value.__module__ not in self.own_modules:
            return []
        if isinstance(value, type):
            return self._add(value)
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, vars(value) or None]


def _attributes(value: object) -> object:
    return object.__getattribute__(value, "__dict__") if type(value).__dictoffset__ else None


def _is_stateless(value: object) -> bool:
    if type(value) is BuiltinFunctionType:
        return isinstance(value.__self__, ModuleType | type | None)
    return f"{type(value).__module__}.".startswith(_STATELESS) or hasattr(type(value), "__get__")


def _is_plain(root: object) -> bool:
    """Whether a library's object is only data. Restoring one with a lock or a socket would corrupt it."""
    pending = [root]
    seen = set()
    while pending:
        value = pending.pop()
        cls = type(value)
        if is_constant_type(cls) or issubclass(cls, type | FunctionType) or id(value) in seen:
            continue
        seen.add(id(value))
        is_native = any(base.__flags__ & _IMMUTABLE_TYPE for base in cls.__mro__[:-1])
        if is_native and not (issubclass(cls, (*_CONTAINERS, *_WRAPPERS, *_DATA)) or _is_stateless(value)):
            return False
        pending += gc.get_referents(value)
    return True
