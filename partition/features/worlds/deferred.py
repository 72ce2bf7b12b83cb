"""The real-time handlers of an entity become calls when they have to wait, so that they can follow it."""

from __future__ import annotations

from connserver.cluster.messages.inputs import InputFrame
from connserver.protocol.model import Message
from connserver.protocol.records import replace
from partition.features.dispatcher import Dispatcher
from partition.features.inputs.arguments import InputArguments
from partition.kernel.handlers.effects import Call
from partition.kernel.handlers.methods import Method
from partition.kernel.waiting.work import Work
from partition.messages.callers import Caller
from partition.messages.operations import CallMode, CallObject
from partition.messages.world_operations import CallEntity


class _Deferrable(Work):
    """A call of `method` on the body `key`."""

    dispatcher: Dispatcher
    method: Method
    caller: Caller

    def operation(self) -> CallEntity:
        """See `Work`."""
        entity = self.dispatcher.public_id(self.key)
        call = CallObject(entity, *self._stored(), self.caller, 0, runs_once=True).in_mode(CallMode.SERVER)
        return CallEntity(call, self.key)

    def restarted(self, call: Call) -> Call:
        """See `Work`."""
        name, arguments = self._stored()
        return replace(call, method=name, arguments=arguments)

    def _fields(self) -> Message:
        """Return the call's arguments. Few handlers wait, so subclasses can compute them on demand."""
        raise NotImplementedError

    def _stored(self) -> tuple[str, Message]:
        return self.dispatcher.plugins.call_name(self.method), self._fields()


class Deferred(_Deferrable):
    """A message or a hook. For `may_fail`, see `Rerun`."""

    arguments: Message
    may_fail: bool = True

    def restarted(self, call: Call) -> Call:
        """See `Work`."""
        return replace(
            super().restarted(call), rerun=call.rerun and replace(call.rerun, may_fail=self.may_fail)
        )

    def _fields(self) -> Message:
        return self.arguments


class DeferredInput(_Deferrable):
    """An input. It is decoded again, because its handler may have changed the arguments."""

    decoder: InputArguments
    frame: InputFrame
    is_json: bool

    def _fields(self) -> Message:
        return self.method.signature.unbind(*self.decoder.decode(self.frame.arguments, self.is_json))
