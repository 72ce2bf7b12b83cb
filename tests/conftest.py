"""Setup for all tests: their order, and their distribution among processes."""

from __future__ import annotations

import gc
import os
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from connserver.telemetry import lines
from tests import distribution, suites
from tests.support import alert_coverage

pytest_plugins = ["tests.isolation", "tests.xdist_overhead"]

ROOT = Path(__file__).resolve().parent

ORDER = (
    "smoke",
    "failures",
    "deploy",
    "clients",
    "integration/test_docs.py",
    "compatibility",
    "install",
    "integration",
    "unit/partition/kernel/test_rules.py",
    "plugins",
    "simulation",
    "unit/partition",
    "unit/gossip",
    "unit/connserver/parts",
)
"""Directories and files in the order in which they start, the long ones first. All others come last."""

SERIAL = "failures"
"""The tests in this directory saturate the machine, so they run one at a time."""

INDEPENDENT = (
    "install/test_install.py",
    "integration/test_late_confirmations.py",
    "simulation/test_whole.py",
    "simulation/test_directed.py",
)
"""Files whose long tests share nothing and can run in any process. Every other file stays in one process."""

FILTERS = ("keyword", "markexpr", "deselect", "ignore", "ignore_glob", "lf")
"""The options of pytest that leave tests out."""

LAST_FILE = pytest.StashKey[Path]()


class EarlyFailures:
    """Prints each failure at once, because the summary of the slow suite comes most of an hour later."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            lines = [line[:300] for line in report.longreprtext.splitlines()]
            errors = [line for line in lines if line.startswith("E ")] or lines
            self._config.get_terminal_writer().line("\n".join(["", f"FAILED {report.nodeid}", *errors[:5]]))


def pytest_configure(config: pytest.Config) -> None:
    takes_long = _runs_whole_suite(config) or config.getoption("slow")
    if takes_long and not hasattr(config, "workerinput"):
        config.pluginmanager.register(EarlyFailures(config))
    if os.environ.get("PYTEST_XDIST_WORKER") in distribution.ADDITIONAL and hasattr(os, "nice"):
        os.nice(distribution.PRIORITY)


def _runs_whole_suite(config: pytest.Config) -> bool:
    is_filtered = any(config.getoption(name, None) for name in FILTERS)
    return config.args == config.getini("testpaths") and not is_filtered


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use one worker per core, more with the whole slow suite, and none for a single file or test."""
    if len(config.args) == 1 and ".py" in config.args[0]:
        return 0
    is_whole = config.args == config.getini("testpaths") and any(map(config.getoption, ("slow", "all")))
    return distribution.PROCESSORS + (len(distribution.ADDITIONAL) if is_whole else 0)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> distribution.Distribution | None:
    """Replace the scheduler of `--dist loadgroup`, which is this project's default."""
    is_default = config.getoption("dist") == "loadgroup"
    return distribution.Distribution(config, log) if is_default else None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the imported modules and collected tests from the garbage collector.

    They live until the end of the run, and scanning them would pause a test for half a second each time.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(100_000)  # little becomes cyclic garbage before a test ends
        gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Collect garbage between tests, when a world is scanned only once and is still in the CPU cache.

    What survives a file is frozen, so that a test's own full collection does not scan the whole run.
    """
    if item.config.stash.get(LAST_FILE, None) != item.path:
        item.config.stash[LAST_FILE] = item.path
        gc.collect()
        gc.freeze()
    elif gc.get_count()[0] > 3_000:
        gc.collect(1)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Sort the tests, and group those that must run in the same process."""
    names = {path: path.relative_to(ROOT).as_posix() for path in {item.path for item in items}}
    ranks = {
        path: next((rank for rank, prefix in enumerate(ORDER) if name.startswith(prefix)), len(ORDER))
        for path, name in names.items()
    }
    items.sort(key=lambda item: (ranks[item.path], names[item.path]))
    is_distributed = getattr(config.option, "loadgroup", False)
    for item in items if is_distributed else ():
        name = names[item.path]
        if name.startswith(SERIAL):
            item.add_marker(pytest.mark.xdist_group(SERIAL))
        elif name not in INDEPENDENT:
            item.add_marker(pytest.mark.xdist_group(name))


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """Report the alerts that the complete, successful slow suite has not raised.

    That fails the run only with --fail-on-skip, because a skipped test may be the one that raises an alert.
    """
    gc.freeze()  # the collections at exit would take so long that xdist interrupts them, with a warning
    config = session.config
    is_worker = hasattr(config, "workerinput")
    if is_worker or exitstatus or config.option.collectonly or not _runs_whole_suite(config):
        return
    has_slow_suite = suites.RUNS_SLOW_SUITE and suites.selected_suite(config) != "quick"
    if has_slow_suite and (names := alert_coverage.never_raised()):
        config.get_terminal_writer().line(f"\nNo test has raised these alerts: {', '.join(names)}", red=True)
        if config.getoption("fail_on_skip"):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(autouse=True)
def _forget_secrets() -> None:
    """A process redacts a secret forever, which would change the incidents of later tests."""
    lines._hidden.clear()
    lines._hidden_spellings.clear()
