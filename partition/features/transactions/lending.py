"""The lender's side of a loan: it makes the object's copy, and later applies the borrower's edits.

Invariant: edits refer to the image that was lent, so a reload does not convert it. The values that would move
into it are kept with the loan, and the conversion is completed after the edits.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, TypeAlias

from connserver.cluster.messages import Image
from connserver.errors import ClientError, PluginLoadError
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.objects import Object
from connserver.protocol.records import replace
from connserver.world import Avatar, Entity
from partition.features.core import Core
from partition.features.transactions.addresses import Addresses
from partition.features.transactions.recall import Recall
from partition.kernel.handlers.causes import is_payment
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import Borrow, CallObject, Loan, Unconverted, WriteBack
from partition.objects.schema.conversion import TransientValues, convert
from partition.objects.schema.kinds import MISFIT_ERRORS, Kind
from partition.objects.shared_change import SharedChange
from partition.objects.stored_form import DamagedObject, is_whole
from partition.objects.tracking.copies import Copy, pack_transients
from partition.objects.tracking.decoded_fields import assign_plain, plain_field
from partition.objects.tracking.edits import Edit, edited_image, unpack
from partition.objects.transaction import Transaction

Edits: TypeAlias = Mapping[str, Edit] | None


class Lending:
    """Lends the objects of a group."""

    def __init__(self, core: Core, addresses: Addresses, recall: Recall) -> None:
        self._recall = recall
        self._addresses = addresses
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._loans = core.loans
        self._outcomes = core.outcomes
        self._router = core.router
        self._transients = core.transients
        core.router.handle(WriteBack, self._on_write_back)

    def size_of(self, live: Object, kind: Kind) -> int:
        """Return the size of an object's copy. Raises ValueError if a migration has made it too large."""
        image = self._store.image(live._oid)
        assert image is not None and image.data is not None
        data = image.data if kind.is_current(image, live) else kind.pack(live)
        return len(data) + len(pack_transients(kind, live))

    def lend(self, live: Object, kind: Kind, borrow: Borrow) -> Copy:
        """Store the loan of an object, and return its copy."""
        body = live._oid
        call = borrow.call
        image = self._store.image(body)
        assert image is not None and image.data is not None
        is_outdated = not kind.is_current(image, live) or not is_whole(image.data)
        if is_outdated and live.oid != call.target:
            # Edits refer to the stored form, so that must be the one which the handler sees.
            image = Image(body, kind.name, kind.schema, kind.pack(live))
            self._store.update(image, live)
            self._commit([image], SYSTEM_CALLER, "plugin reload")
        loan = Loan(
            oid=live.oid,
            owner=owner_of(live),
            ticket=borrow.ticket,
            method=call.method,
            target=call.target,
            user=call.caller.user,
        )
        self._loans.begin(body, loan)
        self._outcomes.save_transients(body)  # a failover must not roll back what the handler has read
        if live.oid == call.target:  # only reserved: the handler will run on the object itself
            return Copy(
                oid=live.oid,
                image=replace(image, data=b""),
                transients=b"",
                declaration={},
                has_invisible=False,
            )
        return Copy(
            oid=live.oid,
            image=image,
            transients=pack_transients(kind, live),
            declaration=kind.declaration,
            has_invisible=_has_invisible_members(live),
        )

    def _on_write_back(self, back: WriteBack) -> None:
        body = self._loans.bodies.get(back.to.oid)
        if body is None:  # an entity takes its loan along to another zone
            if (address := self._addresses.following(back.to)) is not None:
                self._recall.note_forwarded(back.ticket)
                self._router.send(address.stored_id, replace(back, to=address))
            return
        loan = self._loans.loan_of(body)
        if loan is None:
            return
        is_own_loan = loan.ticket == back.ticket
        if not is_own_loan:
            return  # a recovery has ended its loan, and another transaction has borrowed the object since
        has_edits = back.edits != {}  # None deletes the object
        images: list[Image] = []
        if has_edits or loan.unconverted is not None:
            images = self._write(body, back, loan.unconverted)
        self._loans.end(body)
        if images:
            self._commit(images, back.caller, back.method or "plugin reload")
        elif is_payment(back.caller.action):
            self._outcomes.object_paid.emit(body)

    def _write(self, body: int, back: WriteBack, unconverted: Unconverted | None) -> list[Image]:
        """Edit the live object, which keeps its baselines, or else the image."""
        edits = back.edits
        kinds = self._dispatcher.plugins.kinds
        image = self._store.image(body)
        if image is None:  # an operator can delete a damaged object
            return []
        kind = kinds.of_image(image)
        transaction = Transaction(self._store, kinds, partition_of(body))
        try:
            with self._store.unlocked([body]):
                live = transaction.get(body)
                if edits is None:
                    transaction.delete(body)
                    return transaction.finish()
                if live and kind and unconverted is None:
                    matches_image = kind.is_current(image, live) and not _has_invisible_members(live)
                    if matches_image:
                        _edit(live, kind, edits)
                        images = transaction.finish()
                        if images:  # it ignores a mere change from 1 to 1.0, which the image must get
                            return images
        except (*MISFIT_ERRORS, LookupError, ClientError, PluginLoadError):
            if transaction.is_applied:
                raise
        # The handler has committed, so nothing may refuse its edits.
        transaction.roll_back()
        return self._write_image(image, back, unconverted)

    def _write_image(self, former: Image, back: WriteBack, unconverted: Unconverted | None) -> list[Image]:
        """Store edits that this group's plugins cannot make, such as those of a field that they lack."""
        edits = back.edits
        body = former.oid
        kind = self._dispatcher.plugins.kinds.of_image(former)
        try:
            image = edited_image(former, edits)
        except (*MISFIT_ERRORS, LookupError, DamagedObject):
            self._dispatcher.report(
                f"{former.kind} {format_oid(body)} has lost its part of a transaction, because it was "
                "damaged or recovered meanwhile; compare it with `cs-cluster object history`"
            )
            lost = CallObject(
                target=back.to.oid, method=back.method, arguments={}, caller=back.caller, continuation=0
            )
            self._outcomes.executor.list_lost(lost, "this object has lost its part of the transaction")
            return []
        if image == former and unconverted is None:
            return []
        values: dict[str, Any] = {}
        converted = _convert_edited(kind, former, image, edits, unconverted)
        if converted is not None:
            image, values = converted
        live = self._store.overwrite(image)
        if values:
            self._store.restore_transients(body, values)
            self._store.transients_changed(body, dict.fromkeys(values))
        if kind is not None and (fast := [field.name for field in kind.fast if field.name in values]):
            self._store.fast_changed(body, dict.fromkeys(fast))
        if converted is None and unconverted is not None and edits is not None:
            # As its snapshot, the values wait for a version that can read the object.
            self._transients.forget(body)
            self._transients.adopt(body, _values_of(unconverted, edits))
        if isinstance(live, Entity):
            self._store.changed_entities[body] = live
        if kind is not None and kind.shared:
            self._store.shared_changes.append(SharedChange(image, former))
        return [image]

    def _commit(self, images: list[Image], caller: Caller, called: str) -> None:
        self._outcomes.apply(self._dispatcher.record_cause(Outcome(images=images), caller, called), caller)


def owner_of(live: Object) -> int:
    """Return the user of an avatar, and otherwise the object's own ID."""
    return live.user.oid if isinstance(live, Avatar) else live.oid


def _has_invisible_members(live: Object) -> bool:
    """Whether the stored values have members that the running plugin does not declare."""
    return live._invisible is not None and bool(live._invisible.parts)


def _edit(live: Object, kind: Kind, edits: Mapping[str, Edit]) -> None:
    for name, edit in edits.items():
        if name not in kind.stored:
            raise AttributeError(name)
        value = kind.fields[name].type.from_stored(unpack(edit.value))
        assign_plain(kind, live, name, edit.apply(plain_field(kind, live, name), value))


def _values_of(unconverted: Unconverted | None, edited: Container[str]) -> TransientValues:
    """Return the transient values that a reload has kept with a loan, except those that edits replace."""
    if unconverted is None:
        return TransientValues({})
    values = {name: value for name, value in unpack(unconverted.values).items() if name not in edited}
    return TransientValues(values, unconverted.schema)


def _convert_edited(
    kind: Kind | None, former: Image, image: Image, edits: Edits, unconverted: Unconverted | None
) -> tuple[Image, dict[str, Any]] | None:
    """Return the image to store and the transient fields to set, or None if the object cannot be read.

    The other transient fields keep what has happened to them during the loan.
    """
    if kind is None or edits is None:
        return None
    transients = _values_of(unconverted, edits)
    removed = unconverted.removed if unconverted else ()
    try:
        before, after = convert(kind, former, transients), convert(kind, image, transients)
    except (*MISFIT_ERRORS, PluginLoadError):
        return None
    changed_transients = {
        name: after.values.get(name, kind.fields[name].default)
        for name in kind.transients
        if name in removed or after.values.get(name) != before.values.get(name)
    }
    return after.image or image, changed_transients
