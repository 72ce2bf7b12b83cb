"""Edits the `[[nodes]]` tables in the text of a cluster.toml, preserving all other lines. Pure.

tomlkit gets one table at a time; `table_text` explains why.
"""

from __future__ import annotations

import tomllib

import tomlkit

from connserver.config.editing import with_values
from connserver.config.positions import Positions
from connserver.config.schema import ONE_NODE, ClusterSection, NodeConfig
from connserver.config.table_text import join, split, without_table
from connserver.errors import ClusterError


def with_node(text: str, node: NodeConfig) -> str:
    """Append a table for this node after the existing ones."""
    if "nodes" not in tomllib.loads(text):  # the default node must be written out before another is added
        text = join(text, _format_table(ONE_NODE[0]))
    before, last, after = split(text, _lines_of(text, names_of(text)[-1]))
    return join(join(before + last, _format_table(node)), after)


def with_groups(text: str, groups: int) -> str:
    """Add `partition_groups`, unless it is set already or equals the default that new machines assume."""
    cluster = tomllib.loads(text).get("cluster", {})
    if "partition_groups" in cluster or groups == ClusterSection().partition_groups:
        return text
    positions = Positions(text)
    tables = positions.tables("cluster")
    before, table, after = split(text, tables[0] if tables else positions.top_level())
    edited = with_values(table, "cluster", {"partition_groups": groups})
    return before + edited + after if tables else join(edited, after)


def with_leaving(text: str, node: NodeConfig) -> str:
    """Give a node's table the values of `leaving` and `removing` that `node` has."""
    before, table, after = split(text, _lines_of(text, node.name))
    document = tomlkit.parse(table)
    for key in ("leaving", "removing"):
        document["nodes"][0].pop(key, None)
        if getattr(node, key):
            document["nodes"][0][key] = True
    return before + document.as_string() + after


def without_node(text: str, name: str) -> str:
    """Remove this node's table, the comment directly above it, and the blank line below it."""
    return without_table(text, _lines_of(text, name))


def names_of(text: str) -> list[str]:
    """Return the names in the `[[nodes]]` tables."""
    return [str(table["name"]) for table in tomllib.loads(text).get("nodes", ())]


def _lines_of(text: str, name: str) -> slice:
    tables = Positions(text).tables("nodes")
    if not tables:
        raise ClusterError(
            "`nodes` in cluster.toml is an inline array, which this command cannot change: write a [[nodes]] "
            "table for each node"
        )
    return tables[names_of(text).index(name)]


def _format_table(node: NodeConfig) -> str:
    table: dict[str, object] = {"name": node.name, "host": node.host}
    if node.gossip_port != NodeConfig(name=node.name).gossip_port:
        table["gossip_port"] = node.gossip_port
    table["gateways"] = [str(gateway) for gateway in node.gateways]
    return tomlkit.dumps({"nodes": [table]})
