"""Packers that are used again after an exception, also after a MemoryError in a process at its limit."""

from __future__ import annotations

import subprocess
import sys
import tracemalloc
from contextlib import suppress

import msgpack
import pytest

from connserver.protocol.packing import array_header, map_header, reusable_item_packer, reusable_packer

AT_THE_LIMIT = """
import resource
from connserver.protocol.packing import reusable_packer

pack = reusable_packer()
with open("/proc/self/statm") as file:
    used = int(file.read().split()[5]) * resource.getpagesize()
text = "x" * (8 << 20)
resource.setrlimit(resource.RLIMIT_DATA, (used + (44 << 20), -1))
failed, held = 0, []
while not failed:
    try:
        held.append(pack({"text": text}))
    except MemoryError:
        failed += 1
held.clear()
print(pack({"bag": ["sword"]}).hex())
"""


@pytest.mark.linux("it limits memory with RLIMIT_DATA")
def test_a_memory_error_does_not_corrupt_the_next_result() -> None:
    done = subprocess.run([sys.executable, "-c", AT_THE_LIMIT], capture_output=True, text=True, timeout=60)
    assert done.stdout.strip() == msgpack.packb({"bag": ["sword"]}).hex(), done.stderr


def test_an_unpackable_value_does_not_corrupt_the_next_result() -> None:
    pack = reusable_packer()
    with pytest.raises(TypeError):
        pack(["text", object()])
    assert pack(1) == b"\x01"


@pytest.mark.parametrize("size", [0, 1, 15, 16, 65_535, 65_536])
def test_headers_match_the_msgpack_library(size: int) -> None:
    assert msgpack.packb([None] * size).startswith(array_header(size))
    assert msgpack.unpackb(array_header(size) + b"\xc0" * size) == [None] * size
    pairs = b"".join(msgpack.packb(number) + b"\xc0" for number in range(size))
    assert msgpack.unpackb(map_header(size) + pairs, strict_map_key=False) == dict.fromkeys(range(size))
    assert msgpack.packb(dict.fromkeys(range(size))) == map_header(size) + pairs


@pytest.mark.parametrize("new_packer", [reusable_packer, reusable_item_packer])
@pytest.mark.parametrize("last_item", [1, object()], ids=["packed", "refused"])
def test_a_packer_gives_back_the_memory_of_a_large_value(new_packer, last_item: object) -> None:
    pack, value = new_packer(), ["x" * (8 << 20), last_item]
    tracemalloc.start()
    try:
        with suppress(TypeError):
            pack(value)
        kept, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept < 1 << 20 < peak
