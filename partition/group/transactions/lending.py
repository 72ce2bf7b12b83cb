"""The lender's side of a loan: it makes the object's copy, and later applies the borrower's edits."""

from __future__ import annotations

from collections.abc import Mapping

from connserver.cluster.messages import Image
from connserver.errors import ClientError, PluginLoadError
from connserver.protocol.ids import partition_of
from connserver.protocol.objects import Object
from connserver.protocol.records import replace
from connserver.world import Avatar, Entity
from partition.callbacks.effects import SYSTEM_CALLER, Caller, Outcome
from partition.group.core import Core
from partition.group.messaging.operations import Borrow, Loan, WriteBack
from partition.group.transactions.addresses import Addresses
from partition.objects.copies import Copy, pack_transients
from partition.objects.edits import Edit, edited_image, unpack
from partition.objects.kinds import MISFIT_ERRORS, Kind
from partition.objects.shared_change import SharedChange
from partition.objects.stored_form import is_whole
from partition.objects.transaction import Transaction


class Lending:
    """Lends the objects of a group."""

    def __init__(self, core: Core, addresses: Addresses) -> None:
        self._addresses = addresses
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._loans = core.loans
        self._outcomes = core.outcomes
        self._router = core.router
        core.router.handle(WriteBack, self._on_write_back)

    def lend(self, live: Object, kind: Kind, borrow: Borrow) -> Copy:
        """Store the loan of an object, and return its copy."""
        body, call = live._oid, borrow.call
        image = self._store.image(body)
        assert image is not None and image.data is not None
        if (image.kind, image.schema) != (kind.name, kind.schema) or not is_whole(image.data):
            # Edits refer to the stored form, so that must be the one which the handler sees.
            image = Image(body, kind.name, kind.schema, kind.pack(live))
            self._store.update(image, live)
            self._commit([image], SYSTEM_CALLER, "plugin reload")
        loan = Loan(live.oid, owner_of(live), borrow.ticket, call.method, call.target, call.caller.user)
        self._loans.begin(body, loan)
        self._outcomes.save_transients(body)  # a failover must not roll back what the handler has read
        return Copy(live.oid, image, pack_transients(kind, live), kind.declaration, bool(live._invisible))

    def _on_write_back(self, back: WriteBack) -> None:
        body = self._loans.bodies.get(back.to.oid)
        if body is None:
            if (address := self._addresses.following(back.to)) is not None:
                self._router.send(address.stored_id, replace(back, to=address))
        elif self._loans.ticket_of(body) == back.ticket:
            images = self._write(body, back.edits) if back.edits != {} else []
            self._loans.end(body)
            if images:
                self._commit(images, back.caller, back.method)

    def _write(self, body: int, edits: Mapping[str, Edit] | None) -> list[Image]:
        """Edit the live object, which keeps its baselines, or else the image."""
        kinds, image = self._dispatcher.plugins.kinds, self._store.image(body)
        assert image is not None
        kind, transaction = kinds.of_image(image), Transaction(self._store, kinds, partition_of(body))
        try:
            with self._store.unlocked([body]):
                live = transaction.get(body)
                if edits is None:
                    transaction.delete(body)
                    return transaction.finish()
                if live and kind and kind.schema == image.schema and live._invisible is None:
                    _edit(live, kind, edits)
                    return transaction.finish()
        except (*MISFIT_ERRORS, ClientError, PluginLoadError):
            if transaction.is_applied:
                raise
        transaction.roll_back()
        return [self._write_image(image, edited_image(image, edits), kind)]

    def _write_image(self, former: Image, image: Image, kind: Kind | None) -> Image:
        """Store edits that this group's plugins cannot make, such as those of a field that they lack."""
        live = self._store.overwrite(image)
        if isinstance(live, Entity):
            self._store.changed_entities[image.oid] = live
        if kind is not None and kind.shared:
            self._store.shared_changes.append(SharedChange(image, former))
        return image

    def _commit(self, images: list[Image], caller: Caller, called: str) -> None:
        self._outcomes.apply(self._dispatcher.record_cause(Outcome(images=images), caller, called), caller)


def owner_of(live: Object) -> int:
    """Return the user of an avatar, and otherwise the object's own ID."""
    return live.user.oid if isinstance(live, Avatar) else live.oid


def _edit(live: Object, kind: Kind, edits: Mapping[str, Edit]) -> None:
    for name, edit in edits.items():
        if name not in kind.stored:
            raise AttributeError(name)
        value = kind.fields[name].type.from_stored(unpack(edit.value))
        setattr(live, name, edit.apply(getattr(live, name), value))
