"""An old machine of a node comes back after another one has replaced it."""

from __future__ import annotations

import shutil
import time
from dataclasses import replace
from typing import Final

from connserver.config import find_secret_file
from tests.failures.faults import FAULT_TIMEOUT_S, KillNode, kill_node
from tests.failures.nodes import Node, World, until

TWIN: Final = "twin"


class DuplicateNode(KillNode):
    """The replaced machine of a backup boots again for some seconds, with its old disk and configuration.

    Then the primary's node crashes, and the other two must serve all clients.
    """

    name = "old-twin"
    needs_cuts = True
    until_served = True
    together_s = 4.0

    def __init__(self) -> None:
        super().__init__()
        self._twin: Node | None = None
        self._ran = False

    def prepare(self, world: World) -> None:
        """Replace the node's disk, and keep the old one for the duplicate node, which has another address."""
        node = world.nodes[self.backup(world)]
        kill_node(world, node.name)
        world.network.add(TWIN)
        address = world.network.address(TWIN)
        state = world.folder / TWIN
        shutil.copytree(node.state, state, ignore=shutil.ignore_patterns("run"))
        file = state / "cluster.toml"
        file.write_text(world.file.read_text().replace(node.address, address))
        shutil.copy(find_secret_file(world.file, {}), find_secret_file(file, {}))
        inside = world.network.inside(TWIN)
        self._twin = replace(node, address=address, state=state, file=file, inside=inside, process=None)
        shutil.rmtree(node.folder)
        world.up()
        super().prepare(world)

    def strike(self, world: World) -> None:
        assert self._twin is not None
        self._twin.start()
        self._ran = until(
            "the old node", lambda: f"g-{self._twin.name}" in self._twin.pids(), FAULT_TIMEOUT_S
        )
        time.sleep(self.together_s)  # the fault itself
        self._twin.kill()
        super().strike(world)

    def end(self, world: World) -> None:
        if self._twin is not None:
            self._twin.kill()
        shutil.rmtree(world.folder / TWIN, ignore_errors=True)

    def why_ineffective(self, world: World) -> str:
        return super().why_ineffective(world) or ("" if self._ran else "the old node did not run")
