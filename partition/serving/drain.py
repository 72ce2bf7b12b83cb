"""How a primary stops taking input and commits what it has, so that its grant can end."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto


class DrainReason(Enum):
    """Only the drain for a handoff can be cancelled."""

    HANDOFF = auto()
    SPLIT = auto()
    RETIREMENT = auto()


class DrainStage(Enum):
    """The stages of a drain, in order."""

    REQUESTED = auto()
    """Accepted input must be executed first, because its senders do not repeat it."""
    COMMITTING = auto()
    """No input is accepted."""
    DONE = auto()
    """Everything has committed, and `on_done` has been called."""


@dataclass(slots=True)
class Drain:
    """A primary has at most one."""

    reason: DrainReason
    on_done: Callable[[], object]
    stage: DrainStage = DrainStage.REQUESTED
