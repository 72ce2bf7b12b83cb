"""Decodes the tile IDs of a layer from every encoding and compression of Tiled."""

from __future__ import annotations

import base64
import re
import zlib
from compression import zstd
from typing import Final

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps.contents import MapError
from connserver.world.maps.tiled.files import RESAVE
from connserver.world.maps.tiled.schema import Block, Layer

ZLIB_OR_GZIP: Final = 32 + zlib.MAX_WBITS
_is_csv: Final = re.compile(r"[0-9,\s]*").fullmatch


def decode_tiles(layer: Layer, block: Block) -> NDArray[np.uint32]:
    """Return a block's global tile IDs, with their flip flags, by row and column."""
    count = block.width * block.height
    try:
        if isinstance(block.data, list):
            ids = np.array(block.data, np.uint32)
        elif layer.encoding == "base64":
            data = _decompress(base64.b64decode(block.data), layer.compression, 4 * count)
            ids = np.frombuffer(data, np.dtype("<u4"))
        elif layer.encoding == "csv":
            ids = _parse_csv(block.data)
        else:
            raise ValueError(f"unknown encoding {layer.encoding[:40]!r}")
        if ids.size != count:
            raise ValueError(f"{block.width} × {block.height} tiles are declared, but {ids.size} are stored")
    except (ValueError, zlib.error, zstd.ZstdError) as error:
        raise MapError(f"the tiles of layer {layer.name!r} are invalid ({error}); {RESAVE}") from None
    return ids.reshape(block.height, block.width)


def _parse_csv(text: str) -> NDArray[np.uint32]:
    if not _is_csv(text):
        raise ValueError("the CSV data contains something other than tile IDs")
    numbers = np.fromstring(text, np.uint64, sep=",")
    if numbers.max(initial=0) >> 32:
        raise ValueError("a tile ID has more than 32 bits")
    return numbers.astype(np.uint32)


def _decompress(data: bytes, compression: str, size: int) -> bytes:
    """Decompress `data`, but stop as soon as it exceeds the expected size."""
    if not compression:
        return data
    if compression not in ("zlib", "gzip", "zstd"):
        raise ValueError(f"unknown compression {compression[:40]!r}")
    stream = zstd.ZstdDecompressor() if compression == "zstd" else zlib.decompressobj(ZLIB_OR_GZIP)
    data = stream.decompress(data, size + 1)
    if not stream.eof or len(data) > size:
        raise ValueError("the compressed data is truncated, or larger than the layer")
    return data
