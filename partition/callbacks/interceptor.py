"""The interface through which a feature takes part in every run of a handler."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from connserver.protocol.objects import Object
    from partition.callbacks.context import RunContext
    from partition.callbacks.effects import Outcome
    from partition.callbacks.environment import CallbackEnvironment
    from partition.callbacks.plugin_table import Method
    from partition.objects.store import Store


class Interceptor(Protocol):
    """Chosen when plugins are loaded, so that games without the feature pay nothing for it."""

    def may_overtake(self, method: Method) -> bool:
        """Whether a method can run on a lent object ahead of the handlers that were deferred."""

    def prepare(self, environment: CallbackEnvironment, me: int) -> None:
        """Called before the transaction, unless the policy `is_direct`."""

    def begin(
        self, context: RunContext, targets: tuple[Object, ...], offset: float, input_time: float
    ) -> Any:
        """Called before the handler. Returns the state for the next two methods, or None to skip them."""

    def before_commit(self, state: Any) -> None:
        """Called after the handler, inside its transaction."""

    def after_commit(self, state: Any, context: RunContext, outcome: Outcome, store: Store) -> None:
        """Called when the transaction has changed the store."""
