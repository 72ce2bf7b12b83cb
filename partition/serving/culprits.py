"""Decides for whom a handler is refused that has crashed or hung workers. Pure.

A *culprit* is a suspect (`suspects.py`) whose source describes a run of a handler instead of one request, so
a new login or another message does not evade it. The three numbers of its source are:

1. Flags, and short hashes of the handler's object and of the client's address.
2. The *sender*: the player who has caused the run, or else the anonymous request or the partition.
3. The *code*: hashes of the plugin's digest and of the handler's name.

Two crashes by one sender on one object refuse that pair; the `*_CRASHES` constants give the wider scopes.
For everybody, at most two count per sender, object and address, and the count restarts after 100 runs and ten
minutes without a crash. A player's refusal in all handlers spares payments. A timer counts against the player
who caused it, a room's tick against its first member, and other ticks against their partition. Addresses
count only in the player's own group, and not for timers or loopback.

Invariant: a handler is refused for everybody only after crashes with three senders, addresses and objects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from enum import Enum
from functools import lru_cache
from typing import Final

from connserver.cluster.activity_page import CRASH_INCIDENT, Source
from connserver.util.addresses import is_limited
from partition.kernel.suspects import QUARANTINE_THRESHOLD, Suspect, key_of

CULPRIT: Final = 1 << 62
"""Marks the first number of a culprit's source. The boots of gateways are smaller."""
BY_PLAYER: Final = 1 << 60
"""Marks a run for a player's own request or input, as opposed to their timer or their room's tick."""

ADDRESS_TAGS: Final = 0xFFFF
"""Suspects are written to disk, so they have only a short hash of the address, which does not identify it."""
OBJECT_TAGS: Final = 4_294_967_291
"""The largest prime of 32 bits."""

SCOPE_CRASHES: Final = 2 * QUARANTINE_THRESHOLD
"""Crashes after which a handler is refused for their common sender, object or address."""
HANDLER_CRASHES: Final = 3 * QUARANTINE_THRESHOLD
"""Recent crashes after which a handler is refused for everybody."""
PLAYER_CRASHES: Final = 4 * QUARANTINE_THRESHOLD
"""Crashes in any handlers of a plugin after which it refuses all requests of their player."""

ADDRESS_BLOCK_S: Final = 600.0
"""How long a new primary refuses an address. Innocent players may share it."""


class Scope(Enum):
    """For whom a handler is refused."""

    EVERYBODY = "everybody"
    SENDER = "the work that caused it"
    OBJECT = "one object"
    ADDRESS = "the clients at one address"


def culprit_source(flags: int, sender: int, me: int, address: str, code: int) -> Source:
    """Return the source for one run. `me` is 0 if the handler has no object."""
    return CULPRIT | flags | (me % OBJECT_TAGS) << 16 | _address_tag(address), sender, code


def code_key(digest: str, handler: str) -> int:
    """Return the number that identifies a handler in one version of its plugin."""
    return (key_of(digest) >> 28) << 28 | key_of(handler) >> 28


def version_of(code: int) -> int:
    """Return the part of a `code_key` that all handlers of a plugin's version share."""
    return code >> 28


def incident_of(code: int) -> str:
    """Return a handler's incident. All groups derive the same, so one command releases it everywhere."""
    return f"{CRASH_INCIDENT}{key_of(str(code)) >> 24:08x}"


def is_culprit(source: Source) -> bool:
    """Whether a source was made by `culprit_source`."""
    return source[0] >= CULPRIT


def refused_scope(run: Source, crashes: list[Suspect], *, by_address: bool) -> Scope | None:
    """Return why a run is refused, given the crashes of its handler; None if it may begin."""
    if is_refused_for_everybody(crashes):
        return Scope.EVERYBODY
    of_sender = _sharing(_sender, run, crashes)
    if total(_sharing(_object, run, of_sender)) >= QUARANTINE_THRESHOLD or total(of_sender) >= SCOPE_CRASHES:
        return Scope.SENDER
    of_object = _sharing(_object, run, crashes)
    if _object(run) and _capped_total(of_object, _sender, _address) >= SCOPE_CRASHES:
        return Scope.OBJECT
    if by_address and _address(run) and total(_sharing(_address, run, crashes)) >= SCOPE_CRASHES:
        return Scope.ADDRESS
    return None


def is_refused_for_everybody(crashes: list[Suspect]) -> bool:
    """Whether these crashes of one handler show that it is broken for every caller."""
    recent = [crash for crash in crashes if crash.is_recent]
    if total(recent) < HANDLER_CRASHES:
        return False
    return _capped_total(recent, _sender, _address, _object) >= HANDLER_CRASHES


def crashes_of_player(run: Source, of_sender: list[Suspect]) -> list[Suspect]:
    """Return the crashes that a sender's own requests have caused in the plugin of this run."""
    version = version_of(run[2])
    return [each for each in of_sender if each.source[0] & BY_PLAYER and version_of(each.code) == version]


def total(crashes: Iterable[Suspect]) -> int:
    """Return the number of crashed workers."""
    return sum(crash.deaths for crash in crashes)


def _capped_total(crashes: list[Suspect], *traits: Callable[[Source], int]) -> int:
    """Like `total`, but crashes that share a trait count at most twice. A trait of 0 is unknown."""
    totals = []
    for trait in traits:
        counts = Counter[int]()
        for crash in crashes:
            counts[trait(crash.source)] += crash.deaths
        totals.append(
            sum(min(count, QUARANTINE_THRESHOLD) if value else count for value, count in counts.items())
        )
    return min(totals)


def _sharing(trait: Callable[[Source], int], run: Source, crashes: list[Suspect]) -> list[Suspect]:
    value = trait(run)
    return [crash for crash in crashes if trait(crash.source) == value]


def _sender(source: Source) -> int:
    return source[1]


def _object(source: Source) -> int:
    return source[0] >> 16 & 0xFFFF_FFFF


def _address(source: Source) -> int:
    return source[0] & ADDRESS_TAGS


@lru_cache(maxsize=65_536)
def _address_tag(address: str) -> int:
    return 1 + key_of(address) % ADDRESS_TAGS if is_limited(address) else 0
