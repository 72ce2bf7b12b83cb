"""`Reply` and `Result`, for calls to other objects, and `Login`, for login handlers.

Invariant: a `Result` carries every field of an error, so a `then` handler that returns its `result` gives the
client the same reply as the called method would.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from connserver.errors import ClientError
from connserver.limits import CLAIMS_BYTES, LARGEST_INTEGER, SESSION_ROLES
from connserver.plugin.values import outgoing_fields
from connserver.protocol.model import Message, Value, is_name, pack
from connserver.protocol.plain_values import to_plain

T = TypeVar("T", covariant=True, default=Any)
V = TypeVar("V", covariant=True, default=Value)


@dataclass(frozen=True, slots=True)
class Reply(Generic[T]):
    """A deferred reply. Return it from a method to answer the client when the pending call completes.

    `ctx.call`, `ctx.background` and `Room.join` return one. The `call` attribute is the call's zero-based
    index within the handler. In `Reply[T]`, `T` is what the last handler returns, for generated client types.

    Example:

        @plugin.method("shop.ask")
        def ask(ctx: Context, me: Object, seller: Ref[Object]) -> Reply[int]:
            return ctx.call(seller, price)  # the client gets what `price` returns

        @plugin.internal
        def price(ctx: Context, me: Object) -> int:
            return 5
    """

    call: int


@dataclass(frozen=True, slots=True)
class Login:
    """The value that a `@plugin.login` handler returns to accept a login.

    * `roles`: the roles granted to the session. More than 32 roles, or an invalid role name, raises
      `ValueError`.
    * `until`: when the roles expire unless the client logs in again, in Unix seconds. None means never.
    * `claims`: additional data about the user, exposed as `ctx.claims`. At most 4 KiB.

    Example:

        PASSWORDS = {"ann": "secret"}

        @plugin.login
        def check(ctx: Context, user: str, password: str) -> Login | None:
            if PASSWORDS.get(user) == password:
                return Login(roles=["builder"])
            return None
    """

    roles: tuple[str, ...] | list[str] = ()
    until: float | None = None
    claims: Mapping[str, Any] = field(default_factory=dict, hash=False)

    def __post_init__(self) -> None:
        if isinstance(self.roles, str) or not all(isinstance(role, str) for role in self.roles):
            raise ValueError(f"`roles` must be a list of names, not {self.roles!r}")
        object.__setattr__(self, "roles", tuple(dict.fromkeys(self.roles)))
        for role in self.roles:
            if not is_name(role):
                raise ValueError(
                    f"{role!r} is not a valid role name: use ASCII letters, digits, '_', '.' and '-'"
                )
        if self.until is not None and not (
            type(self.until) in (int, float) and abs(self.until) <= LARGEST_INTEGER
        ):
            raise ValueError(f"`until` must be Unix seconds or None, not {self.until!r}")
        if len(self.roles) > SESSION_ROLES:
            raise ValueError(f"a session can have at most {SESSION_ROLES} roles, not {len(self.roles)}")
        object.__setattr__(self, "claims", outgoing_fields(self.claims, "`claims`"))
        if len(pack(dict(self.claims))) > CLAIMS_BYTES:
            raise ValueError(f"`claims` can have at most {CLAIMS_BYTES} bytes")


@dataclass(frozen=True, slots=True)
class Result(Generic[V]):
    """The outcome of a call, passed to its `then` handler: either a value or an error.

    * `value`: the dict that the called method returned, `{"result": …}` for any other return value, or None.
      After `ctx.background`, it is the function's return value itself. `result[name]` is short for
      `result.value[name]`. If the parameter is annotated as `Result[T]`, it is the return value as a `T`.
    * `error`, `reason`, `code`, `retry_after_ms`, `incident`: as in `ClientError`. `error` is empty on
      success.

    Example:

        @plugin.kind("player")
        class Player(Object):
            accepts_duels: bool = True

        @plugin.method("duel.challenge")
        def challenge(ctx: Context, me: Player, rival: Ref[Player]) -> Reply:
            return ctx.call(rival, notify, then=report)

        @plugin.internal
        def notify(ctx: Context, me: Player) -> None:
            if not me.accepts_duels:
                raise Refused("no_duels")
            ctx.tell(me, "duel.challenged", by=ctx.user_name)

        @plugin.internal
        def report(ctx: Context, me: Player, result: Result) -> dict[str, bool]:
            return {"delivered": result.ok}
    """

    value: V = None  # type: ignore[assignment]
    error: str = ""
    reason: str = ""
    code: str | None = None
    retry_after_ms: int | None = None
    incident: str | None = None

    @property
    def ok(self) -> bool:
        """Whether the call succeeded."""
        return not self.error

    def __getitem__(self, name: str) -> Any:
        """Return a field of `value`. Raises `KeyError` if there is no such field."""
        if not isinstance(self.value, dict):
            raise KeyError(name)
        return self.value[name]

    def failure(self) -> ClientError | None:
        """Return the error as an exception, or None if the call succeeded."""
        if not self.error:
            return None
        return ClientError(
            self.error,
            self.reason,
            code=self.code,
            retry_after_ms=self.retry_after_ms,
            incident=self.incident,
        )

    @classmethod
    def of(cls, value: Value, error: ClientError | None) -> Result:
        """Build the result of a handler that returned `value` or failed with `error`."""
        if error is None:
            return Result(value)
        return Result(None, error.error, error.reason, error.code, error.retry_after_ms, error.incident)

    def to_message(self) -> Message:
        """Return the result as a dict, which can be stored in a field."""
        if not self.error:
            return {"value": to_plain(self.value)}
        fields: Message = {"error": self.error, "reason": self.reason}
        for name in ("code", "retry_after_ms", "incident"):
            if getattr(self, name) is not None:
                fields[name] = getattr(self, name)
        return fields

    @classmethod
    def from_message(cls, message: Message) -> Result:
        """Rebuild a result from the output of `to_message`. Raises `TypeError` for unknown fields."""
        return Result(**message)  # type: ignore[arg-type]
