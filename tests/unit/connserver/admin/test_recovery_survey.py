"""A recovery right after a crash does not choose its state before PostgreSQL has started."""

from unittest.mock import Mock

import pytest

from connserver.admin.recovery.survey import Survey
from connserver.errors import DatabaseUnreachable
from tests.support.admin import VirtualClock


@pytest.mark.parametrize(
    ("code", "ready_at", "waited_s"),
    [("", 0, 0), ("", 7, 7), ("", 999, 60), (DatabaseUnreachable.code, 7, 0)],
)
def test_it_waits_only_for_a_database_that_is_starting(code, ready_at, waited_s):
    clock = VirtualClock()
    began = clock.now

    def status(request):
        state = "ready" if clock.now - began >= ready_at else "starting"
        return Mock(processes=[Mock(role="storage", state=state, reason_code=code)])

    Survey(Mock(clock=clock, call=status), print).await_starting_database()
    assert clock.now - began == pytest.approx(waited_s, abs=1)
