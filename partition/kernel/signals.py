"""Notifications from a module to the features above it, which it cannot import."""

from __future__ import annotations

from collections.abc import Callable


class Signal[**P]:
    """An event with one or more listeners. Hot paths loop over `listeners` themselves."""

    __slots__ = ("listeners",)

    def __init__(self) -> None:
        self.listeners: list[Callable[P, None]] = []

    def connect(self, listener: Callable[P, None]) -> None:
        """Add a listener, which is called after the earlier ones."""
        self.listeners.append(listener)

    def disconnect(self, listener: Callable[P, None]) -> None:
        """Remove a listener if it is connected."""
        self.listeners = [each for each in self.listeners if each != listener]

    def emit(self, *arguments: P.args, **keywords: P.kwargs) -> None:
        """Call the listeners."""
        assert self.listeners, "a feature has not been connected"
        for listener in self.listeners:
            listener(*arguments, **keywords)
