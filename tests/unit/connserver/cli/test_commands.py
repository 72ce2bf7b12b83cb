"""failover, balance, recover and status with a fake cluster: the requests that they send and their output."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
from click.testing import CliRunner, Result

from connserver.cli import group, waiting
from connserver.cli.repair import failover, recover
from connserver.cli.status import _about_process, _group_rows, _problems, _processes, _report, replica_state
from connserver.errors import ClusterError

NODES = ("n1", "n2", "n3")


class FakeCluster:
    """Three groups with their primary on n1. `on`: functions that answer commands instead of this class."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, dict[str, Any]]] = []
        self.routes = [route(number) for number in range(3)]
        self.holdings = {name: holding(name) for name in NODES}
        self.states = dict.fromkeys(NODES, "alive")
        self.archive: dict[str, Any] = {
            "state": "known", "is_foreign": False, "living": "", "era": 1, "view": 3, "op": 80
        }  # fmt: skip
        self.world: dict[str, Any] = {"state": "known", "cut": [], "complete_at": "", "behind_s": 0.0}
        self.on: dict[str, Callable[..., Any]] = {}

    def __enter__(self) -> FakeCluster:
        return self

    def __exit__(self, *exception: object) -> None:
        pass

    def ask(self, command: str, **arguments: Any) -> Any:
        self.asked.append((command, arguments))
        if command in self.on:
            return self.on[command](**arguments)
        if command == "routes":
            return {"routes": [dict(row) for row in self.routes]}
        if command == "status":
            groups = [{"id": row["group"], "state": row["state"]} for row in self.routes]
            return {"nodes": [{"name": n, "state": s} for n, s in self.states.items()], "groups": groups}
        if command == "recover.world":
            return self.world
        assert command == "recover.look", command
        return {**self.holdings[arguments["node"]], "archive": self.archive}

    def told(self, command: str) -> list[dict[str, Any]]:
        return [arguments for name, arguments in self.asked if name == command]

    def move(self, number: int, node: str) -> None:
        self.routes[number] |= {"node": node, "view": self.routes[number]["view"] + 1, "state": "ready"}


def route(number: int) -> dict[str, Any]:
    names = {"group": number, "node": "n1", "replicas": list(NODES), "state": "ready", "reason": ""}
    return {**names, "era": 1, "view": 0}


def holding(node: str, status: str = "normal") -> dict[str, Any]:
    able = status in ("normal", "view_change")
    numbers = {"era": 1, "view": 4, "log_view": 3 if able else -1, "head": 100 * able, "commit": 95 * able}
    return {"node": node, "status": status, **numbers, "base": 10 * able, "problem": ""}


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    made = FakeCluster()
    for module in (failover, recover):
        monkeypatch.setattr(module, "admin", lambda context: made)
    monkeypatch.setattr(failover, "HANDOFF_S", 0.1)
    monkeypatch.setattr(recover, "ARCHIVE_S", 0.1)
    monkeypatch.setattr(recover, "ENDED_S", 0.1)
    monkeypatch.setattr(recover, "SERVED_S", 0.1)
    monkeypatch.setattr(waiting, "POLL_S", 0.001)
    return made


def run(*arguments: str, given: str | None = None) -> Result:
    return CliRunner().invoke(group, list(arguments), input=given)


class TestFailover:
    def test_it_waits_for_the_new_primary_and_names_it(self, cluster: FakeCluster) -> None:
        cluster.on["failover"] = lambda group: cluster.move(group, "n3")
        done = run("failover", "2")
        assert done.exit_code == 0, done.output
        assert done.output.startswith("group 2: n1 → n3 in ") and done.output.endswith(" ms (view 1)\n")
        assert cluster.told("failover") == [{"group": 2}]

    def test_to_a_node_as_json(self, cluster: FakeCluster) -> None:
        cluster.on["failover"] = lambda group, to: cluster.move(group, to)
        answer = json.loads(run("failover", "0", "--to", "n2", "--json").output)
        assert answer.pop("took_ms") >= 0
        assert answer == {"group": 0, "from": "n1", "to": "n2", "view": 1}

    def test_a_move_to_another_node_than_requested_is_an_error(self, cluster: FakeCluster) -> None:
        cluster.on["failover"] = lambda group, to: cluster.move(group, "n3")
        error = run("failover", "0", "--to", "n2").exception
        assert isinstance(error, ClusterError) and "went to n3, not to n2" in str(error)

    def test_a_move_that_does_not_complete_is_an_error(self, cluster: FakeCluster) -> None:
        cluster.on["failover"] = lambda group: cluster.move(group, "n1")
        error = run("failover", "0").exception
        assert isinstance(error, ClusterError) and "group 0 is still on n1" in str(error)
        cluster.on["failover"] = lambda group: cluster.routes[0].update(
            node="n2", state="starting", reason="it loads"
        )
        error = run("failover", "0").exception
        assert isinstance(error, ClusterError) and "group 0 waits for n2: it loads" in str(error)

    def test_a_group_that_is_not_served_or_does_not_exist_is_refused(self, cluster: FakeCluster) -> None:
        cluster.routes[0] |= {"state": "unavailable", "reason": "n2 is dead"}
        error = run("failover", "0").exception
        assert isinstance(error, ClusterError) and "group 0 is unavailable: n2 is dead" in str(error)
        error = run("failover", "7").exception
        assert isinstance(error, ClusterError) and "the groups are 0 to 2" in str(error)
        assert not cluster.told("failover")


class TestBalance:
    def test_groups_go_back_to_their_first_node_one_by_one(self, cluster: FakeCluster) -> None:
        for number, replicas in enumerate((["n1", "n2", "n3"], ["n2", "n3", "n1"], ["n3", "n1", "n2"])):
            cluster.routes[number]["replicas"] = replicas
        cluster.on["failover"] = lambda group, to: cluster.move(group, to)
        done = run("balance")
        assert done.exit_code == 0, done.output
        assert [line.split(" in ")[0] for line in done.output.splitlines()] == [
            "group 1: n1 → n2",
            "group 2: n1 → n3",
        ]
        assert run("balance").output.startswith("nothing to move: ")

    def test_a_group_that_cannot_be_moved_is_reported_and_the_others_move(self, cluster: FakeCluster) -> None:
        for row in cluster.routes:
            row["replicas"] = ["n2", "n1", "n3"]

        def refuse(group: int, to: str) -> None:
            if group == 1:
                raise ClusterError("n2 is not in step")
            cluster.move(group, to)

        cluster.on["failover"] = refuse
        done = run("balance")
        assert isinstance(done.exception, ClusterError) and "not in step" in str(done.exception)
        assert done.output.count("n1 → n2") == 2

    def test_a_group_that_is_not_served_is_an_error(self, cluster: FakeCluster) -> None:
        cluster.routes[1] |= {"state": "unavailable", "reason": "n2 is dead", "replicas": []}
        error = run("balance").exception
        assert isinstance(error, ClusterError) and "group 1 is unavailable: n2 is dead" in str(error)

    def test_no_group_moves_to_a_dead_node(self, cluster: FakeCluster) -> None:
        cluster.routes[0]["replicas"] = ["n3", "n1", "n2"]
        cluster.states["n3"] = "dead"
        assert json.loads(run("balance", "--json").output) == {"moved": [], "failed": [], "spread": []}


class TestRecover:
    @pytest.fixture
    def lost(self, cluster: FakeCluster) -> FakeCluster:
        """Group 1 has lost two logs."""
        cluster.routes[1] |= {"state": "unavailable", "reason": "two disks were lost"}
        cluster.holdings |= {name: holding(name, "recovering") for name in ("n1", "n2")}

        def begin(group: int, node: str, archive: bool, above: list[int]) -> dict[str, Any]:
            cluster.move(group, node)
            return {"group": group, "node": node, "era": above[0] + 1}

        cluster.on["recover.begin"] = begin
        return cluster

    def test_all_means_the_groups_that_need_it(self, lost: FakeCluster) -> None:
        done = run("recover", "--all", "--yes")
        assert done.exit_code == 0, (done.output, done.exception)
        assert "group 1 from the log of n3: everything up to op 100 is kept" in done.output
        assert done.output.endswith("group 1 is in era 2, with its primary on n3\n")
        assert lost.told("recover.begin") == [{"group": 1, "node": "n3", "archive": False, "above": [1, 4]}]

    def test_an_isolated_node_recovers_nothing(self, lost: FakeCluster) -> None:
        lost.states |= dict.fromkeys(("n2", "n3"), "unreachable")
        error = run("recover", "--all", "--archive", "--yes").exception
        assert isinstance(error, ClusterError) and "this node is isolated" in str(error)
        assert [command for command, _ in lost.asked] == ["status"]

    def test_as_json(self, lost: FakeCluster) -> None:
        (row,) = json.loads(run("recover", "1", "--yes", "--json").output)["groups"]
        assert (row["group"], row["node"], row["from"], row["op"], row["era"]) == (1, "n3", "log", 100, 2)
        assert row["primary"] == "n3"

    def test_without_confirmation_nothing_is_done(self, lost: FakeCluster) -> None:
        error = run("recover", "1").exception
        assert isinstance(error, ClusterError) and "--yes" in str(error)
        assert not lost.told("recover.begin")

    def test_a_person_at_a_terminal_is_asked(
        self, lost: FakeCluster, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(waiting, "at_terminal", lambda: True)
        assert run("recover", "1", given="n\n").exit_code == 1
        assert not lost.told("recover.begin")
        assert run("recover", "1", given="y\n").exit_code == 0
        assert len(lost.told("recover.begin")) == 1

    def test_a_healthy_group_is_refused_by_name_and_ignored_by_all(self, lost: FakeCluster) -> None:
        lost.holdings = {name: holding(name) for name in NODES}
        error = run("recover", "0", "--yes").exception
        assert isinstance(error, ClusterError) and "nothing to recover" in str(error)
        done = run("recover", "--all", "--yes")
        assert done.exit_code == 0 and "group 1 is not changed" in done.output
        assert "no group needs a new era" in done.output

    def test_nodes_that_are_dead_or_do_not_answer_are_ignored(self, lost: FakeCluster) -> None:
        lost.states["n1"] = "dead"
        assert run("recover", "1", "--yes").exception is not None
        assert "n1" not in {arguments["node"] for arguments in lost.told("recover.look")}

        def look(group: int, node: str) -> dict[str, Any]:
            if node == "n1":
                raise ClusterError("the gossip process of n1 did not answer")
            return {**lost.holdings[node], "archive": lost.archive}

        lost.states["n1"] = "alive"
        lost.on["recover.look"] = look
        done = run("recover", "1", "--yes")
        assert "n1 is ignored: the gossip process of n1 did not answer" in done.output

    def test_it_waits_for_the_archive_to_be_read(self, lost: FakeCluster) -> None:
        lost.holdings = {name: holding(name, "recovering") for name in NODES}
        answers = iter([{"state": "asked"}] * 3)
        lost.on["recover.look"] = lambda group, node: {
            **lost.holdings[node],
            "archive": next(answers, lost.archive),
        }
        done = run("recover", "1", "--yes")
        assert "from the archive, loaded by n1: everything up to op 80 is kept" in done.output, done.exception
        assert [row["archive"] for row in lost.told("recover.begin")] == [True]

    def test_an_archive_that_cannot_be_read_is_an_error(self, lost: FakeCluster) -> None:
        lost.holdings = {name: holding(name, "recovering") for name in NODES}
        lost.archive = {"state": "asked"}
        error = run("recover", "1", "--yes").exception
        assert isinstance(error, ClusterError) and "could not read it within" in str(error)
        lost.archive = {"state": "failed", "error": "no connection"}
        error = run("recover", "1", "--yes").exception
        assert isinstance(error, ClusterError) and "no connection" in str(error)

    def test_the_archive_of_another_cluster_is_taken_over_and_written_again(
        self, cluster: FakeCluster
    ) -> None:
        """All groups are served from their logs, so none begins a new era."""
        owner = {"cluster_id": "b" * 16, "last_write": "2026-12-20 21:00:00 UTC", "addresses": []}
        cluster.archive |= {"is_foreign": True, "owner": owner, "era": 2}
        answers = iter([{"state": "asked"}, {"state": "taken"}])
        cluster.on["recover.take"] = lambda **arguments: next(answers)
        error = run("recover", "1", "--yes").exception
        assert isinstance(error, ClusterError) and "use --all" in str(error)
        done = run("recover", "--all", "--yes")
        assert done.exit_code == 0, (done.output, done.exception)
        request = {"group": 0, "node": "n1", "owner": "b" * 16, "empty": [0, 1, 2], "back": False}
        assert cluster.told("recover.take") == [request] * 2
        assert "group 2 is in era 1, with its primary on n1" in done.output
        error = run("recover", "--all").exception
        assert f"belongs to cluster {'b' * 16}, which last wrote at 2026-12-20 21:00:00 UTC" in str(error)

    def test_the_archive_of_a_running_cluster_is_not_taken(self, cluster: FakeCluster) -> None:
        cluster.archive |= {"is_foreign": True, "living": "it is connected from 10.0.0.7"}
        error = run("recover", "--all", "--yes").exception
        assert isinstance(error, ClusterError) and "connected from 10.0.0.7" in str(error)
        cluster.archive |= {"living": "", "owner": {"cluster_id": "", "last_write": "", "addresses": []}}
        cluster.on["recover.take"] = lambda **arguments: {"state": "failed", "error": "it is back"}
        error = run("recover", "--all", "--yes").exception
        assert isinstance(error, ClusterError) and str(error) == "nothing was changed: it is back"

    @pytest.mark.parametrize(
        ("arguments", "complete_at", "back", "text"),
        [
            (
                ["--all"],
                "2026-12-20 21:00:00",
                True,
                "All groups go back to 2026-12-20 21:00:00 UTC, 1.7 s before",
            ),
            (
                ["--all", "--newest"],
                "2026-12-20 21:00:00",
                False,
                "of 2 calls from group 0 to group 1 only the effect",
            ),
            (["--all"], "", False, "Calls between groups are cut: of 2 calls"),
            (["1"], "2026-12-20 21:00:00", False, "of 1 call from group 1 to group 2 only the cause"),
            (["2"], "2026-12-20 21:00:00", False, "Calls between groups are cut: of 1 call from group 1"),
        ],
    )
    def test_all_groups_together_go_back_to_one_moment(
        self, lost: FakeCluster, arguments: list[str], complete_at: str, back: bool, text: str
    ) -> None:
        """If calls between groups are half done in PostgreSQL."""
        lost.holdings = {name: holding(name, "recovering") for name in NODES}
        for row in lost.routes:
            row["state"] = "unavailable"
        cut = [(0, 1, 2, "cause"), (1, 2, 1, "effect")]
        lost.world |= {
            "cut": [dict(zip(("source", "target", "count", "without"), row, strict=True)) for row in cut],
            "complete_at": complete_at,
            "behind_s": 1.71,
        }
        lost.on["recover.take"] = lambda **arguments: {"state": "taken"}
        lost.on["recover.begin"] = lambda **arguments: {"group": arguments["group"], "era": 2}
        done = run("recover", *arguments, "--yes")
        assert text in done.output, done.exception
        assert [request["back"] for request in lost.told("recover.take")] == [True] * back

    def test_nothing_goes_back_before_all_groups_are_known(self, lost: FakeCluster) -> None:
        lost.holdings = {name: holding(name, "recovering") for name in NODES}
        lost.world |= {"groups": len(lost.routes) + 1}
        error = run("recover", "--all", "--yes").exception
        assert isinstance(error, ClusterError) and "nothing was changed: PostgreSQL has" in str(error)
        assert not lost.told("recover.take") and not lost.told("recover.begin")

    def test_a_group_that_is_not_served_afterwards_is_an_error(self, lost: FakeCluster) -> None:
        lost.on["recover.begin"] = lambda **arguments: {"era": 2}
        error = run("recover", "1", "--yes").exception
        assert isinstance(error, ClusterError)
        assert "has begun, but it is unavailable" in str(error) and "two disks were lost" in str(error)

    @pytest.mark.parametrize("arguments", [[], ["1", "--all"], ["1", "--from", "n1", "--archive"]])
    def test_missing_or_conflicting_arguments_are_refused(
        self, cluster: FakeCluster, arguments: list[str]
    ) -> None:
        assert run("recover", *arguments).exit_code == 2


def member(node: str, status: str = "normal", **more: Any) -> dict[str, Any]:
    row = {"node": node, "status": status, "commit": 7, "head": 9, "lag": 0, "archived": 5}
    return {**row, "ready": True, "problem": "", **more}


class TestStatus:
    GROUP: dict[str, Any] = {  # noqa: RUF012
        "id": 2,
        "first_partition": 0,
        "last_partition": 65535,
        "view": 4,
        "state": "ready",
        "primary": "n1",
        "commit": 7,
        "archived": 6,
        "reason": "",
        "members": [
            member("n1"),
            member("n2", lag=3),
            member("n3", "unknown", commit=None, lag=None, archived=None),
        ],
    }

    def test_values_of_the_whole_group_are_only_in_its_first_row(self) -> None:
        assert _group_rows(self.GROUP) == [
            (2, "0–65535", "ready", 4, "n1", "primary", "7", "0", 6),
            ("", "", "", "", "n2", "behind by 3 ops", "7", "3", "5"),
            ("", "", "", "", "n3", "no report", "", "", ""),
        ]

    def test_a_group_without_a_placement_has_a_row(self) -> None:
        assert len(_group_rows({**self.GROUP, "members": []})) == 1

    @pytest.mark.parametrize(
        ("row", "leads", "served", "state"),
        [
            (member("n1"), True, True, "primary"),
            (member("n1", ready=False), True, True, "primary, no worker ready"),
            (member("n1"), False, True, "up to date"),
            (member("n1", lag=2, ready=False), False, True, "behind by 2 ops, no worker ready"),
            (member("n1"), False, False, "has the log up to op 9"),
            (member("n1", "view_change"), False, True, "changing view"),
            (member("n1", "recovering"), False, False, "recovering"),
            (member("n1", "blank"), False, False, "being formed"),
            (member("n1", "strange"), False, True, "strange"),
        ],
    )
    def test_states_of_replicas(self, row: dict[str, Any], leads: bool, served: bool, state: str) -> None:
        assert replica_state(row, leads=leads, served=served) == state

    def test_why_a_group_is_not_served_is_shown_once(self) -> None:
        problem = "two replicas lost their disks"
        sick = {**self.GROUP, "state": "unavailable", "reason": f"n2: {problem}"}
        sick["members"] = [member("n2", "recovering", problem=problem), member("n3", problem="it is full")]
        assert _problems(sick) == [
            f"group 2 is unavailable: n2: {problem}",
            "group 2 on n3: it is full",
        ]
        assert _problems(self.GROUP) == []

    @pytest.mark.parametrize(
        ("row", "words"),
        [
            ({"reason": "", "last_end": ""}, ""),
            ({"reason": "loading", "last_end": "exit status 1"}, "loading"),
            (
                {"reason": "", "last_end": "killed by SIGKILL; last log line: event=link.opened"},
                "restarted after: killed by SIGKILL",
            ),
            (
                {"reason": "", "last_end": "exit status 1; last log line: no room"},
                "restarted after: exit status 1; last log line: no room",
            ),
        ],
    )
    def test_for_a_process_killed_from_outside_the_last_log_line_is_left_out(
        self, row: dict[str, str], words: str
    ) -> None:
        assert _about_process(row) == words

    @pytest.mark.parametrize(("restarts", "reason"), [(0, ""), (2, "loading")])
    def test_restarts_and_reasons_have_a_column_when_there_are_any(self, restarts: int, reason: str) -> None:
        from rich.console import Console

        row = {"node": "n1", "name": "w-n1-0", "pid": 7, "state": "ready", "endpoint": "ipc:///run/w.sock"}
        console = Console(width=60)
        with console.capture() as shown:
            console.print(_processes([{**row, "restarts": restarts, "reason": reason}]))
        head, line = shown.get().splitlines()
        assert ("restarts" in head, "reason" in head) == (bool(restarts), bool(reason))
        assert line.split() == [
            "n1",
            "w-n1-0",
            "7",
            "ready",
            *([str(restarts)] * bool(restarts)),
            "w.sock",
            *reason.split(),
        ]

    def test_four_groups_fit_on_a_screen(self) -> None:
        from rich.console import Console

        status = {
            "cluster": "demo",
            "nodes": [],
            "processes": [],
            "gateways": [],
            "groups": [{**self.GROUP, "id": number} for number in range(4)],
            "storage": {"state": "ok", "lag_ops": 0},
            "alerts": [],
        }
        console = Console(width=100)
        with console.capture() as shown:
            console.print(_report(status))
        lines = shown.get().splitlines()
        assert sum("behind by 3 ops" in line for line in lines) == 4, lines
        assert len(lines) < 30
