"""`Invitations`: private rooms, which players enter with a code and an optional password.

Each code is an object that holds the name of its room. Entering it makes the player a guest, which the room
checks at the join. A code is deleted some time after its room has ended.

Invariant: a password never reaches a log, a backup or another partition. The process that receives it
hashes it.
"""

from __future__ import annotations

from typing import Any, Final, TypedDict

from connserver import ClientError, Context, Object, Plugin, Ref, Refused, Reply, Result, sensitive
from connserver.parts import part
from connserver.parts.lost_timers import TimerOwner, restart_lost_timers
from connserver.parts.part import Part
from connserver.parts.passwords import (
    HASHING_QUEUE,
    PASSWORD_LENGTHS,
    PasswordProtected,
    derived_scheme,
    hash_password,
    raise_if_wrong,
)
from connserver.plugin.room_declarations import is_barred
from connserver.plugin.values import outgoing, outgoing_fields
from connserver.protocol.model import pack
from connserver.protocol.private_rooms import LOCKED_PREFIX, PRIVATE_PREFIX, Privacy, initial_privacy
from connserver.protocol.titles import caseless

ALPHABET: Final = "ABCDEFGHJKLMNPQRSTUVWXYZ23456789"
"""The characters of a code. It omits 0, O, 1 and I, which are easily confused."""
CODE_LENGTH: Final = 6
MAX_INPUT_CHARS: Final = 64
"""How much of a typed code is read, including spaces and dashes."""
ROOM_NAME_LENGTH: Final = 20
RESERVED_FIELDS: Final = frozenset({"self", "user", "then", "invitation"})
"""The parameters of `Room.join`, and the argument that carries the code to its `then`."""
MAX_FIELDS_BYTES: Final = 8_192
"""Limits the fields for the room, because each of several calls copies them."""
CHECK_INTERVAL_S: Final = 600.0
"""How often a code checks whether its room still exists."""


class OpenedInvitation(TypedDict):
    """A new private room and its code."""

    room: str
    invitation: str


class AcceptedInvitation(TypedDict):
    """The room to which a code leads."""

    room: str


class Invitations(Part):
    """Private rooms with an easily spoken invitation code, such as K7QX2M, and an optional password.

    Example:

        plugin = Plugin("game", "1.0")
        Invitations(plugin, "friends", "match")

        @plugin.room("match", members=(1, 4), wait_s=None)
        class Match(Rounds):
            mode: str = "duel"

    Clients call `friends.open` or `friends.enter`, and join the `room` that it returns. Besides the
    `password`, `open` takes the fields that the room's `on_join` accepts, such as `mode`.

    Case, spaces and dashes in a code are ignored. Matchmaking, searches and `RoomList` omit these rooms, and
    they [admit a client](rooms.md#invitations) after `enter` or `ctx.room().invite`. Guessing is
    rate-limited to one code every two seconds per player; with a thousand open rooms, a hit takes about a
    million attempts. The stored kind is `NAME-code`.
    """

    @part.kind("code", undo="skip")
    class _Code(PasswordProtected, TimerOwner):
        room: str = ""

    def __init__(self, plugin: Plugin, name: str, room: str) -> None:
        self._room_kind = room
        super().__init__(plugin, name)
        restart_lost_timers(plugin, name, self._Code, self._schedule_check)
        plugin.every(hz=1 / CHECK_INTERVAL_S, kind=self._Code)(self._protect_older_room)

    # --- opening a room ---

    @part.method("open", rate_hz=0.5)
    def _open(
        self, /, ctx: Context, me: Object, password: str = "", **fields: Any
    ) -> Reply[OpenedInvitation]:
        self._check_fields(fields)
        invitation = _random_letters(ctx, CODE_LENGTH)
        if password:
            return self._hash_then(ctx, self._open_hashed, invitation, password, fields)
        return self._request_code(ctx, invitation, b"", fields)

    def _check_fields(self, fields: dict[str, Any]) -> None:
        """Refuse fields that cannot be passed to the room, which would otherwise fail and park a `then`."""
        if reserved := RESERVED_FIELDS & fields.keys():
            raise ClientError("bad_argument", f"{self.name}.open: unknown argument `{min(reserved)}`")
        if len(pack(fields)) > MAX_FIELDS_BYTES:
            raise ClientError("too_large", f"{self.name}.open: the fields exceed {MAX_FIELDS_BYTES} bytes")
        try:
            outgoing(outgoing_fields(fields, "an argument"))  # calls nest them one level deeper than the join
        except ValueError as error:
            raise ClientError("bad_argument", f"{self.name}.open: {error}") from None

    @part.internal("opening")
    def _open_hashed(
        self, ctx: Context, me: Object, result: Result, invitation: str, fields: dict[str, Any]
    ) -> Reply | Result:
        if not result.ok:
            return result
        proof: Any = result.value
        return self._request_code(ctx, invitation, proof, fields)

    def _request_code(self, ctx: Context, invitation: str, proof: bytes, fields: dict[str, Any]) -> Reply:
        code = self._code(ctx, invitation)
        return ctx.call(code, self._reserve, proof=sensitive(proof), then=self._join_new_room, fields=fields)

    @part.internal("take", create=True)
    def _reserve(self, ctx: Context, me: _Code, proof: bytes) -> dict[str, str]:
        if me.room:
            raise Refused("taken", "the generated code is already in use: try again")
        prefix = LOCKED_PREFIX if proof else PRIVATE_PREFIX
        me.room = f"{self._room_kind}:{prefix}{_random_letters(ctx, ROOM_NAME_LENGTH).lower()}"
        me.proof = proof
        self._schedule_check(ctx, me)
        return {"invitation": me.named, "room": me.room}

    @part.internal("taken")
    def _join_new_room(
        self, ctx: Context, me: Object, result: Result, fields: dict[str, Any]
    ) -> Reply | Result:
        if not result.ok:
            return result
        return ctx.room(result["room"]).join(
            me, then=self._on_joined, invitation=result["invitation"], **fields
        )

    @part.internal("opened")
    def _on_joined(
        self, ctx: Context, me: Object, result: Result, invitation: str
    ) -> Result | OpenedInvitation:
        if result.ok:
            return {"room": result["room"], "invitation": invitation}
        ctx.call(self._code(ctx, invitation), self._delete_code, missing_ok=True)
        return result

    # --- entering a code ---

    @part.method("enter", rate_hz=0.5)
    def _enter(
        self, ctx: Context, me: Object, invitation: str, password: str = ""
    ) -> Reply[AcceptedInvitation]:
        typed = caseless(invitation[:MAX_INPUT_CHARS])  # East Asian keyboards type full-width letters
        invitation = "".join(filter(str.isalnum, typed.upper()))
        if len(invitation) != CODE_LENGTH or not invitation.isascii():
            raise _no_room(invitation)
        if password:
            return self._hash_then(ctx, self._enter_hashed, invitation, password, {})
        return self._request_room(ctx, invitation, b"")

    @part.internal("knocking")
    def _enter_hashed(self, ctx: Context, me: Object, result: Result, invitation: str) -> Reply | Result:
        if not result.ok:
            return result
        proof: Any = result.value
        return self._request_room(ctx, invitation, proof)

    def _request_room(self, ctx: Context, invitation: str, proof: bytes) -> Reply:
        code = self._code(ctx, invitation)
        return ctx.call(
            code, self._verify, proof=sensitive(proof), then=self._on_verified, invitation=invitation
        )

    @part.internal("knock")
    def _verify(self, ctx: Context, me: _Code, proof: bytes) -> dict[str, Any]:
        """Return the room, or a refusal: raising it would roll back the count of wrong passwords."""
        if not me.proof:
            return {"room": me.room, "has_password": False}
        if not proof:
            raise Refused("password", "this room has a password")
        refusal = me.refusal(proof, ctx.now)
        if refusal is not None:
            return refusal
        return {"room": me.room, "has_password": True}

    @part.internal("knocked")
    def _on_verified(self, ctx: Context, me: Object, result: Result, invitation: str) -> Reply | Result:
        if result.error == "not_found":
            raise _no_room(invitation)
        if not result.ok:
            return result
        answer: Any = result.value
        raise_if_wrong(answer, "room", "the password is wrong")
        room = answer["room"]
        target = self._room_object(ctx, room)
        return ctx.call(
            target,
            self._invite,
            user=me.ref,
            has_password=answer.get("has_password", False),
            then=self._on_room_probed,
            invitation=invitation,
            room=room,
        )

    @part.internal("invite")
    def _invite(self, ctx: Context, me: Object, user: Ref[Object], has_password: bool = False) -> None:
        if is_barred(me, user, ctx.now):
            raise Refused("removed", "the host has removed you from this room")
        self._protect(ctx, me, has_password)  # first, because a public room records no guests
        ctx.room().invite(user)

    @part.internal("entered")
    def _on_room_probed(
        self, ctx: Context, me: Object, result: Result, invitation: str, room: str
    ) -> Result | AcceptedInvitation:
        if result.error == "not_found":
            raise _no_room(invitation)
        return {"room": room} if result.ok else result

    # --- stored rooms of which only the code knows that they are private ---

    @part.internal("protect-older-room")
    def _protect_older_room(self, ctx: Context, me: _Code) -> None:
        if me.room and not initial_privacy(me.room):
            room = self._room_object(ctx, me.room)
            ctx.call(room, self._protect, missing_ok=True, has_password=bool(me.proof))

    @part.internal("protect")
    def _protect(self, ctx: Context, me: Object, has_password: bool) -> None:
        ctx.room()._protect(Privacy.PASSWORD if has_password else Privacy.CODE)

    # --- passwords ---

    def _hash_then(
        self, ctx: Context, then: Any, invitation: str, password: str, fields: dict[str, Any]
    ) -> Reply:
        if len(password) > PASSWORD_LENGTHS.stop:
            raise Refused("bad_password", f"a password can have at most {PASSWORD_LENGTHS.stop} characters")
        return ctx.background(self._hash, then=then, invitation=invitation, password=password, fields=fields)

    @part.background("hash", queue=HASHING_QUEUE)
    def _hash(self, invitation: str, password: str, fields: dict[str, Any]) -> bytes:
        """Hash a room's password, salted with its random code. `fields` only passes through to the `then`."""
        return hash_password(password, derived_scheme(f"{self.plugin.name} {self.name} {invitation}"))

    # --- deleting a code ---

    @part.internal("here")
    def _probe(self, ctx: Context, me: Object) -> None:
        """Do nothing. The caller gets `not_found` if the object does not exist."""

    def _schedule_check(self, ctx: Context, code: _Code) -> None:
        code.timer_level = int(ctx.level)
        ctx.timer("look").set(self._check_room, after_s=CHECK_INTERVAL_S)

    @part.internal("look")
    def _check_room(self, ctx: Context, me: _Code) -> None:
        ctx.call(self._room_object(ctx, me.room), self._probe, then=self._on_room_checked)

    @part.internal("looked")
    def _on_room_checked(self, ctx: Context, me: _Code, result: Result) -> None:
        if result.error == "not_found":
            ctx.objects.delete(me)
        else:
            self._schedule_check(ctx, me)

    @part.internal("forget")
    def _delete_code(self, ctx: Context, me: _Code) -> None:
        ctx.objects.delete(me)

    def _code(self, ctx: Context, invitation: str) -> Ref[_Code]:
        return ctx.objects.named(self._Code, invitation)

    def _room_object(self, ctx: Context, room: str) -> Ref[Object]:
        (cls,) = (declared.cls for declared in self.plugin.rooms if declared.name == self._room_kind)
        return ctx.objects.named(cls, room)


def _random_letters(ctx: Context, count: int) -> str:
    return "".join(ctx.random.choices(ALPHABET, k=count))


def _no_room(invitation: str) -> Refused:
    return Refused("no_room", f"no room has the code {invitation}")
