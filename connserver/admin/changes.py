"""Operations that read the change history. Times are strings in the forms that `times.parse_time` accepts."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from connserver.admin.client import Admin
from connserver.admin.objects import resolve_object
from connserver.admin.operations import Effect, Limit, Name, operation
from connserver.admin.players.users import identify_user
from connserver.admin.roles import VIEWER
from connserver.admin.times import parse_past_time
from connserver.cluster.admin_api.objects import StoredObject
from connserver.protocol.ids import named_id
lazy from connserver.admin.history.records import ChangeList


@operation("object.history", VIEWER, Effect.READS)
def object_history(
    admin: Admin, oid: Name, at: Name | None = None, limit: Limit = 50
) -> ChangeList | StoredObject:
    """List the last changes of an object or entity. With `at`, return the object as it was at that time."""
    from connserver.admin.history.reading import open_history
    from connserver.admin.history.records import change_list, object_at

    moment = None if at is None else parse_past_time(at)
    with admin.retrying() as retrying, open_history(retrying) as history:
        number, _ = resolve_object(retrying, oid)
        if moment is not None:
            return object_at(history, number, moment)
        return change_list(*history.last_changes(number, limit), history.start_of(history.groups))


@operation("user.history", VIEWER, Effect.READS)
def user_history(
    admin: Admin, user: Name, at: Name | None = None, since: Name | None = None, limit: Limit = 50
) -> ChangeList | StoredObject:
    """List all changes of the last actions by or on a user. With `at`, return the user's past state."""
    from connserver.admin.history.consequences import last_actions
    from connserver.admin.history.reading import open_history
    from connserver.admin.history.records import change_list, object_at

    moment, start = (None if text is None else parse_past_time(text) for text in (at, since))
    with admin.retrying() as retrying, open_history(retrying) as history:
        oid = named_id("user", identify_user(retrying, user))
        if moment is not None:
            return object_at(history, oid, moment)
        listed = change_list(*last_actions(history, oid, start, limit), history.start_of(history.groups))
        kinds = {row.kind for row in listed.changes}
        skipped = sorted(kind for kind in kinds if history.declarations.undo_policy(kind) == "skip")
        return replace(listed, skipped_kinds=skipped or UNSET)
