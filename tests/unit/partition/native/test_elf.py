"""The ELF reader: the content that it finds, and ValueError for damaged files."""

from __future__ import annotations

import platform
from pathlib import Path
from random import Random

import pytest

from partition.native.elf import read_elf
from tests.support.native import compiler, library

pytestmark = pytest.mark.slow  # needs a compiler

SOURCE = """// c++
int shown = 1;
static int hidden = 2;
__attribute__((weak)) int weak() { return hidden; }
template <class T> struct Cell { static int value; };
template <class T> int Cell<T>::value = 1;
int use() { return Cell<int>::value; }
extern "C" int puts(const char *);
int say() { return puts("x"); }
"""


@pytest.mark.parametrize("style", ["gnu", "sysv", "both"])
def test_names_dependencies_and_symbols(style: str, tmp_path: Path) -> None:
    flags = ("-Wl,-soname,libown.so.1", "-Wl,-rpath,/opt/one:$ORIGIN/two", f"-Wl,--hash-style={style}")
    path = library(tmp_path, SOURCE, *flags) / "libsmall.so"
    elf = read_elf(path.read_bytes(), platform.machine())
    assert elf.soname == "libown.so.1" and elf.search == ("/opt/one", "$ORIGIN/two")
    assert "libc.so.6" in elf.needed
    assert {"shown", "_Z4weakv", "_Z3usev", "_Z3sayv", "_ZN4CellIiE5valueE"} <= elf.exports
    assert not {"puts", "hidden"} & elf.exports
    assert elf.unique == {"_ZN4CellIiE5valueE"}
    assert not elf.makes_global


def test_a_library_that_exports_nothing(tmp_path: Path) -> None:
    path = library(tmp_path, "// c++\nstatic int only = 1;\n", "-nostdlib") / "libsmall.so"
    elf = read_elf(path.read_bytes(), platform.machine())
    assert (elf.exports, elf.unique, elf.needed, elf.soname) == (frozenset(), frozenset(), (), "")


def test_damaged_files_are_a_value_error(tmp_path: Path) -> None:
    compiler()
    whole = (library(tmp_path, SOURCE) / "libsmall.so").read_bytes()
    rng = Random(5)
    refused = 0
    for _ in range(600):
        damaged = bytearray(whole)
        if rng.random() < 0.3:
            del damaged[rng.randrange(len(damaged)) :]
        for _ in range(rng.choice((1, 1, 4))):
            at = rng.randrange(min(len(damaged), rng.choice((64, 1024, 4096))) or 1)
            if at < len(damaged):
                damaged[at : at + 8] = rng.randbytes(8) if rng.random() < 0.5 else b"\xff" * 8
        try:
            read_elf(bytes(damaged), platform.machine())
        except ValueError:
            refused += 1
    assert 100 < refused < 600
