"""What the installer, and a clone itself, need from each operating system."""

from __future__ import annotations

import ast
import io
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.installer import host, say
from scripts.installer.environment import Environment

ROOT = Path(__file__).resolve().parents[3]


def test_the_lock_is_exclusive_and_leaves_its_file_readable(environment: Environment) -> None:
    lock = environment.lock()
    lock.write_bytes(b"pins")
    with lock.open("rb") as second:
        with lock.open("rb") as first:
            assert host.try_lock(first.fileno()) and not host.try_lock(second.fileno())
            assert lock.read_bytes() == b"pins"
        assert host.try_lock(second.fileno())


@pytest.mark.windows("only cs.cmd cannot know what was typed")
def test_the_script_is_named_so_that_powershell_finds_it(
    environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    clone = environment.clone
    assert host.as_typed("cs.cmd", clone) == r".\cs.cmd"
    assert host.as_typed("cs.cmd", clone.parent) == r"..\cs.cmd"
    assert host.as_typed("cs.cmd", Path(r"Q:\clone")) == r"Q:\clone\cs.cmd"
    assert host.as_typed("./cs", clone) == "./cs"
    monkeypatch.setenv("PATH", str(clone))
    assert host.as_typed("cs.cmd", clone) == "cs.cmd"


@pytest.mark.windows("Linux recognizes a cluster by its command lines")
def test_an_environment_whose_libraries_are_loaded_is_in_use(environment: Environment) -> None:
    import zmq  # noqa: F401

    assert host.runs_cluster(Path(sys.prefix)) and not host.runs_cluster(environment.path)


def test_piped_messages_are_utf8_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = io.BytesIO()
    with monkeypatch.context() as patch:
        patch.delenv("PYTHONIOENCODING", raising=False)
        patch.setattr(sys, "platform", "win32")
        patch.setattr(sys, "stderr", io.TextIOWrapper(pipe, "cp1252"))
        host.configure_output()
        say("Zoë's 游戏")
        assert pipe.getvalue().rstrip() == "cs: Zoë's 游戏".encode()


def test_the_installer_needs_only_the_standard_library_of_an_old_python() -> None:
    for file in (ROOT / "scripts/installer").glob("*.py"):
        source = file.read_text(encoding="utf-8")
        ast.parse(source, feature_version=(3, 9))
        imported = set(re.findall(r"(?m)^ *(?:from|import) (\w+)", source))
        assert imported <= sys.stdlib_module_names - {"tomllib"}


def test_windows_and_macos_can_check_out_every_file() -> None:
    if not shutil.which("git") or not (ROOT / ".git").exists():
        pytest.skip("needs Git and a clone")
    listing = subprocess.check_output(["git", "ls-files", "-sz"], cwd=ROOT, encoding="utf-8").split("\0")
    assert not [entry for entry in listing if entry.startswith("120000")], "symbolic links"
    names = [entry.partition("\t")[2].lower() for entry in listing]
    assert len(set(names)) == len(names), "names that differ only in case"
    illegal = re.compile(r'[<>:"|?*\\]|[. ](/|$)|(^|/)(con|prn|aux|nul|com\d|lpt\d)([./]|$)')
    assert not list(filter(illegal.search, names))
