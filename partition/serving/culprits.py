"""Attributes hangs to the client that caused them, so that a new login or another message does not help it.

A *culprit* is a suspect (`suspects.py`) whose source names a sender, its address and a callback instead of
one request. Only hangs are counted like this: a worker that is killed from outside would otherwise count
against the most frequent caller.

Invariant: code that hangs is refused for its user, and later for their address, but never for everybody.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from connserver.cluster.activity_page import Source
from connserver.util.addresses import is_limited
from partition.kernel.suspects import QUARANTINE_THRESHOLD, Suspect, key_of

CULPRIT: Final = 1 << 62
"""Marks the first number of a culprit's source. The boots of gateways are smaller, so earlier releases store
such a source without ever matching it."""

ADDRESS_TAGS: Final = 65_535
"""Suspects are written to disk, so they have only a short hash of the address, which does not identify it."""

ADDRESS_HANGS: Final = 2 * QUARANTINE_THRESHOLD
"""Hangs after which a callback is refused for a whole address. New guests would otherwise start afresh."""

ADDRESS_BLOCK_S: Final = 600.0
"""How long a new primary does that. Innocent players may share the address."""


def culprit_source(sender: int, address: str, callback: tuple[str, str, str]) -> Source:
    """The source for a callback, given as (name, plugin, version), that runs for this sender."""
    return CULPRIT | _address_tag(address), sender, _callback_key(callback)


def is_culprit(source: Source) -> bool:
    """Whether a source was made by `culprit_source`."""
    return source[0] >= CULPRIT


def evidence_against(source: Source, suspects: Iterable[Suspect], *, by_address: bool) -> list[Suspect]:
    """The hangs that put a culprit's source in quarantine, the latest last; empty if it may run."""
    address, sender, callback = source
    hangs = [suspect for suspect in suspects if suspect.source[2] == callback and is_culprit(suspect.source)]
    hangs.sort(key=lambda suspect: suspect.op)
    of_sender = [suspect for suspect in hangs if suspect.source[1] == sender]
    if sum(suspect.deaths for suspect in of_sender) >= QUARANTINE_THRESHOLD:
        return of_sender
    has_address_tag = address != CULPRIT
    if not by_address or not has_address_tag:
        return []
    of_address = [suspect for suspect in hangs if suspect.source[0] == address]
    if sum(suspect.deaths for suspect in of_address) >= ADDRESS_HANGS:
        return of_address
    return []


@lru_cache(maxsize=65_536)
def _address_tag(address: str) -> int:
    return 1 + key_of(address) % ADDRESS_TAGS if is_limited(address) else 0


@lru_cache(maxsize=4_096)
def _callback_key(callback: tuple[str, str, str]) -> int:
    return key_of(*callback)
