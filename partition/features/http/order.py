"""Keeps the webhooks of a route and object behind a parked one, so that a refund follows its payment.

A waiting request is a failed entry with the error `WAITING`, so it is stored, listed and restored like one.
Each entry that ends releases the next. Nothing waits behind a possible duplicate, or behind a request whose
`on` or `key` has failed.
"""

from __future__ import annotations

from typing import Final

from partition.features.ledger.entries import BEHIND_PARKED, OPEN, RELEASED, Entry
from partition.features.ledger.ledger import Ledger
from partition.messages.operations import Refusal

WAITING: Final = Refusal(
    "unavailable",
    "an earlier webhook for this route and object is parked; this one runs once that has succeeded or is "
    "removed. If the earlier one needs this one, remove it, and refuse such events with `retry_after_ms`",
    BEHIND_PARKED,
)
TOO_EARLY: Final = "too_early"
"""The code of a request that its handler has asked to be sent again later, which holds up no other."""


def queue_of(ledger: Ledger, request: Entry) -> list[tuple[int, Entry]]:
    """Return the other entries that hold up a request's route and object, with their ids, oldest first."""
    others = [
        (oid, entry)
        for oid, entry in ledger.entries_of(request.target, [OPEN])
        if entry.key != request.key and _holds_up(entry) and _is_same_route(entry, request)
    ]
    return sorted(others, key=lambda pair: pair[1].at)


def must_wait(ledger: Ledger, request: Entry) -> bool:
    """Whether an earlier webhook has to end first."""
    earlier = [entry for _, entry in queue_of(ledger, request) if entry.at < request.at]
    if request.is_repeated:  # its first run did not wait for those that have never been delivered
        return any(entry.is_repeated for entry in earlier)
    return bool(earlier)


def release_next(ledger: Ledger, oid: int) -> None:
    """Let the first waiting request run, if the entry with this id has ended and no other holds it up."""
    ended = ledger.get(oid)
    if ended is None or ended.is_open or not ended.is_webhook:
        return
    for next_oid, entry in queue_of(ledger, ended):
        if entry.state == "failed" and entry.is_waiting:
            if not must_wait(ledger, entry):
                ledger.fail(next_oid, entry, RELEASED)
            return


def _holds_up(entry: Entry) -> bool:
    if not entry.name:  # it has no object, or its player was erased
        return False
    if entry.needs_decision:  # it may be a duplicate, and its provider was told that it has succeeded
        return False
    if entry.error is not None and entry.error.code == TOO_EARLY:  # it may need an event that has yet to come
        return False
    is_first_attempt = entry.shown_state == "running" and entry.error is None and not entry.is_repeated
    return not is_first_attempt


def _is_same_route(one: Entry, other: Entry) -> bool:
    """Several paths are one route if they share their keys."""
    if one.source == other.source:
        return True
    webhook = one.details().webhook
    others_webhook = other.details().webhook
    return webhook is not None and others_webhook is not None and webhook.scope == others_webhook.scope
