"""Chooses a client's partition group: by user, by resume token, or arbitrarily before login."""

from __future__ import annotations

from collections.abc import Sequence

from connserver.cluster.messages import RequestKind
from connserver.cluster.messages.streams import read_login
from connserver.protocol.ids import Groups, named_id, parse_oid
from connserver.protocol.model import unpack
from gateway.binding import Binding
lazy from gateway.worker_link import WorkerLink


def home_of_user(name: str, groups: Groups) -> int:
    """The group that keeps the sessions of this user."""
    return groups.of(named_id("user", name))


def home_of_token(token: str, groups: Groups) -> int:
    """The group of the session that a resume token belongs to; ValueError if the token is malformed."""
    oid, dot, secret = token.partition(".")
    if not dot or not secret or len(oid) != 16 or ":" in oid:
        raise ValueError("`resume` must be the token that the last login or resume returned")
    return groups.of(parse_oid(oid))


def home_of(binding: Binding, groups: Groups) -> int | None:
    """The group that has the session of a connection, or gets its login; None if any group may serve it."""
    if binding.token:
        return home_of_token(binding.token, groups)
    for kind, body, _ in binding.pending.values():
        if kind == RequestKind.LOGIN:
            return home_of_user(read_login(body).user, groups)
        if kind == RequestKind.RESUME:
            return home_of_token(str(unpack(body)["resume"]), groups)
    return None


def distribute(links: Sequence[WorkerLink], groups: Groups) -> set[int]:
    """Move each connection to the link of its session's group. Returns the groups that gained connections."""
    gaining_groups = set()
    for link in links:
        for binding in list(link.bindings.values()):
            home = home_of(binding, groups)
            if home is not None and home != link.group:
                link.give(binding, links[home])
                gaining_groups.add(home)
    return gaining_groups


def home_of_connection(number: int, groups: Groups) -> int:
    """A group that answers a connection without a session; connections are spread evenly over the groups."""
    return number % len(groups)
