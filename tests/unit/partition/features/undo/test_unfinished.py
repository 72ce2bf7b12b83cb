"""An undo leaves out an action whose work is still running, because it would reverse only a part."""

from types import SimpleNamespace
from uuid import UUID

from connserver.cluster.messages import Image
from connserver.protocol.ids import even_groups
from connserver.protocol.records import pack_record, replace
from partition.features.scheduling.sweeps import StoredSweep
from partition.interface.undo import unfinished_actions
from partition.messages.callers import SYSTEM_CALLER


def test_an_action_is_unfinished_while_its_sweep_runs() -> None:
    action = UUID(int=7)
    caller = replace(SYSTEM_CALLER, action=action.bytes)
    sweep = StoredSweep(
        kind="player", method="game.reward", arguments={}, caller=caller, continuation=0, after=0
    )
    stored = [Image(1, StoredSweep.KIND, 1, pack_record(sweep))]
    snapshot = SimpleNamespace(
        groups=even_groups(2),
        all_images=lambda kinds: [image for image in stored if image.kind in kinds],
    )
    assert unfinished_actions(snapshot, ()) == {action}
