"""The choice of a Python."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

import pytest

from scripts.installer import REQUIRED_PYTHON, InstallError, install, pythons
from scripts.installer.environment import Environment
from scripts.installer.pythons import Python, describe, find_python
from scripts.installer.wheels import MissingWheelError, Pip

USUAL = Python("usual", (3, 15), "win-amd64")


@pytest.mark.parametrize(
    "other",
    [
        USUAL._replace(version=(3, 14)),
        USUAL._replace(version=(3, 99)),
        USUAL._replace(platform="win32"),
        USUAL._replace(platform="win-arm64"),
        USUAL._replace(is_free_threaded=True),
        USUAL._replace(is_optimized=False),
        USUAL._replace(has_venv=False),
    ],
)
def test_the_usual_build_is_preferred_to_the_default_python(
    monkeypatch: pytest.MonkeyPatch, other: Python
) -> None:
    monkeypatch.delenv("PYTHON", raising=False)
    monkeypatch.setattr(pythons, "_programs", lambda: ["default", "usual"])
    monkeypatch.setattr(pythons, "describe", {"default": other, "usual": USUAL}.get)
    assert find_python() == USUAL


@pytest.mark.parametrize(
    ("python", "message"),
    [
        (USUAL._replace(version=(3, 14)), "usual is Python 3.14, which is too old; install Python 3.15"),
        (USUAL._replace(has_musl=True), "Alpine has musl"),
        (None, "chosen is not a working Python 3"),
    ],
)
def test_a_chosen_python_is_not_replaced_silently(
    monkeypatch: pytest.MonkeyPatch, python: Python | None, message: str
) -> None:
    monkeypatch.setenv("PYTHON", "chosen")
    monkeypatch.setattr(pythons, "describe", lambda program: python if program == "chosen" else USUAL)
    with pytest.raises(InstallError, match=message):
        find_python()


def test_a_virtual_environment_stands_for_its_base() -> None:
    python = describe(sys.executable)
    assert python and python.version == sys.version_info[:2]
    assert Path(python.path).exists() and not (Path(python.path).parents[1] / "pyvenv.cfg").exists()


def test_the_installer_requires_the_python_of_the_package(pytestconfig: pytest.Config) -> None:
    project = tomllib.loads((pytestconfig.rootpath / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["requires-python"] == f">=3.{REQUIRED_PYTHON[1]}"


@pytest.mark.parametrize(
    ("python", "remedy"),
    [
        (USUAL, "^no wheel; install C and Rust compilers"),
        (USUAL._replace(is_free_threaded=True), r"(?s)no wheel.*set PYTHON.*3\.15.*`./cs --compile"),
    ],
)
def test_a_missing_wheel_has_a_remedy(
    environment: Environment, monkeypatch: pytest.MonkeyPatch, python: Python, remedy: str
) -> None:
    def fail(pip: Pip) -> None:
        raise MissingWheelError("no wheel")

    monkeypatch.setattr(install, "find_python", lambda: python)
    monkeypatch.setattr("subprocess.call", lambda command, **_: 0)
    monkeypatch.setattr(Pip, "install_lock", fail)
    with pytest.raises(InstallError, match=remedy):
        install.Installer(environment, "./cs", may_compile=False).install([])
