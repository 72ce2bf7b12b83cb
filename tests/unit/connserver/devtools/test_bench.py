"""The parts of `cs-cluster bench` that need no cluster: bytes, latencies, advice and the chart."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any
from xml.etree import ElementTree

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from connserver.cli import group
from connserver.devtools.bench import wire
from connserver.devtools.bench.chart import html, svg
from connserver.devtools.bench.histogram import bucket, count_buckets, lower_bound, quantile
from connserver.devtools.bench.job import PARTITION_RANGES, Job
from connserver.devtools.bench.report import rows
from connserver.devtools.bench.result import Result, add, notes
from connserver.errors import ClientError
from connserver.protocol.encodings import Encoding, encode
from connserver.protocol.ids import named_id, partition_of
from gateway.connection.frames import Frames, Send
from gateway.connection.websocket import handshake

PLACES = [("127.0.0.1", 9000)]
LIMITS = {"messages_per_s": 200, "bytes_per_s": 65_536}


def job(load: str = "echo", **more: Any) -> Job:
    return Job(load=load, run="test", addresses=PLACES, **{"clients": 10, **more})


def result(**more: Any) -> Result:
    timeline = [1_000.0, 1_040.0, 960.0, 1_000.0]
    made = Result("echo", "echo", 10, seconds=1.0, messages=1_000, max_us=9_000, timeline=timeline)
    made.latencies = count_buckets([1_000] * 900 + [5_000] * 90 + [9_000] * 10)
    for name, value in more.items():
        setattr(made, name, value)
    return made


class TestBytes:
    @pytest.mark.parametrize("size", [1, 60, 200, 70_000])
    def test_the_gateway_can_parse_the_generated_frames(self, size: int) -> None:
        socket, (answer,) = handshake(wire.upgrade("127.0.0.1:9000"), 1 << 20, (), "")
        assert socket is not None and isinstance(answer, Send) and answer.data.startswith(wire.SWITCHED)
        stamp = wire.now()
        head, tail = wire.request(
            {"msg": "x", "id": wire.STAMP_PLACEHOLDER, "text": "é" * size, "who": "c%n"}, 7
        )
        received = socket.feed(wire.frame({"msg": "login"}) + b"%b%d%b" % (head, stamp, tail))
        payloads = [payload for one in received if isinstance(one, Frames) for payload in one.payloads]
        login, request = map(json.loads, payloads)
        assert login == {"msg": "login"}
        assert request == {"msg": "x", "id": stamp, "text": "é" * size, "who": "c7"}

    def test_replies_are_found_without_decoding_them(self) -> None:
        error = ClientError("overloaded", 'say "please"', retry_after_ms=5).fields()
        text = '{"msg":"a","id":1000000000000009,"status":0}'
        replies = [{"msg": "a.b", "id": wire.FIRST_STAMP + 1, "status": 0, "text": text}]
        replies += [{"msg": "a", "id": wire.FIRST_STAMP + 2, **error}, {"msg": "login", "status": 0}]
        data = b"\x81\x55".join(encode(Encoding.JSON, reply) for reply in replies)
        found = [match.groups() for match in wire.REPLY.finditer(data)]
        assert found[0] == (b"1000000000000001", None, None)
        assert found[1] == (b"1000000000000002", b"overloaded", rb"say \"please\"")
        assert found[2:] == [(None, None, None)]

    def test_the_reason_of_a_close_frame_is_named(self) -> None:
        assert wire.close_reason(b'{"msg":"x"}\x88\x09\x0f\xa3kicked!') == "kicked! (4003)"
        assert wire.close_reason(b'{"msg":"x"}') == ""


class TestLatencies:
    @given(st.integers(0, 10**12))
    def test_buckets_are_in_order_and_narrow(self, us: int) -> None:
        number = bucket(us)
        assert lower_bound(number) <= us < lower_bound(number + 1)
        assert lower_bound(number + 1) - lower_bound(number) <= max(us / 32, 1)

    def test_quantiles(self) -> None:
        assert quantile({}, 0.5) == 0
        assert quantile(count_buckets(range(10_000)), 0.5) == pytest.approx(5_000, rel=0.03)
        assert quantile(count_buckets(range(10_000)), 0.99) == pytest.approx(9_900, rel=0.03)


class TestJob:
    def test_each_client_belongs_to_one_process_and_one_room(self) -> None:
        parts = [job("rooms", clients=25, members=10, first=first, step=3) for first in range(3)]
        assert sorted(number for part in parts for number in part.numbers) == list(range(25))
        assert parts[0].rooms == 2 and [parts[0].members_of(room) for room in range(2)] == [13, 12]

    def test_the_room_of_a_commit_is_near_its_user(self) -> None:
        user = named_id("user", "ann")
        room = job("commits").room(3, user)
        near = {partition_of(oid) * PARTITION_RANGES >> 16 for oid in (user, named_id("room", room))}
        assert len(near) == 1 and room.startswith("bench-test-3-")


class TestAdvice:
    @pytest.mark.parametrize(
        ("found", "size", "text"),
        [
            ({"rate": 4_000.0}, 50, "messages_per_s"),
            ({}, 1_000, "bytes_per_s"),
            (
                {"errors": Counter(["overloaded: this gateway has too many connections, …"])},
                50,
                "per_address",
            ),
            ({"errors": Counter(["rate_limited: at most 5 a second"])}, 50, "rate_hz"),
            ({"errors": Counter(["refused: the game is full; try again shortly"])}, 50, "user limit"),
            ({"generator_cores": 0.97}, 50, "--processes 2"),
            ({"skipped": 40}, 50, "could not keep up"),
        ],
    )
    def test_notes_name_the_bottleneck(self, found: dict[str, Any], size: int, text: str) -> None:
        (note,) = notes(result(**found), job(), LIMITS, size)
        assert text in note

    def test_there_are_no_notes_without_a_bottleneck(self) -> None:
        assert notes(result(), job(), LIMITS, 100) == []

    def test_only_the_measured_time_counts(self) -> None:
        report = {"done": 5, "expected": 0, "skipped": 1, "failed": {"x": 1}, "latencies": {"9": 5}}
        report |= {"max_us": 9, "late_us": 0, "seconds": 0.25}
        made = Result("echo")
        add(made, [report, report], measured=False)
        assert (made.messages, made.errors["x"], made.skipped) == (0, 2, 0)
        add(made, [report, report], measured=True)
        assert (made.messages, made.per_s, made.latencies[9]) == (10, 40, 10)


def test_the_table_has_the_cost_of_each_kind_of_process() -> None:
    columns, (row,) = rows([result(cpu_s={"gateway": 0.02, "worker": 0.03})])
    shown = dict(zip(columns, row, strict=True))
    assert (shown["CPU µs"], shown["gateway"], shown["worker"]) == ("50.0", "20.0", "30.0")
    assert "CPU µs" not in rows([result()])[0]


def test_charts_need_no_other_files() -> None:
    results = [result(title="<b>&"), result(latencies=Counter(), max_us=0, timeline=[0], messages=0)]
    drawn = svg(results)
    assert ElementTree.fromstring(drawn).tag.endswith("svg")
    page = html(results)
    assert "<b>" not in page and drawn in page
    assert not any(word in page for word in ("src=", "href=", "url(", "@import"))


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        (["--method", "a.b", "--args", "[1]"], "must be an object"),
        (["--method", "a.b", "--args", '{"id":1}'], "set by the bench"),
        (["--args", '{"x":1}'], "needs --method"),
        (["--chart", "result.png"], "must end with .svg or .html"),
    ],
)
@pytest.mark.posix("`bench` is not supported on Windows")
def test_a_wrong_option_is_refused_before_anything_runs(given: list[str], problem: str) -> None:
    done = CliRunner().invoke(group, ["bench", *given])
    assert done.exit_code == 2 and problem in done.output
