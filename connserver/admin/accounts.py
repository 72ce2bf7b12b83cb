"""Finds players by the names that they registered with `Accounts`, which differ from their login names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from connserver.admin.client import Admin
from connserver.auth.player_keys import is_player_name
from connserver.errors import ClusterError
from connserver.limits import ADMIN_ROWS
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.names import ACCOUNT_NAME_KIND, TAKE_ACCOUNT_NAME, folded

CURSOR_PREFIX: Final = "accounts."
"""Marks a pagination cursor that continues a search of account names."""


@dataclass(frozen=True, slots=True)
class Account:
    """A registered account. `part` is the `Accounts` part with its plugin, such as "gems.account"."""

    part: str
    name: str
    user: str

    @property
    def oid(self) -> int:
        """The ID of the object that holds the password."""
        return named_id(name_kind(self.part), self.name)


def account_parts(cluster: Admin, group: int) -> list[str]:
    """Return the `Accounts` parts that a group runs. There is at most one, because it checks logins."""
    ending = f".{TAKE_ACCOUNT_NAME}"
    methods = cluster.ask("worker.internals", group=group, ending=ending)["methods"]
    return [method.removesuffix(ending) for method in methods]


def name_kind(part: str) -> str:
    """Return the kind of the objects that hold a part's account names."""
    return f"{part.partition('.')[2]}-{ACCOUNT_NAME_KIND}"


def find_account(cluster: Admin, typed: str) -> Account | None:
    """Return the account with this name, in any letter case, or None."""
    name = folded(typed)
    if is_player_name(name):
        return None  # else a player could register another user's login name and receive that user's roles
    for part in account_parts(cluster, cluster.groups.of(named_id("user", typed))):
        try:
            stored = cluster.ask("object.get", oid=format_oid(named_id(name_kind(part), name)))
        except ClusterError as error:
            if not str(error).startswith("not_found"):
                raise
        else:
            return _account(part, stored)
    return None


def account_of(cluster: Admin, user: str) -> Account | None:
    """Return the account of the user with this login name, or None. This scans all accounts."""
    cursor = CURSOR_PREFIX
    while cursor:
        accounts, cursor = _search(cluster, user, cursor, ADMIN_ROWS)
        for account in accounts:
            if account.user == user:
                return account
    return None


def search_accounts(cluster: Admin, text: str, cursor: str, limit: int) -> tuple[list[Account], str]:
    """Return a page of the accounts whose names contain `text`, and the next page's cursor or ""."""
    text = folded(text)
    accounts, cursor = _search(cluster, text, cursor, limit)
    return [account for account in accounts if text in account.name], cursor


def _search(cluster: Admin, text: str, cursor: str, limit: int) -> tuple[list[Account], str]:
    for part in account_parts(cluster, 0) if text else ():
        after = cursor.removeprefix(CURSOR_PREFIX)
        page = cluster.ask("object.list", kind=name_kind(part), search=text, after=after, limit=limit)
        accounts = [_account(part, stored) for stored in page["objects"]]
        return accounts, CURSOR_PREFIX + page["next"] if page["next"] else ""
    return [], ""


def _account(part: str, stored: dict[str, Any]) -> Account:
    return Account(part, stored.get("name", ""), stored["fields"].get("player", ""))
