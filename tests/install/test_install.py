"""Every documented way to install ends with a played match.

`scripts/trials/try-install` adds other Pythons.
"""

from __future__ import annotations

import re
import sys
import sysconfig
import tarfile
import zipfile
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from tests.install.methods import METHODS, PRIVATE_FILES, package, repository, run, with_pip
from tests.support.shared import public_directory

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

CLIENT_ALONE = """
import importlib, pkgutil, sys
sys.modules.update(dict.fromkeys(("fcntl", "resource", "pwd")))  # missing on Windows
import connserver
from connserver.client import Client, SyncClient
for module in pkgutil.walk_packages(connserver.__path__, "connserver."):
    importlib.import_module(module.name)
try:
    from connserver import Plugin
except ImportError as error:
    print(error)
"""


@pytest.fixture(autouse=True)
def _compile_on_import(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compiling every module of every library would take most of pip's time."""
    monkeypatch.setenv("PIP_COMPILE", "0")


def files_of(archive: Path) -> set[str]:
    if archive.suffix == ".whl":
        with zipfile.ZipFile(archive) as wheel:
            return set(wheel.namelist())
    with tarfile.open(archive) as sdist:
        return set(sdist.getnames())


@pytest.mark.parametrize(
    "method", [pytest.param(name, marks=[pytest.mark.ci] if name == "wheel" else []) for name in METHODS]
)
def test_a_new_game_is_played_after_installing(method: str) -> None:
    with public_directory() as directory:
        installation = METHODS[method](sys.executable, directory)
        installation.play_first_game(directory)
        no_browser = {"DISPLAY": "", "WAYLAND_DISPLAY": "", "SSH_CONNECTION": "test"}
        url = run(installation.command, "docs", cwd=directory, XDG_CACHE_HOME=str(directory), **no_browser)
        site = Path(unquote(urlsplit(url.strip()).path)).parent
        assert (site / "docs" / "tutorial.html").exists() and (site / "clients/godot/README.html").exists()


@pytest.mark.parametrize("source", ["directory", "sdist"])
def test_the_client_works_without_the_server(source: str, tmp_path: Path) -> None:
    sources = {"directory": repository() / "clients/python", "sdist": package("connserver_client-*.tar.gz")}
    installation = with_pip(sources[source], sys.executable, tmp_path)
    assert run(installation.python, "-I", "-c", CLIENT_ALONE, cwd=tmp_path) == (
        "Plugin is part of the server: install connserver instead of connserver-client\n"
    )


def test_uninstalling_the_client_from_under_the_server_is_explained(tmp_path: Path) -> None:
    with zipfile.ZipFile(package("connserver-*.whl")) as wheel:
        wheel.extractall(
            tmp_path, files_of(package("connserver-*.whl")) - files_of(package("connserver_client-*.whl"))
        )
    program = f"import sys; sys.path += {[str(tmp_path), sysconfig.get_path('purelib')]}\n"
    program += "from connserver.cli import main; main(['dev'])"
    with pytest.raises(AssertionError, match="install connserver again"):
        run(sys.executable, "-I", "-S", "-c", program, cwd=tmp_path)  # -S: without the checkout's .pth file


def test_a_wheel_built_from_the_sdist_is_complete() -> None:
    assert files_of(package("connserver-*.whl")) == files_of(package("direct/connserver-*.whl"))


@pytest.mark.parametrize("pattern", ["connserver-*.whl", "connserver_client-*.whl"])
def test_dependencies_come_from_the_package_index(pattern: str) -> None:
    """PyPI rejects a package that depends on a URL."""
    (name,) = (name for name in files_of(package(pattern)) if name.endswith(".dist-info/METADATA"))
    with zipfile.ZipFile(package(pattern)) as wheel:
        required = re.findall(r"^Requires-Dist: (.*)", wheel.read(name).decode(), re.MULTILINE)
    assert required and not [
        requirement for requirement in required if "@" in requirement or requirement.startswith("connserver-")
    ]


@pytest.mark.parametrize("pattern", ["direct/connserver-*.whl", "connserver-*.tar.gz"])
def test_games_and_secrets_in_a_clone_are_not_packed(pattern: str) -> None:
    assert not [name for name in files_of(package(pattern)) if name.endswith(PRIVATE_FILES)]
