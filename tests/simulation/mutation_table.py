"""The table of known bugs for mutation testing: each has a description and a patch that injects it.

A patch replaces one decision of the replication core, or of a model around it, with a mistake. The
`mutations_of_*` modules define the entries, and `mutations` imports them all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from inspect import isfunction, signature
from typing import Any
from unittest.mock import patch

from tests.simulation.cloning import without_clones

Patch = tuple[Any, str, Any]


@dataclass(frozen=True, slots=True)
class Mutation:
    """A known bug. `worlds` is the kind of world in which it is detected."""

    bug: str
    patches: Callable[[], list[Patch]]
    worlds: str = "core"


MUTATIONS: dict[str, Mutation] = {}


def mutation(
    name: str, bug: str, worlds: str = "core"
) -> Callable[[Callable[[], list[Patch]]], Callable[[], list[Patch]]]:
    """Add a bug to the table."""

    def enter(patches: Callable[[], list[Patch]]) -> Callable[[], list[Patch]]:
        assert name not in MUTATIONS, name
        MUTATIONS[name] = Mutation(bug, patches, worlds)
        return patches

    return enter


@contextmanager
def inject_bug(name: str | None) -> Iterator[None]:
    """Inject the named bug for the duration of the block. None injects nothing."""
    with without_clones(), ExitStack() as stack:
        for target, attribute, value in MUTATIONS[name].patches() if name else []:
            _check_signature(getattr(target, attribute), value)
            stack.enter_context(patch.object(target, attribute, value))
        yield


def _check_signature(original: Any, replacement: Any) -> None:
    """Raise TypeError if a patch lacks a parameter. Its crash would otherwise pass for the detected bug."""
    if not isfunction(original) or not isfunction(replacement):
        return
    parameters = signature(original).parameters.values()
    positional = [None for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    keywords = {each.name: None for each in parameters if each.kind is each.KEYWORD_ONLY}
    signature(replacement).bind(*positional, **keywords)
