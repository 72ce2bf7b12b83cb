"""Carries out operators' commands on a primary worker: reads and changes objects, sessions, roles and
rooms."""

from __future__ import annotations

from collections.abc import Callable
from heapq import nsmallest
from typing import Annotated, Any, Final

from connserver.cluster.activity_page import CRASHED, WorkerCrash
from connserver.cluster.arguments import Arguments, argument, fields_argument, limit_argument
from connserver.cluster.feature_levels import Level
from connserver.cluster.messages import AdminRequest
from connserver.errors import ClientError, ClusterError, NotFound
from connserver.limits import (
    ADMIN_ROWS,
    KEY_CHARS,
    NAME_CHARS,
    ROOM_NAME_CHARS,
    ROOM_WHO_PAGE,
    USER_NAME_CHARS,
)
from connserver.protocol.ids import Groups, format_oid, named_id, object_id, parse_oid
from connserver.protocol.records import Meta, convert
from connserver.system import used_memory
from partition.callbacks.arguments import NAME_ARGUMENT
from partition.callbacks.effects import Caller, Outcome, operator
from partition.group.faults.quarantine import Quarantine
from partition.group.group import Group
from partition.group.rooms.room_requests import page_of
from partition.group.sessions.roles import checked_roles
from partition.objects.kinds import DETAILS
from partition.objects.masking import Masking
from partition.objects.text_search import TextSearch
from partition.serving.primary import Primary
from partition.serving.secret_requests import SECRET_COMMANDS

SEARCH_CHARS: Final = 256
RELEASE = "worker.release"
"""Ends the quarantine that has a given incident number."""


POSITION = "worker.position"
"""Returns the op of the last change, so that the archive can be waited for."""


def operate_in_turn(
    primary: Primary, quarantine: Quarantine, request: AdminRequest, clock: Callable[[], float]
) -> None:
    """Carry out a command; its result is sent when the command and all earlier changes have committed."""

    def carry_out() -> object:
        try:
            if request.command == RELEASE:
                return {"released": quarantine.release(str(request.arguments.get("incident", "")))}
            if request.command == POSITION:
                return {"op": primary.queue.head}
            if request.command == CRASHED:
                death = convert(request.arguments.get("death"), WorkerCrash)
                return {"counted": quarantine.worker_crashed(death, primary.queue.head + 1)}
            return operate(primary.group, request.command, request.arguments, clock())
        except (ClientError, ValueError) as error:
            is_missing = isinstance(error, ClientError) and error.error == "not_found"
            raise (NotFound if is_missing else ClusterError)(str(error)) from None

    primary.run_command(request.number, carry_out)


def operate(group: Group, command: str, arguments: Arguments, now: float) -> Any:
    """Carry out one command; ValueError or ClientError says why not."""
    handler = COMMANDS.get(command)
    if handler is None:
        raise ValueError(f"unknown command {command!r}; a worker has {', '.join(sorted(COMMANDS))}")
    return handler(group, arguments, now)


def _get(group: Group, arguments: Arguments, now: float) -> Any:
    return group.dispatcher.admin_get(_oid(arguments))


def _list(group: Group, arguments: Arguments, now: float) -> Any:
    after = arguments.get("after") or ""
    limit = limit_argument(arguments)
    kind = arguments.get("kind") or ""
    return group.dispatcher.admin_list(kind, parse_oid(after) if after else -1, limit, _search(arguments))


def _put(group: Group, arguments: Arguments, now: float) -> Any:
    fields = fields_argument(arguments)
    oid = _oid(arguments) if arguments.get("oid") else None
    near = parse_oid(arguments["near"]) if arguments.get("near") else object_id(group.first_partition, 0)
    group.set_time(now)
    kind, caller = str(arguments.get("kind", "")), _operator(arguments)
    return _write(group, group.dispatcher.admin_put(oid, kind, fields, near, caller), now)


def _delete(group: Group, arguments: Arguments, now: float) -> Any:
    group.set_time(now)
    return _write(group, group.dispatcher.admin_delete(_oid(arguments), _operator(arguments)), now)


def _call(group: Group, arguments: Arguments, now: float) -> Any:
    """Run an internal method of a plugin. It can create its object, if `name` is that of a named one."""
    group.set_time(now)
    method, name = _text(arguments, "method", NAME_CHARS), _text(arguments, "name", KEY_CHARS)
    fields = {**fields_argument(arguments), **({NAME_ARGUMENT: name} if name else {})}
    caller = _operator(arguments)
    outcome = group.dispatcher.internal(method, fields, me=_oid(arguments), caller=caller, now=now)
    if not arguments.get("if_exists"):
        return _write(group, outcome, now)
    if outcome.error is None or outcome.error.error != "not_found":
        _write(group, outcome, now)
    return {"returned": outcome.result}


def _internals(group: Group, arguments: Arguments, now: float) -> Any:
    """The internal methods whose names end so."""
    ending = _text(arguments, "ending", NAME_CHARS)
    return {"methods": sorted(name for name in group.plugins.internals if name.endswith(ending))}


def _write(group: Group, outcome: Outcome, now: float) -> Any:
    if outcome.error is not None:
        raise outcome.error
    group.apply(outcome, now)
    return outcome.result or {}


def _kick(group: Group, arguments: Arguments, now: float) -> Any:
    group.set_time(now)
    return {"sessions": group.kick(_oid(arguments))}


def _erase(group: Group, arguments: Arguments, now: float) -> Any:
    name = _text(arguments, "user", USER_NAME_CHARS)
    if not name or not group.router.is_local(named_id("user", name)):
        raise ValueError("`user` must be the name of a user of this group")
    if group.dispatcher.level < Level.PRIVACY:
        raise ValueError("users cannot be erased during an upgrade: run `cs-cluster upgrade --finish` first")
    group.set_time(now)
    group.session_services.erasures.begin(name, _text(arguments, "operator", USER_NAME_CHARS))
    group.router.deliver_local()
    return {}


def _erasures(group: Group, arguments: Arguments, now: float) -> Any:
    return {
        "erasures": group.session_services.erasures.describe(_text(arguments, "user", USER_NAME_CHARS))[
            :ADMIN_ROWS
        ]
    }


def _retry(group: Group, arguments: Arguments, now: float) -> Any:
    group.set_time(now)
    group.retry_call(_oid(arguments))
    return {}


def _users(group: Group, arguments: Arguments, now: float) -> Any:
    """The users that are stored, or one of them."""
    name, after = _text(arguments, "user", USER_NAME_CHARS), _text(arguments, "after", 32)
    if name:
        above, limit, search = named_id("user", name) - 1, 1, None
    else:
        above, limit = parse_oid(after) if after else -1, limit_argument(arguments)
        search = _search(arguments, only_names=True)
    kind = group.dispatcher.plugins.kind_of_user().name
    answer: Any = group.dispatcher.admin_list(kind, above, limit, search)
    rows = [row for row in answer["objects"] if row.get("name") and (not name or row["name"] == name)]
    return {"users": [_user(group, row) for row in rows], "next": "" if name else answer["next"] or ""}


def _user(group: Group, row: Any) -> dict[str, Any]:
    user = parse_oid(row["oid"])
    sessions = group.sessions.of_user(user)
    return {
        "user": row["name"],
        "oid": row["oid"],
        "kind": row["kind"],
        "connected": any(session.binding is not None for session in sessions),
        "rooms": sorted({room for session in sessions for room in session.rooms}),
        "roles": sorted(group.session_services.roles.of(user)),
    }


def _sessions(group: Group, arguments: Arguments, now: float) -> Any:
    after, part = _text(arguments, "after", 32), _text(arguments, "search", USER_NAME_CHARS).lower()
    above, limit = parse_oid(after) if after else -1, limit_argument(arguments)
    chosen = (one for one in group.sessions.all() if one.oid > above and part in one.name.lower())
    found = nsmallest(limit + 1, chosen, key=lambda session: session.oid)
    rows = [
        {
            "session": format_oid(session.oid),
            "user": session.name,
            "oid": format_oid(session.user),
            "connected": session.binding is not None,
            "rooms": sorted(session.rooms),
        }
        for session in found[:limit]
    ]
    return {"sessions": rows, "next": rows[-1]["session"] if len(found) > len(rows) else ""}


def _roles(group: Group, arguments: Arguments, now: float) -> Any:
    name = _text(arguments, "user", USER_NAME_CHARS)
    if not name:
        raise ValueError("`user` must be the name of a user")
    add, remove = (checked_roles(arguments.get(way, [])) for way in ("add", "remove"))
    group.set_time(now)
    group.change_roles(name, add, remove)
    user = named_id("user", name)
    return {
        "roles": sorted(group.session_services.roles.of(user)),
        "known": group.dispatcher.user_name(user) is not None,
    }


def _rooms(group: Group, arguments: Arguments, now: float) -> Any:
    after, part = _text(arguments, "after", ROOM_NAME_CHARS), _text(arguments, "search", ROOM_NAME_CHARS)
    if room := _text(arguments, "room", ROOM_NAME_CHARS):
        return {"rooms": [group.rooms.describe(room)] if group.rooms.get(room) else [], "next": ""}
    names = [name for name in group.rooms.names() if name > after and part.lower() in name.lower()]
    page = names[: limit_argument(arguments)]
    return {
        "rooms": [group.rooms.describe(name) for name in page],
        "next": page[-1] if len(names) > len(page) else "",
    }


def _members(group: Group, arguments: Arguments, now: float) -> Any:
    after = _text(arguments, "after", USER_NAME_CHARS)
    room = group.rooms.get(_text(arguments, "room", ROOM_NAME_CHARS))
    names = set[str]()
    if room is not None:
        watch = argument(arguments, "spectators", bool | None, "true or false")
        names = {viewer.name for viewer in room.viewers.values() if viewer.watches == bool(watch)}
    members, more = page_of(sorted(names), after, min(ROOM_WHO_PAGE, limit_argument(arguments)))
    return {"members": members, "next": members[-1] if more else ""}


def _close(group: Group, arguments: Arguments, now: float) -> Any:
    name = _text(arguments, "room", ROOM_NAME_CHARS)
    room = group.rooms.get(name)
    if room is None:
        raise ValueError(f"there is no room {name!r}")
    members = len(room.users)
    group.close_room(name, now)
    return {"members": members}


def _parked(group: Group, arguments: Arguments, now: float) -> Any:
    after = _text(arguments, "after", 32)
    above = parse_oid(after) if after else -1
    rows = [row for row in group.calls.describe_parked() if parse_oid(row["call"]) > above]
    page = rows[:ADMIN_ROWS]
    return {"calls": page, "next": page[-1]["call"] if len(rows) > len(page) else ""}


def _undo(group: Group, arguments: Arguments, now: float) -> Any:
    group.set_time(now)
    group.undo({name: value for name, value in arguments.items() if name != "group"})
    return {}


def _undos(group: Group, arguments: Arguments, now: float) -> Any:
    after = _text(arguments, "after", 32)
    rows, last = group.undos.describe(parse_oid(after) if after else -1)
    return {"undos": rows, "next": format_oid(last) if last else ""}


def _reserve(group: Group, arguments: Arguments, now: float) -> Any:
    group.set_time(now)
    group.splitter.reserve(groups_argument(arguments))
    return {}


def groups_argument(arguments: Arguments) -> Groups:
    """The groups of the cluster after a division; `firsts` has the first partition of each."""
    return Groups(tuple(argument(arguments, "firsts", list[int], "a list of partitions")))


def _kinds(group: Group, arguments: Arguments, now: float) -> Any:
    """Describe the declared kinds. Earlier releases neither send `details` nor answer it."""
    plugins = group.plugins
    answer: dict[str, Any] = {
        name: {"schema": kind.schema, "defaults": kind.defaults(), "undo": kind.undo}
        for name, kind in plugins.kinds.by_name.items()
    }
    if arguments.get("details"):
        routes = (route.run for route in plugins.https.values())
        masking = Masking.of(plugins.kinds)
        answer[DETAILS] = {
            "user": plugins.kinds.user,
            "payments": [method.name for method in (*plugins.methods.values(), *routes) if method.payment],
            "declared": masking.declared,
            "sensitive": masking.sensitive,
        }
    return answer


def _usage(group: Group, arguments: Arguments, now: float) -> Any:
    """What the group and its worker need, and how long callbacks ran: the sum, then the count of each
    bucket."""
    dispatcher = group.dispatcher
    return {
        "memory_bytes": used_memory(),
        "limit_bytes": dispatcher.memory.limit if dispatcher.memory is not None else 0,
        "objects": len(group.store),
        "sessions": len(group.sessions),
        "rooms": len(group.rooms),
        "kinds": {kind: sum(schemas.values()) for kind, schemas in group.store.counts().items()},
        "methods": {method: times.value() for method, times in dispatcher.times.items()},
    }


def _search(arguments: Arguments, *, only_names: bool = False) -> TextSearch | None:
    text = _text(arguments, "search", SEARCH_CHARS)
    return TextSearch(text, only_names=only_names) if text else None


def _operator(arguments: Arguments) -> Caller:
    """The cause of a command for the history, with the name of the operator if it is known."""
    return operator(_text(arguments, "operator", USER_NAME_CHARS))


def _text(arguments: Arguments, name: str, max_chars: int) -> str:
    kind = Annotated[str, Meta(max_length=max_chars)] | None
    return argument(arguments, name, kind, f"a text of at most {max_chars} characters") or ""


def _oid(arguments: Arguments) -> int:
    return parse_oid(argument(arguments, "oid", str, "an object id"))


COMMANDS: dict[str, Callable[[Group, Arguments, float], Any]] = {
    "object.get": _get,
    "object.list": _list,
    "object.put": _put,
    "object.delete": _delete,
    "worker.call": _call,
    "worker.internals": _internals,
    "worker.kick": _kick,
    "worker.erase": _erase,
    "worker.erasures": _erasures,
    "worker.retry": _retry,
    "worker.sessions": _sessions,
    "worker.roles": _roles,
    "worker.rooms": _rooms,
    "worker.members": _members,
    "worker.close": _close,
    "worker.parked": _parked,
    "worker.undo": _undo,
    "worker.undos": _undos,
    "worker.kinds": _kinds,
    "worker.usage": _usage,
    "worker.users": _users,
    "worker.reserve": _reserve,
    **SECRET_COMMANDS,
}
