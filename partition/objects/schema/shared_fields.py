"""Validates the options of a `shared(…)` field when its plugin is loaded."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from connserver.limits import MAX_REWIND_S
from connserver.plugin.rooms import Shared
from connserver.protocol.annotations import (
    Choice,
    ListOf,
    MapOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    format_annotation,
    options_of,
    read_annotation,
    walk,
)


def check_shared(shared: Shared, annotation: Any, *, in_room: bool) -> None:
    """Raise TypeError, with advice, if the field cannot be shared as declared."""
    type_ = read_annotation(annotation)
    if not in_room:
        if shared.deadline:
            raise TypeError(
                "`deadline` is for fields of a RoomObject; a room with a long `kept_s` can last weeks"
            )
        for name in ("fast", "owner", "seen_by", "teams", "roles", "rewind_s"):
            if getattr(shared, name):
                raise TypeError(
                    f"`{name}` is for fields of a RoomObject: every client that sees a user object, a state "
                    "or a watched object gets all of its shared fields"
                )
    for name in ("fast", "owner", "seen_by", "teams"):
        if getattr(shared, name) and not isinstance(type_, MapOf):
            raise TypeError(
                f"`{name}` needs a map, such as dict[str, Pawn], not {format_annotation(annotation)}"
            )
    if isinstance(type_, MapOf):
        _check_audience(shared, type_.item)
    if in_room and not shared.is_by_entry and _has_audience(type_):
        raise TypeError(
            'its items have an `audience`, but everybody would see them: use a dict with seen_by="audience", '
            "or if they are public, rename that property or make it a Literal"
        )
    if shared.deadline:
        _check_deadline(shared, type_)
    _check_rewind(shared)
    if shared.at is not None:
        _check_place(shared, type_.item if isinstance(type_, MapOf) else type_)


def _check_audience(shared: Shared, entry: Type) -> None:
    if shared.teams and (shared.fast or not _holds_names(entry)):
        raise TypeError("`teams` needs a stored dict of strings or sets of them; make an enum a StrEnum")
    if shared.seen_by == "":
        return
    members = entry.members if isinstance(entry, Record) else ()
    if not any(member.name == shared.seen_by and _holds_names(member.type) for member in members):
        raise TypeError(
            f"`seen_by` must name a str or set[str] property of the entries, unlike {shared.seen_by!r}: "
            'write seen_by="audience", and give their dataclass or TypedDict `audience: str`'
        )


def _has_audience(type_: Type) -> bool:
    """Whether a type contains a record that looks written for `seen_by`. A choice without teams does not."""
    members = (member for each in walk(type_) if isinstance(each, Record) for member in each.members)
    for member in members:
        is_category = isinstance(member.type, Choice) and "#" not in str(member.type.values)
        if member.name == "audience" and _holds_names(member.type) and not is_category:
            return True
    return False


def _holds_names(type_: Type) -> bool:
    for option in options_of(type_):
        match option:
            case ListOf(item) | TupleOf((item,), repeats=True) if _is_name(item):
                pass
            case _ if not (_is_name(option) or option == Primitive("null")):
                return False
    return True


def _is_name(type_: Type) -> bool:
    """Whether handlers see a type as a string."""
    if isinstance(type_, Choice):
        return all(isinstance(value, str) for value in type_.members or type_.values)
    return type_ == Primitive("text") and type_.cls is None


def _check_deadline(shared: Shared, type_: Type) -> None:
    if shared.fast:
        raise TypeError("`deadline` and `fast` are mutually exclusive: a deadline has to be stored")
    options = [option for option in _item_options(type_) if not _is_datetime(option)]
    if not {Primitive("integer"), Primitive("number"), Primitive("null")}.issuperset(options):
        raise TypeError("`deadline` needs a float or a datetime, or a map or list of them")


def _is_datetime(type_: Type) -> bool:
    return isinstance(type_, Primitive) and type_.cls is datetime


def _item_options(type_: Type) -> tuple[Type, ...]:
    return _item_options(type_.item) if isinstance(type_, MapOf | ListOf) else options_of(type_)


def _check_rewind(shared: Shared) -> None:
    if type(shared.rewind_s) not in (int, float) or not 0 <= shared.rewind_s <= MAX_REWIND_S:
        raise TypeError(
            f"`rewind_s` must be from 0 to {MAX_REWIND_S:g} seconds, such as 0.5, not {shared.rewind_s!r}"
        )
    if shared.rewind_s and not shared.fast:
        raise TypeError("`rewind_s` is for fast fields: add fast=True")


def _check_place(shared: Shared, entry: Type) -> None:
    names = shared.at
    if not shared.fast:
        raise TypeError("`at` is for fast fields: add fast=True")
    if shared.is_by_entry:
        raise TypeError("`at` cannot be combined with `owner` or `seen_by`, which decide who sees an entry")
    if type(names) is not tuple or len(names) != 2 or not all(type(name) is str for name in names):
        raise TypeError(f"`at` must have the names of two coordinates, such as ('x', 'y'), not {names!r}")
    if not isinstance(entry, Record):
        raise TypeError(
            f"`at` needs entries of a TypedDict with the numbers {names[0]!r} and {names[1]!r}, "
            "or of such a dataclass"
        )
    always = {member.name: member.type for member in entry.members if not member.is_optional}
    for name in names:
        if always.get(name) not in (Primitive("integer"), Primitive("number")):
            raise TypeError(f"`at` names {name!r}, which is not a number in every {entry.name}")
