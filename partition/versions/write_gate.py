"""`WriteGate`: from a change's preload until its switch, rolls back the handlers whose writes it would harm.

Groups switch one after another. Without the gate, a group that has yet to switch could send such a value to
one that has, which would misread it. Or it could store one, and so stop the change halfway.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

from connserver.cluster.findings import Finding
from connserver.cluster.messages import Image
from connserver.protocol.packing import reusable_packer
from partition.kernel.calls import Continuation
from partition.kernel.handlers.dispatch import BaseDispatcher, UpdateInProgress
from partition.kernel.handlers.effects import CallEffect
from partition.objects.transaction import UsedObject
from partition.versions.compatibility.scan import Item, Scope

_pack = reusable_packer()


class WriteGate:
    """`refused` returns the findings for some items that lack consent. It opens by itself after `for_s`."""

    def __init__(
        self,
        dispatch: BaseDispatcher,
        scope: Scope,
        refused: Callable[[list[Item]], list[Finding]],
        for_s: float,
    ) -> None:
        self._dispatch = dispatch
        self._scope = scope
        self._refused = refused
        self._opens_at = time.monotonic() + for_s
        dispatch.committing.connect(self._review)

    def open(self) -> None:
        """Let all writes pass again."""
        self._dispatch.committing.disconnect(self._review)

    def _review(self, effects: list[CallEffect], objects: list[UsedObject]) -> None:
        if time.monotonic() > self._opens_at:
            self.open()
            return
        images = [each.after for each in objects if each.after is not None and each.after != each.before]
        images += (Image(0, Continuation.KIND, 1, _pack(record)) for record in _work_in(effects))
        items = [Item(image) for image in images if self._scope.includes(image.kind, image.schema)]
        if items and self._refused(items):
            raise UpdateInProgress


def _work_in(effects: list[CallEffect]) -> Iterator[dict[str, Any]]:
    """Yield the calls, timers and jobs that a handler has started, as records of pending work."""
    for effect in effects:
        if (arguments := getattr(effect, "arguments", None)) is None:
            continue
        yield {"method": getattr(effect, "method", None), "arguments": arguments}
        yield {"function": getattr(effect, "function", None), "arguments": arguments}
        if then := getattr(effect, "then", ""):
            yield {"then": then, "arguments": arguments, "starts": 1}
