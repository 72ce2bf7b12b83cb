"""The npm package, packed and installed as users do it: in Node, in pages that Vite builds, with React."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from connserver.devtools.game_types.description import read_game
from connserver.devtools.game_types.typescript import write_typescript
from connserver.devtools.scaffold import Game, scaffold
from tests.integration import npm
from tests.integration.client_drivers import HERE
from tests.integration.client_languages import play
from tests.integration.client_story import GROUPS
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import ROOT, Cluster, new_cluster, wait_for

NODE, NPM = shutil.which("node"), shutil.which("npm")
PACKAGE = ROOT / "clients" / "javascript"
PORTS = "[9000, 9001, 9002]"
"""The gateways in the README."""

TYPED = """\
import { Client } from "connserver";
import { usePrediction, useRoom, useShared } from "connserver/react";
import type { Game } from "./game.js";

const me = await Client.open<Game>(window.GATEWAYS ?? "127.0.0.1:9000");

export function Score({ mode }: { mode: "duel" | "team" }) {
  const match = useRoom(me, "match", { mode }, event => event.kind);
  useRoom(me, "match", { mode: "solo" });  // wrong
  useRoom(undefined, "lobby", { history: 3 })?.send({ text: "hi" });
  match?.call("match.ster", { dx: 1, dy: 0 });  // wrong
  const x: number | undefined = useShared(match, "pawns")?.ann.x;
  usePrediction(match, "pawns", { method: "match.steer", step(pawn) { pawn.x++; } })?.update()?.y.toFixed();
  usePrediction(match, "pawns", { method: "match.steer", step(pawn) { pawn.z += 1; } });  // wrong
  const coins = useShared(me, "coins");
  useShared(match, "pans");  // wrong
  return <b>{x} {coins?.toFixed()}</b>;
}
"""

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(NODE is None or NPM is None, reason="no node and npm in PATH"),
]
in_chromium = [
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """For the scenarios, and for the game of the README."""
    game = tmp_path_factory.mktemp("game") / "park"
    scaffold(Game(name="park", gateway_port=9000), game, "plain")
    plugins = [HERE / "counter", game / "plugin"]
    with new_cluster(nodes=1, gateways=2, groups=GROUPS, plugins=plugins) as started:
        started.up()
        wait_for("a call to succeed", started.serves)
        yield started
        assert started.down() == 0


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project with the packed package. Skips if npm cannot reach its registry."""
    folder = tmp_path_factory.mktemp("npm") / "page"
    shutil.copytree(npm.installed_project(), folder, symlinks=True)
    npm.run(folder, "npm", "pack", str(PACKAGE))
    (packed,) = folder.glob("*.tgz")
    npm.run(folder, "npm", "install", "--no-save", "--no-audit", f"./{packed.name}")
    driver = (HERE / "client_driver.js").read_text().replace("./connserver.js", "connserver")
    (folder / "node_driver.js").write_text(driver)
    return folder


@pytest.fixture(scope="module")
def site(cluster: Cluster, project: Path) -> Iterator[FolderSite]:
    """The pages of the project, as Vite builds them."""
    (app,) = re.findall("```jsx\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL)
    assert PORTS in app
    (project / "src" / "App.jsx").write_text(app.replace(PORTS, json.dumps(cluster.ports)))
    npm.run(project, "npx", "vite", "build")
    server = FolderSite(project / "dist")
    yield server
    server.close()


def test_the_package_works_in_node(cluster: Cluster, project: Path) -> None:
    play(cluster, [str(NODE), str(project / "node_driver.js")], "npm-")


def test_type_declarations(project: Path) -> None:
    (project / "game.d.ts").write_text(write_typescript(read_game([HERE / "typed_game"]), "game"))
    (project / "score.tsx").write_text(TYPED)
    flags = ["--strict", "--noEmit", "--skipLibCheck", "--jsx", "react-jsx", "--target", "es2022"]
    command = [npm.tsc(), *flags, "--module", "esnext", "--moduleResolution", "bundler", "score.tsx"]
    done = subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)
    errors = re.findall(r"^(\S+)\((\d+),\d+\): error", done.stdout, re.MULTILINE)
    wrong = [number for number, line in enumerate(TYPED.splitlines(), start=1) if "// wrong" in line]
    assert errors == [("score.tsx", str(number)) for number in wrong], done.stdout


class TestInAPage:
    pytestmark = in_chromium

    def test_two_players_see_each_other(self, site: FolderSite, tmp_path: Path) -> None:
        """With the page in the README."""
        with Browser(tmp_path, site.url("players.html")):
            while True:
                in_one, in_other = site.told.get(timeout=PAGE_S)
                if in_one == in_other and in_one.get("ann") == ["25%", "75%"] and "bob" in in_one:
                    break

    def test_react_hooks(self, cluster: Cluster, site: FolderSite, tmp_path: Path) -> None:
        gateways = ",".join(f"{host}:{port}" for host, port in cluster.gateways)
        with Browser(tmp_path, site.url(f"hooks.html#{gateways}")):
            while not isinstance(result := site.told.get(timeout=PAGE_S), str):
                pass  # a report of another page
        assert result == "passed"
