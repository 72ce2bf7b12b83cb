"""Packages of plugins: packing, the digest, and refusing invalid packages."""

from __future__ import annotations

import os
import tracemalloc
import venv
import zlib
from pathlib import Path
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.errors import PluginLoadError
from connserver.limits import PLUGIN_BYTES, PLUGIN_FILES, PLUGIN_PACKED_BYTES
from connserver.plugin.package import digest_of, folder_digest, pack, unpack, unpack_each


def write_folder(folder: Path, **files: str) -> Path:
    for name, content in files.items():
        path = folder / name.replace("__", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
    return folder


def test_unpack_returns_the_packed_files(tmp_path: Path) -> None:
    source_folder = write_folder(tmp_path / "a", main="x = 1", sub__rules="y = 2")
    package = pack(source_folder)
    assert unpack(package.data) == {"main": b"x = 1", "sub/rules": b"y = 2"}
    assert digest_of(unpack(package.data)) == package.digest


def test_the_digest_depends_only_on_names_and_contents(tmp_path: Path) -> None:
    first = write_folder(tmp_path / "one", main="x = 1", rules="")
    second = write_folder(tmp_path / "two", rules="", main="x = 1")
    os.utime(second / "main", (5, 5))
    (second / "main").chmod(0o755)
    assert pack(first) == pack(second)
    assert digest_of({"a": b"bc"}) != digest_of({"ab": b"c"})
    (second / "main").write_text("x = 2")
    assert pack(first).digest != pack(second).digest


def test_hidden_and_compiled_files_are_not_packed(tmp_path: Path) -> None:
    source_folder = write_folder(tmp_path, main="x = 1")
    before = pack(source_folder)
    write_folder(source_folder, **{".git__config": "x"})
    (source_folder / ".swp").write_text("x")
    (source_folder / "__pycache__").mkdir(exist_ok=True)
    (source_folder / "__pycache__" / "main.pyc").write_text("x")
    assert pack(source_folder) == before


@pytest.mark.posix("it creates a symbolic link and a FIFO")
def test_links_and_pipes_are_refused(tmp_path: Path) -> None:
    (tmp_path / "secret").symlink_to("/etc/passwd")
    with pytest.raises(PluginLoadError, match="secret: only files and directories"):
        pack(tmp_path)
    (tmp_path / "secret").unlink()
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(PluginLoadError, match="pipe: only files and directories"):
        pack(tmp_path)
    with pytest.raises(PluginLoadError, match="No such file"):
        pack(tmp_path / "nowhere")


@pytest.mark.posix("Windows has no such names")
@pytest.mark.parametrize("name", ["maps\\cave.tmx", "caf\udce9.txt"])
def test_a_name_that_no_node_accepts_is_refused_with_its_folder(tmp_path: Path, name: str) -> None:
    (tmp_path / name).touch()
    with pytest.raises(PluginLoadError, match=f"{tmp_path.name}: rename"):
        pack(tmp_path)


@pytest.mark.posix("it creates symbolic links")
def test_a_virtual_environment_is_named_as_such(tmp_path: Path) -> None:
    venv.create(tmp_path / "env", symlinks=True)
    with pytest.raises(PluginLoadError, match=r"keep the virtual environment \S+env outside"):
        pack(tmp_path)


def test_too_many_or_too_large_files_are_refused(tmp_path: Path) -> None:
    for number in range(PLUGIN_FILES + 1):
        (tmp_path / f"f{number}").touch()
    with pytest.raises(PluginLoadError, match=f"more than {PLUGIN_FILES} files"):
        pack(tmp_path)
    big = tmp_path / "big"
    big.mkdir()
    with (big / "data").open("wb") as file:
        file.truncate(PLUGIN_BYTES + 1)
    with pytest.raises(PluginLoadError, match=f"more than {PLUGIN_BYTES} bytes.*data is its largest part"):
        pack(big)
    (big / "data").write_bytes(os.urandom(PLUGIN_PACKED_BYTES + 1000))
    with pytest.raises(PluginLoadError, match="at most 3145728 are allowed"):
        pack(big)


def bundle(content: Any) -> bytes:
    return zlib.compress(msgpack.packb(content))


NOT_INSIDE = ["../a", "/etc/passwd", "a/../b", "a//b", "./a", "", ".hidden", "a/.git/b", "a\0b", "a\\b"]


@pytest.mark.parametrize("name", NOT_INSIDE)
def test_names_outside_the_folder_are_refused(name: Any) -> None:
    with pytest.raises(PluginLoadError, match="name is not valid"):
        unpack(bundle([[name, b""]]))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "truncated"),
        (b"nonsense", "cannot be read"),
        (bundle({})[:-6], "truncated"),
        (bundle({"a": b""}), "cannot be read"),
        (bundle([["a", "text"]]), "a name and bytes"),
        (bundle([[5, b""]]), "a name and bytes"),
        (bundle([["a"]]), "a name and bytes"),
        (bundle([["a", b"1"], ["a", b"2"]]), "two files with the same name"),
        (bundle([[f"f{number}", b""] for number in range(PLUGIN_FILES + 1)]), "more than 512 files"),
        (zlib.compress(msgpack.packb([]) + b"more"), "follows its last file"),
        (b"\0" * (PLUGIN_PACKED_BYTES + 1), "at most"),
    ],
)
def test_an_invalid_package_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(PluginLoadError, match=reason):
        unpack(data)


@given(st.binary(max_size=200), st.booleans())
def test_unpack_raises_only_plugin_load_errors_for_random_bytes(data: bytes, compressed: bool) -> None:
    try:
        files = unpack(zlib.compress(data) if compressed else data)
    except PluginLoadError:
        return
    assert all(isinstance(content, bytes) for content in files.values())


@pytest.mark.slow
def test_a_package_that_expands_too_far_yields_no_file() -> None:
    with pytest.raises(PluginLoadError, match="more than"):
        next(unpack_each(bundle([["first", b""], ["second", bytes(PLUGIN_BYTES + (1 << 20))]])))


@pytest.mark.slow
def test_a_large_plugin_is_never_in_memory_whole(tmp_path: Path) -> None:
    for number in range(141):
        (tmp_path / f"{number}.tmx").write_bytes(b"0," * 156_000)
    tracemalloc.start()
    try:
        package = pack(tmp_path)
        assert sum(len(content) for _, content in unpack_each(package.data)) == package.size == 43_992_000
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()
    assert package.digest == folder_digest(tmp_path) == digest_of(unpack(package.data))
