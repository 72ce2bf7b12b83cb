"""Operations on users: finding them, their roles and their credentials.

Operations that read accept a login name, an account name or a display name (`identify_user`). Those that
change a user do not accept display names (`login_name_of`): the command line and the console resolve one
first, and show the operator whom it means.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict, replace

from connserver.admin.client import Admin
from connserver.admin.methods import call_method, parse_reply
from connserver.admin.operations import Effect, Limit, Name, Text, operation, stamped
from connserver.admin.paging import FIRST_PAGE, PAGE_TIMEOUT_S, read_page
from connserver.admin.players.accounts import account_of, find_account, register_account
from connserver.admin.players.names import (
    AmbiguousName,
    NameScan,
    PlayerNames,
    find_by_chosen_name,
    name_scans,
    read_names,
)
from connserver.admin.players.part_kinds import PartKinds, read_part_kinds
from connserver.admin.players.tokens import sign_tokens
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.auth.player_keys import is_player_name, player_of
from connserver.client.keeping import new_key
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.objects import GetObject
from connserver.cluster.admin_api.players import ChangeRoles, ListUsers, UserRow
from connserver.cluster.admin_api.status import GetWorkerUsage
from connserver.errors import ClusterError, NotFound
from connserver.limits import USER_NAME_CHARS
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.names import (
    RESET_PASSWORD,
    default_display_name,
    folded,
    name_forms,
    search_form,
    user_name_problem,
)

DAY_S: Final = 86_400
_parse_name_cursor = re.compile(r"names\.([0-9]{1,3})\.([0-9a-f]{0,16})").fullmatch
"""A cursor that continues a search of chosen names has the number of a `NameScan`, and an object id."""


class User(UserRow, kw_only=True):
    """A stored user, and the group that owns it. The chosen names are set if the user has them."""

    group: int
    account: str | UnsetType = UNSET
    display_name: str | UnsetType = UNSET


class Users(AdminRecord):
    """A page of users. `total` counts all stored users, and is None if a group does not answer."""

    users: list[User]
    next: str
    total: int | None = None


class DisplayNames(AdminRecord):
    """Display names by login name."""

    names: dict[str, str]


class GrantedRoles(AdminRecord):
    """The roles that operators have granted to a user. `known`: whether that user has ever logged in."""

    user: str
    roles: list[str]
    known: bool


class NewPassword(AdminRecord):
    """A password that an operator has reset. `signed_out` says that no device is logged in any more."""

    user: str
    account: str
    signed_out: bool
    password: str


class ApiKey(AdminRecord):
    """A login key, and the user that it belongs to."""

    user: str
    key: str


class _ResetReply(AdminRecord):
    password: str
    signed_out: bool = False  # a game's copy of an old `Accounts` does not send it


# --- finding users ---


def login_name_of(admin: Admin, user: str) -> str:
    """Return the login name of the user that an operator means. That user need not exist.

    `user` is a login name in any Unicode normalization form, or else a registered account name.
    """
    if (stored := _find_login(admin, user)) is not None:
        return stored.user
    account = find_account(admin, user)
    return account.user if account is not None else name_forms(user)[-1]


def identify_user(admin: Admin, user: str) -> str:
    """Like `login_name_of`, but `user` can also be a display name. Raises `AmbiguousName`."""
    return resolve_user(admin, user).user


def resolve_user(admin: Admin, name: str, *, is_strict: bool = False) -> PlayerNames:
    """Return the only player with this name of any sort, or else a user with that login name who need not
    exist. Raises `AmbiguousName`.

    A login name takes precedence over chosen names. With `is_strict`, only a generated one does, because a
    player could misbehave under a readable login name of another player.
    """
    if is_player_name(name):
        return PlayerNames(name)
    stored = _find_login(admin, name)
    if stored is not None and not is_strict:
        return PlayerNames(stored.user)
    login = stored.user if stored is not None else name_forms(name)[-1]
    kinds = read_part_kinds(admin, admin.group_of("user", login))
    users = find_by_chosen_name(admin, kinds, name)
    if not users:
        return PlayerNames(login)
    if stored is not None or _has_remnant(admin, kinds, login):
        users = [*dict.fromkeys([login, *users])]
    candidates = [*read_names(admin, kinds, users).values()]
    if len(candidates) > 1:
        raise AmbiguousName(name, candidates)
    return candidates[0]


def _has_remnant(admin: Admin, kinds: PartKinds, login: str) -> bool:
    """Whether moderators can still judge an erased user with this login name."""
    for kind in kinds.tombstones:
        with suppress(NotFound):
            admin.call(GetObject(oid=format_oid(named_id(kind, format_oid(named_id("user", login))))))
            return True
    return False


def _find_login(admin: Admin, login: str) -> User | None:
    if not login:  # `ListUsers` would list everybody
        raise ClusterError("the name of a user must not be empty")
    for name in name_forms(login):
        group = admin.group_of("user", name)
        for row in admin.rows(ListUsers(group=group, user=name)):
            return User(**asdict(row), group=group)
    return None


def find_user(admin: Admin, user: str) -> User | None:
    """Return the stored user with this login name or account name, or None."""
    return _find_login(admin, login_name_of(admin, user))


@operation("user.get", VIEWER, Effect.READS)
def get_user(admin: Admin, user: Name) -> User:
    """Describe a user. Raises NotFound or `AmbiguousName`."""
    stored = require_user(admin, identify_user(admin, user))
    return _with_names(admin, read_part_kinds(admin, stored.group), [stored])[0]


def require_user(admin: Admin, user: str) -> User:
    """Like `find_user`, but raises NotFound."""
    stored = find_user(admin, user)
    if stored is None:
        raise NotFound(
            f"there is no user {user}; look for a part of the name with "
            "`cs-cluster user list --search TEXT` (erased players and expired guests are not listed)"
        )
    return stored


def _with_names(admin: Admin, kinds: PartKinds, users: list[User]) -> list[User]:
    names = read_names(admin, kinds, [user.user for user in users])
    return [
        replace(
            user,
            account=names[user.user].account or user.account,
            display_name=names[user.user].display_name or user.display_name,
        )
        for user in users
    ]


@operation("user.names", VIEWER, Effect.READS)
def display_names(admin: Admin, users: Annotated[list[str], Meta(max_length=200)]) -> DisplayNames:
    """Return the display names of those of these login names that have one."""
    # One invalid name would fail the request for its whole group.
    logins = {user for user in users if not user_name_problem(user)}
    names = read_names(admin, read_part_kinds(admin), logins).values()
    shown = {each.user: each.display_name for each in names if each.display_name}
    # A guest's default name can also be computed from a mistyped login name, such as a payment's.
    guests = [user for user, name in shown.items() if name == default_display_name(user)]
    for user in guests:
        if _find_login(admin, user) is None:
            del shown[user]
    return DisplayNames(shown)


@operation("user.list", VIEWER, Effect.READS)
def list_users(
    admin: Admin, search: Text = "", after: Text = "", limit: Limit = 100, online: bool = False
) -> Users:
    """Return a page of the stored users, or with `online` of the connected ones."""
    kinds = read_part_kinds(admin)
    page = (_list_online if online else _list_stored)(admin, kinds, search, after, limit)
    with suppress(ClusterError):
        usages = [admin.call(GetWorkerUsage(group)) for group in admin.groups]
        page = replace(page, total=sum(usage.kinds.get(kinds.user, 0) for usage in usages))
    return page


def _list_online(admin: Admin, kinds: PartKinds, search: str, after: str, limit: int) -> Users:
    page = read_page(
        admin, lambda group, last, count: ListUsers(group, after=last, limit=count, online=True), after, limit
    )
    # A worker of 0.9.0 lists all its users.
    users = [User(**asdict(row), group=group) for group, row in page.rows if row.connected]
    text = search_form(" ".join(search.split()))
    matches = [
        user
        for user in _with_names(admin, kinds, users)
        if any(text in search_form(name) for name in (user.user, user.account, user.display_name) if name)
    ]
    return Users(matches, page.next)


def _list_stored(admin: Admin, kinds: PartKinds, search: str, after: str, limit: int) -> Users:
    """A search lists the user with exactly that login name, and then the users whose account names, display
    names and login names contain the text, in that order.
    """
    users = list[User]()
    if search and not after:
        exact_match = _find_login(admin, search) if len(search) <= USER_NAME_CHARS else None
        users += _with_names(admin, kinds, [exact_match] if exact_match else [])
        after = "names.0."  # the start of the first scan
    scans = name_scans(kinds, search)
    deadline = admin.clock.monotonic() + PAGE_TIMEOUT_S
    while cursor := _parse_name_cursor(after):
        number = int(cursor[1])
        after_oid = cursor[2]
        if number >= len(scans):
            after = FIRST_PAGE  # the chosen names are done, and the login names follow
        elif len(users) >= limit or admin.clock.monotonic() > deadline:
            return Users(users, after)
        else:
            page = _search_names(admin, kinds, scans[number], search, after_oid, limit - len(users))
            users += page.users
            after = f"names.{number}.{page.next}" if page.next else f"names.{number + 1}."
    if len(users) >= limit:
        return Users(users, FIRST_PAGE)
    logins = read_page(
        admin,
        lambda group, cursor, count: ListUsers(group=group, search=search, after=cursor, limit=count),
        after,
        limit - len(users),
    )
    rows = [
        User(**asdict(row), group=group) for group, row in logins.rows if not search or row.user != search
    ]
    return Users([*users, *_with_names(admin, kinds, rows)], logins.next)


def _search_names(
    admin: Admin, kinds: PartKinds, scan: NameScan, search: str, after: str, limit: int
) -> Users:
    """Return one page of a scan, without the users that another part of the search lists."""
    text = search_form(" ".join(search.split()))
    page = scan.page(admin, after)
    users = list[User]()
    cursor = page.next
    for stored in page.rows:
        login, chosen = scan.read(stored)
        # A user whose login name has the text is listed later, with the login names.
        is_match = login and text in search_form(chosen) and search.lower() not in login.lower()
        if is_match and (user := _find_login(admin, login)) is not None:
            users.append(
                replace(user, account=chosen) if scan.is_account else replace(user, display_name=chosen)
            )
        if len(users) == limit:
            cursor = stored.oid
            break
    named = _with_names(admin, kinds, users)
    if scan.is_account:
        return Users(named, cursor)
    # A guest whose display name differs from the scanned one has replaced the default name.
    return Users(
        [
            user
            for user, scanned in zip(named, users, strict=True)
            if user.display_name == scanned.display_name and text not in search_form(user.account or "")
        ],
        cursor,
    )


# --- roles and credentials ---


@operation("user.role", OPERATOR, Effect.CHANGES)
@stamped
def change_roles(
    admin: Admin, user: Name, add: Sequence[Name] = (), remove: Sequence[Name] = ()
) -> GrantedRoles:
    """Grant and revoke roles of a user, who need not exist yet."""
    name = login_name_of(admin, user)
    group = admin.group_of("user", name)
    result = admin.call(ChangeRoles(group=group, user=name, add=[*add], remove=[*remove]))
    return GrantedRoles(name, result.roles, result.known)


@operation("user.reset-password", OPERATOR, Effect.DISRUPTS)
def reset_password(
    admin: Admin, user: Name, keep_identities: bool = False, account_name: Text = ""
) -> NewPassword:
    """Give an account a random password, and sign out its devices. An account name takes precedence here.

    A player who has not registered gets `account_name`, or else a random one.
    """
    account = find_account(admin, user)
    if account is None:
        roles = change_roles.function(admin, user)  # changes nothing, but tells whether the user exists
        if not roles.known:
            raise NotFound(
                f"no user has the login name or account name {user!r}; look for it with `cs-cluster user "
                "list --search TEXT`"
            )
        account = account_of(admin, roles.user)
        if account is None:
            account = register_account(admin, roles.user, account_name)
    if account_name and folded(account_name) != account.name:
        raise ClusterError(
            f"{account.user} is registered as {account.name}, which cannot change; omit the new account name"
        )
    method = f"{account.part}.{RESET_PASSWORD}"
    fields = {"keep_identities": keep_identities}
    reply = parse_reply(call_method(admin, account.oid, method, fields), _ResetReply)
    return NewPassword(account.user, account.name, reply.signed_out, reply.password)


@operation("user.token", OPERATOR, Effect.CHANGES, in_console=False)
def create_token(admin: Admin, user: Name, days: int, roles: Sequence[Name] = ()) -> str:
    """Sign a login token that is valid for `days`. The cluster does not have to be running."""
    (token,) = sign_tokens(admin.config.auth, [user], days * DAY_S, roles)
    return token


@operation("user.key", OPERATOR, Effect.CHANGES, in_console=False)
def create_key(admin: Admin, roles: Sequence[Name] = ()) -> ApiKey:
    """Create the login key of a new user. The cluster has to be running only to grant roles."""
    provider = admin.config.auth.provider
    if provider not in ("plugin", "anonymous"):
        raise ClusterError(
            f"players have no keys with [auth] provider = {provider!r}: use `cs-cluster user token`, or a "
            "token of the provider"
        )
    key = new_key()
    user = player_of(key)
    if roles:
        change_roles.function(admin, user, roles)
    return ApiKey(user, key)
