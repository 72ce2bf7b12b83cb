"""Edits the `[[nodes]]` tables in the text of a cluster.toml, preserving all other lines. Pure.

tomlkit gets one table at a time. Given the whole file, it would move scattered `[[nodes]]` or `[[plugins]]`
together without their comments, because it takes the comment above a table for part of the previous one.
"""

from __future__ import annotations

import re
import tomllib
from io import StringIO

import tomlkit

from connserver.config.editing import with_values
from connserver.config.positions import Positions
from connserver.config.schema import ONE_NODE, ClusterSection, NodeConfig
from connserver.errors import ClusterError


def with_node(text: str, node: NodeConfig) -> str:
    """Append a table for this node after the existing ones."""
    if "nodes" not in tomllib.loads(text):  # the default node must be written out before another is added
        text = _join(text, _format_table(ONE_NODE[0]))
    before, last, after = _split_at_node(text, names_of(text)[-1])
    return _join(_join(before + last, _format_table(node)), after)


def with_groups(text: str, groups: int) -> str:
    """Add `partition_groups`, unless it is set already or equals the default that new machines assume."""
    cluster = tomllib.loads(text).get("cluster", {})
    if "partition_groups" in cluster or groups == ClusterSection().partition_groups:
        return text
    positions = Positions(text)
    tables = positions.tables("cluster")
    before, table, after = _split(text, tables[0] if tables else positions.top_level())
    edited = with_values(table, "cluster", {"partition_groups": groups})
    return before + edited + after if tables else _join(edited, after)


def with_leaving(text: str, node: NodeConfig) -> str:
    """Give a node's table the values of `leaving` and `removing` that `node` has."""
    before, table, after = _split_at_node(text, node.name)
    document = tomlkit.parse(table)
    for key in ("leaving", "removing"):
        document["nodes"][0].pop(key, None)
        if getattr(node, key):
            document["nodes"][0][key] = True
    return before + document.as_string() + after


def without_node(text: str, name: str) -> str:
    """Remove this node's table, the comment directly above it, and the blank line below it."""
    before, _, after = _split_at_node(text, name)
    return re.sub(r"(?m)(^#.*\n)+\Z", "", before) + re.sub(r"\A[ \t]*\n", "", after)


def names_of(text: str) -> list[str]:
    """Return the names in the `[[nodes]]` tables."""
    return [str(table["name"]) for table in tomllib.loads(text).get("nodes", ())]


def _split_at_node(text: str, name: str) -> tuple[str, str, str]:
    tables = Positions(text).tables("nodes")
    if not tables:
        raise ClusterError(
            "`nodes` in cluster.toml is an inline array, which this command cannot change: write a [[nodes]] "
            "table for each node"
        )
    return _split(text, tables[names_of(text).index(name)])


def _split(text: str, table: slice) -> tuple[str, str, str]:
    """Return the text before these lines, in them, and after them."""
    lines = StringIO(text).readlines()  # `splitlines` also splits at characters that a comment can contain
    return "".join(lines[: table.start]), "".join(lines[table]), "".join(lines[table.stop :])


def _join(above: str, below: str) -> str:
    """Join two parts of a file with a blank line, unless one of them has it already."""
    if not above or not below:
        return above + below
    has_blank_line = above.endswith("\n\n") or not below.partition("\n")[0].strip()
    return above.removesuffix("\n") + ("\n" if has_blank_line else "\n\n") + below


def _format_table(node: NodeConfig) -> str:
    table: dict[str, object] = {"name": node.name, "host": node.host}
    if node.gossip_port != NodeConfig(name=node.name).gossip_port:
        table["gossip_port"] = node.gossip_port
    table["gateways"] = [str(gateway) for gateway in node.gateways]
    return tomlkit.dumps({"nodes": [table]})
