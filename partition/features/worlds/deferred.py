"""The real-time handlers of an entity become calls when they have to wait, so that they can follow it."""

from __future__ import annotations

from collections.abc import Callable

from connserver.protocol.model import Message
from connserver.protocol.records import replace
from partition.callbacks.dispatch import Dispatcher
from partition.callbacks.effects import Call, Caller
from partition.callbacks.plugin_table import Method
from partition.kernel.work import Work
from partition.messages.operations import CallObject
from partition.messages.world_operations import CallEntity


class Deferred(Work):
    """A call of `method` on the body `key`. Few handlers wait, so `arguments` may be computed on demand.

    `may_fail`: see `Rerun`.
    """

    dispatcher: Dispatcher
    method: Method
    caller: Caller
    arguments: Message | Callable[[], Message]
    may_fail: bool = True

    def operation(self) -> CallEntity:
        """See `Work`."""
        entity = self.dispatcher.public_id(self.key)
        call = CallObject(entity, *self._stored(), self.caller, 0, is_quiet=True, runs_once=True)
        return CallEntity(call, self.key)

    def restarted(self, call: Call) -> Call:
        """See `Work`."""
        name, arguments = self._stored()
        rerun = call.rerun and replace(call.rerun, may_fail=self.may_fail)
        return replace(call, method=name, arguments=arguments, rerun=rerun)

    def _stored(self) -> tuple[str, Message]:
        arguments = self.arguments() if callable(self.arguments) else self.arguments
        return self.dispatcher.plugins.call_name(self.method), arguments
