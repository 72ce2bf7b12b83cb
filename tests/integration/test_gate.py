"""Builds reach the gate through a real gateway, and an operator rolls back a gate that never returns."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from connserver.protocol.encodings import Encoding
from tests.support.cluster import new_cluster
from tests.support.voices import Voice

pytestmark = pytest.mark.integration

PLUGIN = """
from connserver import Context, Object, Plugin, Refused

plugin = Plugin("door", version="{version}")

@plugin.gate
def gate(ctx: Context) -> None:
    while {loops}:
        pass
    if ctx.build < 7:
        raise Refused("outdated")
    if "waiting" in ctx.roles:
        raise Refused("maintenance")

@plugin.method("door.build")
def build(ctx: Context, me: Object) -> int:
    return ctx.build

@plugin.method("door.paid", payment=True)
def paid(ctx: Context, me: Object) -> None:
    pass
"""


def write_plugin(folder: Path, version: str, *, loops: bool) -> None:
    (folder / "main.py").write_text(PLUGIN.format(version=version, loops=loops))
    (folder / "plugin.toml").write_text(
        f'name = "door"\nversion = "{version}"\nlanguage = "python"\nentry = "main.py"\n'
    )


def test_the_gate_in_a_cluster(tmp_path: Path) -> None:
    write_plugin(tmp_path, "1.0.0", loops=False)
    with ExitStack() as stack:
        cluster = stack.enter_context(new_cluster(nodes=1, groups=1, plugins=[tmp_path])).up()

        def connect(build: object, encoding: Encoding = Encoding.JSON) -> Voice:
            voice = stack.enter_context(Voice(cluster.gateways[0], encoding))
            voice.call("hello", build=build)
            return voice

        implicit = connect("7.0.1")
        implicit.send("door.build")
        assert implicit.reply().items() >= {"msg": "login", "gate": True, "code": "outdated"}.items()
        assert connect(7, Encoding.CLASSIC).call("door.build")["result"] == "7"

        ann = connect(7)
        token = ann.call("login", user="ann")["resume"]
        cluster.ask("user", "role", "ann", "--add", "waiting")
        assert ann.event("session.refused")["code"] == "maintenance"
        assert ann.event("goodbye")["code"] == 1013
        ann = connect(8)
        assert ann.call("session.resume", resume=token)["error"] == "unavailable"
        cluster.ask("user", "role", "ann", "--remove", "waiting")
        assert ann.call("session.resume", resume=token)["status"] == 0

        write_plugin(tmp_path, "1.0.1", loops=True)
        cluster.ask("plugin", "reload", "door")
        assert {ann.call("door.build")["code"] for _ in range(20)} == {"gate_failed"}
        assert ann.call("door.paid")["status"] == 0
        cluster.ask("plugin", "rollback", "door")
        assert ann.call("door.build")["result"] == 8
