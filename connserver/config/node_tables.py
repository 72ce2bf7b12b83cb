"""Edits the `[[nodes]]` tables in the text of a cluster.toml, preserving all other lines. Pure."""

from __future__ import annotations

import json
import re
import tomllib
from typing import Final

from connserver.config.positions import Positions
from connserver.config.schema import ONE_NODE, ClusterSection, NodeConfig
from connserver.errors import ClusterError

LEAVING_KEYS: Final = ("leaving", "removing")
LEAVING_KEY: Final = re.compile(r"""\s*["']?(leaving|removing)["']?\s*=""")


def with_node(text: str, node: NodeConfig) -> str:
    """Append a table for this node after the existing ones."""
    names = names_of(text)
    if not names:  # the default node must be written out before another is added
        text = _insert(text, len(text.splitlines()), _format_table(ONE_NODE[0]))
        names = [ONE_NODE[0].name]
    _, end = _table_lines(text, len(names) - 1)
    return _verify(_insert(text, end, _format_table(node)), [*names, node.name])


def with_groups(text: str, groups: int) -> str:
    """Add `partition_groups`, unless it is set already or equals the default that new machines assume."""
    document = tomllib.loads(text)
    if "partition_groups" in document.get("cluster", {}) or groups == ClusterSection().partition_groups:
        return text
    lines = text.splitlines(keepends=True)
    if "cluster" in document:
        lines.insert(Positions(text).line(("cluster",)), f"partition_groups = {groups}\n")
    else:
        lines.insert(0, f"[cluster]\npartition_groups = {groups}\n\n")
    return "".join(lines)


def with_leaving(text: str, node: NodeConfig) -> str:
    """Give a node's table the values of `leaving` and `removing` that `node` has."""
    names = names_of(text)
    begin, end = _table_lines(text, names.index(node.name))
    lines = text.splitlines(keepends=True)
    other_keys = [line for line in lines[begin + 1 : end] if not LEAVING_KEY.match(line)]
    lines[begin + 1 : end] = [*(f"{key} = true\n" for key in LEAVING_KEYS if getattr(node, key)), *other_keys]
    return _verify("".join(lines), names)


def without_node(text: str, name: str) -> str:
    """Remove this node's table and the comment directly above it."""
    names = names_of(text)
    begin, end = _table_lines(text, names.index(name))
    lines = text.splitlines(keepends=True)
    while begin and lines[begin - 1].startswith("#"):
        begin -= 1
    if end < len(lines) and not lines[end].strip():
        end += 1
    del lines[begin:end]
    return _verify("".join(lines), [other for other in names if other != name])


def names_of(text: str) -> list[str]:
    """Return the names in the `[[nodes]]` tables."""
    return [str(table["name"]) for table in tomllib.loads(text).get("nodes", ())]


def _table_lines(text: str, index: int) -> tuple[int, int]:
    """The first line of a node's table, and the one after its last key, counted from 0."""
    tables = Positions(text).tables("nodes")
    if index >= len(tables):
        raise ClusterError(
            "`nodes` in cluster.toml is an inline array, which this command cannot change: write a [[nodes]] "
            "table for each node"
        )
    return tables[index]


def _insert(text: str, line: int, table: str) -> str:
    lines = text.splitlines(keepends=True)
    if lines and not lines[-1].endswith("\n"):
        lines[-1] += "\n"
    before = "\n" if line and lines[line - 1].strip() else ""
    after = "\n" if line < len(lines) and lines[line].strip() else ""
    return "".join([*lines[:line], before, table, after, *lines[line:]])


def _format_table(node: NodeConfig) -> str:
    lines = ["[[nodes]]", f"name = {json.dumps(node.name)}", f"host = {json.dumps(node.host)}"]
    if node.gossip_port != NodeConfig(name=node.name).gossip_port:
        lines.append(f"gossip_port = {node.gossip_port}")
    lines.append(f"gateways = [{', '.join(json.dumps(str(gateway)) for gateway in node.gateways)}]")
    return "\n".join([*lines, ""])


def _verify(text: str, names: list[str]) -> str:
    assert names_of(text) == names, f"the tables of {names} cannot be written"
    return text
