"""The game of the demo page."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from connserver.protocol.ids import named_id, partition_of
from partition.testing import TestWorld
from tests.support.source_tree import ROOT


def test_a_visitor_plays_at_once_in_the_group_that_a_drill_hits() -> None:
    world = TestWorld([ROOT / "plugins/demo"])
    ann = world.login("ann")
    room = ann.join(ann.call("demo.describe")["room"])
    assert partition_of(named_id("room", room)) == 0
    ann.input("demo.go", room=room, **ann.shared(room)["gems"][-1])
    world.advance(4)
    shared = ann.shared(room)
    assert [player["gems"] > 0 for player in shared["players"].values() if player["name"] == "ann"] == [True]
    assert shared["primary"] == "n1"
    world.check()


@pytest.mark.ci
@pytest.mark.slow  # the quick suite must pass after a user has edited the demo
def test_the_page_has_the_field_of_the_gems_template() -> None:
    template = ROOT / "connserver/devtools/scaffold/gems/field.js.template"
    assert (ROOT / "plugins/demo_page/field.js").read_bytes() == template.read_bytes(), "copy the template"


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_the_page_shows_a_killed_node_as_down(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "plugins/demo_page", tmp_path, dirs_exist_ok=True)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    subprocess.run(["node", shutil.copy(Path(__file__).with_name("demo_nodes.mjs"), tmp_path)], check=True)
