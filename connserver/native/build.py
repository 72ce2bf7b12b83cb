"""Finds a compiler, and compiles C++ plugins and the host library that loads them.

Invariants: commands are argument lists and never pass through a shell. A library is renamed into place only
when it is complete, so a worker never loads a partial one. The host is loaded only from a directory that no
other user can write to.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import platform
import shlex
import shutil
import stat
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from connserver import system
from connserver.errors import PluginLoadError
from connserver.limits import COMPILER_OUTPUT_CHARS, COMPILER_TIMEOUT_S
from connserver.util.files import Owner, make_directory, replacing

HERE: Final = Path(__file__).parent
"""The folder of connserver.h and connserver.hpp, which plugins include."""

EXPORTS: Final = HERE / "exports.map"

PLUGIN_SOURCES: Final = (".cpp", ".cc", ".cxx")
PLUGIN_HEADERS: Final = (".h", ".hpp")
PLUGIN_FLAGS: Final = (
    "-std=c++17",
    "-O2",
    "-g1",
    "-Wall",
    "-Wextra",
    "-Wno-missing-field-initializers",  # later versions of connserver.h have more members
    "-fPIC",
    "-shared",
    "-fvisibility=hidden",
    "-fvisibility-inlines-hidden",
)
HOST_SOURCES: Final = ("host.c", "call.c", "table.c", "stack.c")
HOST_HEADERS: Final = ("connserver.h", "host.h", "python_abi.h")
HOST_FLAGS: Final = ("-std=c11", "-O2", "-fPIC", "-shared", "-fvisibility=hidden", "-Wl,-z,now")

INSTALL: Final = (
    "install one: apt-get install g++ (Debian, Ubuntu), dnf install gcc-c++ (Fedora), apk add g++"
)


class Compiler(Struct, frozen=True):
    """The command of a compiler. `clang`: it is Clang, which does not know the option -fno-gnu-unique."""

    command: tuple[str, ...]
    clang: bool


def find_compiler(language: str = "c++") -> Compiler:
    """The compiler in $CXX, else g++, clang++ or c++; for "c" $CC, else gcc, clang or cc.

    PluginLoadError if it does not exist.
    """
    variable, known = (
        ("CXX", ("g++", "clang++", "c++")) if language == "c++" else ("CC", ("gcc", "clang", "cc"))
    )
    try:
        configured = shlex.split(os.environ.get(variable, ""))
    except ValueError as error:
        raise PluginLoadError(f"${variable} cannot be read: {error}") from None
    if configured:
        if shutil.which(configured[0]) is None:
            raise PluginLoadError(f"${variable} names the compiler {configured[0]}, which does not exist")
        return _identify(tuple(configured))
    for name in known:
        if shutil.which(name) is not None:
            return _identify((name,))
    raise PluginLoadError(f"there is no compiler for {language.upper()} ({', '.join(known)}); {INSTALL}")


def _identify(command: tuple[str, ...]) -> Compiler:
    return Compiler(command, "clang" in _run([*command, "--version"], None).lower())


def build_plugin(folder: Path, entry: str, more: Sequence[str] = ()) -> tuple[Path, str]:
    """Compile a plugin's sources, in its folder and in `src` below it, into the library `entry`.

    `more`: further arguments for the compiler. Returns the library and the compiler's output (warnings).
    PluginLoadError with that output if it fails.
    """
    _require_linux()
    sources = sources_of(folder)
    if not sources:
        raise PluginLoadError(
            f"{folder}: there are no sources to compile; their names end with {', '.join(PLUGIN_SOURCES)}"
        )
    if entry.endswith((*PLUGIN_SOURCES, ".h", ".hpp", ".toml")):
        raise PluginLoadError(
            f"{folder / entry} is not a library, and building would overwrite it; set `entry` in plugin.toml "
            'to the name of the library to build, such as "libworld.so"'
        )
    compiler = find_compiler()
    # GCC marks some symbols as unique, and the linker then shares them between plugins; Clang does not
    unique = () if compiler.clang else ("-fno-gnu-unique",)
    command = [
        *compiler.command,
        *PLUGIN_FLAGS,
        *unique,
        f"-I{HERE}",
        f"-ffile-prefix-map={folder}=.",
        *map(os.fspath, sources),
        f"-Wl,--version-script={EXPORTS}",
        "-Wl,--no-undefined",
        *more,
    ]
    library = folder / entry
    return library, _compile(command, library)


def sources_of(folder: Path) -> list[Path]:
    """The C++ sources of a plugin, sorted by path."""
    files = [path for place in (folder, folder / "src") for path in place.glob("*") if path.is_file()]
    return sorted(path for path in files if path.suffix in PLUGIN_SOURCES)


def is_stale(folder: Path, entry: str) -> bool:
    """Whether a plugin's library must be built: it is missing, or older than one of its sources or headers.

    Without sources it is never stale: it was built elsewhere.
    """
    if not sources_of(folder):
        return False
    library = folder / entry
    if not library.is_file():
        return True
    mtimes = [
        path.stat().st_mtime_ns
        for place in (folder, folder / "src")
        for path in place.glob("*.*")
        if path.suffix in (*PLUGIN_SOURCES, *PLUGIN_HEADERS)
    ]
    return max(mtimes) > library.stat().st_mtime_ns


def host_library() -> Path:
    """The path of the host for this machine, which is compiled if necessary; PluginLoadError if it fails."""
    _require_linux()
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        raise PluginLoadError(
            "plugins in C++ do not work with this Python, which is a free-threaded build; use a normal one"
        )
    folder = cache_folder()
    library = folder / f"host-{_fingerprint()}.so"
    if library.is_file():
        return library
    try:
        compiler = find_compiler("c")
    except PluginLoadError as error:
        raise PluginLoadError(f"plugins in C++ need a C compiler once, to build {library}: {error}") from None
    with _locked(folder / "lock"):
        if not library.is_file():  # another worker may have built it while this one waited for the lock
            sources = [os.fspath(HERE / name) for name in HOST_SOURCES]
            _compile([*compiler.command, *HOST_FLAGS, *sources, "-ldl"], library)
    return library


def _require_linux() -> None:
    if reason := system.why_unsupported("native"):
        raise PluginLoadError(reason)


def cache_folder() -> Path:
    """Return the directory for the compiled host, creating it if necessary.

    It is $CS_NATIVE_CACHE, or `connserver` in $XDG_CACHE_HOME or ~/.cache. Raises PluginLoadError if other
    users can write to it.
    """
    configured = os.environ.get("CS_NATIVE_CACHE")
    folder = Path(configured) if configured else _user_cache() / "connserver"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        status = folder.stat()
    except OSError as error:
        raise PluginLoadError(
            f"{folder} cannot be created ({error.strerror}); set CS_NATIVE_CACHE to another directory"
        ) from None
    if status.st_uid not in (0, system.user_id()) or stat.S_IMODE(status.st_mode) & 0o022:
        raise PluginLoadError(
            f"{folder} must belong to this user or root, and no other user may write to it, because code is "
            "loaded from it; run chmod 700 as its owner, or set CS_NATIVE_CACHE to another directory"
        )
    return folder


@contextlib.contextmanager
def temporary_cache(uid: int, gid: int) -> Iterator[dict[str, str]]:
    """Yield the environment variables that give a check as the service's account a cache. It has no home."""
    with tempfile.TemporaryDirectory(prefix="cs-native-") as folder:
        Path(folder).chmod(0o711)
        cache = Path(folder, "cache")
        make_directory(cache, 0o700, Owner(uid, gid))
        yield {"CS_NATIVE_CACHE": str(cache)}


def _user_cache() -> Path:
    try:
        return system.user_cache_directory()
    except RuntimeError:
        raise PluginLoadError("this user has no home directory; set CS_NATIVE_CACHE to a directory") from None


def _fingerprint() -> str:
    """Hash everything that the compiled host depends on: sources, flags, CPU architecture and libc."""
    digest = hashlib.sha256(f"{platform.machine()} {platform.libc_ver()} {HOST_FLAGS}".encode())
    for name in (*HOST_SOURCES, *HOST_HEADERS):
        digest.update((HERE / name).read_bytes())
    return digest.hexdigest()[:16]


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    if not os.access(path.parent, os.W_OK):
        raise PluginLoadError(f"{path.parent} is not writable; set CS_NATIVE_CACHE to another directory")
    with path.open("wb") as file:
        system.lock_file(file)
        yield


def _compile(command: list[str], library: Path) -> str:
    """Run a compiler, and replace the library by the result. Returns the compiler's output."""
    try:
        with tempfile.TemporaryDirectory(prefix=".build-", dir=library.parent) as folder:
            built = Path(folder) / f"{library.name}.part"
            output = _run([*command, "-o", os.fspath(built)], library)
            with replacing(library, mode=0o777) as stream:
                stream.write(built.read_bytes())
    except OSError as error:
        raise PluginLoadError(f"{library} cannot be built: {error.strerror or error}") from None
    return output


def _run(command: list[str], building: Path | None) -> str:
    """Run a command and return its output, or raise PluginLoadError with it. `building` names the target."""
    purpose = f" while it built {building}" if building else ""
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=COMPILER_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise PluginLoadError(f"{command[0]} did not finish within {COMPILER_TIMEOUT_S} s{purpose}") from None
    output = result.stdout.decode(errors="replace").strip()
    if len(output) > COMPILER_OUTPUT_CHARS:
        # the beginning is kept, because later errors often follow from the first
        output = output[:COMPILER_OUTPUT_CHARS] + "\n… (the rest of the output is omitted)"
    if result.returncode != 0:
        raise PluginLoadError(
            f"{shlex.join(command)}\nexited with status {result.returncode}{purpose}:\n{output}"
        )
    return output
