"""Collects the problems of a map, so that its author can fix them all in one pass."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Final

from connserver.world.maps.contents import MapError

MAX_LISTED: Final = 50


class Problems:
    """Distinct messages, in the order in which they were found."""

    def __init__(self) -> None:
        self._messages: dict[str, None] = {}

    def __bool__(self) -> bool:
        return bool(self._messages)

    def __str__(self) -> str:
        count = len(self._messages)
        if count == 1:
            return next(iter(self._messages))
        # On one line, because supervisors and commands quote the last line of a failed process.
        listed = [f"[{number}] {text}." for number, text in enumerate(islice(self._messages, MAX_LISTED), 1)]
        rest = f" And {count - MAX_LISTED} more." if count > MAX_LISTED else ""
        return f"{count} problems: {' '.join(listed)}{rest}"

    def add(self, message: str) -> None:
        """Record a problem."""
        self._messages[message] = None

    @contextmanager
    def caught(self) -> Iterator[None]:
        """Record a `MapError` of the block instead of raising it."""
        try:
            yield
        except MapError as error:
            self.add(str(error))
