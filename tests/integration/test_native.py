"""Plugins in C++ on a cluster: they are built by the command line, and a crash affects only their worker."""

from __future__ import annotations

import json
import select
import signal
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for
from tests.support.native import KEPT_APART, compiler, folder, library
from tests.support.voices import login, names_in_groups

pytestmark = pytest.mark.integration

GROUPS = 2

FAULTS = """
#include "connserver.h"

static const cs_host *host;

static int32_t fine(void *data, cs_context *context, uint64_t me, cs_view arguments) { return CS_OK; }

static int32_t loop(void *data, cs_context *context, uint64_t me, cs_view arguments) {
    for (volatile int i = 0;; i = 0) {
    }
}

static int32_t busy(void *data, cs_context *context, uint64_t me, cs_view arguments) {
    double number;
    while (host->random(context, &number) == CS_OK) {
    }
    return CS_OK;
}

#define METHOD(name, run) {sizeof(cs_method), CS_CLIENT, 0, 0, name, 0, 0, 0, 0, {0, 0}, run, 0}
static const cs_method methods[] = {
    METHOD("fault.none", fine), METHOD("fault.loop", loop), METHOD("fault.busy", busy),
};
static const cs_plugin plugin = {sizeof plugin, CS_ABI, CS_ABI, 0, 3, 0, "faults", "1.0.0", 0, methods, 0};

CS_EXPORT const cs_plugin *connserver_plugin(const cs_host *table) {
    host = table;
    return &plugin;
}
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    faults = library(folder() / "faults", FAULTS, *KEPT_APART, plugin="faults")
    with new_cluster(groups=GROUPS, plugins=[faults], more=PATIENT) as started:
        started.up()
        wait_for("a cluster in full", started.in_full, 40)
        yield started
        assert started.down() == 0


def test_an_infinite_loop_that_kills_two_workers_is_quarantined(cluster: Cluster) -> None:
    """The loop makes no host call at which it could be interrupted."""
    name = names_in_groups("user", "poison", GROUPS)[0]
    before = cluster.crashes(0)
    with login(cluster.gateways[0], name) as voice, login(cluster.gateways[1], name) as other:
        voice.send("fault.loop", id=1)
        answer = voice.reply(60)
        if answer["error"] != "quarantined":
            # the gateway's timeout has expired; the repeated request gets the stored reply
            assert answer["error"] == "timeout", answer
            answer = voice.call("fault.loop", id=1)
        assert answer["error"] == "quarantined", answer
        voice.good("fault.none")
        other.good("fault.none")
    wait_for("two crashes in the log", lambda: cluster.crashes(0) >= before + 2)
    wait_for("a cluster in full", cluster.in_full, 40)
    assert cluster.crashes(0) == before + 2


def test_an_infinite_loop_that_calls_the_host_is_interrupted(cluster: Cluster) -> None:
    name = names_in_groups("user", "busy", GROUPS)[1]
    before = cluster.crashes(1)
    with login(cluster.gateways[0], name) as voice:
        refused = voice.call("fault.busy", id=1)
        assert refused["error"] == "timeout"
        voice.good("fault.none")
    assert cluster.crashes(1) == before
    shown = cluster.cli("logs", "--incident", str(refused["incident"]))
    assert "fault.busy of plugin faults 1.0.0" in shown.stdout and "libsmall.so" in shown.stdout


SIGN = """
#include "connserver.h"

static const cs_host *host;
static int32_t read(void *, cs_context *context, uint64_t, cs_view) {
    return host->reply(context, cs_view{"\\x81\\xa4sign\\xa3" SAYS, 10});
}
static const cs_method method = {sizeof method, CS_CLIENT, 0, 0, "sign.read", 0, 0, 0, 0, {0, 0}, read, 0};
static const cs_plugin plugin = {sizeof plugin, CS_ABI, CS_ABI, 0, 1, 0, "sign", "1.0.0", 0, &method, 0};

extern "C" const cs_plugin *connserver_plugin(const cs_host *table) {
    host = table;
    return &plugin;
}
"""


def test_dev_compiles_saved_sources_and_shows_the_compilers_output() -> None:
    with new_cluster(nodes=1, groups=1, plugins=[]) as created:
        sign = created.folder / "sign"
        sign.mkdir()
        (sign / "plugin.toml").write_text(
            'name = "sign"\nversion = "1.0.0"\nlanguage = "c++"\nentry = "libsign.so"\n'
        )
        source = sign / "sign.cpp"
        source.write_text(SIGN.replace("SAYS", '"old"'))
        compiler()
        with created.file.open("a") as file:
            file.write(f'\n[[plugins]]\npath = "{sign}"\n')
        build = created.cli("plugin", "build", str(sign), timeout_s=600)
        assert build.returncode == 0, build.stderr
        created.process = subprocess.Popen(
            [*created.command, "dev", "--port", "0", "--json"],
            stdout=subprocess.PIPE,
            text=True,
            env=created.environ(),
        )
        assert "gateways" in told(created, 60)
        with login(created.gateways[0], "ann") as voice:
            assert voice.good("sign.read")["sign"] == "old"
            source.write_text(SIGN.replace("SAYS", '"new"'))
            assert told(created, 120) == {"reload": "sign.cpp: reloaded"}
            wait_for("the new plugin", lambda: voice.good("sign.read")["sign"] == "new")
            source.write_text(SIGN)
            reload = str(told(created, 120)["reload"])
            assert "not reloaded" in reload and "error: " in reload and "sign.cpp" in reload
            assert voice.good("sign.read")["sign"] == "new"
        assert created.down(signal.SIGINT) == 0


def told(cluster: Cluster, timeout_s: float) -> dict[str, object]:
    """The next output line of `dev`, apart from the progress of a slow check."""
    assert cluster.process is not None and cluster.process.stdout is not None
    readable, _, _ = select.select([cluster.process.stdout], [], [], timeout_s)
    assert readable, f"dev said nothing for {timeout_s} s"
    line = json.loads(cluster.process.stdout.readline())
    assert isinstance(line, dict)
    while "still checking" in str(line.get("reload")):
        line = json.loads(cluster.process.stdout.readline())
    return line
