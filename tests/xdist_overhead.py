"""A pytest plugin that reduces the cost of running ten thousand short tests in xdist's workers."""

from __future__ import annotations

import json
import os
from collections.abc import Generator
from typing import Any

import pytest

MIN_DURATION_S = 0.005
"""`--durations` hides shorter phases."""


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let one worker collect backwards, so that in a fresh clone each compiles only half of the files.

    All workers must end up with the same list, so sort parameters whose order depends on imports. In a
    conftest.py, this hook would not be called for subdirectories.
    """
    report = yield
    if isinstance(collector, pytest.Directory) and os.environ.get("PYTEST_XDIST_WORKER") == "gw1":
        report.result.reverse()
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    """In a quiet run, send two of a test's six events: its result, and that it has ended."""
    config = session.config
    if not hasattr(config, "workerinput") or config.get_verbosity() >= 0 or config.getoption("xmlpath"):
        return
    (worker,) = (plugin for plugin in config.pluginmanager.get_plugins() if hasattr(plugin, "sendevent"))
    send = worker.sendevent

    def send_if_needed(name: str, **event: Any) -> None:
        if name not in ("logstart", "logfinish") and not event.get("data", {}).get("is_uneventful"):
            send(name, **event)

    worker.sendevent = send_if_needed


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable(report: object) -> Generator[None, Any, Any]:
    """Pack the reports of passed tests. xdist's own serializer takes longer than a typical unit test."""
    data = yield
    if type(report) is not pytest.TestReport or not report.passed or report.user_properties:
        return data
    is_uneventful = report.when != "call" and not report.sections and report.duration < MIN_DURATION_S
    return {"packed": json.dumps(data), "is_uneventful": is_uneventful}


@pytest.hookimpl(tryfirst=True)
def pytest_report_from_serializable(data: dict[str, Any]) -> None:
    data.update(json.loads(data.pop("packed", "{}")))
