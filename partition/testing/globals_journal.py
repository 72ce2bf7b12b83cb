"""Undoes in place what handlers have done to a plugin's globals, and keeps what the test has done to them.

The journal is *recording* while a world runs. A change at any other time is the test's, and is called a
*patch*. If a handler changes a global from 0 to 1, and the test then patches it to 5, `undo` leaves the 5.
Once the patch has ended and put the 1 back, the next `undo` restores the 0.
"""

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
"""The value of a key that a holder does not have. Writing it deletes the key."""
_WRAPPERS: Final = (tuple, frozenset, staticmethod, classmethod, property, partial, MethodType)
"""Types that are not watched themselves, but can refer to objects that are."""
_CONTAINERS: Final = (dict, set, list, deque, bytearray)
_NATIVE_DATA_TYPES: Final = (int, str, SimpleNamespace, GenericAlias, UnionType, MappingProxyType)
_STATELESS_MODULES: Final = ("connserver.", "partition.", "unittest.", "dataclasses.")
_IMMUTABLE_TYPE: Final = 1 << 8
"""The flag of classes that are written in C."""


class _Items(list[Any]):
    """The content of a sequence, which is restored as a whole."""


def _same(one: object, other: object) -> bool:
    """Compare by identity, except for the copies that `_read` makes of sequences and buffers."""
    if type(one) is _Items and type(other) is _Items:
        return len(one) == len(other) and all(map(is_, one, other))
    if type(one) is bytes and type(other) is bytes:
        return one == other
    return one is other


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
    for cls in type(holder).__mro__[:-1]:  # without `object`
        for name, slot in vars(cls).items():
            if isinstance(slot, MemberDescriptorType) or name == "cell_contents":
                with suppress(AttributeError, ValueError):  # an unset slot, or an empty cell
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
    """Whether a key is a name like `__builtins__` or an enum's `_member_map_`, which is not followed."""
    return isinstance(key, str) and key.startswith("_") and key.endswith("_")


class GlobalsJournal:
    """The changes to everything that is reachable from the watched modules.

    A *holder* is a container, a class, a closure's cell or an object with slots. Changes are found by
    comparing all holders whenever control passes between the test and a world.
    """

    def __init__(self) -> None:
        self.is_recording = False
        self.own_modules: set[str] = set()
        """The names of the plugin's modules. Classes and functions from other modules are not watched."""
        self._seen: dict[int, object] = {}
        """The visited objects by `id`. Keeping them alive prevents the reuse of their IDs."""
        self._holders: list[tuple[Any, dict[Any, Any]]] = []
        """Each holder, with its content at the last comparison."""
        self._rewindables: list[tuple[Any, Any]] = []
        """Each `Random`, `count` and `lru_cache`, with the start to which `_rewind` returns it."""
        self._changes: dict[tuple[int, Any], list[tuple[object, object]]] = {}
        """By index in `_holders` and key, the values before and after, oldest pair first.

        Consecutive recorded changes share a pair. A test's change in between starts a new one.
        """

    def watch(self, module: ModuleType) -> bool:
        """Watch a module that has just been executed. Returns whether all its state can be restored."""
        self.own_modules.add(module.__name__)
        self._watch_holder(vars(module))
        return self._watch_reachable(value for key, value in vars(module).items() if not _is_internal(key))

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
            self._detect_changes()
            self.is_recording = is_on

    def undo(self) -> None:
        """Undo the recorded changes. One that a patch hides is undone by a call after the patch has ended."""
        self._detect_changes()
        for (index, key), changes in list(self._changes.items()):
            holder, state = self._holders[index]
            for position, (before, after) in reversed(list(enumerate(changes))):
                is_in_effect = _same(state.get(key, _ABSENT), after)
                if is_in_effect and not _same(before, after):
                    _write(holder, key, before)
                    _write(state, key, before)  # or the next comparison would take this for a change
                is_undone = _same(state.get(key, _ABSENT), before)
                if is_undone:
                    del changes[position:]
            if not changes:
                del self._changes[index, key]
        self._rewindables = [(self._rewind(each, start), start) for each, start in self._rewindables]

    def _rewind(self, rewindable: Any, start: Any) -> object:
        """Reset a `Random`, `count` or `lru_cache`, and return it or its replacement."""
        if isinstance(rewindable, Random):
            rewindable.setstate(start)
        elif isinstance(rewindable, count):
            if repr(rewindable) != start:
                return self._replace_counter(rewindable, start)
        else:
            rewindable.cache_clear()
        return rewindable

    def _replace_counter(self, counter: object, start: str) -> object:
        """Replace a `count`, which cannot go back. `start` is its first `repr`, such as "count(1, 2)"."""
        arguments = start.removeprefix("count(")[:-1]
        replacement = count(*literal_eval(f"[{arguments}]"))
        for holder, state in self._holders:
            keys = [key for key, value in state.items() if value is counter]
            for key in keys:
                _write(holder, key, replacement)
                state[key] = replacement
        return replacement

    def _detect_changes(self) -> None:
        """Compare each holder with its last content. Record a world's changes, and watch a test's values."""
        for index, (holder, old) in enumerate(self._holders):
            new = _read(holder)
            if len(new) == len(old) and all(map(is_, chain(new, new.values()), chain(old, old.values()))):
                continue  # it has the identical keys and values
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
                    self._watch_reachable(after if type(after) is _Items else [after], is_patch=True)

    def _watch_holder(self, holder: object) -> list[object]:
        """Watch a holder, and return the values in it."""
        self._seen[id(holder)] = holder
        state = _read(holder)
        if state or isinstance(holder, _CONTAINERS):
            self._holders.append((holder, state))
        values = [value for key, value in state.items() if not _is_internal(key)]
        if values and type(values[0]) is _Items:
            return values[0]  # a sequence's only value holds all its items
        return values

    def _watch_reachable(self, values: Iterable[object], *, is_patch: bool = False) -> bool:
        """Watch what these values lead to, and return whether all of it can be restored.

        With `is_patch`, ordinary instances of classes from outside the plugin are not watched, so
        that a test's fakes and spies keep what they record.
        """
        pending: list[Any] = list(values)
        is_restorable = True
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
                start = value.getstate() if cls is Random else repr(value)
                self._rewindables.append((value, start))
            elif issubclass(cls, (*_CONTAINERS, CellType)) or cls.__module__ in self.own_modules:
                pending += [*self._watch_holder(value), _attributes(value)]
            elif is_patch or _is_stateless(value):
                continue
            elif _is_plain(value):
                pending += [*self._watch_holder(value), _attributes(value)]
            else:
                is_restorable = False
                # The bytes of an array, such as NumPy's, are still restored if they are contiguous.
                with suppress(TypeError, ValueError):
                    if hasattr(cls, "__array__"):
                        self._watch_holder(memoryview(value).cast("B"))
        return is_restorable

    def _parts_of_definition(self, value: Any) -> list[object]:
        """Return the values that a plugin's class or function holds. A class is also watched itself."""
        if value.__module__ not in self.own_modules:
            return []
        if isinstance(value, type):
            return self._watch_holder(value)
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, vars(value) or None]


def _attributes(value: object) -> object:
    """Return an object's `__dict__` without running its attribute hooks, or None if it has none."""
    return object.__getattribute__(value, "__dict__") if type(value).__dictoffset__ else None


def _is_stateless(value: object) -> bool:
    if type(value) is BuiltinFunctionType:
        # A bound method, such as `items.append`, has the state of its object.
        return isinstance(value.__self__, ModuleType | type | None)
    if f"{type(value).__module__}.".startswith(_STATELESS_MODULES):
        return True
    return hasattr(type(value), "__get__")  # a descriptor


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
        is_opaque = is_native and not issubclass(cls, (*_CONTAINERS, *_WRAPPERS, *_NATIVE_DATA_TYPES))
        if is_opaque and not _is_stateless(value):
            return False
        pending += gc.get_referents(value)
    return True
