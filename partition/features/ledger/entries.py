"""The stored form of the ledger. Its field names are one letter long, because keys are kept for good."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final, Literal, NamedTuple

from connserver.cluster.admin_api.ledger import EntryState, EntryType, LedgerRow
from connserver.cluster.messages import Image
from connserver.errors import WireError
from connserver.protocol.ids import FIRST_NAMED_LOCAL, format_oid, named_id, object_id
from connserver.protocol.records import Record, field, pack_record, record_reader
from partition.features.ledger.deliveries import describe_steps, players_in
from partition.messages.operations import Refusal
from partition.messages.payments import Step
from partition.objects.schema.kinds import USER
from partition.objects.store import Store

OPEN: Final = "cs.ledger.open"
EXPIRING: Final = "cs.ledger.expiring"
SETTLED: Final = "cs.ledger"
KINDS: Final = (OPEN, EXPIRING, SETTLED)
"""An entry changes its kind, so that neither a starting worker nor an expiry reads the settled ones."""

OPEN_STATES: Final[tuple[EntryState, ...]] = ("pending", "running", "failed")
UNFINISHED_STATES: Final[tuple[EntryState, ...]] = ("pending", "running")
IN_EFFECT_STATES: Final[tuple[EntryState, ...]] = ("applied", "running")
OWED_STATES: Final[tuple[EntryState, ...]] = ("failed", "dismissed")
CONSUMED_STATES: Final[tuple[EntryState, ...]] = ("applied", "moved")
NOT_YET_APPLIED_STATES: Final[tuple[EntryState, ...]] = ("pending", "failed")
WITHDRAWN_STATES: Final[tuple[EntryState, ...]] = ("dismissed", "erased")

SLOT_IDS: Final = 8
EXAMINED_ENTRIES: Final = 2_000
MAX_SHOWN_CHARS: Final = 256

DETAILS_RETENTION_S: Final = 35 * 86_400
"""For how long a payment can be applied again. That covers the time in which providers resend webhooks."""
PSEUDONYM_RETENTION_S: Final = 365 * 86_400
"""For how long the ID of an erased player is kept, which is a hash of the login name."""

OTHER_CONTENT: Final = Refusal(
    "conflict",
    "another request with this key has taken effect; retry this one by its ID if it is a separate event, "
    "such as a refund, and otherwise remove it",
    "other_content",
)
BEHIND_PARKED: Final = "behind_parked"
"""The code of a webhook that waits; see `partition.features.http.order`."""
RELEASED: Final = Refusal("unavailable", "it has waited for an earlier webhook, and runs next", "released")
"""The error of a failed entry that is retried without an operator."""
STEP_PARKED: Final = "a later step is parked under an ID of its own; see `cs-cluster parked list`"
STEP_OVERDUE: Final = (
    "a part of it has not been delivered again; unless that waits for a job, credit the rest by hand"
)
STEP_DISMISSED: Final = "a later step of its replay was given up"
UNDONE: Final = "an operator has taken it back with an undo"
UNDO_LOST: Final = f"{UNDONE}, but its goods have returned; take them by hand, and then remove it"
REINSTATEMENT_LOST: Final = (
    "its undo was reverted, but a restore has removed its goods; credit them by hand, and then remove it"
)
UNCOMPARED: Final = "repeated without a full comparison, because there is no record of all its first run"


class Slot(NamedTuple):
    """Where a record with a hashed name is stored: at one of SLOT_IDS ids. `key` is the rest of the hash."""

    first: int
    key: int


def slot_of(partition: int, name: str) -> Slot:
    """Return the slot of a name. Named objects share its range of ids."""
    digest = int.from_bytes(blake2b(name.encode(), digest_size=16, person=b"connserver").digest(), "big")
    # The upper half of the hash selects an aligned block of SLOT_IDS ids, and the lower half is the key.
    block = (digest >> 64) & (FIRST_NAMED_LOCAL - SLOT_IDS)
    key = digest & ((1 << 63) - 1)
    return Slot(object_id(partition, FIRST_NAMED_LOCAL | block), key)


def slot_of_fact(partition: int, target: int, type: str, reference: str) -> Slot:
    """Return the slot of any entry but a webhook."""
    return slot_of(partition, f"ledger {type} {target} {reference}")


def entry_ids(slot: Slot) -> range:
    """The ids that an entry can have. They adjoin those of the slot, which a webhook's progress uses."""
    first = slot.first ^ SLOT_IDS
    return range(first, first + SLOT_IDS)


class Webhook(Record, omit_defaults=True):
    """A request without its secrets. `verified` names the headers that had a valid signature."""

    scope: str
    method: str
    target: str
    headers: dict[str, str]
    body: bytes
    verified: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()


class Details(Record, omit_defaults=True):
    """How to apply an entry: by a `webhook`, or by an internal `method` with its `arguments`."""

    method: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    webhook: Webhook | None = None

    def pack(self) -> bytes:
        """Return the value for `Entry.packed`."""
        return zlib.compress(pack_record(self))


class Entry(Record, kw_only=True, omit_defaults=True):
    """One fact.

    * `key`: that of its slot, which identifies it in all backups.
    * `at`: the Unix time at which it first took effect, by which a replay is ordered.
    * `source`: a webhook's path, a handler's name, "operator", "staff" or "game".
    * `target`, `name`: the named object that it concerns, if any.
    * `reference`: a payment's order number, or what a decision is about.
    * `expires`: the Unix time at which a decision is deleted or a payment loses its details, or 0.
    * `response`: the packed answer for a webhook's duplicates, unless that is empty.
    * `successor`: the key of the entry that has taken over from a `moved` one.
    * `predecessors`: the keys from which it has taken over. Groups are archived separately, so game data can
      have this entry while those are not `moved` yet, or are missing.
    * `predecessor_ids`: the ids of their entries, in the same order, because a key does not give its slot.
    * `is_unproven`: a webhook that is not authentic has yet to succeed, so anybody may have sent it.
    * `has_begun`: this game data may have the first steps of a webhook that has not been applied.
    * `is_ambiguous`: its `ctx.record` may have meant another object than `target`.

    What a payment has delivered, until its details expire:

    * `steps`: the record of its first run, or None if there is none, as in release 0.8.0.
    * `is_truncated`: that record lacks some steps, for its size.
    * `waived`: the steps of that run for which an operator has accepted others.
    * `seed`: see `Payment`.
    * `erased_users`: those whom an erasure has removed from `steps`.
    * `is_repeated`: a restore has removed its effects.
    * `owed`: the paths of the `steps` that have not been repeated yet.
    * `parked`: the paths of the steps that have failed in a replay, and wait for an operator.
    * `remainder`: what has become of the owed steps of an `applied` entry, or of a `dismissed` one.
    * `actions`: the IDs under which the history has its latest steps.

    What undos have decided about a payment:

    * `is_undone`: its buyer should not have its goods.
    * `decided_at`: the Unix time at which `is_undone` last changed.
    * `contradicts_undo`: the game data has the goods although it `is_undone`, or the other way round.

    For a webhook's `variant` and `variants`, see `partition.features.http.duplicates`. Its `fingerprint`
    and `checksum` take the place of its request.
    """

    key: int = field(name="k")
    at: float = field(name="a")
    type: EntryType = field(name="t", default="payment")
    state: EntryState = field(name="s", default="applied")
    source: str = field(name="b", default="")
    target: int = field(name="o", default=0)
    name: str = field(name="n", default="")
    reference: str = field(name="r", default="")
    packed: bytes = field(name="d", default=b"")
    expires: float = field(name="x", default=0.0)
    response: bytes = field(name="h", default=b"")
    error: Refusal | None = field(name="e", default=None)
    successor: int = field(name="m", default=0)
    is_unproven: bool = field(name="u", default=False)
    has_begun: bool = field(name="g", default=False)
    predecessors: tuple[int, ...] = field(name="p", default=())
    predecessor_ids: tuple[int, ...] = field(name="i", default=())
    is_ambiguous: bool = field(name="c", default=False)
    steps: tuple[Step, ...] | None = field(name="v", default=None)
    is_truncated: bool = field(name="T", default=False)
    waived: tuple[Step, ...] = field(name="W", default=())
    seed: int = field(name="z", default=0)
    erased_users: tuple[int, ...] = field(name="E", default=())
    is_repeated: bool = field(name="y", default=False)
    owed: tuple[bytes, ...] = field(name="w", default=())
    parked: tuple[bytes, ...] = field(name="q", default=())
    remainder: Literal["awaited", "overdue", "dismissed"] = field(name="l", default="awaited")
    variant: bytes = field(name="j", default=b"")
    variants: tuple[bytes, ...] = field(name="J", default=())
    fingerprint: bytes = field(name="f", default=b"")
    checksum: bytes = field(name="F", default=b"")
    actions: tuple[bytes, ...] = field(name="A", default=())
    is_undone: bool = field(name="U", default=False)
    decided_at: float = field(name="D", default=0.0)
    contradicts_undo: bool = field(name="C", default=False)

    @property
    def linked_keys(self) -> tuple[int, ...]:
        """The keys of the same payment's other entries, as far as this one knows them."""
        if self.successor:
            return *self.predecessors, self.successor
        return self.predecessors

    @property
    def is_payment(self) -> bool:
        """Whether it must count exactly once. Any other entry is a *decision*, which a later one replaces."""
        return self.type in ("payment", "refund")

    @property
    def is_webhook(self) -> bool:
        """Whether it has arrived as an HTTP request."""
        return self.source.startswith("/")

    @property
    def is_about_user(self) -> bool:
        """Whether `name` is a login name."""
        return self.target == named_id(USER, self.name)

    @property
    def is_anonymous(self) -> bool:
        """Whether it concerns an erased player, of whom it has only the ID."""
        return bool(self.target) and not self.name

    @property
    def players(self) -> frozenset[str]:
        """The login names of those whom it has reached."""
        return players_in(self.steps or ())

    @property
    def is_settled_by_hand(self) -> bool:
        """Whether an operator has undone it, or removed it from the list after a restore. No resend runs."""
        if self.is_undone and self.state in OWED_STATES:
            return True
        return self.state == "dismissed" and self.is_repeated and self.remainder == "dismissed"

    @property
    def stays_undone(self) -> bool:
        """Whether an operator has undone it, and is not retrying it."""
        return self.is_undone and self.state not in UNFINISHED_STATES

    @property
    def needs_decision(self) -> bool:
        """Whether it is listed because of an undo, or as another request with its key has taken effect."""
        if self.contradicts_undo or (self.is_undone and self.state in OWED_STATES):
            return True
        return self.error is not None and self.error.code == OTHER_CONTENT.code

    @property
    def is_waiting(self) -> bool:
        """Whether it is listed only because an earlier webhook is."""
        return self.error is not None and self.error.code == BEHIND_PARKED

    @property
    def keeps_player_out(self) -> bool:
        """Whether it is a ban or a sign-out, for example, that the restored code has yet to apply."""
        return self.type in ("ban", "access") and self.state in NOT_YET_APPLIED_STATES and self.is_about_user

    @property
    def is_uncompared(self) -> bool:
        """Whether a restore repeats it without knowing all that it has delivered."""
        return self.is_repeated and (self.steps is None or self.is_truncated)

    @property
    def is_open(self) -> bool:
        """Whether something has yet to be applied."""
        return self.shown_state in OPEN_STATES

    @property
    def awaits_steps(self) -> bool:
        """Whether it is `applied`, but owes steps of which no failure is known."""
        is_awaited = self.state == "applied" and self.remainder == "awaited"
        return is_awaited and any(not path.startswith(self.parked) for path in self.owed)

    @property
    def is_listed(self) -> bool:
        """Whether it is in the list of parked work. A parked step has a row of its own there."""
        is_overdue = self.remainder == "overdue" and bool(self.owed)
        return self.state == "failed" or (self.state == "applied" and (is_overdue or self.contradicts_undo))

    @property
    def shown_state(self) -> EntryState:
        """The state of the whole payment, including the steps that nothing awaits."""
        if self.is_listed or (self.parked and self.state in IN_EFFECT_STATES):
            return "failed"
        if self.state == "applied" and self.owed:
            return "running" if self.remainder == "awaited" else "dismissed"
        return self.state

    @property
    def problem(self) -> str:
        """What an operator should know about its state, or ""."""
        if self.parked:
            return STEP_PARKED
        if self.error is not None:
            return self.error.reason
        if self.contradicts_undo:
            return UNDO_LOST if self.is_undone else REINSTATEMENT_LOST
        if self.is_undone:
            return UNDONE
        if self.state == "applied" and self.owed and self.remainder != "awaited":
            return STEP_OVERDUE if self.remainder == "overdue" else STEP_DISMISSED
        if self.waived:
            return f"an operator has accepted this in place of {describe_steps(self.waived)}"
        return UNCOMPARED if self.is_uncompared and self.state == "applied" else ""

    def details(self) -> Details:
        """Return how to apply the entry. That is empty after an expiry or an erasure."""
        with suppress(zlib.error, WireError):
            return _read_details(zlib.decompress(self.packed))
        return Details()

    def slot(self, oid: int) -> Slot:
        """Return its slot, given its id."""
        return Slot((oid - oid % SLOT_IDS) ^ SLOT_IDS, self.key)

    def image(self, oid: int) -> Image:
        """Return its stored form."""
        kind = EXPIRING if self.expires else SETTLED
        if self.is_open:
            kind = OPEN
        return Image(oid, kind, 1, pack_record(self))

    def describe(self, oid: int) -> LedgerRow:
        """Return what operators see."""
        return LedgerRow(
            id=format_oid(oid),
            at=self.at,
            type=self.type,
            state=self.shown_state,
            source=self.source,
            user=_shortened(self.name) if self.is_about_user else "",
            object=format_oid(self.target) if self.target else "",
            object_name=_shortened(self.name),
            reference=_shortened(self.reference),
            problem=self.problem,
            delivered=describe_steps(self.steps or ()),
            is_uncompared=self.is_uncompared,
        )


_read_details: Final = record_reader(Details)
read_entry: Final = record_reader(Entry)


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}…"


def may_have_webhooks(store: Store) -> bool:
    """Whether a group may have the key of a webhook. A large ledger is assumed to have one."""
    images = [image for kind in KINDS for image in store.samples(kind, EXAMINED_ENTRIES)]
    if len(images) >= EXAMINED_ENTRIES:
        return True
    return any(entry.is_webhook for _, entry in entries_in(images))


def entries_in(images: Iterable[Image | None]) -> Iterator[tuple[int, Entry]]:
    """Yield the undamaged entries among images of any kinds, with their ids."""
    for image in images:
        if image is None or image.kind not in KINDS or image.data is None:
            continue
        try:
            entry = read_entry(image.data)
        except WireError:
            continue
        yield image.oid, entry
