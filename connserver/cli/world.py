"""What operators do with the users, rooms and parked calls of the running world.

The commands and the console call the same functions, which return what `--json` prints. Invariant: a list is
complete, or it says where the next page begins. If a group does not answer, the list fails.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import click

from connserver.admin.client import Admin
from connserver.admin.roles import login_name
from connserver.admin.rooms import stored_room_name
from connserver.admin.accounts import CURSOR_PREFIX, find_account, name_kind, search_accounts
from connserver.cli.find import load
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid, is_oid, named_id, parse_oid
from connserver.protocol.names import RESET_PASSWORD, forms_of

PAGE_S: Final = 0.25
"""A search that has found too little by then returns that. The next page continues it."""


class World:
    """The world of the running cluster.

    `operator`: whom the history names for changes of objects, if that is known.
    """

    def __init__(self, cluster: Admin, operator: str = "") -> None:
        self.cluster = cluster
        self.operator = operator
        self._by = {"operator": operator} if operator else {}

    # --- lists ---

    def rows(
        self, command: str, key: str, groups: Iterable[int] | None = None, **arguments: Any
    ) -> Iterator[Any]:
        """The rows under `key` of all answers to a command that answers in pages; of all groups, or of
        these."""
        for group in self.cluster.groups if groups is None else groups:
            after = ""
            while True:
                answer = self.cluster.ask(command, group=group, after=after, **arguments)
                yield from ({**row, "group": group} if isinstance(row, dict) else row for row in answer[key])
                after = answer["next"]
                if not after:
                    break

    def page(self, command: str, key: str, after: str, limit: int, **arguments: Any) -> dict[str, Any]:
        """The same in pages of up to `limit` rows. `after`: "", or the `next` of the page before."""
        number, _, position = after.partition(".")
        group, found, until = int(number or 0), list[Any](), time.monotonic() + PAGE_S
        groups = len(self.cluster.groups)
        while group < groups and len(found) < limit and time.monotonic() < until:
            answer = self.cluster.ask(
                command, group=group, after=position, limit=limit - len(found), **arguments
            )
            found += [{**row, "group": group} for row in answer[key]]
            position = answer["next"]
            if not position:
                group += 1
        return {key: found, "next": f"{group}.{position}" if group < groups else ""}

    def objects(
        self, kind: str, search: str, after: str, limit: int, group: int | None = None
    ) -> dict[str, Any]:
        """A page of the objects of a kind ("": of all plugins), with this text if it is not empty. `group`:
        only those of this group."""
        found, until = list[Any](), time.monotonic() + PAGE_S
        wanted: dict[str, Any] = {"search": search} if search else {}
        if group is not None:
            wanted["group"] = group
        while True:
            answer = self.cluster.ask(
                "object.list", kind=kind, after=after, limit=limit - len(found), **wanted
            )
            found += answer["objects"]
            after = answer["next"]
            if not after or not search or len(found) >= limit or time.monotonic() > until:
                return {"objects": found, "next": after}

    def usage(self) -> list[dict[str, Any]]:
        """What each group and the worker of its primary need; those that do not answer say why in
        `error`."""
        found = []
        for route in self.cluster.ask("routes")["routes"]:
            row = {"node": route["node"], "group": route["group"], "error": ""}
            try:
                found.append({**row, **self.cluster.ask("worker.usage", group=route["group"])})
            except ClusterError as error:
                found.append({**row, "error": str(error)})
        return found

    # --- users ---

    def home(self, kind: str, name: str) -> int:
        """The group to which a user or room belongs."""
        return self.cluster.groups.of(named_id(kind, name))

    def stored_name(self, user: str) -> str:
        """The login name of the user whom an operator means, who need not exist.

        `user` is a login name, however the keyboard writes its accents, or else a registered account name.
        """
        names = forms_of(user)
        for name in names:
            home = self.home("user", name)
            if self.cluster.ask("worker.roles", group=home, user=name, add=[], remove=[])["known"]:
                return name
        account = find_account(self.cluster, user)
        return account.user if account is not None else names[-1]

    def sessions(self, user: str | None) -> list[dict[str, Any]]:
        """All sessions, or those of a user."""
        if user is None:
            return list(self.rows("worker.sessions", "sessions"))
        user = self.stored_name(user)
        found = self.rows("worker.sessions", "sessions", [self.home("user", user)])
        return [row for row in found if row["user"] == user]

    def user(self, user: str) -> dict[str, Any]:
        """A user who is stored, as in lists of users; ClusterError if there is none."""
        for row in self._named(user):
            return row
        raise ClusterError(f"there is no user {user}; guests are deleted with their sessions")

    def exists(self, user: str) -> bool:
        """Whether a user is stored."""
        return bool(self._named(user))

    def _named(self, user: str) -> list[dict[str, Any]]:
        user = self.stored_name(user)
        return list(self.rows("worker.users", "users", [self.home("user", user)], user=user))

    def users(self, search: str, after: str, limit: int) -> dict[str, Any]:
        """A page of the users who are stored, with this text in their names if it is not empty. Whoever has
        this very login name comes first. Users found by their account name follow, with it in `account`."""
        users = []
        if search and not after:
            users = [row for row in self._named(search) if row["user"] in forms_of(search)]
            after = CURSOR_PREFIX
        until = time.monotonic() + PAGE_S
        while after.startswith(CURSOR_PREFIX):
            if len(users) >= limit or time.monotonic() > until:
                return {"users": users, "next": after}
            accounts, after = search_accounts(self.cluster, search, after, limit - len(users))
            for account in accounts:
                if search.lower() not in account.user.lower():  # the search of login names finds those
                    users += [{**row, "account": account.name} for row in self._named(account.user)]
        if len(users) >= limit:
            return {"users": users, "next": "0."}
        page = self.page("worker.users", "users", after, limit - len(users), search=search)
        others = [row for row in page["users"] if not search or row["user"] != search]
        return {**page, "users": [*users, *others]}

    def end_sessions(self, user: str) -> dict[str, Any]:
        """End all sessions of a user, who can log in again. ClusterError if there is none."""
        user = self.stored_name(user)
        oid = format_oid(named_id("user", user))
        answer = self.cluster.ask("worker.kick", group=self.home("user", user), oid=oid)
        return {"user": user, **answer}

    def change_roles(self, user: str, add: Iterable[str], remove: Iterable[str]) -> dict[str, Any]:
        """Change the roles that operators have given to a user; returns them."""
        user = self.stored_name(user)
        home = self.home("user", user)
        answer = self.cluster.ask("worker.roles", group=home, user=user, add=[*add], remove=[*remove])
        return {"user": user, **answer}

    # --- rooms ---

    def members(self, room: str, *, spectators: bool = False) -> dict[str, Any]:
        """The names of all members of a room, or of its spectators."""
        room = stored_room_name(self.cluster, room)
        wanted = {"spectators": True} if spectators else {}
        found = self.rows("worker.members", "members", [self.home("room", room)], room=room, **wanted)
        return {"room": room, "members": list(found)}

    def some_members(self, room: str, after: str, limit: int, *, spectators: bool = False) -> dict[str, Any]:
        """The same in pages of up to `limit` names, each after the last one of the page before."""
        room = stored_room_name(self.cluster, room)
        home = self.home("room", room)
        wanted = {"spectators": True} if spectators else {}
        answer = self.cluster.ask("worker.members", group=home, room=room, after=after, limit=limit, **wanted)
        return {"room": room, **answer}

    # --- parked calls ---

    def retry_call(self, call: int) -> dict[str, Any]:
        """Run the `then` of a parked call again. ClusterError if it fails again."""
        oid, group = format_oid(call), self.cluster.groups.of(call)
        self.cluster.ask("worker.retry", group=group, oid=oid)
        again = next(
            (row for row in self.rows("worker.parked", "calls", [group]) if row["call"] == oid), None
        )
        if again is not None:
            raise ClusterError(
                f"the call failed again with incident {again['incident']}; "
                f"`cs-cluster logs --incident {again['incident']}` shows the error"
            )
        return {"call": oid, "done": True}

    # --- objects ---

    def put(self, oid: str, kind: str, fields: dict[str, Any], near: str | None) -> Any:
        """Write fields of an object; with "new" as `oid`, create one, in the partition of `near`."""
        arguments = {"oid": "" if oid == "new" else oid, "kind": kind, "fields": fields, **self._by}
        return self.cluster.ask("object.put", **arguments, **({} if near is None else {"near": near}))

    def delete(self, oid: str) -> Any:
        """Delete an object."""
        return self.cluster.ask("object.delete", oid=oid, **self._by)

    def call(
        self, oid: int, name: str, method: str, fields: dict[str, Any], *, if_exists: bool = False
    ) -> Any:
        """Run an internal method of a plugin on an object. `name`: see `find_object`.

        With `if_exists`, the result is `{"returned": …}`, with None if there is no such object.
        """
        account = find_account(self.cluster, name) if name and method.endswith(f".{RESET_PASSWORD}") else None
        if account is not None and oid == named_id(name_kind(account.part), name):
            oid, name = account.oid, account.name  # typed in the player's spelling
        arguments: dict[str, Any] = {
            "method": method,
            "fields": fields,
            **({"name": name} if name else {}),
            **self._by,
        }
        if if_exists:
            arguments["if_exists"] = True
        group = self.cluster.groups.of(oid)
        return self.cluster.ask("worker.call", group=group, oid=format_oid(oid), **arguments)


def find_object(text: str) -> tuple[int, str]:
    """The id that KIND:NAME or the text of an id stands for, and NAME; ValueError if it is neither."""
    if is_oid(text):
        return parse_oid(text), ""
    kind, _, name = text.partition(":")
    if not kind or not name:
        raise ValueError("must be an object id or KIND:NAME, such as user:ann")
    return named_id(kind, name), name


@contextmanager
def open_world(context: click.Context) -> Iterator[World]:
    """The world of the cluster that the flags and variables select."""
    from connserver.config import Locations

    config = load(context)
    with Admin(config, Locations(config)) as cluster:
        yield World(cluster, login_name())
