"""A pytest plugin that divides the tests into the quick suite (`./cs test`) and the slow one (`--slow`).

Every test is in exactly one of them. A *portable* test needs no browser, compiler, Mono or root, and takes
well under a second. The cheapest of those are the quick suite; the others are listed in left_to_ci.txt, which
marks them `ci`. `--all` runs both suites together, and tests that are selected by path, `-k` or `-m` run
whichever suite they are in. Outside Linux, only the portable tests run.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Generator
from functools import cache
from math import inf
from pathlib import Path
from typing import NoReturn

import pytest

ROOT = Path(__file__).resolve().parent

QUICK = ("unit", "scenarios", "plugins", "simulation", "smoke")
"""The directories of the quick suite, except for their tests that are marked `slow` or `ci`."""

LEFT_TO_CI = ROOT / "left_to_ci.txt"
LEFT_OUT = """\
The quick suite left out the costlier unit tests, most simulations, and all real clusters but one.
  ./cs test -m ci     runs those that CI runs, in about six minutes
  ./cs test --slow    runs all of them, in about an hour; some need root, Chromium or g++"""

NOT_APPLICABLE = "not applicable: "
"""The prefix of a skip reason that --fail-on-skip allows, because no tool or permission is missing."""

PLATFORMS = {
    "linux": ("Linux", sys.platform == "linux"),
    "posix": ("Linux or macOS", sys.platform != "win32"),
    "windows": ("Windows", sys.platform == "win32"),
}
"""The markers of tests that need an operating system: its name, and whether this is it."""

RUNS_SLOW_SUITE = sys.platform == "linux"
SLOW_SUITE_SKIP = f"{NOT_APPLICABLE}the slow suite needs Linux"
PORTABLE = (ROOT / "integration" / "test_storage_loopback.py",)
"""The files of the slow suite that run on every system nevertheless."""

HAS_RUN = pytest.StashKey[bool]()


class SkippedModule(pytest.Module):
    """A file of the slow suite outside Linux, where importing it could fail."""

    def collect(self) -> NoReturn:
        pytest.skip(SLOW_SUITE_SKIP)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="run the slow suite instead of the quick one")
    parser.addoption("--all", action="store_true", help="run the quick and the slow suite together")
    parser.addoption("--fail-on-skip", action="store_true", help="a test that is skipped fails")
    parser.addoption("--postgres", type=Path, metavar="BIN", help="the PostgreSQL for tests of the archive")


def pytest_configure(config: pytest.Config) -> None:
    for marker in (
        "slow(after=0): in the slow suite, except for the first `after` cases of a parametrized test",
        "ci: a test of the slow suite that .ci/run also runs without --release",
        *(f"{marker}(reason): needs {name}" for marker, (name, _) in PLATFORMS.items()),
    ):
        config.addinivalue_line("markers", marker)


def selected_suite(config: pytest.Config) -> str:
    """Return "quick", "slow", or "" if the command line selects tests from both."""
    if config.getoption("all"):
        return ""
    if config.getoption("slow"):
        return "slow"
    is_selection = (
        config.args != config.getini("testpaths") or config.option.keyword or config.option.markexpr
    )
    return "" if is_selection else "quick"


def is_in_quick_directory(path: Path) -> bool:
    return not path.is_relative_to(ROOT) or path.relative_to(ROOT).parts[0] in QUICK


@cache
def left_to_ci() -> dict[str, int]:
    """Return the listed functions, each with the number of its first cases that stay quick."""
    lines = LEFT_TO_CI.read_text(encoding="utf-8").splitlines() if LEFT_TO_CI.exists() else []
    entries = (line.partition(" ") for line in lines if not line.startswith("#"))
    return {name: int(kept or 0) for name, _, kept in entries}


def costly_tests(portable: list[pytest.Item]) -> set[pytest.Item]:
    listed = left_to_ci()
    cases: Counter[str] = Counter()
    costly = set()
    for item in portable:
        function = item.nodeid.partition("[")[0]
        cases[function] += 1
        if cases[function] > listed.get(function, inf):
            costly.add(item)
    return costly


def portable_tests(items: list[pytest.Item]) -> list[pytest.Item]:
    paths = set(filter(is_in_quick_directory, {item.path for item in items}))
    cases: Counter[str] = Counter()
    portable = []
    for item in items:
        function = item.nodeid.partition("[")[0]
        cases[function] += 1
        slow = item.get_closest_marker("slow")
        if item.path in paths and (slow is None or cases[function] <= slow.kwargs.get("after", 0)):
            portable.append(item)
    return portable


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep the quick suite from even importing the other directories."""
    if collection_path.parent == ROOT and selected_suite(config) == "quick":
        return None if is_in_quick_directory(collection_path) else True
    return None


def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.Module | None:
    if RUNS_SLOW_SUITE or is_in_quick_directory(module_path) or module_path in PORTABLE:
        return None
    return SkippedModule.from_parent(parent, path=module_path)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    portable = portable_tests(items)
    costly = costly_tests(portable)
    for item in costly:
        item.add_marker(pytest.mark.ci)
    if not RUNS_SLOW_SUITE:
        for item in set(items).difference(portable):
            if item.path not in PORTABLE:
                item.add_marker(pytest.mark.skip(SLOW_SUITE_SKIP))
    if suite := selected_suite(config):
        quick = set(portable) - costly
        selected = quick if suite == "quick" else set(items) - quick
        config.hook.pytest_deselected(items=[item for item in items if item not in selected])
        items[:] = [item for item in items if item in selected]


def pytest_unconfigure(config: pytest.Config) -> None:
    has_run = config.stash.get(HAS_RUN, False) and not hasattr(config, "workerinput")
    if has_run and selected_suite(config) == "quick":
        config.get_terminal_writer().line(f"\n{LEFT_OUT}")


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    is_complete = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
    session.config.stash[HAS_RUN] = is_complete and not session.config.option.collectonly


def pytest_itemcollected(item: pytest.Item) -> None:
    for mark in list(item.iter_markers()):
        name, is_this = PLATFORMS.get(mark.name, ("", True))
        if not is_this:
            item.add_marker(pytest.mark.skip(f"{NOT_APPLICABLE}needs {name}: {mark.args[0]}"))


def _fail_if_skipped(config: pytest.Config, report: pytest.TestReport | pytest.CollectReport) -> None:
    if config.getoption("fail_on_skip") and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(NOT_APPLICABLE):
            report.outcome = "failed"
            report.longrepr = f"skipped, which --fail-on-skip forbids: {reason}"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_if_skipped(item.config, report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_if_skipped(collector.config, report)
    return report
