"""Blocks callbacks without a caller (timers, `every`, `on_expire`) that have crashed workers.

Each callback is identified by a key from `suspects.key_of`. `quarantine` holds the real implementation.
"""

from __future__ import annotations

from typing import Protocol

from connserver.errors import ClientError

CRASHING_HANDLER = "crashing_handler"
"""The `code` of a `quarantined` error that the handler's next attempt gets too, until it is safe to run."""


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


def guarded(
    guard: CrashGuard, key: int, method: str, plugin: str = "", version: str = ""
) -> ClientError | None:
    """Enter a key, and return the error with which its work fails if it is quarantined."""
    if not guard.allows(key, method, plugin, version):
        return quarantine_error(method)
    guard.enter(key)
    return None


def quarantine_error(method: str) -> ClientError:
    """Return the error of a method that is not run."""
    return ClientError("quarantined", f"{method} has crashed the server repeatedly")
