"""The additional processes of a test run get only tests that wait or compute."""

from __future__ import annotations

from collections import OrderedDict
from types import SimpleNamespace

import pytest

from tests.distribution import PROCESSORS, Distribution

BUSY = ["failures", "integration/test_up.py"]
QUIET = ["clients/test_cpp.py"]
WITHOUT_CLUSTER = ["tests/simulation/test_whole.py::test_x[1]", "unit/a.py"]
GROUPS = (BUSY[0], WITHOUT_CLUSTER[0], *QUIET, BUSY[1], WITHOUT_CLUSTER[1])


class Process:
    """A process of pytest-xdist; `got`: the indexes of its tests."""

    def __init__(self, name: str) -> None:
        self.gateway = SimpleNamespace(id=name)
        self.got: list[int] = []
        self.ended = False

    def send_runtest_some(self, indexes: list[int]) -> None:
        self.got += indexes

    def shutdown(self) -> None:
        self.ended = True


@pytest.mark.parametrize(
    ("number", "expected"),
    [
        (0, BUSY + QUIET + WITHOUT_CLUSTER),
        (PROCESSORS, QUIET + WITHOUT_CLUSTER),
        (PROCESSORS + 1, WITHOUT_CLUSTER + QUIET),
    ],
)
def test_each_process_takes_what_suits_it_first(number: int, expected: list[str]) -> None:
    process = Process(f"gw{number}")
    scheduler = object.__new__(Distribution)
    scheduler.workqueue = OrderedDict((group, {group: False}) for group in GROUPS)
    scheduler.assigned_work = {}
    scheduler.registered_collections = {process: GROUPS}  # type: ignore[dict-item]
    while not process.ended:
        scheduler._assign_work_unit(process)  # type: ignore[arg-type]
    assert [GROUPS[index] for index in process.got] == expected
