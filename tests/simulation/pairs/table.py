"""The operations that are paired. A new one needs only a row in `OPERATIONS`."""

from __future__ import annotations

from functools import partial

from connserver.admin.client import Admin
from connserver.admin.nodes.failover import Handoff, fail_over
from connserver.admin.nodes.groups import Split, split_group
from connserver.admin.plugins.operations import attach_plugin, detach_plugin, reload_plugin, roll_back_plugin
from connserver.admin.plugins.plugin_secrets import remove_secret, set_secret
from connserver.admin.status import route_of
from partition.serving.primary import Primary
from partition.worker import Worker
from tests.simulation.pairs.cluster import PURSES, SECRET, Cluster, mark_purse
from tests.simulation.pairs.operation import PREVIOUS, TOPOLOGY, Ensures, Operation, Sets
from tests.simulation.pairs.releases import ADDON, GAME, addon_folder, game_folder
from tests.simulation.swarm.cluster.operator import TracedProgress

MOVING_PURSE = PURSES[1]
"""A split of group 0 gives it to the new group."""
SPLIT_STEPS = ((Primary, "_split_now"), (Worker, "_promote"))
HANDOFF_STEPS = ((Primary, "_stop_input"), (Worker, "_promote"))


def _reload(version: str, groups: str, admin: Admin) -> object:
    return reload_plugin(admin, GAME, game_folder(version), groups)


def _roll_back(admin: Admin) -> object:
    return roll_back_plugin(admin, GAME)


def _split(group: int, admin: Admin) -> Split:
    return split_group(admin, group, approve=lambda plan: None, progress=TracedProgress())


def _has_mark(cluster: Cluster, marks: int) -> bool:
    """The purse was created with one mark, so a count of 1 comes from a copy in the wrong group."""
    return 1 < marks <= cluster.purses()[MOVING_PURSE]["marks"]


def _has_group(cluster: Cluster, split: Split) -> bool:
    return split.new in cluster.admin.groups


def _has_view(cluster: Cluster, handoff: Handoff) -> bool:
    return route_of(cluster.admin, handoff.group).view >= handoff.view


OPERATIONS = {
    "reload": Operation(partial(_reload, "2", "all"), Sets(GAME, "2")),
    "canary": Operation(partial(_reload, "3", "1"), Sets(GAME, "3", group=1)),
    "finish_canary": Operation(partial(_reload, "3", "all"), Sets(GAME, "3"), after="canary"),
    "rollback": Operation(_roll_back, Sets(GAME, PREVIOUS)),
    "rollback_migration": Operation(_roll_back, Sets(GAME, PREVIOUS), after="reload"),
    "rollback_canary": Operation(_roll_back, Sets(GAME, PREVIOUS), after="canary"),
    "attach": Operation(lambda admin: attach_plugin(admin, addon_folder()), Sets(ADDON, "1")),
    "detach": Operation(lambda admin: detach_plugin(admin, ADDON), Sets(ADDON, ""), after="attach"),
    "secret": Operation(lambda admin: set_secret(admin, SECRET, value="new"), Sets(SECRET, "new")),
    "remove_secret": Operation(lambda admin: remove_secret(admin, SECRET), Sets(SECRET, "")),
    "write": Operation(lambda admin: mark_purse(admin, MOVING_PURSE), Ensures("purse", _has_mark)),
    "split0": Operation(partial(_split, 0), Ensures(TOPOLOGY, _has_group), milestones=SPLIT_STEPS),
    "split1": Operation(partial(_split, 1), Ensures(TOPOLOGY, _has_group), milestones=SPLIT_STEPS),
    "handoff": Operation(
        lambda admin: fail_over(admin, 0, "n2"),
        Ensures(TOPOLOGY, _has_view),
        then="split0",
        nodes=3,
        milestones=HANDOFF_STEPS,
    ),
}
