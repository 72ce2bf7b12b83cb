"""Lets the operators' commands run against a `TestWorld`."""

from __future__ import annotations

from typing import Any, cast

from connserver.admin.client import Admin
from connserver.cli.world import World
from connserver.errors import ClientError, ClusterError
from connserver.protocol.ids import Groups
from partition.serving.operator_requests import operate
from partition.testing import TestWorld


class _Admin:
    """Routes operators' commands to the groups of a `TestWorld`, as a gossip process does."""

    def __init__(self, world: TestWorld) -> None:
        self._cluster = world._cluster

    @property
    def groups(self) -> Groups:
        return self._cluster.groups[0].router.groups

    def ask(self, command: str, *, group: int | None = None, **arguments: Any) -> Any:
        if group is None:
            if command == "object.list":
                return self._list(arguments)
            group = self._cluster.group_of(arguments["oid"])
        try:
            answer = operate(self._cluster.groups[group], command, arguments, self._cluster.now)
        except (ClientError, ValueError) as error:
            raise ClusterError(str(error)) from None
        self._cluster.settle()
        return answer

    def _list(self, arguments: dict[str, Any]) -> Any:
        pages = [self.ask("object.list", group=group, **arguments) for group in self.groups]
        rows = [row for page in pages for row in page["objects"]][: arguments["limit"]]
        return {"objects": rows, "next": rows[-1]["oid"] if len(rows) == arguments["limit"] else ""}


def operator(world: TestWorld) -> World:
    """The world as commands see it."""
    return World(cast(Admin, _Admin(world)))
