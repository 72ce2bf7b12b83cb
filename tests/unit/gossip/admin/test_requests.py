"""Commands of administrators: checked arguments, forwarding, and errors if there is no answer."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.cluster.admin_api.base import Empty, to_document
from connserver.cluster.admin_api.server import Handlers
from connserver.cluster.admin_api.stamp import Stamp
from connserver.cluster.admin_api.topology import HandOff, HandoffStarted, ReportSettingsFile
from connserver.cluster.messages import RouteEntry
from connserver.errors import ClusterError
from connserver.limits import ADMIN_PENDING
from connserver.protocol.ids import even_groups
from connserver.system import IMPORT_TIME_FACTOR
from gossip.admin.pending_requests import AdminAnswer, Origin, ToWorker
from gossip.admin.requests import AdminOutcome, AdminRequests

ORIGIN = Origin(7, identity=b"cli:1")
GROUPS = 4


def entry(group: int, state: str = "ready") -> RouteEntry:
    node = f"n{group % 3 + 1}"
    reason = "" if state == "ready" else f"node {node} is dead"
    replicas = [node, *({"n1", "n2", "n3"} - {node})]
    return RouteEntry(group, 0, 0, 1, 0, 5, node, "ipc://w", replicas, state, reason)


class Story:
    """Group g is served on node g mod 3 + 1."""

    def __init__(self, boot: int = 0) -> None:
        self.routes = [entry(group) for group in range(GROUPS)]
        self.now = 0.0

        self.handoffs: list[tuple[int, str | None]] = []
        handlers = Handlers(
            ReportSettingsFile.handled_by(self._read_file), HandOff.handled_by(self._hand_off)
        )
        self.stamp = Stamp(firsts=even_groups(GROUPS).firsts, cluster_id="a", era=1, settings=1)
        self.machine = AdminRequests(
            "n1", boot, lambda: even_groups(GROUPS), lambda: self.routes, lambda: self.stamp, handlers
        )

    def _read_file(self, request: ReportSettingsFile, now: float) -> Empty:
        if not request.text:
            raise ClusterError("it failed")
        return Empty()

    def _hand_off(self, request: HandOff, now: float) -> HandoffStarted:
        if request.to == "nobody":
            raise ClusterError("there is nobody")
        self.handoffs.append((request.group, request.to))
        return HandoffStarted(request.group, "n1", 1)

    def ask(self, command: str, **arguments: Any) -> AdminOutcome:
        outcome = self.machine.request(ORIGIN, command, arguments, self.now)
        self.machine.check_invariants()
        return outcome

    def forwarded(self, command: str, **arguments: Any) -> ToWorker:
        outcome = self.ask(command, **arguments)
        assert isinstance(outcome, ToWorker), outcome
        return outcome

    def error(self, command: str, **arguments: Any) -> str:
        outcome = self.ask(command, **arguments)
        assert isinstance(outcome, AdminAnswer) and outcome.result is None, outcome
        return outcome.error

    def answer(self, asked: ToWorker, result: Any, error: str = "") -> list[AdminOutcome]:
        return self.machine.answered(asked.number, asked.node, None, result, error, self.now)


@pytest.fixture
def story() -> Story:
    return Story()


def test_a_local_command_is_answered_at_once(story: Story) -> None:
    assert story.ask("settings.file", text="x") == AdminAnswer(ORIGIN, {}, "")
    assert story.error("settings.file", text="") == "it failed"


def test_an_unknown_command_lists_the_known_ones(story: Story) -> None:
    error = story.error("statsu")
    assert error.startswith("unknown command 'statsu'; known: failover, ") and ", status, " in error


def test_a_worker_command_of_a_later_release_is_forwarded(story: Story) -> None:
    asked = story.forwarded("worker.future", group=1, option=5)
    assert (asked.node, asked.command.name, asked.arguments) == (
        "n2",
        "worker.future",
        {"group": 1, "option": 5},
    )
    assert story.forwarded("replica.future", group=1, node="n3").node == "n3"


@pytest.mark.parametrize(
    ("command", "arguments", "words"),
    [
        ("settings.file", {"x": 1}, "unknown argument 'x'; this command takes text"),
        ("object.get", {}, "`oid` must be an object id"),
        ("object.get", {"oid": 5}, "`oid` must be an object id"),
        ("object.get", {"oid": "hello"}, "is not an object id"),
        ("object.get", {"oid": "7:1", "kind": "x"}, "unknown argument 'kind'"),
        ("object.put", {"oid": "", "kind": "", "fields": {}}, "`kind` must be a string"),
        ("object.put", {"oid": "", "kind": "thing", "fields": []}, "`fields` must be a map"),
        ("object.put", {"oid": "", "kind": "thing", "fields": {1: 2}}, "`fields` must be a map"),
        ("object.put", {"oid": "", "kind": "thing", "fields": {}, "near": "x"}, "is not an object id"),
        ("object.list", {"limit": 0}, "from 1 to 1000"),
        ("object.list", {"limit": 1001}, "from 1 to 1000"),
        ("object.list", {"limit": True}, "from 1 to 1000"),
        ("object.list", {"group": 4}, "from 0 to 3"),
        ("object.list", {"group": "1"}, "`group` must be an integer"),
        ("object.list", {"kind": "x" * 300}, "`kind`"),
        ("worker.kick", {}, "from 0 to 3"),
        ("worker.kick", {"group": -1}, "from 0 to 3"),
        ("worker.kick", {"group": True}, "from 0 to 3"),
        ("failover", {}, "from 0 to 3"),
        ("failover", {"group": 4}, "from 0 to 3"),
        ("failover", {"group": 0, "from": "n1"}, "unknown argument 'from'"),
        ("failover", {"group": 0, "node": "n9"}, "node 'n9' has no replica of group 0; its nodes are n1"),
        ("failover", {"group": 0, "node": ["n1"]}, "`node` must be a string"),
    ],
)
def test_arguments_are_checked(story: Story, command: str, arguments: dict[str, Any], words: str) -> None:
    assert words in story.error(command, **arguments)


def test_a_request_for_an_object_goes_to_its_primary(story: Story) -> None:
    asked = story.forwarded("object.get", oid="65535:9")
    assert (asked.node, asked.group, asked.command.name) == ("n1", 3, "object.get")
    assert asked.arguments == {"oid": "65535:9"}
    assert story.answer(asked, {"kind": "thing"}) == [AdminAnswer(ORIGIN, {"kind": "thing"}, "")]
    assert story.answer(asked, "twice") == []


def test_an_error_of_the_worker_is_returned(story: Story) -> None:
    asked = story.forwarded("object.delete", oid="0:9")
    assert story.answer(asked, {"ignored": 1}, "there is no such object") == [
        AdminAnswer(ORIGIN, None, "there is no such object")
    ]


def test_worker_commands_go_to_the_group_that_is_named(story: Story) -> None:
    asked = story.forwarded("worker.kick", group=2, oid="x")
    assert (asked.node, asked.group, asked.arguments) == ("n3", 2, {"group": 2, "oid": "x"})


def test_replica_commands_go_to_primaries_and_backups(story: Story) -> None:
    asked = story.forwarded("replica.plugin.check", group=1, node="n3", action="detach")
    assert (asked.node, asked.group, asked.arguments["action"]) == ("n3", 1, "detach")
    story.routes[1] = entry(1, "unavailable")
    assert story.forwarded("replica.plugin.check", group=1, node="n3").node == "n3"
    assert "has no replica of group 1" in story.error("replica.plugin.check", group=1, node="n9")
    assert "has no primary yet" in story.error("replica.plugin.check", group=1)


def test_a_change_of_plugins_has_longer_than_other_commands(story: Story) -> None:
    story.forwarded("worker.plugin.set", group=0)
    limit_s = 30 * IMPORT_TIME_FACTOR
    story.now = limit_s - 1
    assert story.machine.tick(story.now) == []
    (late,) = story.machine.tick(limit_s + 1)
    assert isinstance(late, AdminAnswer) and f"did not answer within {limit_s} s" in late.error


def test_only_the_process_that_was_asked_can_answer(story: Story) -> None:
    asked = story.forwarded("object.get", oid="0:9")
    assert story.machine.answered(asked.number, "n3", None, 1, "", 0.0) == []
    assert story.machine.answered(asked.number, "n1", 3, 1, "", 0.0) == []
    assert story.machine.answered(asked.number, "n1", 0, 1, "", 0.0) == [AdminAnswer(ORIGIN, 1, "")]


def test_an_answer_for_the_previous_process_is_ignored() -> None:
    earlier = Story(boot=1 << 40).forwarded("object.get", oid="0:9")
    restarted = Story(boot=1 << 50)
    restarted.forwarded("object.get", oid="0:8")
    assert restarted.answer(earlier, 1) == []


def test_a_new_object_is_placed_near_another_or_in_a_ready_group(story: Story) -> None:
    assert story.forwarded("object.put", kind="t", fields={}, near="65535:1").group == 3
    story.routes[1] = entry(1, "unavailable")
    groups = [story.forwarded("object.put", oid="", kind="t", fields={"a": 1}).group for _ in range(6)]
    assert sorted(groups) == [0, 0, 2, 2, 3, 3]
    story.routes = [entry(group, "starting") for group in range(GROUPS)]
    assert "no partition group is ready" in story.error("object.put", kind="t", fields={})


def test_an_object_with_an_id_is_put_into_its_group(story: Story) -> None:
    asked = story.forwarded("object.put", oid="65535:1", kind="t", fields={"a": 1})
    assert (asked.group, asked.arguments["oid"]) == (3, "65535:1")


def test_a_group_that_is_not_served_says_why(story: Story) -> None:
    story.routes[0] = entry(0, "unavailable")
    assert story.error("object.get", oid="0:1") == "group 0 is unavailable: node n1 is dead"
    story.routes[0] = entry(0, "starting")
    told = story.error("object.get", oid="0:1")
    assert told == "group 0 is starting: node n1 is dead; try again in a moment"


def test_a_missing_answer_is_an_error_after_five_seconds(story: Story) -> None:
    asked = story.forwarded("object.get", oid="0:1")
    assert story.machine.tick(4.9) == []
    (answer,) = story.machine.tick(5.0)
    assert isinstance(answer, AdminAnswer)
    assert "group 0 on n1 did not answer within 5 s" in answer.error and "w-n1-0" in answer.error
    assert story.answer(asked, "late") == []


def test_the_exit_of_the_worker_is_an_error_at_once(story: Story) -> None:
    story.forwarded("object.get", oid="0:1")
    story.forwarded("object.get", oid="65535:1")
    (answer,) = story.machine.worker_exited("n1", 0)
    assert isinstance(answer, AdminAnswer) and "exited before it answered" in answer.error


def test_the_number_of_pending_requests_is_limited(story: Story) -> None:
    for _ in range(ADMIN_PENDING):
        story.forwarded("object.get", oid="0:1")
    assert "requests to workers are pending" in story.error("object.get", oid="0:1")
    story.machine.tick(5.0)
    story.forwarded("object.get", oid="0:1")


def test_a_forwarded_request_is_limited_and_checked_too(story: Story) -> None:
    origin = Origin(3, peer="n2")
    asked = story.machine.relay(origin, 0, "object.get", {"oid": "x"}, 0.0)
    assert isinstance(asked, ToWorker) and asked.arguments == {"oid": "x"}
    assert story.machine.relay(origin, 9, "x", {}, 0.0) == AdminAnswer(
        origin, None, "there is no partition group 9", "failed"
    )
    assert story.machine.answered(asked.number, "n1", 0, 1, "", 0.0) == [AdminAnswer(origin, 1, "")]


def rows(*oids: int) -> list[dict[str, Any]]:
    return [{"oid": f"{oid:016x}", "kind": "t", "schema": 1, "fields": {}} for oid in oids]


def test_a_list_contains_all_groups(story: Story) -> None:
    asked = story.forwarded("object.list", kind="t", limit=10)
    assert (asked.group, asked.arguments) == (0, {"kind": "t", "limit": 10})
    (asked,) = story.answer(asked, {"objects": rows(1, 2), "next": ""})
    assert (asked.group, asked.arguments["limit"]) == (1, 8)
    (asked,) = story.answer(asked, {"objects": [], "next": ""})
    (asked,) = story.answer(asked, {"objects": rows(3), "next": ""})
    assert asked.group == 3
    assert story.answer(asked, {"objects": rows(4), "next": ""}) == [
        AdminAnswer(ORIGIN, {"objects": rows(1, 2, 3, 4), "next": ""}, "")
    ]


def test_a_full_page_ends_a_list_and_the_next_begins_there(story: Story) -> None:
    asked = story.forwarded("object.list", limit=2)
    (answer,) = story.answer(asked, {"objects": rows(1, 2), "next": f"{2:016x}"})
    assert answer == AdminAnswer(ORIGIN, {"objects": rows(1, 2), "next": f"{2:016x}"}, "")
    asked = story.forwarded("object.list", limit=2, after=f"{2:016x}")
    assert (asked.group, asked.arguments["after"]) == (0, f"{2:016x}")
    (answer,) = story.answer(asked, {"objects": rows(3, 4), "next": ""})
    assert isinstance(answer, AdminAnswer) and answer.result["next"] == f"{4:016x}", (
        "there may be other groups"
    )


def test_a_search_and_the_name_of_the_operator_reach_the_worker(story: Story) -> None:
    asked = story.forwarded("object.list", kind="t", search="ring")
    assert asked.arguments["search"] == "ring"
    (answer,) = story.answer(asked, {"objects": [], "next": f"{7:016x}"})
    assert answer == AdminAnswer(ORIGIN, {"objects": [], "next": f"{7:016x}"}, ""), "there is more to look at"
    for command, arguments in (("object.delete", {}), ("object.put", {"kind": "t", "fields": {}})):
        asked = story.forwarded(command, oid="0:1", operator="anna", **arguments)
        assert asked.arguments["operator"] == "anna"


def test_a_list_can_be_limited_to_one_group(story: Story) -> None:
    asked = story.forwarded("object.list", group=2, limit=5)
    assert asked.group == 2
    assert story.answer(asked, {"objects": rows(1), "next": ""}) == [
        AdminAnswer(ORIGIN, {"objects": rows(1), "next": ""}, "")
    ]


def test_a_list_has_five_seconds_in_all(story: Story) -> None:
    asked = story.forwarded("object.list")
    story.now = 4.0
    story.answer(asked, {"objects": [], "next": ""})
    (answer,) = story.machine.tick(5.0)
    assert isinstance(answer, AdminAnswer) and "group 1 on n2 did not answer" in answer.error


@pytest.mark.parametrize("result", [None, [], {"objects": 1}, {"objects": [], "next": 5}])
def test_a_malformed_list_is_an_error(story: Story, result: Any) -> None:
    (answer,) = story.answer(story.forwarded("object.list"), result)
    assert isinstance(answer, AdminAnswer) and "returned no list of objects" in answer.error


def test_a_list_over_a_group_that_is_not_served_says_so(story: Story) -> None:
    story.routes[1] = entry(1, "unavailable")
    (answer,) = story.answer(story.forwarded("object.list"), {"objects": [], "next": ""})
    assert isinstance(answer, AdminAnswer) and "group 1 is unavailable" in answer.error


# --- commands for the gossip process of a node ----------------------------------------------------


def test_a_command_for_this_node_is_executed_at_once(story: Story) -> None:
    assert story.ask("failover", group=0) == AdminAnswer(ORIGIN, {"group": 0, "from": "n1", "view": 1}, "")
    assert story.ask("failover", group=1, node="n1", to="n3") == AdminAnswer(
        ORIGIN, {"group": 1, "from": "n1", "view": 1}, ""
    )
    assert story.handoffs == [(0, None), (1, "n3")]
    assert story.error("failover", group=0, to="nobody") == "there is nobody"


def test_a_command_goes_to_the_primary_or_to_a_given_node(story: Story) -> None:
    asked = story.forwarded("failover", group=1, to="n3")
    assert (asked.node, asked.group, asked.command.name, asked.arguments) == (
        "n2",
        1,
        "failover",
        {"group": 1, "to": "n3"},
    )
    assert story.forwarded("failover", group=0, node="n3").node == "n3"
    assert story.handoffs == []
    assert story.answer(asked, {"done": 1}) == [AdminAnswer(ORIGIN, {"done": 1}, "")]


def test_a_command_needs_a_primary_but_the_group_need_not_be_served(story: Story) -> None:
    story.routes[1] = entry(1, "unavailable")
    assert story.forwarded("failover", group=1).node == "n2"
    story.routes[1] = RouteEntry(1, 0, 0, 1, 0, 0, "", "", [], "starting", "there is no placement yet")
    assert story.error("failover", group=1) == "group 1 has no primary yet: there is no placement yet"


def test_a_forwarded_command_is_executed_here_and_not_by_a_worker(story: Story) -> None:
    origin = Origin(3, peer="n2")
    assert story.machine.relay(origin, 2, "failover", {"to": "n3"}, 0.0) == AdminAnswer(
        origin, {"group": 2, "from": "n1", "view": 1}, ""
    )
    assert story.handoffs == [(2, "n3")]
    refused = story.machine.relay(origin, 2, "failover", {"to": "nobody"}, 0.0)
    assert refused == AdminAnswer(origin, None, "there is nobody", "failed")
    assert story.machine.relay(origin, 9, "failover", {}, 0.0).error  # type: ignore[union-attr]


def test_a_command_without_an_answer_names_the_gossip_process(story: Story) -> None:
    story.forwarded("failover", group=1)
    (answer,) = story.machine.tick(5.0)
    assert isinstance(answer, AdminAnswer)
    assert "the gossip process of n2 did not answer" in answer.error and "log of g-n2" in answer.error


@pytest.mark.parametrize(
    ("planned", "reason"),
    [
        ({"cluster_id": "b"}, "restored"),
        ({"era": 0}, "recovered"),
        ({"firsts": [0]}, "split"),
        ({"era": "x"}, "valid Stamp"),
    ],
)
def test_a_stale_or_invalid_stamp_is_refused(story: Story, planned: dict[str, Any], reason: str) -> None:
    assert reason in story.error("worker.undo", group=0, stamp=to_document(story.stamp) | planned)


def test_new_settings_stop_a_split_but_no_plugin_change(story: Story) -> None:
    stamp = to_document(story.stamp) | {"settings": 0}
    assert "settings were changed" in story.error("worker.reserve", group=0, stamp=stamp)
    story.routes[0] = entry(0, "unavailable")
    story.forwarded("worker.plugin.set", group=1, stamp=stamp)


def test_a_node_that_lags_passes_a_newer_stamp_on(story: Story) -> None:
    stamp = to_document(story.stamp) | {"era": 2, "firsts": even_groups(GROUPS + 1).firsts}
    assert story.forwarded("object.delete", oid="0:1", stamp=stamp).arguments["stamp"] == stamp
