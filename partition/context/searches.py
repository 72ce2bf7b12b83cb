"""Checks a kind's `search` when it is loaded, and the arguments of `ctx.objects.search` when it is called."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from inspect import isfunction
from typing import Any, Final

from connserver.errors import ClientError
from connserver.limits import SEARCH_PAGE_ITEMS, SEARCH_TEXT_BYTES
from connserver.protocol.annotations import Choice, Primitive, options_of
from partition.messages.search_operations import Search
from partition.objects.schema.kinds import Kind
from partition.objects.search.search_index import searched_paths
from partition.objects.search.selection import select

MAX_CURSOR_CHARS: Final = 4 * SEARCH_TEXT_BYTES


def check_searchable(kind: Kind) -> None:
    """Raise TypeError unless all entries of a kind's `search` can be indexed, and note its collections."""
    for name, path in searched_paths(kind).items():
        label = f"kind {kind.name} cannot be searched by {name!r}"
        field = kind.fields.get(path.root)
        if field is not None and (field.transient or field.sensitive):
            raise TypeError(f"{label}, which is transient or sensitive; use an ordinary stored field")
        if path.item_type is not None and any(name in entry[1:] for entry in kind.search):
            raise TypeError(f"{label} in this compound index; only its first field can be a collection")
        if path.item_type is not None and not path.computed:
            kind.searched_collections[name] = path
        for option in options_of(path.item_type or path.type):
            if not isinstance(option, Primitive | Choice) or option == Primitive("any"):
                raise TypeError(
                    f"{label}, which can hold nested values; name a single one, as in 'card.level', or a "
                    "collection of single ones"
                )
            if option.cls is Decimal:
                raise TypeError(
                    f"{label}, because a Decimal is stored as a string; use an int, such as cents"
                )


def checked_search(
    kind: Kind,
    where: Mapping[str, Any],
    order_by: str,
    limit: int,
    after: str | None,
    show: Callable[..., Any],
) -> Search:
    """Raises ClientError for the values that clients usually choose, and else TypeError or ValueError."""
    selection = select(kind, where, order_by)
    cls = kind.cls
    if not isfunction(show) or getattr(cls, show.__name__, None) is not show:
        raise TypeError(
            f"`show` must be a method of {cls.__name__}: define `def summary(self, ctx)` there, and write "
            f"show={cls.__name__}.summary"
        )
    if type(limit) is not int or not 1 <= limit <= SEARCH_PAGE_ITEMS:
        raise ClientError("bad_argument", f"a page can have 1 to {SEARCH_PAGE_ITEMS} items")
    if not isinstance(after, str | None) or len(after or "") > MAX_CURSOR_CHARS:
        raise bad_cursor()
    return Search(
        kind=kind.name,
        selection=selection,
        limit=limit,
        show=show.__name__,
        after=after or "",
        form=form_of(kind, selection.paths),
    )


def form_of(kind: Kind, paths: Iterable[str]) -> list[int]:
    """Return the schema, and the checksums of these paths' fields. Any migration changes one of them."""
    roots = (kind.fields.get(path.partition(".")[0]) for path in paths)
    return [kind.schema, *(0 if field is None else kind.checksum(field) for field in roots)]


def bad_cursor() -> ClientError:
    """Return the error for a value of `after` that cannot be used."""
    reason = "`after` is no `next` of a search in this order, or the game was updated; begin again without it"
    return ClientError("bad_argument", reason, code="bad_cursor")
