"""Fields whose types have classes, such as `set[Color]` or `dict[int, Item]`.

Invariant: an object's attributes are always plain, so storage, state sync, loans and undo never see a class.
A handler gets a decoded copy of a container, which is encoded again before the transaction is checked.

A decoded set or large map is kept for the next transaction, so that only what is used has to be converted. It
is valid as long as the field keeps its baseline.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from operator import is_
from typing import Any, Final

from connserver.protocol.objects import Object
from connserver.protocol.plain_values import is_value_class, plain_key
from partition.objects.codecs import Codec
from partition.objects.drafts import ContainerField
from partition.objects.exact_form import exact_or_none, pack_exact, unpack_exact
from partition.objects.invisible import Parts
from partition.objects.kinds import Field, Kind
from partition.objects.watched_maps import WatchedMap, watched

MAX_SET_EDITS: Final = 16
"""A set with more changes is encoded as a whole."""


class _NewObject:
    """Takes the place of the draft in an object that the running transaction has created."""

    used: Final[dict[str, None]] = {}

    def use(self, field: Field) -> None:
        """Do nothing, because a new object is checked as a whole."""


NEW_OBJECT: Final = _NewObject()


class Decoded:
    """The `value` that a handler has for a field, which is encoded as a whole."""

    is_open = True
    baseline: object = None
    origins: tuple[tuple[Any, Any], ...] = ()
    """If the object has invisible members: each record in the value, with the map that it came from."""

    def __init__(self, codec: Codec, value: Any) -> None:
        self.codec = codec
        self.value = value

    def reopen(self, plain: Any) -> None:
        """Prepare a kept value for another transaction."""

    def encode(self, plain: Any) -> Any:
        """Return the field's new plain value, which can be `plain` after changes in place."""
        encoded = self.codec.encode(self.value)
        exact = exact_or_none(encoded)
        return plain if exact is not None and exact == exact_or_none(plain) else encoded

    def can_be_kept(self, is_committed: bool) -> bool:
        """Whether `reopen` will work after the transaction has ended."""
        return False


class _DecodedSet(Decoded):
    """Items are compared by identity, because equal ones can differ, as in a field with `compare=False`."""

    def __init__(self, codec: Codec, plain: list[Any]) -> None:
        super().__init__(codec, codec.decode(plain))
        self._encoded = self._committed = frozenset(self.value)
        self._is_exact = True

    def reopen(self, plain: Any) -> None:
        self._committed = self._encoded
        self.value = type(self.value)(self._encoded)

    def encode(self, plain: Any) -> Any:
        former, current = self._encoded, frozenset(self.value)
        if len(former) == len(current) and all(map(is_, former, current)):
            return plain
        self._encoded = current
        self._is_exact = self._is_exact and len(plain) == len(former) and self._edit(plain, former, current)
        return plain if self._is_exact else self.codec.encode(current)

    def _edit(self, plain: list[Any], former: frozenset[Any], current: frozenset[Any]) -> bool:
        """Apply a few changes to the sorted list, and return whether that was possible."""
        item, removed, added = self.codec.item, _others(former, current), _others(current, former)
        assert item is not None
        if len(removed) + len(added) > MAX_SET_EDITS:
            return False
        with suppress(ValueError, TypeError, LookupError, AttributeError):
            for element in removed:
                plain.remove(item.encode(element))
            for element in added:
                encoded = item.encode(element)
                if repr(item.decode(unpack_exact(pack_exact(encoded)))) != repr(element):
                    return False  # it would differ after a restart, such as a string in a set of enums
                insort(plain, encoded)
            return True
        return False

    def can_be_kept(self, is_committed: bool) -> bool:
        return self._is_exact and (is_committed or self._encoded is self._committed)


def _others(items: frozenset[Any], known: frozenset[Any]) -> list[Any]:
    """Return the items that are not among the known ones."""
    identities = set(map(id, known))
    return [item for item in items if id(item) not in identities]


class _DecodedMap(Decoded):
    def __init__(self, codec: Codec, plain: WatchedMap, nested: bool) -> None:
        super().__init__(codec, watched(codec.decode(plain), nested=nested))
        self._is_whole = self._has_removed = False

    def reopen(self, plain: Any) -> None:
        """Decode the used entries again: they may have been rolled back, or a plugin may still hold them."""
        value, item = self.value, self.codec.item
        assert item is not None
        used = list(filter(value.__contains__, value.used))
        if value.removed or value.is_exposed or not all(map(self._is_exact, used)):
            self.value = type(value)(self.codec.decode(plain))
            return
        for key in used:
            if (name := plain_key(key)) in plain:
                dict.__setitem__(value, key, item.decode(dict.__getitem__(plain, name)))
            else:
                dict.__delitem__(value, key)
        value.forget()
        self._has_removed = False

    def encode(self, plain: Any) -> Any:
        value, item = self.value, self.codec.item
        assert item is not None
        used = list(filter(value.__contains__, value.used))
        if self._is_whole or value.is_exposed or not all(map(self._is_exact, (*used, *value.removed))):
            self._is_whole = True
            return self.codec.encode(value)
        for key in value.removed:
            self._has_removed = True
            plain.pop(plain_key(key), None)
        value.removed.clear()
        added = list(islice(reversed(value), len(value) - len(plain)))[::-1]  # new entries are at the end
        for key in added:  # replace a key that only equals the decoded one, such as a string for a Ref
            dict.__setitem__(value, self._decoded_key(key), dict.pop(value, key))
        for key in dict.fromkeys((*added, *used)):
            plain[plain_key(key)] = item.encode(dict.__getitem__(value, key))
        return plain

    def _decoded_key(self, key: Any) -> Any:
        assert self.codec.decode_key is not None
        return self.codec.decode_key(plain_key(key))

    def _is_exact(self, key: Any) -> bool:
        """Whether a key stands for the same entry in both maps, unlike "1" among integer keys."""
        try:
            return type(plain_key(key)) is str and bool(self._decoded_key(key) == key)
        except (ValueError, TypeError):
            return False

    def can_be_kept(self, is_committed: bool) -> bool:
        return not self._is_whole and (is_committed or not self._has_removed)


class DecodedField(ContainerField):
    """The descriptor of a field that has a codec."""

    def __init__(self, kind: str, field: Field, default: Any) -> None:
        name, codec, is_container = field.name, field.codec, field.type.container
        assert codec is not None

        def get(owner: Object) -> Any:
            if not is_container or owner._draft is None:
                return codec.decode(owner.__dict__[name])
            decoded = owner._decoded.get(name)
            return (decoded if decoded is not None and decoded.is_open else _open(owner, field, codec)).value

        def assign(owner: Object, value: Any) -> None:
            if not is_container or owner._draft is None:
                owner.__dict__[name] = field.encoded(kind, value)
                return
            _use(owner, field)
            if codec.cls is list and isinstance(value, tuple):
                value = list(value)
            former = owner._decoded.get(name)
            if former is None or not former.is_open or value is not former.value:
                decoded = owner._decoded[name] = Decoded(codec, value)
                decoded.origins = former.origins if former else ()

        property.__init__(self, get, assign)
        self.default = default


def _use(owner: Object, field: Field) -> None:
    if field.type.container and owner._draft is not None and field.name not in owner._draft.used:
        owner._draft.use(field)


def _open(owner: Object, field: Field, codec: Codec) -> Decoded:
    name = field.name
    _use(owner, field)
    plain, baseline = owner.__dict__[name], owner._draft.used.get(name)
    decoded: Decoded | None = owner._decoded.pop(name, None)  # the time limit may interrupt `reopen`
    if decoded is not None and decoded.baseline is baseline:
        decoded.reopen(plain)
    elif codec.decode_key is not None and isinstance(plain, WatchedMap):
        decoded = _DecodedMap(codec, plain, field.type.nested)
    elif codec.item is not None and type(plain) is list:
        decoded = _DecodedSet(codec, plain)
    else:
        decoded = Decoded(codec, codec.decode(plain))
        if owner._invisible is not None and owner._invisible.parts:
            decoded.origins = tuple(_records(decoded.value, plain))
    decoded.baseline, decoded.is_open = baseline, True
    owner._decoded[name] = decoded
    return decoded


def encode_fields(kind: Kind, live: Object, names: tuple[str, ...] | None = None) -> None:
    """Bring an object's attributes, or only these, up to date with the handler's changes."""
    for name, decoded in live._decoded.items() if kind.codecs else ():
        if decoded.is_open and (names is None or name in names):
            try:
                live.__dict__[name] = decoded.encode(live.__dict__[name])
            except ValueError as error:
                raise ValueError(f"kind {kind.name}, field {name!r}: {error}") from None


def close_fields(live: Object, *, is_committed: bool) -> None:
    """Drop or keep the decoded values at the end of a transaction."""
    live._draft = None
    for name, decoded in list(live._decoded.items()):
        if decoded.is_open and (decoded.baseline is None or not decoded.can_be_kept(is_committed)):
            del live._decoded[name]
        decoded.is_open = False


def plain_field(kind: Kind, live: Object, name: str) -> Any:
    """Return a field's plain value, which the caller may change in place and pass to `assign_plain`."""
    _use(live, kind.fields[name])
    encode_fields(kind, live, (name,))
    return live.__dict__[name]


def assign_plain(kind: Kind, live: Object, name: str, value: Any) -> None:
    """Change a field from outside the plugin, which makes the object's cached properties stale."""
    for cached in kind.cached:
        live.__dict__.pop(cached, None)
    if name in kind.codecs:
        _use(live, kind.fields[name])
        live._decoded.pop(name, None)
        live.__dict__[name] = value
    else:
        setattr(live, name, value)


def moved_parts(objects: list[Object], known: Parts) -> Parts:
    """Give the invisible members of decoded records to the maps that these have been encoded as."""
    fields = [(each, live.__dict__[name]) for live in objects for name, each in live._decoded.items()]
    sources = {id(record): id(plain) for decoded, _ in fields for record, plain in decoded.origins}
    return {
        id(plain): known[source]
        for decoded, value in fields
        if decoded.is_open
        for record, plain in _records(decoded.value, value)
        if (source := sources.get(id(record), id(record))) in known
    }


def _records(value: Any, plain: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each map in a plain value, after its counterpart in the decoded value."""
    children: Any = ()
    if isinstance(plain, dict):
        yield value, plain
        if is_value_class(type(value)):
            children = [(getattr(value, name, None), member) for name, member in plain.items()]
        elif isinstance(value, dict):
            children = zip(dict.values(value), dict.values(plain), strict=False)
    elif type(plain) is list and isinstance(value, list | tuple):
        children = zip(value, plain, strict=False)
    for child, plain_child in children:
        yield from _records(child, plain_child)
