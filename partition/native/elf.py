"""Reads the dynamic section of a shared library: its name, its exported symbols and its dependencies.

This happens before any code of the library runs. The file is untrusted: every offset and count is checked,
and a damaged file is a ValueError.
"""

from __future__ import annotations

import struct
import sys
from mmap import mmap
from typing import Final

from msgspec import Struct

from connserver.limits import NATIVE_SYMBOLS

# Elf64_Ehdr, Elf64_Phdr, Elf64_Dyn and Elf64_Sym. These and the numbers below are from <elf.h>.
_HEADER: Final = struct.Struct("<16sHHIQQQIHHHHHH")
_SEGMENT: Final = struct.Struct("<IIQQQQQQ")
_DYNAMIC: Final = struct.Struct("<qQ")
_SYMBOL: Final = struct.Struct("<IBBHQQ")

_MACHINES: Final = {"x86_64": 62, "aarch64": 183, "riscv64": 243, "ppc64le": 21}
_SHARED: Final = 3  # ET_DYN
_PT_LOAD, _PT_DYNAMIC = 1, 2
# The tags of the dynamic section (DT_…).
_NEEDED, _HASH, _STRTAB, _SYMTAB, _STRSZ, _SONAME, _RPATH = 1, 4, 5, 6, 10, 14, 15
_RUNPATH, _GNU_HASH, _FLAGS_1 = 29, 0x6FFFFEF5, 0x6FFFFFFB
_DF_1_GLOBAL, _DF_1_PIE = 0x2, 0x08000000
_GLOBAL, _WEAK, _UNIQUE = 1, 2, 10
_BINDINGS: Final = frozenset({_GLOBAL, _WEAK, _UNIQUE})
_VISIBLE: Final = frozenset({0, 3})  # STV_DEFAULT and STV_PROTECTED
_ELFCLASS64: Final = 2
_ELFDATA2LSB: Final = 1
_DT_NULL: Final = 0
_SHN_UNDEF: Final = 0
_MAX_DYNAMIC_ENTRIES: Final = 4096
_MAX_NAME_BYTES: Final = 65_536


class Elf(Struct, frozen=True):
    """What the dynamic linker reads from a shared library.

    * `needed`: the sonames of its dependencies.
    * `search`: the directories of DT_RUNPATH, or else of DT_RPATH, unexpanded.
    * `exports`: the symbols that other libraries can use.
    * `unique`: the exports that exist only once in the whole process (STB_GNU_UNIQUE).
    * `makes_global`: whether its symbols become available to all libraries (DF_1_GLOBAL).
    """

    soname: str
    needed: tuple[str, ...]
    search: tuple[str, ...]
    exports: frozenset[str]
    unique: frozenset[str]
    makes_global: bool


def read_elf(data: bytes | mmap, machine: str) -> Elf:
    """Parse a library. Raises ValueError unless it is built for `machine`, a `platform.machine()` name."""
    try:
        return _Reader(data, machine).read()
    except struct.error, IndexError, OverflowError:
        raise ValueError("the file is damaged: it is shorter than its headers say") from None


class _Reader:
    def __init__(self, data: bytes | mmap, machine: str) -> None:
        self._data = data
        self._machine = machine
        self._loads: list[tuple[int, int, int]] = []
        """The virtual address, file offset and size in the file of each loadable segment."""
        self._strings_offset = 0
        self._strings_size = 0

    def read(self) -> Elf:
        dynamic = self._dynamic()
        tags = dict(reversed(dynamic))  # the first entry with a tag wins
        for tag, what in ((_STRTAB, "names"), (_SYMTAB, "symbols"), (_STRSZ, "names")):
            if tag not in tags:
                raise ValueError(f"the library's dynamic section has no table of {what}")
        self._strings_offset, self._strings_size = self._offset(tags[_STRTAB]), tags[_STRSZ]
        flags = tags.get(_FLAGS_1, 0)
        if flags & _DF_1_PIE:
            raise ValueError("the file is a program, not a shared library; link it with -shared")
        search = tags.get(_RUNPATH, tags.get(_RPATH))
        exports, unique = self._symbols(tags)
        return Elf(
            soname=self._string(tags[_SONAME]) if _SONAME in tags else "",
            needed=tuple(self._string(value) for tag, value in dynamic if tag == _NEEDED),
            search=tuple(part for part in self._string(search).split(":") if part)
            if search is not None
            else (),
            exports=exports,
            unique=unique,
            makes_global=bool(flags & _DF_1_GLOBAL),
        )

    def _dynamic(self) -> list[tuple[int, int]]:
        """Check the headers, fill `_loads`, and return the (tag, value) pairs of the dynamic section."""
        ident, kind, machine, _, _, segments_offset, *_, size, count, _, _, _ = _HEADER.unpack_from(
            self._data
        )
        if ident[:4] != b"\x7fELF":
            raise ValueError("the file is not a shared library (ELF)")
        if ident[4] != _ELFCLASS64 or ident[5] != _ELFDATA2LSB or sys.byteorder != "little":
            raise ValueError("the library must be for a 64-bit little-endian machine")
        if machine != _MACHINES.get(self._machine, machine):
            raise ValueError(
                f"the library is for a different CPU architecture (ELF machine {machine}); this machine is "
                f"{self._machine}"
            )
        if kind != _SHARED:
            raise ValueError("the file is not a shared library; link it with -shared")
        if size != _SEGMENT.size:
            raise ValueError("the file is damaged: its program headers have a wrong size")
        dynamic: tuple[int, int] | None = None
        for number in range(count):
            segment_type, _, offset, address, _, in_file, _, _ = _SEGMENT.unpack_from(
                self._data, segments_offset + number * size
            )
            if segment_type == _PT_LOAD:
                self._loads.append((address, offset, in_file))
            elif segment_type == _PT_DYNAMIC:
                dynamic = offset, in_file
        if dynamic is None:
            raise ValueError("the file has no dynamic section; link it with -shared")
        entries = []
        for number in range(min(dynamic[1] // _DYNAMIC.size, _MAX_DYNAMIC_ENTRIES)):
            tag, value = _DYNAMIC.unpack_from(self._data, dynamic[0] + number * _DYNAMIC.size)
            if tag == _DT_NULL:
                break
            entries.append((tag, value))
        return entries

    def _offset(self, address: int) -> int:
        """Translate a virtual address to a file offset."""
        for start, offset, size in self._loads:
            if start <= address < start + size:
                return offset + address - start
        raise ValueError(f"the file is damaged: no segment contains the address {address:#x}")

    def _string(self, position: int) -> str:
        if not 0 <= position < self._strings_size:
            raise ValueError("the file is damaged: a name is outside the string table")
        begin = self._strings_offset + position
        end = self._data.find(
            b"\0", begin, min(self._strings_offset + self._strings_size, begin + _MAX_NAME_BYTES)
        )
        if end < 0:
            raise ValueError("the file is damaged: a name is not terminated")
        return self._data[begin:end].decode("utf-8", "backslashreplace")

    def _symbols(self, tags: dict[int, int]) -> tuple[frozenset[str], frozenset[str]]:
        position = self._offset(tags[_SYMTAB])
        exports, unique = set(), set()
        for number in self._exported(tags):
            name, info, other, section, _, _ = _SYMBOL.unpack_from(
                self._data, position + number * _SYMBOL.size
            )
            binding, visibility = info >> 4, other & 3
            if section == _SHN_UNDEF or binding not in _BINDINGS or visibility not in _VISIBLE:
                continue
            exports.add(self._string(name))
            if binding == _UNIQUE:
                unique.add(self._string(name))
        return frozenset(exports), frozenset(unique)

    def _exported(self, tags: dict[int, int]) -> range:
        """The indexes of the symbols that the hash table contains, which the dynamic linker can find."""
        if _GNU_HASH in tags:
            return self._gnu_hash(self._offset(tags[_GNU_HASH]))
        if _HASH in tags:
            _, count = struct.unpack_from("<II", self._data, self._offset(tags[_HASH]))
            return _bounded(range(count))
        return range(0)

    def _gnu_hash(self, position: int) -> range:
        """Return the indexes of the symbols in a GNU hash table, which does not store their number.

        The table has a 16-byte header, a Bloom filter of 8-byte words, and 4 bytes for each bucket and then
        for each symbol from `first` on. A bucket has the index at which its chain starts. The lowest bit of a
        symbol's word ends a chain, so the last symbol is at the end of the last chain.
        """
        buckets, first, bloom, _ = struct.unpack_from("<IIII", self._data, position)
        if buckets > NATIVE_SYMBOLS or bloom > NATIVE_SYMBOLS:
            raise ValueError("the file is damaged: the size of its hash table is invalid")
        buckets_offset = position + 16 + 8 * bloom
        last = max(struct.unpack_from(f"<{buckets}I", self._data, buckets_offset), default=0)
        if last < first:
            return range(0)
        chain_offset = buckets_offset + 4 * buckets
        while not struct.unpack_from("<I", self._data, chain_offset + 4 * (last - first))[0] & 1:
            last += 1
            _bounded(range(first, last))
        return _bounded(range(first, last + 1))


def _bounded(numbers: range) -> range:
    if len(numbers) > NATIVE_SYMBOLS:
        raise ValueError(
            f"the library exports more than {NATIVE_SYMBOLS} symbols; compile it with -fvisibility=hidden"
        )
    return numbers
