"""Puts the name of a missing object into `not_found`. The dispatcher knows only the name's hash."""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from connserver.protocol.ids import named_id
from partition.kernel.handlers.effects import Outcome
from partition.objects.schema.kinds import USER
lazy from partition.kernel.handlers.dispatch import BaseDispatcher

MAX_NAME_CHARS: Final = 200
"""Longer names are not sent with a call, and not repeated in an error."""


def name_missing_object(outcome: Outcome, dispatcher: BaseDispatcher, oid: int, name: str) -> None:
    """Replace the outcome's error if a handler did not run because the object with this name is missing."""
    if outcome.error is None or outcome.error.error != "not_found" or oid in dispatcher.store:
        return
    if 0 < len(name) <= MAX_NAME_CHARS:
        kinds = (USER, *dispatcher.plugins.kinds.by_name)
        kind = next((kind for kind in kinds if named_id(kind, name) == oid), "object")
        outcome.error = ClientError("not_found", f"there is no {kind} {name!r}")
