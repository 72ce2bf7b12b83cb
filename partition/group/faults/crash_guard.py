"""Keeps callbacks without a caller (timers, `every`, `on_expire`) from running if they have crashed workers.

Each has a key, made by `partition.group.faults.suspects.key_of`; `partition.group.faults.quarantine` counts
the crashes.
"""

from __future__ import annotations

from typing import Protocol


class CrashGuard(Protocol):
    """`enter` notes which key runs now (0: none), `allows` says whether a key may run."""

    def allows(self, key: int, method: str, plugin: str, version: str) -> bool: ...
    def enter(self, key: int) -> None: ...


class NoCrashGuard:
    """Allows everything and notes nothing."""

    def allows(self, key: int, method: str, plugin: str, version: str) -> bool:
        """Always true."""
        return True

    def enter(self, key: int) -> None:
        """Does nothing."""
