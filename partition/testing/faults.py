"""Makes handlers time out or raise at random, for `TestWorld.faults` and the simulator.

A fault strikes after the handler's function has returned, so that the most work is rolled back.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random
from typing import Final, TypeAlias

from connserver.plugin.source_lines import SourceLine, source_of
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.kernel.handlers.methods import Method

Handler: TypeAlias = str | Callable[..., object]
"""A handler's name, as in `Step.causes`, or its function."""

INJECTED: Final = "a fault that the test has injected"


class HandlerFaults:
    """Decides which runs of handlers fail. `injected` has the handler's name for each fault so far."""

    def __init__(
        self, timeouts: float, errors: float, seed: int, only: Handler | Iterable[Handler] | None = None
    ) -> None:
        if not (timeouts >= 0 and errors >= 0 and timeouts + errors <= 1):
            raise ValueError(
                f"`timeouts` and `errors` must be probabilities with a sum of at most 1, not {timeouts} and "
                f"{errors}"
            )
        self.random = Random(f"faults {seed}")
        self.injected: list[str] = []
        self._timeouts = timeouts
        self._errors = errors
        self._only: dict[str | SourceLine, Handler] | None = None
        """The handlers that can fail, or None for all."""
        if isinstance(only, str) or callable(only):
            self._only = {_identity(only): only}
        elif only is not None:
            self._only = {_identity(each): each for each in only}
        self._seen: set[str | SourceLine] = set()

    def strike(self, method: Method) -> None:
        """Maybe fail a handler that has just returned. Pass this to `Dispatcher` as `on_return`."""
        if self._only is not None:
            identities = method.name, method.source, source_of(method.function)
            self._seen.update(identities)
            if self._only.keys().isdisjoint(identities):
                return
        dice = self.random.random()
        if dice >= self._timeouts + self._errors:
            return
        self.injected.append(method.name)
        if dice < self._timeouts:
            raise HandlerTimeout(INJECTED)
        raise RuntimeError(INJECTED)

    def unused_warning(self) -> str:
        """Return a warning about the handlers in `only` that never ran and may be misspelt, or ""."""
        handlers = [handler for key, handler in (self._only or {}).items() if key not in self._seen]
        unused = [getattr(handler, "__name__", str(handler)) for handler in handlers]
        names = ", ".join(sorted(each for each in self._seen if isinstance(each, str))) or "none"
        return f"`only` names {', '.join(unused)}, which never ran; these did: {names}" if unused else ""


class InjectedIncidents:
    """Recognizes the incidents that injected faults have caused."""

    def __init__(self) -> None:
        self._handlers: set[str] = set()

    def explain(self, text: str) -> bool:
        """Whether an incident is an injected fault, or reports that work was discarded after one."""
        handler = text.partition(" ")[0]
        if INJECTED in text:
            self._handlers.add(handler)
            return True
        return handler in self._handlers and " will not run " in text.partition("\n")[0]


def _identity(handler: Handler) -> str | SourceLine:
    # The server calls most functions through a wrapper, so they are compared by their place in the source.
    return handler if isinstance(handler, str) else source_of(handler)
