"""Operations on sessions."""

from __future__ import annotations

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Limit, Name, Text, operation, stamped
from connserver.admin.paging import read_page
from connserver.admin.players.users import login_name_of
from connserver.admin.roles import MODERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.players import KickUser, ListSessions, SessionRow
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid, named_id


class Session(SessionRow):
    """A session, and the group that owns its user."""

    group: int


class Sessions(AdminRecord):
    """A page of sessions."""

    sessions: list[Session]
    next: str


class KickedUser(AdminRecord):
    """A user, and the number of sessions that were ended."""

    user: str
    sessions: int


class NoSession(ClusterError):
    """The user with this login name has no session that could be ended."""

    def __init__(self, user: str) -> None:
        super().__init__(f"{user} has no session")
        self.user = user


@operation("session.list", VIEWER, Effect.READS)
def list_sessions(admin: Admin, search: Text = "", after: Text = "", limit: Limit = 100) -> Sessions:
    """Return a page of the sessions of the users whose login names contain `search`."""
    page = read_page(
        admin,
        lambda group, cursor, count: ListSessions(group=group, search=search, after=cursor, limit=count),
        after,
        limit,
    )
    return Sessions([Session(**asdict(row), group=group) for group, row in page.rows], page.next)


@stamped
def all_sessions(admin: Admin, user: str | None = None) -> list[Session]:
    """Return all sessions, or all sessions of one user."""
    name = None if user is None else login_name_of(admin, user)
    groups = list(admin.groups) if name is None else [admin.group_of("user", name)]
    return [
        Session(**asdict(row), group=group)
        for group in groups
        for row in admin.rows(ListSessions(group=group))
        if name in (None, row.user)
    ]


@operation("session.kick", MODERATOR, Effect.DISRUPTS)
@stamped
def kick_user(admin: Admin, user: Name) -> KickedUser:
    """End all sessions of a user, who can log in again. Raises NoSession."""
    name = login_name_of(admin, user)
    ended = admin.call(KickUser(group=admin.group_of("user", name), oid=format_oid(named_id("user", name))))
    if not ended.sessions:
        raise NoSession(name)
    return KickedUser(name, ended.sessions)
