"""The operations of the console on players, rooms and objects; see `operations`.

A list or map that is a default is copied for each call (`Operation.call`).
"""

from __future__ import annotations

from typing import Any
from uuid import UUID

from connserver.admin.operations import Limit, Name, Seconds, Text
from connserver.cli.world import find_object
from connserver.console.caller import Answer, Caller, Fields
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid, named_id, parse_oid

ERASURE_WAIT_S = 10.0
"""An erasure that takes longer continues in the background."""

# --- players and rooms ------------------------------------------------------------------------------------


def user_list(caller: Caller, search: Text = "", after: Text = "", limit: Limit = 100) -> Answer:
    with caller.world() as world:
        return world.users(search, after, limit)


def user_get(caller: Caller, user: Name) -> Answer:
    with caller.world() as world:
        return world.user(user)


def user_role(caller: Caller, user: Name, add: list[Name] = [], remove: list[Name] = []) -> Answer:  # noqa: B006
    with caller.world() as world:
        return world.change_roles(user, add, remove)


def user_export(caller: Caller, user: Name) -> Answer:
    from connserver.cli.privacy import export

    with caller.world() as world:
        return export(world, world.user(user)["user"])


def user_delete(caller: Caller, user: Name) -> Answer:
    from connserver.cli.privacy import erase

    with caller.world() as world:
        return erase(world, world.user(user)["user"], wait_s=ERASURE_WAIT_S)


def session_list(caller: Caller, search: Text = "", after: Text = "", limit: Limit = 100) -> Answer:
    with caller.world() as world:
        return world.page("worker.sessions", "sessions", after, limit, search=search)


def session_kick(caller: Caller, user: Name) -> Answer:
    with caller.world() as world:
        answer = world.end_sessions(user)
    if not answer["sessions"]:
        raise ClusterError(f"{answer['user']} has no session")
    return answer


def user_ban(caller: Caller, user: Name, for_s: Seconds | None = None, because: Text = "") -> Answer:
    return _judge(caller, user, "ban", for_s, because)


def user_mute(caller: Caller, user: Name, for_s: Seconds | None = None, because: Text = "") -> Answer:
    return _judge(caller, user, "mute", for_s, because)


def user_unban(caller: Caller, user: Name) -> Answer:
    return _judge(caller, user, "ban", 0)


def user_unmute(caller: Caller, user: Name) -> Answer:
    return _judge(caller, user, "mute", 0)


def _judge(caller: Caller, user: str, penalty: str, for_s: float | None, because: str = "") -> Answer:
    from connserver.cli.moderation import judge

    with caller.world() as world:
        return judge(world, user, penalty, for_s=for_s, because=because, by=caller.operator.name)


def user_reports(caller: Caller, limit: Limit = 50) -> Answer:
    from connserver.cli.moderation import reports

    with caller.world() as world:
        return reports(world, limit=limit)


def user_dismiss(caller: Caller, user: Name) -> Answer:
    from connserver.cli.moderation import dismiss

    with caller.world() as world:
        return dismiss(world, user)


def room_list(caller: Caller, search: Text = "", after: Text = "", limit: Limit = 100) -> Answer:
    with caller.world() as world:
        return world.page("worker.rooms", "rooms", after, limit, search=search)


def room_who(
    caller: Caller, room: Name, after: Text = "", limit: Limit = 100, spectators: bool = False
) -> Answer:
    with caller.world() as world:
        return world.some_members(room, after, limit, spectators=spectators)


def call_retry(caller: Caller, call: Name) -> Answer:
    with caller.world() as world:
        return world.retry_call(parse_oid(call))


# --- objects ----------------------------------------------------------------------------------------------


def kind_list(caller: Caller) -> Answer:
    found: dict[str, int] = {}
    with caller.world() as world:
        for row in world.usage():
            for kind, count in row.get("kinds", {}).items():
                found[kind] = found.get(kind, 0) + count
    return {"kinds": [{"kind": kind, "objects": count} for kind, count in sorted(found.items())]}


def object_list(
    caller: Caller, kind: Text = "", search: Text = "", after: Text = "", limit: Limit = 100
) -> Answer:
    with caller.world() as world:
        return world.objects(kind, search, after, limit)


def object_get(caller: Caller, oid: Name) -> Any:
    number, _ = find_object(oid)
    with caller.cluster() as cluster:
        return cluster.ask("object.get", oid=format_oid(number))


def object_put(caller: Caller, oid: Name, kind: Name, fields: Fields, near: Name | None = None) -> Any:
    with caller.world() as world:
        return world.put(oid, kind, fields, near)


def object_delete(caller: Caller, oid: Name) -> Any:
    with caller.world() as world:
        return world.delete(oid)


def object_call(caller: Caller, object: Name, method: Name, fields: Fields = {}) -> Any:  # noqa: B006
    number, name = find_object(object)
    with caller.world() as world:
        return world.call(number, name, method, fields)


def object_history(caller: Caller, oid: Name, at: Name | None = None, limit: Limit = 50) -> Answer:
    from connserver.cli.history.listing import as_document, state_of
    from connserver.admin.times import past_moment

    number, _ = find_object(oid)
    moment = None if at is None else past_moment(at)
    with caller.history() as (_, history):
        if moment is not None:
            return state_of(history, number, moment)
        changes, is_more = history.last_changes(number, limit)
        return as_document(changes, is_more=is_more)


def user_history(
    caller: Caller, user: Name, at: Name | None = None, since: Name | None = None, limit: Limit = 50
) -> Answer:
    from connserver.cli.history.listing import as_document, state_of
    from connserver.admin.times import past_moment

    moment, begin = (None if text is None else past_moment(text) for text in (at, since))
    with caller.history() as (world, history):
        number = named_id("user", world.stored_name(user))
        if moment is not None:
            return state_of(history, number, moment)
        changes, is_more = history.last_actions(number, begin, limit)
        return as_document(changes, is_more=is_more)


def undo_plan(
    caller: Caller,
    user: Name | None = None,
    since: Name | None = None,
    action: Name | None = None,
    excluded: list[UUID] = [],  # noqa: B006
    include_payments: bool = False,
    include_protected: bool = False,
    counters: list[Name] = [],  # noqa: B006
) -> Answer:
    """Plan an undo; `undo_run` then does exactly what the operator has seen."""
    from connserver.cli.history.listing import as_row
    from connserver.admin.history.plan import Options
    from connserver.cli.history.plan_output import as_document
    from connserver.admin.times import past_moment

    if (action is None) == (user is None) or (user is None) != (since is None):
        raise ValueError("specify either `user` and `since`, or `action`")
    begin, number = None if since is None else past_moment(since), None if action is None else UUID(action)
    options = Options(frozenset(excluded), include_payments, include_protected, frozenset(counters))
    notes: list[str] = []
    with caller.undos(notes.append) as undos:
        plan, others = undos.plan(user, begin, number, options)
    kept = caller.console.keep_plan(plan)
    found = {**as_document(plan, None), "others": [as_row(change) for change in others], "notes": notes}
    return {**found, "plan": kept}


def undo_run(caller: Caller, plan: int) -> Answer:
    found = caller.console.plans.pop(plan, None)
    if found is None:
        raise ClusterError("this undo plan has already been run or has expired; reload the page")
    if not found.objects:
        raise ClusterError("there is nothing to undo")
    with caller.undos() as undos:
        return {"undo": str(undos.carry_out(found))}
