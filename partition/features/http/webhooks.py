"""Records webhooks with a key in the ledger, and lists the signed ones that fail.

Anybody can send a request without a signature, so its failure leaves nothing behind and raises no alert.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

from connserver import telemetry
from connserver.errors import ClientError
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.records import replace
from partition.declared.plugin_table import HttpRoute
from partition.features.core import Core
from partition.features.http.answers import EMPTY_ANSWER, slot_of_request
from partition.features.http.bad_input import TrackedRequest
from partition.features.http.stored_requests import stored_form
from partition.features.ledger.blanking import ERASED
from partition.features.ledger.entries import (
    CONSUMED_STATES,
    DETAILS_RETENTION_S,
    Details,
    Entry,
    Slot,
    slot_of,
)
from partition.features.ledger.ledger import failed
from partition.kernel.executor import NOT_RUN
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import CallObject, Refusal
from partition.messages.pending_requests import PendingRequest
from partition.objects.schema.kinds import USER

HTTP: Final = "http"
"""The `msg` of replies to gateways."""
WEBHOOK_CALLER: Final = replace(SYSTEM_CALLER, http=True)
"""The caller of routes that need no token."""
IN_LEDGER_S: Final = 1 << 40
"""The `kept_s` of a request whose answer is an entry of the ledger. Its progress never expires either."""

log = telemetry.RateLimited(telemetry.get_logger(__name__), burst=1_000)
"""The burst is large because each line can be a refund, and a provider can resend many webhooks at once."""


class Arrival(NamedTuple):
    """A webhook with its idempotency `key` and the object of `on`, as far as those are known."""

    route: HttpRoute
    sent: TrackedRequest
    key: str = ""
    target: int = 0
    name: str = ""


def slot_of_webhook(scope: str, target: int, key: str) -> Slot:
    """Return the slot of a request with a plugin's key. `target` is 0 if it has no object."""
    text = f"key {key}"
    return slot_of(partition_of(target or named_id(HTTP, text)), f"{scope} {target or None} {text}")


def caller_of_entry(slot: Slot) -> Caller:
    """Return the caller of a webhook in the ledger. Its jobs keep their IDs when a restore repeats it."""
    return replace(WEBHOOK_CALLER, ancestry=slot.key)


class Webhooks:
    """Follows the webhooks of a group to their end."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._ledger = core.ledger
        self._arrivals: dict[Slot, Arrival] = {}

    def answer(self, slot: Slot) -> bytes | None:
        """Return the response for a duplicate, if the payment has been credited or given to someone else."""
        _, entry = self._ledger.find(slot)
        if entry is None or entry.state not in CONSUMED_STATES:
            return None
        return entry.response or EMPTY_ANSWER

    def track(self, request: PendingRequest, arrival: Arrival) -> None:
        """Keep a request until its first step has run, which can still verify its signature."""
        self._arrivals[slot_of_request(request)] = arrival

    def forget(self, request: PendingRequest) -> None:
        """Forget a request that has not run."""
        self._arrivals.pop(slot_of_request(request), None)

    def continues(self, request: PendingRequest) -> None:
        """Store a request whose next step may run on another worker."""
        oid, entry = self._entry_of(request)
        if entry is not None:
            self._ledger.put(oid, replace(entry, state="running", has_begun=True))

    def succeeded(self, request: PendingRequest, response: bytes) -> bool:
        """Record a request that has succeeded. Returns False if it does not belong into the ledger."""
        oid, entry = self._entry_of(request, is_accepted=True)
        self.forget(request)
        if entry is None:
            return False
        if response == EMPTY_ANSWER or entry.is_anonymous:
            response = b""
        self._ledger.succeed(oid, replace(entry, response=response))
        return True

    def failed(self, request: PendingRequest, error: ClientError, *, is_parked: bool) -> None:
        """List a request that has failed, unless its parked `then` is already in the list."""
        oid, entry = self._entry_of(request)
        if (arrival := self._arrivals.pop(slot_of_request(request), None)) is not None:
            _log_failure(arrival, error)
            if entry is None and arrival.sent.verified:
                self._list_as_discarded(arrival, error)
        if entry is None or is_parked or entry.state == "dismissed":
            return
        if entry.is_unproven:
            self._ledger.delete(oid)
        elif entry.is_anonymous:  # the reason can name the player
            self._ledger.fail(oid, entry, ERASED)
        else:
            self._ledger.fail(oid, entry, Refusal.of(error) or NOT_RUN)

    def rejected(self, arrival: Arrival, error: ClientError) -> None:
        """List a signed request that the route's `key` or `on` function has not accepted."""
        if not arrival.sent.verified:
            return
        _log_failure(arrival, error)
        if not arrival.route.run.payment:
            self._list_as_discarded(arrival, error)
            return
        # The scope is another one, so that this entry is never taken for the answer of a route without `me`.
        slot = slot_of_webhook(f"rejected {arrival.route.key_scope}", 0, arrival.key or _digest(arrival))
        self._ledger.place(slot, failed(self._new_entry(slot, arrival), Refusal.of(error) or NOT_RUN))

    def _entry_of(self, request: PendingRequest, *, is_accepted: bool = False) -> tuple[int, Entry | None]:
        """Return a request's id in the ledger and its entry, which may have yet to be stored."""
        if request.kept_s != IN_LEDGER_S:
            return 0, None
        slot = slot_of_request(request)
        oid, stored = self._ledger.find(slot)
        arrival = self._arrivals.get(slot)
        if arrival is None:  # a replay, or the former primary has received it
            return oid, stored
        if stored is None:
            return oid, self._new_entry(slot, arrival)
        # A new attempt counts from now. Until it has succeeded, it may be a forgery with a real key.
        if is_accepted and stored.state != "running":
            return oid, self._new_entry(slot, arrival)
        return oid, stored

    def _new_entry(self, slot: Slot, arrival: Arrival) -> Entry:
        webhook = stored_form(arrival.sent, arrival.route.key_scope)
        return Entry(
            key=slot.key,
            at=self._ledger.next_time(),
            source=arrival.sent.path,
            target=arrival.target,
            name=arrival.name,
            reference=arrival.key,
            packed=Details(method=arrival.route.run.name, webhook=webhook).pack(),
            expires=self._core.turn.now + DETAILS_RETENTION_S,
            is_unproven=not arrival.sent.verified,
        )

    def _list_as_discarded(self, arrival: Arrival, error: ClientError) -> None:
        """List a request that has no entry, and so cannot be repeated safely."""
        which = f"the key {arrival.key!r}" if arrival.key else f"the checksum {_digest(arrival)}"
        why = f"the signed webhook {arrival.sent.method} {arrival.sent.path} with {which} has failed"
        executor = self._core.executor
        if any(row.discarded == why for row in executor.discarded.describe()):  # providers retry
            return
        player = replace(SYSTEM_CALLER, user=named_id(USER, arrival.name), name=arrival.name)
        call = CallObject(
            target=0, method=arrival.route.run.name, arguments={}, caller=player, continuation=0
        )
        # The reason can name the player, and an erasure would not find it there.
        executor.list_lost(call, why, ClientError(error.error, "see `payment.undelivered` in the log"))


def _digest(arrival: Arrival) -> str:
    """Identifies a request without a key. Its headers are left out, because no signature covers them."""
    return blake2b(arrival.sent.body or arrival.sent.target.encode(), digest_size=8).hexdigest()


def _log_failure(arrival: Arrival, error: ClientError) -> None:
    lacks_player = bool(arrival.route.run.payment) and error.error == "not_found"
    if arrival.sent.verified or lacks_player:
        route = f"{arrival.sent.method} {arrival.sent.path}"
        log.warning(
            "payment.undelivered", route=route, key=arrival.key, name=arrival.name, reason=error.reason
        )
