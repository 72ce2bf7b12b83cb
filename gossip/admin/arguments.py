"""Checks the arguments of administrators' commands.

Each function returns one argument. A ValueError or ClusterError names it and says what is allowed.
"""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias

from connserver.cluster.arguments import Arguments, argument
from connserver.cluster.messages import RouteEntry
from connserver.errors import ClusterError
from connserver.protocol.ids import ObjectId, parse_oid
from connserver.protocol.records import Meta

_Text: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]


def only(arguments: Arguments, *allowed: str) -> None:
    """Check that there are no other arguments."""
    unknown = sorted(set(arguments) - set(allowed))
    if unknown:
        takes = ", ".join(sorted(allowed)) or "no arguments"
        raise ClusterError(f"unknown argument {unknown[0][:60]!r}; this command takes {takes}")


def text_argument(arguments: Arguments, name: str) -> str:
    """A text of 1 to 256 characters."""
    return str(argument(arguments, name, _Text, "a text of 1 to 256 characters"))


def name_argument(arguments: Arguments, name: str) -> str | None:
    """A text of 1 to 256 characters, or None if it is missing."""
    return text_argument(arguments, name) if arguments.get(name) is not None else None


def flag_argument(arguments: Arguments, name: str) -> bool:
    """A boolean, False if it is missing."""
    return name in arguments and bool(argument(arguments, name, bool, "true or false"))


def oid_argument(arguments: Arguments, name: str) -> ObjectId:
    """The id of an object: 16 hex digits or partition:local. ValueError if it is neither."""
    return parse_oid(text_argument(arguments, name))


def group_argument(arguments: Arguments, groups: int) -> int:
    """The number of a partition group, below `groups`."""
    limited = Annotated[int, Meta(ge=0, lt=groups)]
    return int(argument(arguments, "group", limited, f"a partition group, from 0 to {groups - 1}"))


def replica_of(entry: RouteEntry, node: Any) -> str:
    """Check that `node` has a replica of a group."""
    if not node:
        raise ClusterError(
            f"group {entry.group} has no primary yet: {entry.reason or 'see `cs-cluster status`'}"
        )
    if node not in entry.replicas:
        replicas = ", ".join(entry.replicas)
        raise ClusterError(
            f"node {str(node)[:60]!r} has no replica of group {entry.group}; its nodes are {replicas}"
        )
    return str(node)
