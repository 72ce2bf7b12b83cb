"""Alerts raised by real faults. One cluster has all the faults at once, and each test waits for one alert.

Other tests raise the remaining alerts; `tests/support/alert_coverage.py` checks that none is left out.
"""

from __future__ import annotations

import contextlib
import os
import signal
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from prometheus_client.parser import text_string_to_metric_families
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect
from websockets.typing import Origin

from connserver.storage.embedded import PORT, USER
from partition.features.sessions.rejections import MIN_PLAYERS
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.plugin_folders import plugin_folder
from tests.support.ports import free_port
from tests.support.voices import login, names_in_groups

pytestmark = pytest.mark.integration

GROUPS = 2
MORE = "[limits]\nworker_memory_mb = 256\n"
ALARM = """
import time
from pathlib import Path
from connserver.system import used_memory
from partition.process import report

if Path({broken!r}).with_name("large").exists():
    table = bytearray(220 << 20)
elif Path({broken!r}).exists():
    raise RuntimeError("on purpose")
kept = []
slow = Path({broken!r}).with_name("slow")

@plugin.kind("sleeper")
class Sleeper(Object):
    pass

@plugin.kind("stray")
class Stray(Object):
    pass

@plugin.method("alarm.fill")
def fill(ctx: Context, me: Object, mb: int) -> None:
    if used_memory() < mb << 20:
        kept.append(bytearray(4 << 20))

@plugin.method("alarm.fail")
def fail(ctx: Context, me: Object) -> None:
    raise RuntimeError("on purpose")

@plugin.method("alarm.sleep")
def sleep(ctx: Context, me: Object) -> None:
    ctx.objects.create(Sleeper, near=me)
    ctx.objects.create(Stray, near=me)

@plugin.method("alarm.queue")
def queue(ctx: Context, me: Object) -> None:
    report.JOBS_LATE_S = report.TIMERS_LATE_S = 1
    for number in range(400):
        ctx.timer(f"chore{{number}}").set(chore, after_s=0)
    ctx.background(job)
    ctx.background(job)

@plugin.background(durable=True, queue="one")
def job() -> None:
    while slow.exists():
        time.sleep(0.05)

@plugin.internal
def chore(ctx: Context, me: Object) -> None:
    if slow.exists():
        time.sleep(0.05)

@plugin.every(hz=50, kind=Sleeper)
def beat(ctx: Context) -> None:
    time.sleep(0.05)
"""
BELL = """
@plugin.method("bell.set")
def set_bell(ctx: Context, me: Object) -> None:
    ctx.timer("bell").set(ring, after_s=1)

@plugin.internal
def ring(ctx: Context, me: Object) -> None:
    set_bell(ctx, me)
"""


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of the plugins, and of the files that change what they do when they are imported."""
    return tmp_path_factory.mktemp("plugins")


@pytest.fixture(scope="module")
def cluster(place: Path) -> Iterator[Cluster]:
    """A cluster with everything that `test_each_fault_raises_its_alert` expects."""
    broken = place / "broken"
    code = {"alarm": ALARM.format(broken=str(broken)), "bell": BELL}
    plugins = [plugin_folder(place / name, name, text) for name, text in code.items()]
    with new_cluster(groups=GROUPS, plugins=plugins, more=MORE) as started, contextlib.ExitStack() as stack:
        started.environment["CS_METRICS_LISTEN"] = f"127.0.0.1:{free_port()}"
        started.up()
        damage_an_object(started)
        silent = started.pid("gw-n3-0")
        user = names_in_groups("user", "ann", GROUPS)[0]
        with login(started.gateways[0], user) as voice:
            voice.good("bell.set")
            started.ask("plugin", "detach", "bell")
            # After the detach, which is slow on a busy machine: the gateway stays down for only 30 s.
            wait_for("a gateway that is left down", lambda: crash(started, "gw-n2-0"), 30)
            voice.good("alarm.sleep")
            database = stack.enter_context(connected(started))
            database.execute("LOCK TABLE objects, newer IN ACCESS EXCLUSIVE MODE")
            voice.good("alarm.sleep")
        host, port = started.gateways[0]
        with pytest.raises(InvalidStatus, match="403"):
            connect(f"ws://{host}:{port}/", origin=Origin("https://other.example"), proxy=None)
        broken.touch()
        os.kill(started.pid(backup(started, 1)), signal.SIGKILL)
        os.kill(silent, signal.SIGSTOP)
        try:
            yield started
        finally:
            database.rollback()
            os.kill(silent, signal.SIGCONT)
        assert started.down() == 0


def connected(cluster: Cluster) -> psycopg.Connection:
    """A connection to the embedded PostgreSQL."""
    (sockets,) = (cluster.folder / "state").glob("*/**/sockets")
    return psycopg.connect(f"host='{sockets}' port={PORT} user={USER} dbname=postgres")


def damage_an_object(cluster: Cluster) -> None:
    """Corrupt an object in PostgreSQL, give another an unknown schema, and restart from the database."""
    with login(cluster.gateways[0], "ann") as voice:
        voice.good("alarm.sleep")
    wait_for("an archived object", lambda: cluster.archived("sleeper"), 20)
    with connected(cluster) as database:
        for table in ("objects", "newer"):
            database.execute(f"UPDATE {table} SET data = '\\xc1' WHERE kind = 'sleeper'")
            database.execute(f"UPDATE {table} SET schema = 7 WHERE kind = 'stray'")
    assert cluster.down() == 0
    cluster.up()


def crash(cluster: Cluster, name: str) -> bool:
    """Kill a process if it runs. Returns whether its supervisor has left it down."""
    row = next(row for row in cluster.status()["processes"] if row["name"] == name)
    if row["state"] == "ready":
        with contextlib.suppress(ProcessLookupError):
            os.kill(row["pid"], signal.SIGKILL)
    return bool(row["state"] == "failed")


def kill(cluster: Cluster, name: str) -> bool:
    """Kill a process. Returns whether it was running."""
    pid = next(row["pid"] for row in cluster.status()["processes"] if row["name"] == name)
    if not pid:
        return False
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return False
    return True


def backup(cluster: Cluster, group: int) -> str:
    """A worker of this group that is not its primary."""
    status = cluster.status()
    return next(
        f"w-{node['name']}-{group}"
        for node in status["nodes"]
        if node["name"] != status["groups"][group]["primary"]
    )


def alerts(cluster: Cluster) -> set[str]:
    return {row["name"] for row in cluster.status()["alerts"]}


@pytest.mark.parametrize(
    "name",
    [
        "clients-refused",
        "gateway-silent",
        "object-damaged",
        "object-unreadable",
        "plugin-unloadable",
        "process-down",
        "storage-lagging",
        "ticks-late",
        "timers-overdue",
    ],
)
def test_each_fault_raises_its_alert(cluster: Cluster, name: str) -> None:
    wait_for(name, lambda: name in alerts(cluster), 20)


def test_alert_metrics_identify_their_subject(cluster: Cluster) -> None:
    address = cluster.environment["CS_METRICS_LISTEN"]
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as response:
        families = text_string_to_metric_families(response.read().decode())
        (samples,) = (family.samples for family in families if family.name == "connserver_alert_info")
    expected = {"severity": "critical", "about": "process", "subject": "gw-n2-0", "name": "process-down"}
    assert any(expected.items() <= sample.labels.items() for sample in samples)


def test_a_failing_handler_raises_an_alert(cluster: Cluster) -> None:
    def fail() -> bool:
        voice.call("alarm.fail")  # it keeps failing, because a new primary would not know of earlier failures
        return "plugin-failing" in alerts(cluster)

    with login(cluster.gateways[0], names_in_groups("user", "eve", GROUPS)[0]) as voice:
        wait_for("the alert", fail, 20)


def test_calls_of_a_removed_method_raise_an_alert(tmp_path: Path) -> None:
    """It has a single node of its own, because only the primary that has made the change counts them."""
    with new_cluster(nodes=1, groups=1, plugins=[plugin_folder(tmp_path / "bell", "bell", BELL)]) as single:
        single.up()
        single.ask("plugin", "detach", "bell")
        for number in range(MIN_PLAYERS):
            with login(single.gateways[0], f"player{number}") as voice:
                assert voice.call("bell.set")["error"] == "unknown_method"
        wait_for("the alert", lambda: "calls-rejected" in alerts(single), 20)


def test_backlogs_raise_alerts_until_they_have_drained(cluster: Cluster, place: Path) -> None:
    expected = {"jobs-late", "timers-late"}
    (place / "slow").touch()
    with login(cluster.gateways[0], names_in_groups("user", "dan", GROUPS)[1]) as voice:
        voice.good("alarm.queue")
    wait_for("the alerts", lambda: expected <= alerts(cluster), 20)
    (place / "slow").unlink()
    wait_for("their end", lambda: not expected & alerts(cluster), 30)


def test_worker_memory_alert_precedes_refused_calls(cluster: Cluster) -> None:
    def fill(mb: int, name: str) -> bool:
        voice.call("alarm.fill", mb=mb)
        return name in alerts(cluster)

    with login(cluster.gateways[0], names_in_groups("user", "bob", GROUPS)[1]) as voice:
        wait_for("a warning", lambda: fill(208, "worker-filling"), 20)
        wait_for("an alert", lambda: fill(240, "worker-full"), 20)


@pytest.mark.parametrize(
    ("silent", "expected"),
    [
        (["g-n2", "g-n3"], {"node-dead", "group-unserved"}),
        (["supervisor"], {"node-unsupervised"}),
    ],
)
def test_unresponsive_processes_raise_alerts_until_they_resume(
    cluster: Cluster, silent: list[str], expected: set[str]
) -> None:
    pids = [cluster.pid(name) for name in silent]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        wait_for("the alerts", lambda: expected <= alerts(cluster), 20)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    wait_for("their end", lambda: not expected & alerts(cluster), 20)


def test_a_worker_that_exceeds_its_limit_at_the_start_stays_down_and_says_why(
    cluster: Cluster, place: Path
) -> None:
    name = backup(cluster, 0)
    text = (
        f"{name} on {name[2:4]} is down: ran out of memory: group 0 needs more than the worker's limit of 256"
    )

    def has_alert() -> bool:
        return any(text in row["text"] for row in cluster.status()["alerts"])

    (place / "large").touch()
    try:
        # A primary that the previous test has deposed may be restarting already.
        wait_for("a restart", lambda: has_alert() or kill(cluster, name), 20)
        wait_for("the alert", has_alert, 20)
    finally:
        (place / "large").unlink()
    assert "event=worker.out_of_memory" in (cluster.log_dir / f"{name}.log").read_text()
    supervisor = cluster.log_dir / "supervisor.log"
    wait_for("its exit", lambda: f"event=process.out_of_memory name={name}" in supervisor.read_text(), 20)
    with login(cluster.gateways[0], names_in_groups("user", "cleo", GROUPS)[0]) as voice:
        voice.good("alarm.fill", mb=0)  # the other replicas serve the group
