"""Refuses a kind in which one class keeps another's hook, or a part's client method, from running."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from itertools import pairwise
from typing import Any

from connserver.plugin.declarations import KindDeclaration
from connserver.plugin.rooms import DECLARED, ClassMethodDeclaration
from connserver.plugin.source_lines import source_of


def report_hidden_hooks(kind: KindDeclaration) -> None:
    """Follow each hook through the base classes, as far as it is passed on with `super()`."""
    names = {name for base in kind.cls.__mro__ if _is_root(base) for name in vars(base)}
    for hook in sorted(name for name in (*names, "on_watch") if name.startswith("on_")):
        owners = [owner for owner, _ in definitions_of(kind.cls, hook)]
        for position, (owner, _) in enumerate(pairwise(owners), 1):
            uses = [names for names in _names_used_by(owner) if hook in names]
            if not uses:
                _report(kind, hook, owner, owners[position:])
            if not any("super" in names for names in uses):
                break  # it calls none of its bases, or those that it names


def report_hidden_client_methods(kind: KindDeclaration) -> None:
    """An override inherits `@method`, so clients could call a helper that has the same name by chance."""
    for part in kind.cls.__mro__:
        if not _is_ours(part) or _is_root(part):
            continue
        for name, function in vars(part).items():
            if isinstance(declared := getattr(function, DECLARED, None), ClassMethodDeclaration):
                _report_overrides(kind, part, name, declared.name)


def _report_overrides(kind: KindDeclaration, part: type, name: str, message: str) -> None:
    overrides = [each for each in definitions_of(kind.cls, name) if not _is_ours(each[0])]
    if any(hasattr(function, DECLARED) for _, function in overrides):
        return
    for owner, function in overrides:
        uses = [names for names in _names_used_by(owner) if name in names]
        if not any("super" in names or part.__name__ in names for names in uses):
            source_of(function).report(
                f"kind {kind.name}: {owner.__name__}.{name} replaces {part.__name__}.{name}, so clients can "
                f"call it as {message}, without that method's checks; rename it, call super().{name}(…) in "
                "it, or declare it with @method"
            )


def definitions_of(cls: type, name: str) -> list[tuple[type, Callable[..., Any]]]:
    """Return the classes that define a method, nearest first, each with its function."""
    functions = [(base, vars(base)[name]) for base in cls.__mro__ if inspect.isfunction(vars(base).get(name))]
    # A part can wrap an inherited hook in a subclass, which does not make it that class's own.
    owners = {inspect.unwrap(function): base for base, function in functions}
    return [(base, function) for base, function in functions if owners[inspect.unwrap(function)] is base]


def _report(kind: KindDeclaration, hook: str, owner: type, hidden: list[type]) -> None:
    for base in hidden:
        # A game may replace a hook of its own base class, but a part relies on its hooks.
        if _is_root(base) or (issubclass(owner, base) and _is_ours(owner) == _is_ours(base)):
            continue
        problem = f"kind {kind.name}: {owner.__name__}.{hook} keeps {base.__name__}.{hook} from running"
        if _is_ours(owner):
            kind.source.report(f"{problem}; list {base.__name__} before {owner.__name__} in its base classes")
        else:
            function = vars(owner)[hook]
            arguments = ", ".join(list(inspect.signature(vars(base)[hook]).parameters)[1:])
            source_of(function).report(f"{problem}; call super().{hook}({arguments}) in it")
        return


def _names_used_by(cls: type) -> list[tuple[str, ...]]:
    """Return the global names and attributes that each function of a game's class refers to."""
    members: Any = () if _is_ours(cls) else vars(cls).values()
    return [inspect.unwrap(each).__code__.co_names for each in members if inspect.isfunction(each)]


def _is_ours(cls: type) -> bool:
    return cls.__module__.startswith("connserver.")


def _is_root(cls: type) -> bool:
    """Whether a class is one of the server's base classes, whose hooks do nothing."""
    return _is_ours(cls) and not cls.__module__.startswith("connserver.parts.")
