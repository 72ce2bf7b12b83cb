"""Finds symbols of a library that would be shared with the rest of the process if it were loaded.

Invariant: two plugins, or two versions of one, never share a variable or a function by accident. Libraries
are loaded with RTLD_LOCAL, which keeps ordinary symbols apart. It does not help in four cases, so a library
with one of them is refused:

* unique symbols (STB_GNU_UNIQUE: static variables of templates and inline functions, inline variables),
  which exist once in the whole process;
* exported symbols that the program itself has: the library would use the program's;
* a dependency whose soname was already loaded from another file: the library would use that file;
* a library that makes its symbols global (DF_1_GLOBAL).

Exported symbols that two libraries have in common are only reported: they would be mixed if a plugin itself
called dlopen with RTLD_GLOBAL. Libraries built by `cs-cluster plugin build` have none of these problems.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec import Struct, field

from partition.native.elf import Elf

ENTRY: Final = "connserver_plugin"
MAX_LISTED_SYMBOLS: Final = 8
"""How many symbol names one message lists."""

ADVICE: Final = (
    "build it with `cs-cluster plugin build`, or add the compiler flags -fvisibility=hidden -fno-gnu-unique"
)

LINKER_SYMBOLS: Final = frozenset({"_init", "_fini", "_edata", "_end", "__bss_start", "__end__"})
"""Symbols that some linkers export from every library; no other library uses them."""


class LibraryFile(Struct, frozen=True):
    """The file of a library. `identity` is (device, inode), which tells apart two files with one path."""

    path: str
    identity: tuple[int, int]


class LoadedLibrary(Struct, frozen=True):
    """A plugin's library in this process. `title` names it in messages: "world 2.0.0 (…/libworld.so)"."""

    title: str
    elf: Elf


class Report(Struct):
    """`refusals` are reasons not to load the library; `notes` are warnings that do not prevent it."""

    refusals: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def compare(
    elf: Elf,
    loaded: Iterable[LoadedLibrary],
    *,
    needed: Mapping[str, LibraryFile | None],
    mapped: Mapping[str, LibraryFile],
    bundled: Iterable[str],
    in_program: Callable[[str], bool],
) -> Report:
    """Check a library for collisions before it is loaded.

    * `loaded`: the plugin libraries in this process.
    * `needed`: the file of each dependency by soname, or None for a system library.
    * `mapped`: the file of each library that the process has loaded, by soname.
    * `bundled`: the sonames of the dependencies that earlier plugins have bundled.
    * `in_program`: whether the program has a global symbol with this name.
    """
    report = Report()
    if elf.unique:
        report.refusals.append(
            f"the symbols {_joined(elf.unique)} are unique in the whole process, so all plugins would share "
            f"them; {ADVICE}"
        )
    if elf.makes_global:
        report.refusals.append(
            "the library makes its symbols global (DF_1_GLOBAL); link it without -z global"
        )
    ordinary_exports = elf.exports - {ENTRY} - elf.unique - LINKER_SYMBOLS
    clashes = {name for name in ordinary_exports if in_program(name)}
    if clashes:
        report.refusals.append(
            f"the exported symbols {_joined(clashes)} exist in the server too, and the library would use the "
            f"server's; {ADVICE}"
        )
    for soname, own in needed.items():
        _compare_needed(soname, own, mapped.get(soname), soname in bundled, report)
    for other in loaded:
        shared = ordinary_exports & other.elf.exports
        if shared:
            report.notes.append(
                f"the symbols {_joined(shared)} are exported by {other.title} too; they are separate unless "
                f"a plugin loads one of the libraries with RTLD_GLOBAL; {ADVICE}"
            )
    return report


def _compare_needed(
    soname: str, own: LibraryFile | None, present: LibraryFile | None, bundled: bool, report: Report
) -> None:
    if present is None or (own is None and not bundled):
        return
    if own is not None and own.identity == present.identity:
        return
    source = own.path if own is not None else "the system"
    report.refusals.append(
        f"the library needs {soname} from {source}, but the process has already loaded {soname} from "
        f"{present.path} and would use that; link it statically, or give one of them another soname"
    )


def _joined(names: Iterable[str]) -> str:
    ordered = sorted(names)
    rest = f" and {len(ordered) - MAX_LISTED_SYMBOLS} more" if len(ordered) > MAX_LISTED_SYMBOLS else ""
    return ", ".join(ordered[:MAX_LISTED_SYMBOLS]) + rest
