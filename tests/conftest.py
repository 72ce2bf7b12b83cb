"""What holds for all tests: signals as at a terminal, no time limits for generated examples, and how tests
are spread over the processors."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

from connserver.config import LocalConfig, locations
from tests import distribution, suites
from tests.support import shared

ROOT = Path(__file__).resolve().parent

ORDER = (
    "smoke",
    "failures",
    "clients",
    "integration/test_docs.py",
    "compatibility",
    "install",
    "integration",
    "plugins",
    "simulation",
)
"""Folders and files in the order in which they begin; the others come last. Long ones are first."""

ONE_AT_A_TIME = "failures"
"""Tests in this folder load a cluster as much as they can. Two of them at once would disturb each other."""

INDEPENDENT = ("install/test_install.py", "simulation/test_whole.py", "simulation/test_directed.py")
"""Files with long tests that share nothing: each test may run in any process. Others stay together."""

# A shell starts what runs in its background with SIGINT ignored, and children inherit that: then ^C
# could not be shown to end anything.
signal.signal(signal.SIGINT, signal.default_int_handler)

# A busy machine can take any time for an example.
settings.register_profile("untimed", deadline=None)
settings.load_profile("untimed")


def pytest_configure(config: pytest.Config) -> None:
    """Make the shared folder in the first process, before it starts the others. It has the state of clusters
    that are started without `--state-dir`."""
    # no test may see or change a cluster of whoever runs it
    os.environ["CS_STATE_DIR"] = str(shared.folder() / "state")
    if os.environ.get("PYTEST_XDIST_WORKER") in distribution.ADDITIONAL:
        os.nice(distribution.PRIORITY)


@pytest.fixture(scope="session", autouse=True)
def _no_state_of_this_host() -> Iterator[None]:
    """A configuration made in code ignores CS_STATE_DIR, and only root may create its default folder."""
    make = locations._make

    def checked(path: Path, mode: int) -> Path:
        assert not path.is_relative_to(LocalConfig().state_dir), "give this test's LocalConfig a state_dir"
        return make(path, mode)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(locations, "_make", checked)
        yield


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """One for each core, and additional ones for the whole slow suite; none for a single file or test."""
    if len(config.args) == 1 and ".py" in config.args[0]:
        return 0
    is_whole = config.args == config.getini("testpaths") and suites.selected_suite(config) == "slow"
    return distribution.PROCESSORS + (len(distribution.ADDITIONAL) if is_whole else 0)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> distribution.Distribution | None:
    """With `--dist loadgroup`, which is the default here."""
    is_default = config.getoption("dist") == "loadgroup"
    return distribution.Distribution(config, log) if is_default else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Sort the tests, and say which must run in the same process."""

    names = {path: path.relative_to(ROOT).as_posix() for path in {item.path for item in items}}
    places = {
        path: next((at for at, begin in enumerate(ORDER) if name.startswith(begin)), len(ORDER))
        for path, name in names.items()
    }
    items.sort(key=lambda item: places[item.path])
    is_distributed = getattr(config.option, "loadgroup", False)
    for item in items if is_distributed else ():
        name = names[item.path]
        if name.startswith(ONE_AT_A_TIME):
            item.add_marker(pytest.mark.xdist_group(ONE_AT_A_TIME))
        elif name not in INDEPENDENT:
            item.add_marker(pytest.mark.xdist_group(name))
