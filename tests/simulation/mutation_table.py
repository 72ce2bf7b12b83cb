"""The table of known bugs for mutation testing: each has a description and a patch that injects it.

A patch replaces one decision of the replication core, or of a model around it, with a mistake. The
`mutations_of_*` modules define the entries, and `mutations` imports them all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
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
            stack.enter_context(patch.object(target, attribute, value))
        yield
