"""Remembers kicked sessions, in memory, for clients that were offline at that moment.

They would otherwise be told that their session has expired, and log in again by themselves.
"""

from __future__ import annotations

from collections import OrderedDict
from hmac import compare_digest
from typing import Final

from partition.features.sessions.session import Session

MAX_KICKS: Final = 4_096


class RecentKicks:
    """The resume tokens of a group's last `MAX_KICKS` kicked sessions, for one resume window."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._by_session: OrderedDict[int, tuple[list[str], float]] = OrderedDict()

    def add(self, session: Session, now: float) -> None:
        """Record the kick of a session."""
        self._by_session[session.oid] = session.tokens, now + self._window_s
        if len(self._by_session) > MAX_KICKS:
            self._by_session.popitem(last=False)

    def includes(self, session: int, digest: str, now: float) -> bool:
        """Whether a resume token is that of a kicked session."""
        tokens, until = self._by_session.get(session, ([], 0.0))
        return now < until and any(compare_digest(token, digest) for token in tokens)
