"""An archiver whose write outlasts its worker's grant."""

from __future__ import annotations

from partition.archive.machine import ArchiveMachine
from partition.archive.outcomes import GroupRow, Open, Write


def test_a_write_that_is_refused_after_the_demotion_leaves_the_archiver_on_standby() -> None:
    machine = ArchiveMachine(era=1, view=0, archived_op=0, interval_ms=200)
    machine.promote(0, 0.0)
    assert machine.decide(0.0) == Open()
    machine.opened(GroupRow(era=1, view=0, archived_op=0), 0.0)
    machine.add(1, [], 0.0)
    assert isinstance(machine.decide(1.0), Write)
    machine.demote()
    machine.refused(GroupRow(era=1, view=1, archived_op=1), 2.0)
    assert machine.status(2.0).state == "standby"
