"""`Caller`: on whose behalf a handler runs. It travels with every call that follows."""

from __future__ import annotations

from connserver.protocol.records import Record, replace
from partition.messages.payments import Payment

PLAYER_TAGS = 4_294_967_291
"""The largest prime of 32 bits."""


class Caller(Record, kw_only=True, omit_defaults=True):
    """The session that caused a callback, with its user's ID, name and roles, and its client's build.

    For the history, `action` is the ID of the action (see `causes`), or empty if no history is kept, and
    `depth` is the number of callbacks that led to this one. `http` is set if the origin is an HTTP request;
    see `http_results`. `source` stands in for `user` in the history; see `Interceptor.with_source`.
    For `ancestry`, see `partition.kernel.handlers.ancestry`.
    `origin` is the `player_tag` of the caller that set the timer from which this work follows.
    """

    user: int
    session: int
    name: str
    roles: frozenset[str]
    action: bytes = b""
    depth: int = 0
    http: bool = False
    source: int = 0
    build: int = 0
    ancestry: int = 0
    payment: Payment | None = None
    origin: int = 0

    @property
    def player_tag(self) -> int:
        """A short hash of the player who is blamed if this work crashes a worker, or 0."""
        return self.user % PLAYER_TAGS or self.origin

    @property
    def sender(self) -> str:
        """The user's name, or "" if the caller is the server or an operator."""
        return self.name if self.user else ""

    @property
    def begun_payment(self) -> Payment | None:
        """The `payment`, also if a stored call lacks it but follows from a webhook in the ledger."""
        if self.payment is None and self.http and self.ancestry:  # no other HTTP request has an ancestry
            return Payment(stage="webhook")
        return self.payment

    @property
    def is_client(self) -> bool:
        """Whether the cause is the request of a session, an HTTP client or an operator."""
        return bool(self.session) or self.http or self.is_operator

    @property
    def is_operator(self) -> bool:
        """Whether the cause is an operator's command."""
        return not self.user and self.name.startswith(OPERATOR.name)


SYSTEM_CALLER = Caller(user=0, session=0, name="", roles=frozenset())
"""The caller of timers, `@plugin.every` and logins, which no session caused."""

OPERATOR = Caller(user=0, session=0, name="operator", roles=frozenset())
"""The caller of operators' commands."""


def operator(name: str) -> Caller:
    """Return the caller of an operator's command, with the operator's name if it is known."""
    return replace(OPERATOR, name=f"{OPERATOR.name} {name}") if name else OPERATOR
