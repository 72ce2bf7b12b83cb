"""`recover` of several groups, and of one that is to move to another node."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.cli.repair import recover
from connserver.cli.repair.recovery import Choice
from connserver.errors import ClusterError
from tests.support.admin import FakeAdmin
from tests.support.status import route


class Cluster(FakeAdmin):
    """Answers as gossip does; group 0 cannot begin, group 1 is not served again."""

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        if command == "routes":
            states = ("unavailable", "starting", "ready")
            return {
                "routes": [
                    route(n, state=state, node="n2", reason="it loads") for n, state in enumerate(states)
                ],
                "version": 1,
            }
        if command == "status":
            return {"groups": [{"since": [1, group], "replicas": ["n2"]} for group in range(3)]}
        assert command == "recover.begin" and arguments["roster"] == [1, arguments["group"], ["n2"]]
        if arguments["group"] == 0:
            raise ClusterError("n2 does not answer")
        return {"era": 2}


def test_an_error_of_one_group_does_not_stop_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recover, "SERVED_S", 0.0)
    choices = [Choice(group, "n2", False, 7, "", (1, 1)) for group in range(3)]
    cluster: Any = Cluster()
    rows, failures = recover._recover(cluster, choices)
    assert [(row["group"], row["primary"]) for row in rows] == [(1, ""), (2, "n2")]
    assert failures[0] == "group 0 has no new era: n2 does not answer"
    assert "group 1 has begun" in failures[1] and len(failures) == 2


class Moved(FakeAdmin):
    """Group 0 was on n1, which has no replica of it any more. n3 is to have it, and n2 has nothing to do with
    it."""

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        if command == "status":
            nodes = [{"name": name, "state": "alive"} for name in ("n1", "n2", "n3")]
            return {"nodes": nodes, "groups": [{"state": "unavailable"}]}
        if command == "routes":
            return {"routes": [route(0, replicas=["n1"])], "version": 1}
        assert command == "recover.look"
        if arguments["node"] != "n3":
            raise ClusterError(f"{arguments['node']} has no replica of group 0 yet")
        archive = {"state": "known", "era": 1, "view": 9, "op": 70, "is_foreign": False}
        state = {"status": "recovering", "log_view": -1, "problem": "see `cs-cluster recover`"}
        return {"era": 1, "view": 0, "head": 0, "commit": 0, "base": 0, "archive": archive, **state}


def test_a_group_without_any_log_goes_on_where_it_is_to_move() -> None:
    cluster: Any = Moved()
    (choice,) = recover._choose(cluster, (0,), node=None, from_archive=False)
    assert (choice.node, choice.archive, choice.op) == ("n3", True, 70)
