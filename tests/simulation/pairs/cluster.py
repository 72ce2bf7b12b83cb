"""The simulated cluster on which a case begins: two groups that were updated from version 0 to 1."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from connserver.admin import objects
from connserver.admin.client import Admin
from connserver.admin.nodes import groups
from connserver.admin.plugins.operations import check_reload, reload_plugin
from connserver.admin.plugins.plugin_secrets import set_secret
from connserver.admin.roles import OPERATOR, Operator
from connserver.plugin.secret_cipher import decrypt, key_file
from connserver.protocol.ids import even_groups, format_oid, named_id
from tests.simulation.pairs.releases import GAME, UNITS, game_folder
from tests.simulation.swarm.cluster.environment import swarm_environment
from tests.simulation.swarm.cluster.scripts import Scripts
from tests.simulation.swarm.cluster.world import SwarmWorld
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.plans import Plan
from tests.simulation.swarm.stored import Fields, Stored

GROUPS = 2
SECRET = "secret"
SEED = 2
"""An even seed, with which workers write no checkpoints. The cases would share those files."""
SCRIPT_TIMEOUT_S = 200.0


def _purse_in(quarter: int) -> str:
    names = (f"p{number}" for number in count())
    return next(name for name in names if even_groups(4).of(named_id("purse", name)) == quarter)


PURSES = [_purse_in(quarter) for quarter in range(4)]
"""One in each half of each group, so that the new group of a split also pays and is paid."""
PAYEES = dict(zip(PURSES, [*PURSES[1:], PURSES[0]], strict=True))


class PairsWorld(SwarmWorld):
    auth_provider = "anonymous"

    def game_folder(self) -> Path:
        return Path(game_folder(self.plan.version))


class Cluster:
    def __init__(self, world: PairsWorld) -> None:
        self.world = world
        self.scripts = Scripts(world)
        self.admin = self.new_admin()

    def new_admin(self) -> Admin:
        options = self.world.settings.options("", "n1", "")
        return Admin(
            options.config,
            options.locations,
            Operator("operator", OPERATOR),
            lazy=True,
            clock=self.scripts,
            on_wait=self.world.note,
        )

    def run(self, function: Callable[[], object]) -> None:
        """Advance the world until a script has ended."""
        script = self.scripts.start(function)
        self.world.run_until(self.world.now + SCRIPT_TIMEOUT_S, lambda: script.is_done)
        require(script.is_done, "the run does not end")
        script.join()

    def values(self, subject: str) -> dict[int, str]:
        """Return what each group has committed: the secret or a plugin's version, or "" if it has none."""
        values = {}
        for group, committed in self.world.judge.folded.items():
            if not committed.state:  # its split has not happened yet
                continue
            values[group] = ""
            if subject == SECRET:
                for _, secrets in committed.of_kind("cs.secrets"):
                    values[group] = self._secret_in(secrets)
            else:
                for _, plugin_set in committed.of_kind("cs.plugins"):
                    versions = {each["name"]: each["chosen"]["version"] for each in plugin_set["rows"]}
                    values[group] = versions.get(subject, "")
        return values

    def is_mixed(self, subject: str) -> bool:
        return len(set(self.values(subject).values())) > 1

    def purses(self) -> dict[str, Fields]:
        stored = Stored(self.world).by_id("purse")
        return {name: stored[named_id("purse", name)] for name in PURSES}

    def _secret_in(self, secrets: Fields) -> str:
        if SECRET not in secrets["secrets"]:
            return ""
        return decrypt(key_file(self.admin.config), SECRET, secrets["secrets"][SECRET]["ciphertext"])

    def start_game(self) -> None:
        self.scripts.wait(lambda: len(self.world.primaries()) == GROUPS, SCRIPT_TIMEOUT_S, 0.05)
        self.scripts.sleep(0.5)  # for the routes
        for purse in PURSES:
            mark_purse(self.admin, purse)
        reload_plugin(self.admin, GAME, game_folder("1"))
        for version in UNITS.keys() - {"0", "1"}:  # imports each once for all cases
            check_reload(self.admin, GAME, game_folder(version))
        set_secret(self.admin, SECRET, value="old")
        for payer, payee in PAYEES.items():
            arguments = {"to": format_oid(named_id("purse", payee))}
            objects.call_object(self.admin, f"purse:{payer}", "game.start", arguments)


def mark_purse(admin: Admin, purse: str) -> int:
    """Write to a purse, and return how often that has happened."""
    return objects.call_object(admin, f"purse:{purse}", "game.mark")["marks"]


@contextmanager
def running_cluster(nodes: int, *, trace: bool) -> Iterator[Cluster]:
    plan = Plan(seed=SEED, nodes=nodes, groups=GROUPS, version="0", latency_s=0.004, steps=())
    with TemporaryDirectory(prefix="pairs-") as folder:
        world = PairsWorld(plan, Path(folder), has_history=False, trace=trace)
        cluster = Cluster(world)
        with swarm_environment(world, cluster.scripts, [(groups, "POLL_INTERVAL_S", 0.1)]):
            for node in world.whole_nodes:
                world.boot(node)
            cluster.run(cluster.start_game)
            yield cluster
