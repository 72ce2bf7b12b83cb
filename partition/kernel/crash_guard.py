"""Blocks callbacks without a caller (timers, `every`, `on_expire`) that have crashed workers.

Each callback is identified by a key from `suspects.key_of`. `quarantine` holds the real implementation.
"""

from __future__ import annotations

from typing import Protocol


class CrashGuard(Protocol):
    """`allows` checks whether a key may run. `enter` records the key that is now running (0 for none)."""

    def allows(self, key: int, method: str, plugin: str, version: str) -> bool: ...
    def enter(self, key: int) -> None: ...


class NoCrashGuard:
    """A guard that allows everything and records nothing."""

    def allows(self, key: int, method: str, plugin: str, version: str) -> bool:
        """Always true."""
        return True

    def enter(self, key: int) -> None:
        """Does nothing."""
