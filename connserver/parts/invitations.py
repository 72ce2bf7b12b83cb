"""`Invitations`: private rooms, which players enter by a code, and a password if the host wants one.

The code belongs to an object of its own, which knows the name of the room. That name is long and random, so a
room can only be entered by those who have got it here. A code whose room has ended is deleted.

Invariant: no log, backup or other partition gets a password. It is hashed in the process that has received
it.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

import secrets
from hashlib import blake2b
from typing import Any, Final

from connserver import ClientError, Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.parts.naming import called
from connserver.parts.passwords import PASSWORD_CHARS, Locked, proofs, refuse_wrong

LETTERS: Final = "ABCDEFGHJKLMNPQRSTUVWXYZ23456789"
"""Without 0 and O, 1 and I, which are the same when somebody writes or reads them."""
CODE_LETTERS: Final = 6
ROOM_LETTERS: Final = 20
TAKEN: Final = frozenset({"user", "then", "invitation"})
"""Arguments of `Room.join`, and the one that takes the code to `opened`."""
_SECRET: Final = secrets.token_bytes(32)
"""Of this process."""
LOOK_S: Final = 600.0
"""Interval of looking whether the room of a code still exists."""


class Invitations:
    """Private rooms with an easily spoken invitation code, such as K7QX2M, and an optional password.

    Example:

        plugin = Plugin("game", "1.0")
        Invitations(plugin, "friends", "match")

        @plugin.room("match", members=(1, 4), wait_s=None)
        class Match(Rounds):
            mode: str = "duel"

    Clients call one of two methods, then join the `room` that it returns:

    * `friends.open` (`password`, plus the fields that the room's `on_join` accepts, such as `mode`): creates
      a room, and also returns its code as `invitation`.
    * `friends.enter` (`invitation`, `password`): looks up a room by its code. Refused with `no_room`, with
      `password` if the room requires one and none was given, with `wrong`, or with `wait` after several wrong
      passwords.

    Case, spaces and dashes in a code are ignored. Matchmaking never sends players to these rooms. Guessing is
    rate-limited to one code every two seconds per player; with a thousand open rooms, a hit takes about a
    million attempts. The stored kind is `NAME-code`.
    """

    def __init__(self, plugin: Plugin, name: str, room: str) -> None:
        @plugin.kind(f"{name}-code")
        class Code(Locked):
            room: str = ""

        def code_of(ctx: Context, invitation: str) -> Ref[Code]:
            return ctx.objects.named(Code, invitation)

        def object_of(ctx: Context, found: str) -> Ref[Object]:
            (cls,) = (one.cls for one in plugin.rooms if one.name == room)
            return ctx.objects.named(cls, found)

        @plugin.background
        @called(f"{name}.hash")
        def hashed(invitation: str, password: str, fields: dict[str, Any]) -> bytes:
            """`fields` are for `opening`."""
            return proofs(f"{plugin.name} {name} {invitation}", [password])[0]

        def with_proof(
            ctx: Context, invitation: str, password: str, then: Any, fields: dict[str, Any]
        ) -> Reply:
            if len(password) > PASSWORD_CHARS.stop:
                raise Refused("bad_password", f"a password has at most {PASSWORD_CHARS.stop} characters")
            return ctx.background(hashed, then=then, invitation=invitation, password=password, fields=fields)

        # --- the host ---

        @plugin.method(f"{name}.open", rate_hz=0.5)
        def open_room(ctx: Context, me: Object, password: str = "", **fields: Any) -> Reply:
            if taken_names := TAKEN & fields.keys():
                raise ClientError("bad_argument", f"{name}.open: unknown argument `{min(taken_names)}`")
            invitation = _random(ctx, CODE_LETTERS)
            if password:
                return with_proof(ctx, invitation, password, opening, fields)
            return ctx.call(code_of(ctx, invitation), take, proof=b"", then=taken, fields=fields)

        @plugin.internal
        @called(f"{name}.opening")
        def opening(
            ctx: Context, me: Object, result: Result, invitation: str, fields: dict[str, Any]
        ) -> Reply | Result:
            if not result.ok:
                return result
            proof: Any = result.value
            return ctx.call(code_of(ctx, invitation), take, proof=proof, then=taken, fields=fields)

        @plugin.internal(create=True)
        @called(f"{name}.take")
        def take(ctx: Context, me: Code, proof: bytes) -> dict[str, str]:
            if me.room:
                raise Refused("taken", "another room has got this code at this moment: try again")
            me.room, me.proof = f"{room}:{_random(ctx, ROOM_LETTERS).lower()}", proof
            ctx.timer("look").set(look, after_s=LOOK_S)
            return {"invitation": me.named, "room": me.room}

        @plugin.internal
        @called(f"{name}.taken")
        def taken(ctx: Context, me: Object, result: Result, fields: dict[str, Any]) -> Reply | Result:
            if not result.ok:
                return result
            return ctx.room(result["room"]).join(me, then=opened, invitation=result["invitation"], **fields)

        @plugin.internal
        @called(f"{name}.opened")
        def opened(ctx: Context, me: Object, result: Result, invitation: str) -> Result | dict[str, str]:
            if result.ok:
                return {"room": result["room"], "invitation": invitation}
            ctx.call(code_of(ctx, invitation), forget)
            return result

        # --- the others ---

        @plugin.method(f"{name}.enter", rate_hz=0.5)
        def enter(ctx: Context, me: Object, invitation: str, password: str = "") -> Reply:
            invitation = "".join(letter for letter in invitation.upper() if letter.isalnum())
            if len(invitation) != CODE_LETTERS or not invitation.isascii():
                raise _no_room(invitation)
            if password:
                return with_proof(ctx, invitation, password, knocking, {})
            return ctx.call(code_of(ctx, invitation), knock, proof=b"", then=knocked, invitation=invitation)

        @plugin.internal
        @called(f"{name}.knocking")
        def knocking(ctx: Context, me: Object, result: Result, invitation: str) -> Reply | Result:
            if not result.ok:
                return result
            proof: Any = result.value
            return ctx.call(code_of(ctx, invitation), knock, proof=proof, then=knocked, invitation=invitation)

        @plugin.internal
        @called(f"{name}.knock")
        def knock(ctx: Context, me: Code, proof: bytes) -> dict[str, Any]:
            """A wrong password is no exception, because that would undo the count."""
            if me.proof and not proof:
                raise Refused("password", "this room has a password")
            refusal = me.refusal(proof, ctx.now) if me.proof else None
            return {"room": me.room} if refusal is None else refusal

        @plugin.internal
        @called(f"{name}.knocked")
        def knocked(ctx: Context, me: Object, result: Result, invitation: str) -> Reply | Result:
            if result.error == "not_found":
                raise _no_room(invitation)
            if not result.ok:
                return result
            found: Any = result.value
            refuse_wrong(found, "room", "the password is wrong")
            return ctx.call(
                object_of(ctx, found["room"]), here, then=entered, invitation=invitation, room=found["room"]
            )

        @plugin.internal
        @called(f"{name}.entered")
        def entered(
            ctx: Context, me: Object, result: Result, invitation: str, room: str
        ) -> Result | dict[str, str]:
            if result.error == "not_found":
                raise _no_room(invitation)
            return {"room": room} if result.ok else result

        # --- the end of a code ---

        @plugin.internal
        @called(f"{name}.here")
        def here(ctx: Context, me: Object) -> None:
            """Whether there is an object."""

        @plugin.internal
        @called(f"{name}.look")
        def look(ctx: Context, me: Code) -> None:
            ctx.call(object_of(ctx, me.room), here, then=looked)

        @plugin.internal
        @called(f"{name}.looked")
        def looked(ctx: Context, me: Code, result: Result) -> None:
            if result.error == "not_found":
                ctx.objects.delete(me)
            else:
                ctx.timer("look").set(look, after_s=LOOK_S)

        @plugin.internal
        @called(f"{name}.forget")
        def forget(ctx: Context, me: Code) -> None:
            ctx.objects.delete(me)


def _random(ctx: Context, letters: int) -> str:
    """Random letters that nobody can foretell, who has seen others; a test gets the same ones again."""
    found = blake2b(ctx.random.randbytes(16), key=_SECRET, digest_size=letters).digest()
    return "".join(LETTERS[one % len(LETTERS)] for one in found)


def _no_room(invitation: str) -> Refused:
    return Refused("no_room", f"no room has the code {invitation}")
