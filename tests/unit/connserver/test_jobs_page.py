"""The code of docs/jobs.md does what the page says, against a real HTTP server."""

from __future__ import annotations

from typing import Any

import pytest

from partition.testing import TestWorld
from tests.support.docs import python_blocks
from tests.support.web_service import web_service

pytestmark = pytest.mark.slow

SILENT = "The oracle is silent."


@pytest.fixture
def page(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    names = {"__name__": __name__}
    exec(compile("\n".join(python_blocks("jobs.md")), "jobs.md", "exec", dont_inherit=True), names)
    return names


def test_the_test_on_the_page_passes(page: dict[str, Any]) -> None:
    with web_service() as service:
        page["test_a_question_is_paid_once"](service.url)
    assert len(service.requests) > 2


@pytest.mark.parametrize(
    ("statuses", "seconds", "requests", "gold", "prophecy"),
    [
        ([429], 2.5, 1, 15, ""),
        ([429, 503], 6, 3, 15, "WHY?"),
        ([400], 2, 1, 20, SILENT),
        ([503] * 9, 8, 4, 20, SILENT),
    ],
)
def test_an_absent_player_gets_an_answer_or_the_gold(
    page: dict[str, Any], statuses: list[int], seconds: float, requests: int, gold: int, prophecy: str
) -> None:
    with web_service() as service:
        service.statuses += statuses
        world = TestWorld([page["plugin"]], secrets={"ORACLE_URL": service.url, "ORACLE_KEY": "test-key"})
        ann = world.login("ann").world("temple")
        assert ann.call("temple.ask", question="why?")["status"] == 0
        ann.leave()
        world.advance(seconds)
    (pilgrim,) = world.all("pilgrim").values()
    assert (pilgrim["gold"], pilgrim["prophecy"]) == (gold, prophecy)
    assert service.requests == [service.requests[0]] * requests
