"""The stored form of an object: a single MessagePack map of its fields, which fills its image.

Earlier releases could store an object after stale bytes: a packer that ran out of memory left its output in
front of the next one. Such an object is recovered if its start can be determined with certainty. Any other
damaged image is left unchanged, and only that object is unusable.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from operator import itemgetter
from typing import Any

import msgpack
import msgspec

from connserver.cluster.messages import Image
from connserver.errors import ClientError, PluginLoadError
from connserver.protocol.ids import format_oid

_INVALID = (ValueError, TypeError, msgpack.UnpackException)
_MAPS = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
"""The bytes with which a MessagePack map can start."""
_BLOCKS_FROM = 512
"""Earlier releases packed lists and maps of at least this length in blocks."""


class DamagedObject(PluginLoadError):
    """The stored form of an object is damaged."""

    def __init__(self, image: Image) -> None:
        super().__init__(
            f"{image.kind} {format_oid(image.oid)} is damaged and cannot be used; `cs-cluster status` says "
            "what to do"
        )

    def refusal(self) -> ClientError:
        """The error for a client that needs the object."""
        return ClientError("plugin_error", str(self))


def _new_checker() -> Callable[[bytes], bool]:
    """Return a checker that reuses one unpacker, which is four times as fast as one for each image."""
    reader = msgpack.Unpacker()
    feed, skip, tell = reader.feed, reader.skip, reader.tell

    def check(data: bytes) -> bool:
        before = tell()
        feed(data)
        skip()
        return bool(tell() - before == len(data))

    return check


_check = _new_checker()


def is_whole(data: bytes) -> bool:
    """Whether the data is exactly one map. Its content is not checked."""
    global _check
    try:
        if data and data[0] in _MAPS and _check(data):
            return True
    except _INVALID:
        pass
    except BaseException:
        _check = _new_checker()
        raise
    _check = _new_checker()  # the unpacker still holds some of the invalid data
    return False


_decode_values = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def are_whole(images: list[bytes]) -> bool:
    """Whether `is_whole` is certainly true for all these data. This is much faster than checking each."""
    if not all(images) or not _MAPS.issuperset(map(itemgetter(0), images)):
        return False
    try:
        values = _decode_values(b"".join([b"\xdd", len(images).to_bytes(4), *images]))  # as one array
    except msgspec.DecodeError, RecursionError:
        return False
    return list(map(len, values)) == list(map(len, images))


def read_fields(image: Image, names: Collection[str] = ()) -> dict[str, Any]:
    """Return the stored fields of an object. Raises DamagedObject if they cannot be read.

    `names` lists the fields that the object must have, if they are known, which helps to recover it.
    """
    assert image.data is not None
    try:
        fields = msgpack.unpackb(image.data, strict_map_key=False)
    except _INVALID:
        fields = _recover_after_stale_bytes(image.data, names)
    if type(fields) is not dict:
        raise DamagedObject(image)
    return fields


def readable(images: Iterable[Image]) -> Iterator[tuple[Image, dict[str, Any]]]:
    """Yield each image that is not damaged, with its fields."""
    for image in images:
        try:
            fields = read_fields(image)
        except DamagedObject:
            continue
        yield image, fields


def values_in(data: bytes) -> list[bytes]:
    """Split concatenated MessagePack values. Raises ValueError if the data contains anything else."""
    reader = msgpack.Unpacker(max_buffer_size=len(data))
    reader.feed(data)
    values, offset = [], 0
    try:
        while offset < len(data):
            reader.skip()
            values.append(data[offset : reader.tell()])
            offset = reader.tell()
    except _INVALID as error:
        raise ValueError(f"the bytes from {offset} on are not a MessagePack value") from error
    return values


def _recover_after_stale_bytes(data: bytes, names: Collection[str]) -> dict[str, Any] | None:
    """Return the last of several values if it is certainly the object, else None.

    The stale bytes were complete outputs of the packer, so the object is the last value, with one exception:
    large lists and maps were packed in blocks, so stale bytes could end up inside the object, and the last
    value is then only a fragment of it. The last value is therefore accepted only if it has all fields of the
    kind, or if no value is large.
    """
    try:
        *stale, last = values_in(data)
        fields = msgpack.unpackb(last, strict_map_key=False)
        if type(fields) is not dict or not all(type(name) is str for name in fields):
            return None
        if names and fields.keys() >= set(names):
            return fields
        if len(fields) >= _BLOCKS_FROM:
            return None
        for value in stale:
            msgpack.unpackb(
                value, strict_map_key=False, max_array_len=_BLOCKS_FROM - 1, max_map_len=_BLOCKS_FROM - 1
            )
    except _INVALID:
        return None
    return fields
