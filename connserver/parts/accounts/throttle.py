"""Limits password guessing without letting guessers lock the owner out.

Failures are counted per *source*: a device that has proved the password before, or else a network. A source
only ever delays itself, until so many sources have failed that the table is full. That bounds the total.

Once an account has `ATTACK_FAILURES` recent failures, every wrong password causes a wait, which quadruples
from one minute to a day.
"""

from __future__ import annotations

from hashlib import blake2b
from ipaddress import IPv6Network
from typing import Final, TypedDict

from connserver.parts.passwords import backoff_s
from connserver.util.deadlines import remaining_s

DAY_S: Final = 86_400.0
RETENTION_S: Final = DAY_S
"""A source's failures are forgotten this long after its wait has ended."""
ATTACK_FAILURES: Final = 100
"""With this many failures in a table, sources have no free tries and their waits grow faster."""
MAX_SOURCES: Final = 1_000


class Failures(TypedDict):
    """The wrong passwords from one source, and when it may try again."""

    count: int
    until: float


Table = dict[str, Failures]


def network_tag(address: str) -> str:
    """Return the source for a `ctx.address`.

    An IPv6 subscriber can have a whole /48. The tag has only 16 bits, so it does not reveal the address.
    """
    if "/" in address:
        address = str(IPv6Network(address, strict=False).supernet(new_prefix=48))
    return blake2b(address.encode(), digest_size=2).hexdigest()


def device_tag(device: str) -> str:
    """Return the source for a device, without its name: that is a login name, which can be erased."""
    return blake2b(device.encode(), digest_size=8).hexdigest()


def wait_s(table: Table, source: str, now: float) -> float:
    """Forget old failures, and return how long the source must wait before its next attempt."""
    for key, failures in list(table.items()):
        if not remaining_s(failures["until"] + RETENTION_S, now, DAY_S + RETENTION_S):
            del table[key]
    if source in table:
        return max(0.0, table[source]["until"] - now)
    if len(table) >= MAX_SOURCES:
        return min(failures["until"] for failures in table.values()) + RETENTION_S - now
    return 0.0


def count_failure(table: Table, source: str, now: float) -> None:
    """Record a wrong password."""
    count = table[source]["count"] + 1 if source in table else 1
    if sum(failures["count"] for failures in table.values()) >= ATTACK_FAILURES:
        delay_s = min(60.0 * 4.0 ** min(count - 1, 10), DAY_S)
    else:
        delay_s = backoff_s(count)
    table[source] = {"count": count, "until": now + delay_s}
