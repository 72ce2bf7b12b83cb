"""The stored form of an object: one MessagePack map of its fields, which fills the bytes of its image.

Earlier versions could store an object behind stale bytes: a packer that had no memory for its result put it
before the next one. Such an object is read without them, if it is certain where it begins. Any other damaged
image stays as it is, and only its object cannot be used.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

import msgpack

from connserver.cluster.messages import Image
from connserver.errors import ClientError, PluginLoadError
from connserver.protocol.ids import format_oid

_INVALID = (ValueError, TypeError, msgpack.UnpackException)
_MAPS = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
"""First bytes of maps."""
_BLOCKS_FROM = 512
"""Earlier versions packed lists and maps with so many entries in blocks."""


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
    """Checks one image after the other: with a reader for each it would take four times as long."""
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
    """Whether these bytes are one map and nothing else. What is in it is not checked."""
    global _check
    try:
        if data and data[0] in _MAPS and _check(data):
            return True
    except _INVALID:
        pass
    except BaseException:
        _check = _new_checker()
        raise
    _check = _new_checker()  # this one has read something else, or not all of it
    return False


def read_fields(image: Image, names: Collection[str] = ()) -> dict[str, Any]:
    """The stored fields of an object; DamagedObject if there are none.

    `names`: those that it must have, if they are known.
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
    """These images with their fields, without the damaged ones."""
    for image in images:
        try:
            fields = read_fields(image)
        except DamagedObject:
            continue
        yield image, fields


def values_in(data: bytes) -> list[bytes]:
    """The packed values that these bytes consist of; ValueError if there is anything else."""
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
    """The last of several values, if that is certainly the object.

    The stale bytes were whole results of the packer, so the object is the last value. There is one exception:
    large lists and maps were packed in blocks, with stale bytes inside the object, whose last value is then a
    part of it. So either nothing before the last value is large, or that has the fields of the kind.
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
