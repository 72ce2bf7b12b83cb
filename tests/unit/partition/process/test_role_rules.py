"""The actions that follow from a Role message."""

import pytest

from connserver.cluster.messages import BACKUP, DRAINING, PRIMARY, Role
from connserver.protocol.records import replace
from partition.process.role_rules import Action, WorkerStatus, next_action

BACKUP_STATUS = WorkerStatus(era=2, applied=40, received=40)
PRIMARY_STATUS = WorkerStatus(era=2, applied=40, grant=9, gossip=77)


def role(name: str, grant: int = 0, **more: object) -> Role:
    message = Role(3, grant, name, 2, 6, True, 40, 30, 77)
    return replace(message, **more)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("received", "status", "action"),
    [
        # no state yet
        (role(PRIMARY, 9), WorkerStatus(), Action.NOTHING),
        (role(BACKUP, attached=False), WorkerStatus(), Action.NOTHING),
        # a backup
        (role(BACKUP), BACKUP_STATUS, Action.NOTHING),
        (role(BACKUP, attached=False), BACKUP_STATUS, Action.REPEAT_ATTACH),
        (role(BACKUP, era=3), BACKUP_STATUS, Action.RELOAD),
        (role(BACKUP, era=0, attached=False), BACKUP_STATUS, Action.REPEAT_ATTACH),
        (role(PRIMARY, 9), BACKUP_STATUS, Action.PROMOTE),
        (role(PRIMARY, 9, era=3), BACKUP_STATUS, Action.RELOAD),
        (role(PRIMARY, 9, era=1), BACKUP_STATUS, Action.NOTHING),
        (role(PRIMARY, 9, commit=39), BACKUP_STATUS, Action.REFUSE),
        (role(PRIMARY, 9, commit=41), BACKUP_STATUS, Action.ATTACH_AGAIN),
        (role(PRIMARY, 9), replace(BACKUP_STATUS, received=39), Action.ATTACH_AGAIN),
        (role(PRIMARY, 0), BACKUP_STATUS, Action.NOTHING),
        (role(PRIMARY, 9), replace(BACKUP_STATUS, lost_grant=9), Action.REPEAT_ATTACH),
        (role(DRAINING, 9), replace(BACKUP_STATUS, lost_grant=9), Action.REPEAT_ATTACH),
        (role(PRIMARY, 10), replace(BACKUP_STATUS, lost_grant=9), Action.PROMOTE),
        (role(DRAINING, 9), BACKUP_STATUS, Action.REPORT_DRAINED),
        # a backup that lacks what had committed half a second ago
        (role(BACKUP, commit=42), replace(BACKUP_STATUS, announced=40), Action.NOTHING),
        (role(BACKUP, commit=42), replace(BACKUP_STATUS, announced=41), Action.ATTACH_AGAIN),
        (
            role(BACKUP, attached=False),
            replace(BACKUP_STATUS, announced=41),
            Action.REPEAT_ATTACH,
        ),
        # one that executes
        (role(PRIMARY, 9), PRIMARY_STATUS, Action.NOTHING),
        (role(PRIMARY, 9, commit=99), PRIMARY_STATUS, Action.NOTHING),
        (role(DRAINING, 9), PRIMARY_STATUS, Action.DRAIN),
        (role(DRAINING, 9), replace(PRIMARY_STATUS, draining=True), Action.NOTHING),
        (role(PRIMARY, 9), replace(PRIMARY_STATUS, draining=True), Action.RESUME),
        (role(BACKUP), PRIMARY_STATUS, Action.END_GRANT),
        (role(BACKUP, 9), PRIMARY_STATUS, Action.END_GRANT),
        (role(PRIMARY, 10), PRIMARY_STATUS, Action.END_GRANT),
        (role(PRIMARY, 9, gossip=78), PRIMARY_STATUS, Action.END_GRANT),
        (role(PRIMARY, 9, era=3), PRIMARY_STATUS, Action.END_GRANT),
    ],
)
def test_each_role_gives_the_right_action(received: Role, status: WorkerStatus, action: Action) -> None:
    assert next_action(received, status) is action
