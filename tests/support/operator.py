"""Lets admin operations run against a `TestWorld`."""

from __future__ import annotations

from typing import Any

from connserver.errors import ClientError, ClusterError, Unsupported
from connserver.protocol.ids import Groups
from partition.serving.commands.operator_requests import operate
from partition.serving.commands.waiting_commands import StartsTransaction, WaitingCommand, command_error
from partition.testing import TestWorld
from tests.support.admin import FakeAdmin, VirtualClock


class WorldAdmin(FakeAdmin):
    """Routes admin commands to the groups of a `TestWorld`, as a gossip process does."""

    def __init__(self, world: TestWorld) -> None:
        super().__init__()
        self._cluster = world._cluster
        self.clock = VirtualClock()

    @property
    def groups(self) -> Groups:
        return self._cluster.groups[0].router.groups

    def answer(self, command: str, arguments: dict[str, Any]) -> Any:
        arguments = dict(arguments)
        group = arguments.pop("group", None)
        if group is None:
            if command == "object.list":
                return self._list_objects(arguments)
            if "oid" not in arguments:
                raise Unsupported(f"a TestWorld has no gossip process to answer `{command}`")
            group = self._cluster.group_of(arguments["oid"])
        try:
            result = operate(self._cluster.groups[group], command, arguments, self._cluster.now)
        except StartsTransaction as started:
            return self._await(self._cluster.groups[group], started)
        except Unsupported:
            raise
        except ClientError as error:
            raise command_error(error) from None
        except ValueError as error:
            raise ClusterError(str(error)) from None
        self._cluster.settle()
        return result

    def _await(self, group: Any, started: StartsTransaction) -> Any:
        replies: list[Any] = []
        command = WaitingCommand(group, 1, lambda: None)
        command._answer = replies.append
        command._await(started)
        self._cluster.settle()
        if replies[0].error:
            raise ClusterError(replies[0].error)
        return replies[0].result

    def _list_objects(self, arguments: dict[str, Any]) -> object:
        pages = [self.answer("object.list", {**arguments, "group": group}) for group in self.groups]
        rows = [row for page in pages for row in page["objects"]][: arguments["limit"]]
        return {"objects": rows, "next": rows[-1]["oid"] if len(rows) == arguments["limit"] else ""}


def operator(world: TestWorld) -> WorldAdmin:
    """Return an operator's connection to a world."""
    return WorldAdmin(world)
