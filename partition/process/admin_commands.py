"""Passes each admin request that reaches a worker to the part that executes it."""

from __future__ import annotations

from collections.abc import Callable

from connserver.cluster.admin_api.objects import GetLogPosition
from connserver.cluster.admin_api.server import parse_request
from connserver.cluster.admin_api.topology import SplitGroup
from connserver.cluster.messages import AdminReply, AdminRequest
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.protocol.ids import Groups
from partition.process.plugin_commands import PLUGIN_COMMANDS, PluginCommands
from partition.process.promotion import ActivePrimary
from partition.process.worker_state import WorkerState
from partition.serving.commands.operator_requests import operate_in_turn
from partition.serving.primary import Primary


class AdminCommands:
    """The commands of one worker. All but those about plugins need the primary.

    * `active()` returns the primary, or None on a backup.
    * `clock()` returns Unix seconds.
    * `on_split()` is called when a split has committed, and must end the grant.
    """

    def __init__(
        self,
        group: int,
        state: WorkerState,
        plugin_commands: PluginCommands,
        *,
        active: Callable[[], ActivePrimary | None],
        clock: Callable[[], float],
        reply: Callable[[AdminReply], None],
        on_split: Callable[[], None],
    ) -> None:
        self._group = group
        self._state = state
        self._plugin_commands = plugin_commands
        self._active = active
        self._clock = clock
        self._reply = reply
        self._on_split = on_split

    def execute(self, request: AdminRequest) -> None:
        """Execute a request. Its reply may be sent later."""
        if request.command in PLUGIN_COMMANDS:
            self._plugin_commands.execute(request)
            return
        active = self._active()
        if active is None:
            state = "is loading its state" if self._state.backup is None else "is a backup"
            why = f"this worker of group {self._group} {state}, not the primary; {TRY_AGAIN}"
            self._reply(AdminReply.failure(request.number, Retryable(why)))
            return
        if request.command == SplitGroup.command.name:
            self._split(active.primary, request)
            return
        if request.command == GetLogPosition.command.name and self._state.archiver is not None:
            self._state.archiver.stop_deferring()  # the command waits until PostgreSQL has this position
        operate_in_turn(active.primary, active.quarantine, request, self._clock)

    def _split(self, primary: Primary, request: AdminRequest) -> None:
        """Split the group. This worker then becomes a backup, and serves the rest under its next grant."""
        try:
            split = parse_request(request.command, request.arguments, group=self._group, ignore_unknown=True)
            assert isinstance(split, SplitGroup)
            groups = Groups(tuple(split.firsts))
        except ValueError as error:
            self._reply(AdminReply.failure(request.number, ClusterError(str(error))))
            return
        primary.split(groups, request.number, self._on_split)
