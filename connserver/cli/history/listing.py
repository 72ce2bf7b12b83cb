"""Prints changes of objects, and an object as it was."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from connserver.admin.history.differences import differences
from connserver.admin.history.reading import Change, HistoryReader, fields_of, title
from connserver.admin.times import shown_moment
from connserver.cli.output import console, echo, print_json, table
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid
from partition.archive.former_states import is_erased
from partition.objects.kinds import NAME
from partition.objects.masking import Masking

COLUMNS = ("time (UTC)", "by", "called", "object", "change", "action")


def state_of(history: HistoryReader, oid: int, at: datetime) -> dict[str, Any]:
    """An object as it was at a time, in the form of `cs-cluster object get`."""
    image = history.state(oid, at)
    if image is None:
        raise ClusterError(f"there was no object {format_oid(oid)} at {shown_moment(at)} UTC")
    if is_erased(image):
        raise ClusterError(
            f"the state of object {format_oid(oid)} at {shown_moment(at)} UTC was erased with a user's data"
        )
    name, fields = _named(image, history.declarations.masking)
    found = {"oid": format_oid(image.oid), "kind": image.kind, "schema": image.schema, "fields": fields}
    return {**found, "name": name} if name else found


def _named(image: Image | None, masking: Masking) -> tuple[str, dict[str, Any] | None]:
    """The name of an object and its other fields, masked."""
    if image is None:
        return "", None
    fields = masking.apply(image.kind, fields_of(image) or {})
    return str(fields.pop(NAME, "")), fields


def show_changes(changes: Sequence[Change], *, is_more: bool, as_json: bool) -> None:
    """Print changes in the order of their times. `is_more`: there are earlier ones."""
    if as_json:
        print_json(as_document(changes, is_more=is_more))
        return
    if not changes:
        echo("The history has no such change.")
        return
    rows = []
    for change in changes:
        what, words = title(change.after or change.before), in_words(change)
        rows.append(
            (shown_moment(change.at), change.user or "server", change.called, what, words, change.action)
        )
    console().print(table(COLUMNS, rows))
    if is_more:
        echo("there are earlier changes; --limit shows more", err=True)


def in_words(change: Change) -> str:
    """What has changed."""
    if change.is_erased:
        return "erased"
    return differences(fields_of(change.before), fields_of(change.after), change.kind, change.masking)


def as_document(changes: Sequence[Change], *, is_more: bool) -> dict[str, Any]:
    """The same for programs."""
    return {"changes": [as_row(change) for change in changes], "more": is_more}


def as_row(change: Change) -> dict[str, Any]:
    """A change for programs."""
    before_name, before = _named(change.before, change.masking)
    after_name, after = _named(change.after, change.masking)
    return {
        "at": f"{shown_moment(change.at)}Z".replace(" ", "T"),
        "by": change.user,
        "called": change.called,
        "action": str(change.action),
        "oid": format_oid(change.oid),
        "kind": change.kind,
        "name": after_name or before_name,
        "before": before,
        "after": after,
        "what": in_words(change),
        "erased": change.is_erased,
    }
