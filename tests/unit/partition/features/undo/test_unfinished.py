"""An undo leaves out an action whose work is still running, because it would reverse only a part."""

from types import SimpleNamespace
from uuid import UUID

import pytest

from connserver.cluster.messages import Image
from connserver.protocol.ids import even_groups
from connserver.protocol.records import pack_record, replace
from partition.features.scheduling.sweeps import StoredSweep
from partition.interface.undo import unfinished_actions
from partition.kernel.calls import Continuation
from partition.messages.callers import SYSTEM_CALLER

ACTION = UUID(int=7)
CALLER = replace(SYSTEM_CALLER, action=ACTION.bytes)
SWEEP = StoredSweep(kind="player", method="game.reward", arguments={}, caller=CALLER, continuation=0, after=0)
THEN = Continuation(origin=2, then="game.paid", arguments={}, caller=CALLER, question=None)
"""While a `then` waits for its retry, it has no message in flight, and is not listed as parked."""


@pytest.mark.parametrize("work", [SWEEP, THEN])
def test_an_action_is_unfinished_while_its_work_is_stored(work: StoredSweep | Continuation) -> None:
    stored = [Image(1, work.KIND, 1, pack_record(work))]
    snapshot = SimpleNamespace(
        groups=even_groups(2),
        all_images=lambda kinds: [image for image in stored if image.kind in kinds],
    )
    assert unfinished_actions(snapshot) == {ACTION}
