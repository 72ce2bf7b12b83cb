"""Lists a `then` that refuses after its call has taken effect, which can destroy what the call took.

It is discarded, and not parked: its caller has received the refusal, and may have acted on it.
"""

from __future__ import annotations

from math import inf
from typing import Any, Final

from connserver.errors import ClientError
from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
from partition.kernel.executor import Executor
from partition.kernel.footprints import has_committed
from partition.kernel.handlers.arguments import RESULT
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.log_attribution import log_as
from partition.kernel.handlers.methods import Method
from partition.messages.operations import CallObject, Return

REPEAT_S: Final = 600.0
"""The shortest time between two reports of one `then`, because clients can provoke refusals at will."""


def has_taken_effect(result: Return) -> bool:
    """Whether a refusal of this result would be late."""
    return has_committed(result) and not result.is_partial


class LateRefusals:
    """Lists every late refusal of a group, and reports some as incidents."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._dispatcher = executor.dispatcher
        self._reported: dict[str, tuple[Method, float]] = {}

    def check(self, then: CallObject, value: Any, outcome: Outcome) -> None:
        """Examine the outcome of a `then` whose call `has_taken_effect` and returned `value`.

        Its target is the ID under which its object is stored.
        """
        dispatcher = self._dispatcher
        error = outcome.error
        if error is None or not outcome.is_raised:
            return  # a `then` that returns its refusal says that nothing is lost
        if outcome.failed or outcome.is_skipped:
            return  # the error is no refusal by the game
        if then.target not in dispatcher.store:
            return
        method = dispatcher.plugins.internals[then.method]
        if method.is_built_in:
            return  # it refuses late only where that loses nothing, and a game could not change it
        me = dispatcher.public_id(then.target)
        refused = f"refused with {error.code or error.error!r:.80}"
        lost = replace(then, target=me, arguments={RESULT: value, **then.arguments})
        # Without the refusal's text, which the game may have made of a player's data.
        bare = ClientError(error.error, refused)
        self._executor.list_lost(lost, f"it {refused} after its call had taken effect", bare, kind="then")
        self._report(method, f"{refused} at {format_oid(me)}")

    def _report(self, method: Method, refused: str) -> None:
        now = self._dispatcher.clock()
        reported, at = self._reported.get(method.name, (None, -inf))
        if reported is method and now - at < REPEAT_S:  # a reload replaces the method
            return
        self._reported[method.name] = method, now
        with log_as(method.plugin, method.version):
            self._dispatcher.report(
                f"{method.name} ({method.source.file}:{method.source.line}) {refused} after its call had "
                "taken effect, and the call's changes remain; check before the call, change both objects in "
                "one handler, or, if nothing is lost, write `return Result.of(None, Refused(…))`"
            )
