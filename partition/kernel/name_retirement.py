"""Retires the name of a deleted object in the same commit; see `partition.objects.retired_names`."""

from __future__ import annotations

from connserver.cluster.messages import Image
from connserver.protocol.ids import FIRST_NAMED_LOCAL, local_of
from partition.kernel.handlers.dispatch import BaseDispatcher
from partition.kernel.system_objects import SystemObjects
from partition.objects.retired_names import RETIRED_NAME, retired_name_id, retires_names


def retire_name(objects: SystemObjects, dispatcher: BaseDispatcher, deleted: Image) -> None:
    """Record the deletion of a named object, if its kind forbids reusing names."""
    kinds = dispatcher.plugins.kinds
    kind = kinds.of_image(deleted)
    if kind is not None and local_of(deleted.oid) >= FIRST_NAMED_LOCAL and retires_names(kind, kinds):
        objects.write(retired_name_id(deleted.oid), RETIRED_NAME, {})
