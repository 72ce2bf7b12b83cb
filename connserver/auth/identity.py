"""The identity that a login provider establishes."""

from __future__ import annotations

from msgspec import Struct, field

from connserver.errors import ClientError
from connserver.protocol.model import Message
from connserver.protocol.names import user_name_problem


class UserIdentity(Struct, frozen=True):
    """The user that a login provider has identified."""

    user: str
    roles: tuple[str, ...] = ()
    until: float | None = None
    """The Unix time at which the roles expire together with their token; None if they do not expire."""
    proof: Message | None = None
    """The client's credentials, unless they are a token that the gateway has verified."""
    claims: Message = field(default_factory=dict)
    """What the token says about the user, for plugins."""


class Undecided(Exception):
    """The keys needed to verify this login are still being fetched; retry shortly."""


def user_name(value: object, error: str) -> str:
    """Check a user name; ClientError with the code `error` if it cannot be one."""
    if type(value) is int or (type(value) is float and value.is_integer()):
        value = str(int(value))  # many sites number their users
    name = value if isinstance(value, str) else ""  # any other type is refused like an empty name
    if problem := user_name_problem(name):
        raise ClientError(error, problem)
    return name
