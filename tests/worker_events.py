"""A pytest plugin that makes the xdist workers send less, because a test's events cost more than many tests.

xdist sends six events for each test. A quiet run needs two: the result, and that the test has ended.
"""

from __future__ import annotations

import json
from collections.abc import Generator
from typing import Any

import pytest

MIN_DURATION_S = 0.005
"""`--durations` hides shorter phases."""


def is_uneventful(report: pytest.TestReport) -> bool:
    return report.when != "call" and not report.sections and report.duration < MIN_DURATION_S


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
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
    return {"packed": json.dumps(data), "is_uneventful": is_uneventful(report)}


@pytest.hookimpl(tryfirst=True)
def pytest_report_from_serializable(data: dict[str, Any]) -> None:
    data.update(json.loads(data.pop("packed", "{}")))
