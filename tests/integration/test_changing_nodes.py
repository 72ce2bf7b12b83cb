"""The membership changes of a long-lived cluster, under a load that checks every result.

The cluster grows from one machine to three and then four, replaces a dead node under a new name, upgrades to
the next release, splits a group, and shrinks to three machines and then one.

Each node has its own supervisor, folder and network namespace, as if on a separate machine.
"""

from __future__ import annotations

import contextlib
import json
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from connserver.admin.cluster_secret import create_secret_file
from connserver.errors import ConnServerError
from tests.failures.nodes import Node
from tests.failures.releases import interrupt_upgrade, make_next, run, start
from tests.integration.players import Players, write_bank
from tests.support.cluster import wait_for
from tests.support.network import Network, possible

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not possible(), reason="needs root and network namespaces"),
]
GROUPS = 2
GATEWAY_PORT = 9_000
NAMES = ("n1", "n2", "n3", "n4", "n5")
PAUSE_S = 0.5
"""Between two calls of a player, so that the machine has time for what happens meanwhile."""
FILE = """
[cluster]
name = "failures"
partition_groups = {groups}

[auth]
allow_anonymous = true

[storage]
dsn = "{dsn}"

[replication]
suspicion_ms = 1500  # so that on a busy machine only what the test does moves a primary

[rooms]
open = true

[backup]
every_hours = 0

[[plugins]]
path = "{plugin}"

[[nodes]]
name = "n1"
host = "{host}"
gateways = ["{host}:{port}"]
"""


class Machines:
    """The machines of a cluster. The cluster starts on the first one, where all commands run."""

    def __init__(self, folder: Path, dsn: str, network: Network) -> None:
        self.nodes: dict[str, Node] = {}
        self.environment: dict[str, str] = {}
        """Of the release that new machines run."""
        self._folder = folder
        self._network = network
        plugin, host = write_bank(folder / "bank"), network.address("n1")
        text = FILE.format(groups=GROUPS, dsn=dsn, plugin=plugin, host=host, port=GATEWAY_PORT)
        self._prepare("n1", text)
        create_secret_file(self._file("n1").with_name("cluster.secret"), [secrets.token_urlsafe(32)])

    @property
    def gateways(self) -> list[str]:
        """The addresses of all gateways, including those of nodes that are added later."""
        return [f"{self._network.address(name)}:{GATEWAY_PORT}" for name in NAMES]

    def _file(self, name: str) -> Path:
        return self._folder / name / "cluster.toml"

    def _prepare(self, name: str, text: str) -> None:
        state = self._folder / name / "state"
        state.mkdir(parents=True)
        self._file(name).write_text(text)
        address, inside = self._network.address(name), self._network.inside(name)
        self.nodes[name] = Node(name, address, state, self._file(name), inside, ("connserver.cli",))

    def start(self, name: str) -> None:
        """Copy both files from n1, unless they are there, and start a machine."""
        if name not in self.nodes:
            self._prepare(name, self._file("n1").read_text())
            shutil.copy(self._file("n1").with_name("cluster.secret"), self._folder / name)
        start(self.nodes[name])

    def run(self, *arguments: str) -> str:
        return run(self.nodes["n1"], *arguments)

    def add(self, name: str) -> None:
        """Add a node, and start its machine."""
        self.run("node", "add", name, self._network.address(name), "--yes", "--detach")
        self.start(name)

    def replace(self, old: str, new: str) -> None:
        """Replace a node with a new machine, which takes over its replicas."""
        self.run("node", "replace", old, new, self._network.address(new), "--yes", "--detach")
        self.start(new)

    def remove(self, name: str) -> None:
        """Remove a node, and wait until its machine runs nothing any more."""
        self.run("node", "remove", name, "--yes")
        node = self.nodes.pop(name)
        wait_for(f"the end of {name}", lambda: not node.processes(), 30)

    def wait_for_placement(self, *names: str, groups: int = GROUPS) -> None:
        """Wait until these nodes hold all groups, and all replicas are ready to take over."""

        def moved() -> bool:
            with contextlib.suppress(ConnServerError), self.nodes["n1"].admin() as admin:
                rows: list[dict[str, Any]] = admin.ask("status", verbose=True)["groups"]
                members = [row["node"] for group in rows for row in group["members"] if row["ready"]]
                is_complete = len(members) == groups * min(3, len(names))
                return is_complete and {*members} == {*names} and not any(row["moving_to"] for row in rows)
            return False

        wait_for(f"all groups on {', '.join(names)}", moved, 60)

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill()


@pytest.fixture
def machines(postgres: str) -> Iterator[Machines]:
    network = Network(NAMES, cuttable=True)
    with contextlib.closing(network), tempfile.TemporaryDirectory(prefix="cs-") as folder:
        created = Machines(Path(folder), postgres, network)
        try:
            yield created
        finally:
            created.close()


@pytest.mark.timeout(1_200)
def test_membership_changes_under_load_lose_nothing(machines: Machines, tmp_path: Path) -> None:
    machines.start("n1")
    players = Players(machines.gateways, PAUSE_S)
    with players.playing():
        machines.add("n2")
        machines.add("n3")
        machines.nodes["n3"].kill()  # while groups move to it
        machines.start("n3")
        machines.wait_for_placement("n1", "n2", "n3")
        players.wait_until_served()

        machines.add("n4")
        machines.wait_for_placement("n1", "n2", "n3", "n4")
        machines.nodes["n2"].kill()
        players.wait_until_served()
        machines.replace("n2", "n5")
        machines.wait_for_placement("n1", "n3", "n4", "n5")

        next_release = make_next(tmp_path)
        for step, name in enumerate(("n1", "n3", "n4"), 1):
            interrupt_upgrade(machines.nodes[name], next_release, step)
            players.wait_until_served()
        assert "upgrade cluster, step 1 of 2" in machines.run("status")
        interrupt_upgrade(machines.nodes["n5"], next_release, 4)
        players.wait_until_served()
        machines.run("upgrade", "--finish")

        assert json.loads(machines.run("group", "split", "0", "--yes", "--json"))["new"] == GROUPS
        players.wait_until_served()

        machines.remove("n4")
        machines.wait_for_placement("n1", "n3", "n5", groups=GROUPS + 1)
        players.wait_until_served()
        machines.remove("n3")
        machines.remove("n5")
        machines.wait_for_placement("n1", groups=GROUPS + 1)
        players.wait_until_served()
