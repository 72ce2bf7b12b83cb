"""Gateways for which outputs were dropped."""

from pathlib import Path

import pytest

from connserver.cluster.messages import OutputKind, RequestKind
from partition.features.sessions import missed_outputs
from partition.features.sessions.missed_outputs import ALL_OUTPUTS, MissedOutputs
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store
from partition.serving.inbound_streams import STREAM_TIMEOUT_S
from tests.support.primary import PrimaryHarness


@pytest.fixture
def store() -> Store:
    return Store()


def reloaded(store: Store) -> MissedOutputs:
    """The state as the next primary loads it."""
    loaded = MissedOutputs(SystemObjects(store, TurnBuilder()), 16_384)
    loaded.load()
    loaded.check_invariants()
    return loaded


def test_every_later_primary_knows_which_outputs_were_dropped(store: Store) -> None:
    first = reloaded(store)
    first.dropped(70, 9)
    first.dropped(71, ALL_OUTPUTS)
    for state in (first, reloaded(store)):
        assert state.has_missed(70, 8) and not state.has_missed(70, 9)
        assert state.has_missed(71, 1 << 40) and not state.has_missed(72, 0)
    second = reloaded(store)
    second.mark_present(71)
    assert second.has_missed(71, 5), "its clients have not been told"
    second.clear_missed(71)
    second.clear_missed(72)
    assert not reloaded(store).has_missed(71, 5) and reloaded(store).has_missed(70, 8)


def test_the_number_of_remembered_gateways_is_limited(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(missed_outputs, "MAX_GATEWAYS", 2)
    known = reloaded(store)
    for boot in (1, 2, 1, 3):
        known.dropped(boot, ALL_OUTPUTS)
    assert [reloaded(store).has_missed(boot, 0) for boot in (1, 2, 3)] == [True, False, True]
    known.check_invariants()


def test_no_outputs_are_made_for_a_crashed_gateway_until_it_is_back(tmp_path: Path) -> None:
    primary = PrimaryHarness(tmp_path)
    primary.open()
    primary.login()
    primary.loop.run(STREAM_TIMEOUT_S + 1)
    primary.commit()
    primary.group.output(70, 1, OutputKind.EVENT, b"unheard", 0)
    primary.group.output(71, 1, OutputKind.EVENT, b"heard", 0)
    assert [batch.gateway for batch in primary.group.end_turn().outputs] == [71]
    primary.open(identity=b"again")
    primary.group.output(70, 1, OutputKind.EVENT, b"heard", 0)
    assert [batch.gateway for batch in primary.group.end_turn().outputs] == [70]


def test_a_resume_whose_reply_was_dropped_is_answered_when_repeated(tmp_path: Path) -> None:
    primary = PrimaryHarness(tmp_path)
    primary.open()
    primary.login()
    (session,) = primary.group.sessions.all()
    body = {"resume": session.token, "encoding": 3, "message": {"msg": "session.resume", "id": 0}}
    sequence = primary.send(RequestKind.RESUME, body, connection=2)
    primary.commit()
    assert primary.replies() == [(sequence, 0)]
    primary.loop.run(STREAM_TIMEOUT_S + 1)
    primary.commit()
    primary.open(identity=b"gw")
    primary.taken()
    primary.repeat(RequestKind.RESUME, body, sequence, connection=2)
    primary.commit()
    assert primary.replies() == [(sequence, 0)]
