"""Hashes, decodes and compresses files, and caches the results. Thread-safe.

Results are cached under the hash of the bytes that they were made from, so they cannot be stale.
"""

from __future__ import annotations

import zlib
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from itertools import chain
from pathlib import Path
from threading import Lock
from typing import Final, cast
from weakref import WeakValueDictionary

import brotli

from connserver.limits import PAGE_BYTES
from connserver.runtime.web_files.content import (
    CHUNK_BYTES,
    SMALL_BYTES,
    Body,
    Content,
    FileContent,
    MemoryContent,
)

CACHE_BYTES: Final = 128 << 20
ENTRY_BYTES: Final = 1_024
"""The cost of a cache entry, without its content."""
GZIP_WBITS: Final = 16 + zlib.MAX_WBITS
MAX_COMPRESSED_PERCENT: Final = 95
"""A plain file is served compressed only if that shrinks it to this share of its size."""


class SlowWork(Exception):
    """The response needs a pass over a large file, and the caller cannot wait for that."""


class _Undecodable(Exception):
    """A file is not in the content coding that its name says."""


@dataclass(frozen=True, slots=True)
class Variant:
    """A representation of a file. `digest`: the hash of `content`. `encoding`: its content coding or ""."""

    content: Content
    digest: str
    encoding: str = ""

    @property
    def etag(self) -> str:
        """A strong entity tag, which is equal on all machines that have these bytes."""
        return f'"{self.digest}"'


class Variants:
    """The representations of files. Unless `may_wait` is set, methods raise SlowWork instead of reading a
    large file. They raise OSError if a file cannot be read."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._cache: OrderedDict[Hashable, tuple[object, int]] = OrderedDict()
        """Each result with its cost in bytes, the least recently used first."""
        self._cached_bytes = 0
        self._in_use: WeakValueDictionary[Hashable, Content] = WeakValueDictionary()
        """What downloads still hold, so that they share one descriptor or copy even after an eviction."""

    def stored(self, path: Path, encoding: str, *, may_wait: bool) -> Variant:
        """A file as it is on disk."""
        file = FileContent(path)
        if file.size <= CHUNK_BYTES:
            data = file.read(0, file.size)
            return Variant(MemoryContent(data), _digest([data]), encoding)
        digest = self._cached(file.version, file, lambda: _digest(Body.whole(file)), may_wait)
        return Variant(self._share(file.version, file), digest, encoding)

    def decoded_digest(self, source: Variant, *, may_wait: bool) -> str:
        """The hash of a variant without its content coding; "" if it cannot be decoded."""

        def compute() -> str:
            try:
                return _digest(_decode(source))
            except _Undecodable:
                return ""

        return self._cached(("decoded", source.digest, source.encoding), source.content, compute, may_wait)

    def converted(self, source: Variant, suffix: bytes, encoding: str, *, may_wait: bool) -> Variant | None:
        """The decoded content followed by `suffix`, in the coding "gzip" or "". None if the source cannot be
        decoded or is larger than PAGE_BYTES, if the result is, or if gzip does not shrink a plain file."""
        key = (source.digest, source.encoding, suffix, encoding)
        limit = PAGE_BYTES
        if encoding and not source.encoding:
            limit = source.content.size * MAX_COMPRESSED_PERCENT // 100

        def compute() -> Variant | None:
            content = self._in_use.get(key)
            if content is None:
                chunks = chain(_decode(source), [suffix])
                content = _collect(_compress(chunks) if encoding else chunks, limit)
            if content is None:
                return None
            return Variant(self._share(key, content), _digest(Body.whole(content)), encoding)

        if source.content.size > PAGE_BYTES:
            return None
        return self._cached(key, source.content, compute, may_wait)

    def _share(self, key: Hashable, content: Content) -> Content:
        with self._lock:
            return self._in_use.setdefault(key, content)

    def _cached[T](self, key: Hashable, source: Content, compute: Callable[[], T], may_wait: bool) -> T:
        with self._lock:
            if key in self._cache:
                self._cache.move_to_end(key)
                return cast(T, self._cache[key][0])
        if source.size > SMALL_BYTES and not may_wait:
            raise SlowWork
        value = compute()
        cost = ENTRY_BYTES + (value.content.size if isinstance(value, Variant) else 0)
        with self._lock:
            if key not in self._cache:  # another thread can have computed it meanwhile
                self._cache[key] = value, cost
                self._cached_bytes += cost
            while self._cached_bytes > CACHE_BYTES:
                _, (_, freed) = self._cache.popitem(last=False)
                self._cached_bytes -= freed
        return value


def _digest(chunks: Iterable[bytes]) -> str:
    digest = blake2b(digest_size=12)
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()


def _collect(chunks: Iterable[bytes], limit: int) -> MemoryContent | None:
    """Join the chunks; None if they exceed `limit` bytes or cannot be decoded."""
    parts, size = [], 0
    try:
        for chunk in chunks:
            parts.append(chunk)
            size += len(chunk)
            if size > limit:
                return None
    except _Undecodable:
        return None
    return MemoryContent(b"".join(parts))


def _compress(chunks: Iterable[bytes]) -> Iterator[bytes]:
    compressor = zlib.compressobj(wbits=GZIP_WBITS)
    yield from map(compressor.compress, chunks)
    yield compressor.flush()


def _decode(source: Variant) -> Iterator[bytes]:
    """The content without its coding, in chunks of bounded size."""
    chunks = iter(Body.whole(source.content))
    decoder = {"gzip": _decode_gzip, "br": _decode_brotli}.get(source.encoding)
    try:
        yield from chunks if decoder is None else decoder(chunks)
    except (zlib.error, brotli.error) as error:
        raise _Undecodable from error


def _decode_gzip(chunks: Iterator[bytes]) -> Iterator[bytes]:
    decoder = zlib.decompressobj(wbits=GZIP_WBITS)
    for chunk in chunks:
        yield decoder.decompress(chunk, CHUNK_BYTES)
        while not decoder.eof and (data := decoder.decompress(decoder.unconsumed_tail, CHUNK_BYTES)):
            yield data
        if decoder.eof:  # browsers also ignore what follows the first member
            return
    raise _Undecodable


def _decode_brotli(chunks: Iterator[bytes]) -> Iterator[bytes]:
    decoder = brotli.Decompressor()
    for chunk in chunks:
        yield decoder.process(chunk, output_buffer_limit=CHUNK_BYTES)
        while not decoder.is_finished() and (data := decoder.process(b"", output_buffer_limit=CHUNK_BYTES)):
            yield data
    if not decoder.is_finished():
        raise _Undecodable
