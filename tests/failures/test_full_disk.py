"""All disks are full: requests are refused with `overloaded`, and continue when there is space again."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from partition.serving.intake import OVERLOADED_AFTER_RESEND
from tests.failures.line import Line
from tests.failures.nodes import World, new_world
from tests.failures.wire import Fields
from tests.integration.bad_disk import fill
from tests.support.cluster import wait_for

pytestmark = pytest.mark.integration

DISK = "64m"
"""Enough for a segment of the log, its reserve, and the data of the test."""
STATUS_S = 90.0
ANSWERED_S = 0.2
MEMORY = {"max": f"{1 << 30}", "current": f"{1 << 30}", "stat": "inactive_file 0"}
MOUNT = """
mount --bind "$1" /sys/fs/cgroup || exit
for at in "$3" "$4"; do mount -t tmpfs -o size="$2" tmpfs "$at" || exit; done
shift 4; exec "$@"
"""


@pytest.fixture
def world() -> Iterator[World]:
    """A cluster in containers without free memory, as their files say. Its replicated logs, and its log
    files, are on small disks."""
    if os.geteuid() != 0:
        pytest.skip("only root may mount a small disk")
    with new_world(groups=2) as created:
        cgroup = created.folder / "cgroup"
        cgroup.mkdir()
        for name, text in MEMORY.items():
            (cgroup / f"memory.{name}").write_text(text)
        for node in created.nodes.values():
            folders = [node.folder / "log", node.folder.parent / "log"]
            for folder in folders:
                folder.mkdir(mode=0o700, parents=True)
            node.inside += [
                "unshare",
                "--mount",
                "sh",
                "-c",
                MOUNT,
                "sh",
                str(cgroup),
                DISK,
                *map(str, folders),
            ]
        yield created.up()


def disk(world: World, node: str) -> Path:
    """The folder of the replicated log as its process sees it."""
    return Path(f"/proc/{world.pid(f'g-{node}')}/root{world.nodes[node].folder / 'log'}")


def nearly_fill(folder: Path) -> Path:
    """Leave a twentieth of the disk of a folder free; returns the file that uses the space."""
    usage, ballast = shutil.disk_usage(folder), folder / "first-ballast"
    ballast.write_bytes(bytes(usage.free - usage.total // 20))
    return ballast


def names(world: World) -> set[str]:
    """The names of all alerts."""
    status = world.status()
    return {row["name"] for row in status["alerts"]} if status else set()


def full(world: World) -> set[str]:
    """The nodes with an alert about a full disk."""
    status = world.status()
    alerts = status["alerts"] if status else []
    return {row["about"].removeprefix("node:") for row in alerts if "no room on the disk" in row["text"]}


@pytest.mark.timeout(400)
def test_requests_are_refused_while_disks_are_full_and_run_once_afterwards(world: World) -> None:
    assert (disk(world, "n1") / "reserve").exists(), "the small disk is not under the log"
    with Line(world.gateways[0]) as line:
        assert line.ask({"msg": "login", "user": "ann"})["status"] == 0
        answers: dict[int, Fields] = {}
        asked = 1

        def add(number: int) -> None:
            """Send a request. If the disk is full after it was executed, its reply comes when there is
            space."""
            line.send({"msg": "count.add", "id": number})
            answers.update({answer["id"]: answer for answer in line.receive_all(ANSWERED_S)})

        def refused() -> Fields | None:
            nonlocal asked
            asked += 1
            add(asked)
            # At the start of a gateway's stream, the worker cannot tell new requests from resent ones.
            refusals = (answer for answer in answers.values() if answer["status"])
            return next((each for each in refusals if each["reason"] != OVERLOADED_AFTER_RESEND.reason), None)

        def open_ones() -> list[int]:
            return [n for n in range(1, asked + 1) if n not in answers or answers[n]["status"]]

        def all_done() -> bool:
            for number in open_ones():
                add(number)
            return not open_ones()

        wait_for("an answer", all_done, STATUS_S)
        ballast = [nearly_fill(disk(world, node)) for node in world.nodes]
        wait_for("the warning", lambda: "disk-low" in names(world), STATUS_S)
        ballast += [fill(disk(world, node)) for node in world.nodes]
        ballast.append(fill(disk(world, "n1").parents[1] / "log"))
        refusal = wait_for("a refusal", refused, STATUS_S)
        assert refusal["error"] == "overloaded" and int(refusal["retry_after_ms"]) > 0, refusal
        wait_for("what status says", lambda: full(world) == set(world.nodes), STATUS_S)
        wait_for("the other alerts", lambda: {"log-lines-lost", "memory-low"} <= names(world), STATUS_S)
        wait_for("the end of the warning", lambda: (now := names(world)) and "disk-low" not in now, STATUS_S)
        for file in ballast:
            file.unlink()
        wait_for("every answer", all_done, STATUS_S)
        values = sorted(answer["value"] for answer in answers.values())
        assert values == list(range(1, asked + 1)), "each refused or delayed request must run once"
        wait_for("the end of the alerts", lambda: not full(world), STATUS_S)
    assert all(world.pid(f"g-{node}") for node in world.nodes)
