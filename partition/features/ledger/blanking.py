"""Removes what the ledger says about erased players and deleted objects. Keys stay used."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection
from typing import Final
from urllib.parse import quote, quote_plus

from connserver.protocol.ids import FIRST_NAMED_LOCAL, local_of, named_id, partition_of
from connserver.protocol.model import pack
from connserver.protocol.records import replace
from partition.features.ledger.deliveries import players_in
from partition.features.ledger.entries import (
    DETAILS_RETENTION_S,
    EXPIRING,
    OPEN,
    OTHER_CONTENT,
    OWED_STATES,
    PSEUDONYM_RETENTION_S,
    Entry,
    entries_in,
    slot_of_fact,
)
from partition.features.ledger.ledger import Ledger, without_request
from partition.kernel.outcomes import Outcomes
from partition.messages.operations import Refusal
from partition.messages.payments import Delivery, Step
from partition.objects.erased_user import ErasedUser
from partition.objects.schema.kinds import USER

PAGE_ENTRIES: Final = 256
ERASED: Final = Refusal("not_found", "a player whom it names was erased; refund or credit it by hand")


class Blanking:
    """Follows the erasures and deletions of a group."""

    def __init__(self, ledger: Ledger, outcomes: Outcomes) -> None:
        self._ledger = ledger
        self._outcomes = outcomes
        self._store = outcomes.dispatcher.store
        outcomes.deleted.connect(self._on_deleted)

    def blank_mentions(self, user: ErasedUser, first: int) -> int | None:
        """Remove a user from the payments that are not addressed to them, such as gifts.

        Examines one page from the id `first` on, and returns the id of the next page, if there is one.
        """
        pages = [self._store.page(kind, first - 1, PAGE_ENTRIES) for kind in (OPEN, EXPIRING)]
        for oid, entry in entries_in(image for page in pages for image in page):
            if self._ledger.is_replaying and entry.state != "applied":
                continue  # it comes from the later data, where this erasure has already run
            if not entry.is_payment or entry.target == user.user:
                continue  # see `blank_user`
            if _has_request_of(entry, user):
                self._ledger.put(oid, blanked(without_players(entry, {user.user})))
            elif user.name in players_in((*(entry.steps or ()), *entry.waived)):
                self._ledger.put(oid, replace(without_players(entry, {user.user}), waived=()))
        # Continue where the first full page ends. Entries of the other kind may then be examined twice.
        full_pages = [page for page in pages if len(page) == PAGE_ENTRIES]
        return min((page[-1].oid + 1 for page in full_pages), default=None)

    def blank_user(self, user: int) -> None:
        """Blank the entries of a user whose object an erasure has deleted."""
        _, erasure = self._erasure_of(user)
        for oid, entry in self._ledger.entries_of(user):
            if entry.type == "erasure":
                continue
            if erasure is not None and _follows_in_replay(entry, erasure):
                continue
            if entry.is_payment:
                expires = self._outcomes.now + PSEUDONYM_RETENTION_S
                entry = blanked(without_players(entry, {user}))
                self._ledger.put(oid, replace(entry, name="", expires=expires))
            else:
                self._revoke(oid, entry)

    def end_erasure(self, user: int) -> None:
        """Let a replay continue, because the login name can be used again."""
        oid, erasure = self._erasure_of(user)
        if erasure is not None and erasure.state == "running":
            self._ledger.succeed(oid, erasure)

    def _erasure_of(self, user: int) -> tuple[int, Entry | None]:
        return self._ledger.find(slot_of_fact(partition_of(user), user, "erasure", ""))

    def _on_deleted(self, target: int) -> None:
        if local_of(target) < FIRST_NAMED_LOCAL:  # only named objects have entries
            return
        for oid, entry in self._ledger.entries_of(target):
            if entry.is_payment or entry.type in ("erasure", "role") or entry.state == "pending":
                continue
            if entry.is_about_user:
                # A restore brings back the players that a bad update has deleted, and must keep their bans.
                self._ledger.put(oid, replace(entry, expires=self._outcomes.now + DETAILS_RETENTION_S))
            else:
                self._revoke(oid, entry)

    def _revoke(self, oid: int, decision: Entry) -> None:
        """Leave an empty entry, so that a restore does not take an older version for a later fact."""
        at = self._ledger.next_time(oid, decision)
        expires = self._outcomes.now + DETAILS_RETENTION_S
        self._ledger.put(oid, Entry(key=decision.key, at=at, type="access", state="erased", expires=expires))


def _follows_in_replay(entry: Entry, erasure: Entry) -> bool:
    """Whether an entry belongs to a player who took the login name after an erasure that is repeated."""
    if entry.state == "applied" and not entry.is_payment:
        return False  # the restored game has made this decision about the former player
    is_replay = erasure.state == "running" or entry.state == "pending"
    # A backup's unfinished erasure also meets the payments that have failed since it ended.
    is_undelivered = entry.is_payment and entry.state in OWED_STATES and not entry.has_begun
    return (is_replay or is_undelivered) and entry.at > erasure.at


def without_players(payment: Entry, users: Collection[int]) -> Entry:
    """Return a payment whose record lacks these users, and the objects that have changed with them."""
    reached = {named_id(USER, name) for name in payment.players}.intersection(users)
    if not reached:
        return payment

    def is_erased(delivery: Delivery) -> bool:
        return delivery.is_player and named_id(USER, delivery.name) in reached

    def is_kept(step: Step, delivery: Delivery) -> bool:
        return not is_erased(delivery) if delivery.is_player else not any(map(is_erased, step.deliveries))

    erased = tuple(sorted({*payment.erased_users, *reached}))
    return replace(_with_deliveries(payment, is_kept), erased_users=erased)


def _with_deliveries(payment: Entry, is_kept: Callable[[Step, Delivery], bool]) -> Entry:
    if payment.steps is None:
        return payment
    steps = []
    for step in payment.steps:
        if kept := tuple(each for each in step.deliveries if is_kept(step, each)):
            steps.append(replace(step, deliveries=kept))
    owed = tuple(step.path for step in steps if step.path in payment.owed)
    return replace(payment, steps=tuple(steps), waived=(), owed=owed)


def blanked(payment: Entry) -> Entry:
    """Return a payment without its request, and with only the record of what players have received."""
    payment = _with_deliveries(payment, lambda step, delivery: delivery.is_player)
    if payment.state == "applied" and not payment.is_webhook:
        payment = replace(payment, reference="")  # a store's ID leads to the buyer, and can be the receipt
    if payment.error is not None:
        # The former reason can quote the request.
        has_other_content = payment.error.code == OTHER_CONTENT.code
        payment = replace(payment, error=OTHER_CONTENT if has_other_content else ERASED)
    return replace(without_request(payment), response=b"")


def _has_request_of(payment: Entry, user: ErasedUser) -> bool:
    """Whether the request of a payment that is addressed to another object has the data of a user."""
    if payment.is_about_user:
        return False  # that player's goods depend on it
    if payment.players == {user.name}:
        return True
    # An amount of "100" does not name the user 100. A request that has reached only others is therefore
    # searched just for a name that cannot occur by chance, such as that of a guest who has paid for a gift.
    has_reached_only_others = bool(payment.players) and user.name not in payment.players
    if has_reached_only_others and not user.is_distinctive:
        return False
    return _mentions(payment, user)


def _mentions(payment: Entry, user: ErasedUser) -> bool:
    """Only whole values count, or the erasure of a player called "id" would blank every request."""
    details = payment.details()
    if details.webhook is None:
        return user.is_named_in(pack({"": [*details.arguments.values()]}))
    in_json = {json.dumps(user.name), json.dumps(user.name, ensure_ascii=False)}
    in_form = {user.name, quote(user.name), quote_plus(user.name)}
    patterns = [rf"{re.escape(text)}(?!\s*:)" for text in in_json]  # a JSON string that is not a key
    patterns += [rf"={re.escape(text)}(&|$)" for text in in_form]  # a value in a query or a form
    text = f"{details.webhook.target}&{details.webhook.body.decode(errors='replace')}"
    return re.search("|".join(patterns), text) is not None
