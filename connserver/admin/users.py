"""Operations on users: finding them, their roles and their credentials.

An operator names a user by login name or, in a game with `Accounts`, by account name.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict, replace

from connserver.admin.accounts import CURSOR_PREFIX, account_of, find_account, search_accounts
from connserver.admin.client import Admin
from connserver.admin.methods import call_method, parse_reply
from connserver.admin.operations import Effect, Limit, Name, Text, operation
from connserver.admin.paging import FIRST_PAGE, PAGE_TIMEOUT_S, read_page
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.admin.tokens import sign_tokens
from connserver.auth.player_keys import player_of
from connserver.client.keeping import new_key
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.players import ChangeRoles, ListUsers, UserRow
from connserver.errors import ClusterError, NotFound
from connserver.protocol.names import RESET_PASSWORD, name_forms

DAY_S: Final = 86_400


class User(UserRow):
    """A stored user, and the group that owns it. `account` is set if a search matched the account name."""

    group: int
    account: str | UnsetType = UNSET


class Users(AdminRecord):
    """A page of users."""

    users: list[User]
    next: str


class GrantedRoles(AdminRecord):
    """The roles that operators have granted to a user. `known`: whether that user has ever logged in."""

    user: str
    roles: list[str]
    known: bool


class NewPassword(AdminRecord):
    """A password that an operator has reset. Devices cannot be `signed_out` until an upgrade is finished."""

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
    signed_out: bool = False  # an earlier release does not send it


# --- finding users ---


def login_name_of(admin: Admin, user: str) -> str:
    """Return the login name of the user that an operator means. That user need not exist.

    `user` is a login name in any Unicode normalization form, or else a registered account name.
    """
    names = name_forms(user)
    for name in names:
        if admin.call(ChangeRoles(group=admin.group_of("user", name), user=name)).known:
            return name
    account = find_account(admin, user)
    return account.user if account is not None else names[-1]


def find_user(admin: Admin, user: str) -> User | None:
    """Return the stored user with this login name or account name, or None."""
    name = login_name_of(admin, user)
    group = admin.group_of("user", name)
    rows = admin.rows(ListUsers(group=group, user=name))
    return next((User(**asdict(row), group=group) for row in rows), None)


@operation("user.get", VIEWER, Effect.READS)
def get_user(admin: Admin, user: Name) -> User:
    """Describe a user. Raises NotFound."""
    stored = find_user(admin, user)
    if stored is None:
        raise NotFound(f"there is no user {user}; guests are deleted with their sessions")
    return stored


@operation("user.list", VIEWER, Effect.READS)
def list_users(admin: Admin, search: Text = "", after: Text = "", limit: Limit = 100) -> Users:
    """Return a page of the stored users.

    A search lists the user with exactly that login name, then the users whose account names contain the text,
    and then those whose login names contain it.
    """
    users: list[User] = []
    if search and not after:
        exact_match = find_user(admin, search)
        if exact_match is not None and exact_match.user in name_forms(search):
            users.append(exact_match)
        after = CURSOR_PREFIX
    deadline = time.monotonic() + PAGE_TIMEOUT_S
    while after.startswith(CURSOR_PREFIX):
        if len(users) >= limit or time.monotonic() > deadline:
            return Users(users, after)
        accounts, after = search_accounts(admin, search, after, limit - len(users))
        for account in accounts:
            is_listed_later = search.lower() in account.user.lower()
            if not is_listed_later and (owner := find_user(admin, account.user)) is not None:
                users.append(replace(owner, account=account.name))
    if len(users) >= limit:
        return Users(users, FIRST_PAGE)
    page = read_page(
        admin,
        lambda group, cursor, count: ListUsers(group=group, search=search, after=cursor, limit=count),
        after,
        limit - len(users),
    )
    users += [
        User(**asdict(row), group=group) for group, row in page.rows if not search or row.user != search
    ]
    return Users(users, page.next)


# --- roles and credentials ---


@operation("user.role", OPERATOR, Effect.CHANGES)
def change_roles(
    admin: Admin, user: Name, add: Sequence[Name] = (), remove: Sequence[Name] = ()
) -> GrantedRoles:
    """Grant and revoke roles of a user, who need not exist yet."""
    name = login_name_of(admin, user)
    group = admin.group_of("user", name)
    result = admin.call(ChangeRoles(group=group, user=name, add=[*add], remove=[*remove]))
    return GrantedRoles(name, result.roles, result.known)


@operation("user.reset-password", OPERATOR, Effect.DISRUPTS, in_console=False)
def reset_password(admin: Admin, user: Name, keep_identities: bool = False) -> NewPassword:
    """Give an account a random password, and sign out its devices. An account name takes precedence here."""
    account = find_account(admin, user)
    if account is None:
        roles = change_roles.function(admin, user)
        if not roles.known:
            raise NotFound(
                f"no user has the login name or account name {user!r}; look for it with `cs-cluster user "
                "list --search TEXT`"
            )
        account = account_of(admin, roles.user)
    if account is None:
        raise ClusterError(f"{user} has no password: the player has not registered an account name")
    method, fields = f"{account.part}.{RESET_PASSWORD}", {"keep_identities": keep_identities}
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
