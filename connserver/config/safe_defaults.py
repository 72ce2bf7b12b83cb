"""The defaults that depend on where a game runs: `durability` and `every_hours`. Pure.

Each machine derives them for itself, and they are never part of the shared settings. The same file
therefore gives the same shared settings on every machine, and a changed default does not look like an edit.

The shared settings also omit "process" and 0, which turn these defaults off. A machine takes such an
*opt-out* from its own cluster.toml, so a stale file can only err on the safe side.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from connserver.config.schema import ClusterConfig

DURABILITY: Final = "replication.durability"
EVERY_HOURS: Final = "backup.every_hours"
OPT_OUTS: Final[Mapping[str, str | int]] = {DURABILITY: "process", EVERY_HOURS: 0}
REDUNDANT_MACHINES: Final = 3
"""With this many machines, one that is reset gets its log back from the others."""


def opt_outs_in(document: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the settings whose safe default a parsed cluster.toml turns off."""
    keys = []
    for key, value in OPT_OUTS.items():
        section, _, name = key.partition(".")
        table = document.get(section)
        if isinstance(table, dict) and str(table.get(name)).lower() == str(value):
            keys.append(key)
    return tuple(keys)


def with_safe_defaults(config: ClusterConfig) -> ClusterConfig:
    """Derive the defaults, in place of any that were derived from earlier settings."""
    config = without_safe_defaults(config)
    opt_outs = config.local.opt_outs
    if opt_outs is None:
        return config
    derived = []
    for key, value in _safe_values(config).items():
        if key not in opt_outs and config.setting(key) == OPT_OUTS[key]:
            config = config.with_setting(key, value)
            derived.append(key)
    return replace(config, local=replace(config.local, derived=tuple(derived)))


def without_safe_defaults(config: ClusterConfig) -> ClusterConfig:
    """Return the configuration with only the values that the machines share."""
    for key in OPT_OUTS.keys() & config.local.derived:
        config = config.with_setting(key, OPT_OUTS[key])
    return replace(config, local=replace(config.local, derived=()))


def _safe_values(config: ClusterConfig) -> dict[str, str | int]:
    values: dict[str, str | int] = {}
    has_few_machines = len({node.host for node in config.nodes}) < REDUNDANT_MACHINES
    # A recovery from unsynced logs needs the database, and the embedded one may not return with its machine.
    if has_few_machines or config.shares_embedded:
        values[DURABILITY] = "power"
    if config.local.is_service or config.backup.copy_to:
        values[EVERY_HOURS] = 24
    return values
