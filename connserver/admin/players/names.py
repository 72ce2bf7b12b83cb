"""Searches the names that players choose: account names (`Accounts`) and display names (`Profiles`).

Display names are not unique, and a player can take any name that another one is known by. A chosen name
therefore identifies a player only if nobody else has it, as a name of either sort.

Invariant: operations that change a user accept no display names; the command line resolves them first.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.players.accounts import find_account
from connserver.admin.players.part_kinds import PartKinds, read_player_objects
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.objects import ListObjects, ObjectPage, StoredObject
from connserver.errors import ClusterError
from connserver.limits import ADMIN_ROWS
from connserver.protocol.names import GUEST_PREFIX, default_display_name, folded, search_form

MAX_CANDIDATES: Final = 20
MAX_SEARCH_CHARS: Final = 256
_is_guest_name = re.compile(r"guest \d{4}").fullmatch


class PlayerNames(AdminRecord):
    """A player's names. `user` is the login name, and the others are "" if the player has none."""

    user: str
    account: str = ""
    display_name: str = ""

    def __str__(self) -> str:
        # Chosen names are quoted, so that one cannot pass for the rest of the line.
        chosen = {"account": self.account, "display name": self.display_name}
        details = ", ".join(f"{sort} {name!r}" for sort, name in chosen.items() if name)
        return f"{self.user} ({details})" if details else self.user


class AmbiguousName(ClusterError):
    """Several players have the name that an operator has given."""

    def __init__(self, name: str, candidates: list[PlayerNames]) -> None:
        lines = [f"  {candidate}" for candidate in candidates[:MAX_CANDIDATES]]
        if len(candidates) > MAX_CANDIDATES:
            lines.append("  and more, which `cs-cluster user list --search` lists")
        remedy = "use the login name, which begins each line"
        if any(candidate.user == name for candidate in candidates):
            remedy += f"; for {name}, add --login"
        super().__init__(
            "\n".join([f"several players are called {name!r}, so nothing was done; {remedy}:", *lines])
        )


@dataclass(frozen=True, slots=True)
class NameScan:
    """A search of one kind for the text `search`. `read` returns the login name and the chosen name."""

    kind: str
    search: str
    read: Callable[[StoredObject], tuple[str, str]]
    is_account: bool = False
    ignore_accents: bool = True

    def page(self, admin: Admin, after: str) -> ObjectPage:
        """Return a page of candidates."""
        request = ListObjects(
            kind=self.kind,
            search=self.search,
            after=after,
            limit=ADMIN_ROWS,
            ignore_accents=self.ignore_accents,
        )
        return admin.call(request)

    def rows(self, admin: Admin) -> Iterator[StoredObject]:
        """Yield all candidates."""
        page = self.page(admin, "")
        yield from page.rows
        while page.next:
            page = self.page(admin, page.next)
            yield from page.rows


def name_scans(kinds: PartKinds, text: str) -> list[NameScan]:
    """Return the scans that find every chosen name that contains `text` in any form, account names first."""
    text = " ".join(text.split())
    if not search_form(text) or len(folded(text)) > MAX_SEARCH_CHARS:
        return []
    scans = [NameScan(kind, folded(text), _read_account, is_account=True) for kind in kinds.account_names]
    scans += [NameScan(kind, text[:MAX_SEARCH_CHARS], _read_card) for kind in kinds.cards]
    # A guest's default name is computed from the login name, and not stored.
    if kinds.cards and kinds.user and _is_guest_name(folded(text)):
        scans.append(NameScan(kinds.user, GUEST_PREFIX, _read_guest, ignore_accents=False))
    return scans


def _read_account(stored: StoredObject) -> tuple[str, str]:
    return stored.fields.get("player", ""), stored.name


def _read_card(stored: StoredObject) -> tuple[str, str]:
    return stored.fields.get("player", ""), stored.fields.get("name") or stored.fields.get("login_name", "")


def _read_guest(stored: StoredObject) -> tuple[str, str]:
    return stored.name, default_display_name(stored.name)


def read_names(admin: Admin, kinds: PartKinds, users: Collection[str]) -> dict[str, PlayerNames]:
    """Return the names of these login names. Chosen names are missing if a group cannot answer."""
    accounts = dict[str, str]()
    shown = dict[str, str]()
    with suppress(ClusterError):
        objects = read_player_objects(admin, users, [*kinds.account_records, *kinds.cards])
        if kinds.cards:
            shown = {user: default_display_name(user) for user in users if user.startswith(GUEST_PREFIX)}
        for stored in objects:
            user, name = _read_card(stored)
            if not name:
                continue
            if stored.kind in kinds.cards:
                shown[user] = name
            else:
                accounts[user] = name
    return {user: PlayerNames(user, accounts.get(user, ""), shown.get(user, "")) for user in users}


def find_by_chosen_name(admin: Admin, kinds: PartKinds, name: str) -> list[str]:
    """Return the login names of the players with exactly this account name or display name, in any case.

    The search ends after MAX_CANDIDATES + 1 matches. It fails if a group does not answer, because a missing
    candidate could make another one look unique.
    """
    account = find_account(admin, name) if kinds.account_names else None
    users = [account.user] if account else []
    users += islice(_find_by_display_name(admin, kinds, name), MAX_CANDIDATES + 1)
    return list(dict.fromkeys(users))


def _find_by_display_name(admin: Admin, kinds: PartKinds, name: str) -> Iterator[str]:
    wanted = folded(" ".join(name.split()))
    for scan in name_scans(kinds, name):
        if scan.is_account:
            continue
        for user, chosen in map(scan.read, scan.rows(admin)):
            if folded(chosen) != wanted:
                continue
            if scan.kind not in kinds.cards:
                current = read_names(admin, kinds, [user])[user].display_name
                if current and current != chosen:
                    continue  # this guest has replaced the default name
            yield user
