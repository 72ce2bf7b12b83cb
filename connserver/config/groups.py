"""How many partition groups a cluster has if its cluster.toml does not say it.

Several machines must find the same number without seeing each other, so it is the default of the setting. On
one machine, a new cluster has one group, which costs least, unless a plugin names groups. A cluster that was
started before on one machine keeps the one of its stored placement, also if others can reach it now. Groups
that came from divisions do not count there.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Final

from connserver.config.checks import is_one_machine
from connserver.config.schema import ClusterConfig

ON_ONE_MACHINE: Final = 1
PLACEMENT_BYTES: Final = 1 << 20


def groups_without_setting(config: ClusterConfig) -> int:
    """The number of partition groups; `config` has the state folder of this host."""
    is_alone = is_one_machine(config.nodes)
    if is_alone or len(config.nodes) == 1:
        groups, divided = _stored(config)
        if groups:
            return groups - divided
    names_groups = any(plugin.groups != "all" for plugin in config.plugins)
    return ON_ONE_MACHINE if is_alone and not names_groups else config.cluster.partition_groups


def present_groups(config: ClusterConfig) -> int:
    """The number of partition groups after divisions, as far as this host has stored it."""
    return _stored(config)[0] or config.cluster.partition_groups


def _stored(config: ClusterConfig) -> tuple[int, int]:
    """The number of groups in the placement that a node of this host has stored, and how many of them came
    from divisions; 0 if there is none. It is written by `gossip.placement.node_folder`, and the gossip
    process reports a damaged one."""
    folder = config.local.state_dir / config.cluster.name
    found = (0, 0)
    for node in config.nodes:
        with suppress(OSError, ValueError, KeyError, TypeError):
            with (folder / node.name / "placement").open("rb") as file:
                document = json.loads(file.read(PLACEMENT_BYTES).partition(b"\n")[0])
            found = max(found, (len(document["groups"]), int(document.get("divided", 0))))
    return found
