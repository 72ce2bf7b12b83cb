"""`Accounts`: players who are somebody from the first second, and can later log in from elsewhere, too.

A browser or an app has a key, and the name of its player is a hash of that (`connserver.player_keys`). So a
guest needs nothing stored but its user object. A player who registers gets a *record* beside that, with the
browsers that open the account. The names and identities with which one can log in are objects of their own:
each belongs to one player in the whole cluster, and a name counts wrong passwords wherever they come from.

Invariant: no log, backup or other partition gets a password or a key. Passwords are hashed in the process
that has received them, before anything is stored or called.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

import secrets
from collections.abc import Iterable
from typing import Any, Final

from connserver import Context, Login, Object, Plugin, Refused, Reply, Result
from connserver.parts.identity_providers import IdentityProvider, identity_in
from connserver.parts.naming import called
from connserver.parts.passwords import Locked, check_password, checked_name, folded, proofs, refuse_wrong
from connserver.player_keys import player_of

DAY_S: Final = 86_400.0
MOST_BROWSERS: Final = 20
"""Browsers and apps that open one account; a further one replaces the oldest."""


class Accounts:
    """Persistent guest accounts that can be upgraded with a password, with no separate auth service.

    Example:

        plugin = Plugin("game", "1.0")
        Accounts(plugin, "account")

    Set `[auth] provider = "plugin"` in `cluster.toml` so that this part authenticates logins. Clients connect
    with the `keep` option, which stores a device key in the browser or in a file, so the device logs in as
    the same player every time.

    With the name `account`, clients can call:

    * `account.register` (`name`, `password`): adds credentials, so the player can sign in on other devices.
    * `account.enter` (`name`, `password`): signs this device in to that account. Returns `user`, with which
      the client reconnects. Refused with the code `wrong` or, after several failed attempts, `wait`.
    * `account.connect` (`token`): signs in with an ID token from one of the `providers`. An identity that has
      not been seen before is linked to the calling player.
    * `account.change` (`old`, `new`): changes the password and signs out all other devices.
    * `account.show`: returns `name` and `providers`, which are both empty for a guest.

    Guests who have been inactive for `guest_days` are deleted. Use `@plugin.on_delete` to delete the game's
    other data about them. The stored kinds are `NAME-record`, `NAME-name` and `NAME-identity`.
    """

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        providers: Iterable[IdentityProvider] = (),
        guest_days: float = 60.0,
    ) -> None:
        if guest_days <= 0:
            raise ValueError(f"accounts {name}: `guest_days` must be above 0, not {guest_days}")
        accepted = tuple(providers)

        @plugin.kind(f"{name}-record", index=["player"])
        class Record(Object):
            player: str
            name: str = ""
            identities: list[str] = []  # noqa: RUF012  # copied for each object
            browsers: list[str] = []  # noqa: RUF012

        @plugin.kind(f"{name}-name")
        class Name(Locked):
            player: str = ""

        @plugin.kind(f"{name}-identity")
        class Identity(Object):
            player: str = ""

        def record_of(ctx: Context, player: str) -> Record | None:
            found = ctx.objects.where(Record, player=player)
            return found[0] if found else None

        def make_record(ctx: Context, me: Object) -> Record:
            """The record of the player. Its first browser is the one whose key its name is made of."""
            return record_of(ctx, me.named) or ctx.objects.create(
                Record, near=me, player=me.named, browsers=[me.named]
            )

        def browser_of(ctx: Context) -> str:
            """The name that the key of the calling browser leads to."""
            browser = ctx.claims.get("browser")
            if not isinstance(browser, str):
                reason = 'accounts need provider = "plugin" under [auth], and clients that open with `keep`'
                raise Refused("no_key", reason)
            return browser

        # --- logins, and guests who do not come back ---

        @plugin.login
        @called(f"{name}.login")
        def login(ctx: Context, user: str, token: str = "") -> Login:
            browser, record = player_of(token), record_of(ctx, user)
            if not browser or browser not in (record.browsers if record else [user]):
                raise Refused("signed_out", f"this browser is not logged in as {user}")
            return Login(claims={"browser": browser})

        @called(f"{name}.gone")
        def gone(ctx: Context, me: Object) -> None:
            if record_of(ctx, me.named) is None:
                ctx.timer(f"{name}.unused").set(unused, after_s=guest_days * DAY_S)

        @called(f"{name}.here")
        def here(ctx: Context, me: Object) -> None:
            ctx.timer(f"{name}.unused").cancel()

        plugin.on_lost(gone)
        plugin.on_leave(gone)
        plugin.on_join(here)
        plugin.on_back(here)

        @plugin.internal
        @called(f"{name}.unused")
        def unused(ctx: Context, me: Object) -> None:
            if not ctx.online(me) and record_of(ctx, me.named) is None:
                ctx.objects.delete(me)

        @plugin.on_delete
        @called(f"{name}.clean")
        def clean(ctx: Context, user: str) -> None:
            """An operator or another plugin can also delete players who have registered."""
            record = record_of(ctx, user)
            if record is not None:
                if record.name:
                    ctx.call(ctx.objects.named(Name, record.name), release)
                for identity in record.identities:
                    ctx.call(ctx.objects.named(Identity, identity), release)
                ctx.objects.delete(record)

        @plugin.internal
        @called(f"{name}.release")
        def release(ctx: Context, me: Object) -> None:
            ctx.objects.delete(me)

        # --- a name and a password for the player ---

        @plugin.background
        @called(f"{name}.hash")
        def hashed(name: str, passwords: list[str]) -> list[bytes]:
            return proofs(f"{plugin.name} {name}", passwords)

        def refuse_registered(ctx: Context, me: Object) -> None:
            record = record_of(ctx, me.named)
            if record is not None and record.name:
                raise Refused("registered", f"this player is registered as {record.name}")

        @plugin.method(f"{name}.register", rate_hz=0.5)
        def register(ctx: Context, me: Object, name: str, password: str) -> Reply:
            browser_of(ctx)
            refuse_registered(ctx, me)
            check_password(password)
            return ctx.background(hashed, then=choose, name=checked_name(name), passwords=[password])

        @plugin.internal
        @called(f"{name}.choose")
        def choose(ctx: Context, me: Object, result: Result, name: str) -> Reply | Result:
            if not result.ok:
                return result
            refuse_registered(ctx, me)  # another tab can have been faster
            make_record(ctx, me).name = name
            found: Any = result.value
            target = ctx.objects.named(Name, name)
            return ctx.call(target, take_name, player=me.named, proof=found[0], then=chosen)

        @plugin.internal(create=True)
        @called(f"{name}.take-name")
        def take_name(ctx: Context, me: Name, player: str, proof: bytes) -> None:
            if me.player:
                raise Refused("taken", f"the name {me.named} is taken")
            me.player, me.proof = player, proof

        @plugin.internal
        @called(f"{name}.chosen")
        def chosen(ctx: Context, me: Object, result: Result) -> Result:
            record = record_of(ctx, me.named)
            if not result.ok and record is not None:
                record.name = ""
                if not record.identities:
                    ctx.objects.delete(record)
            return result

        # --- a name and a password from elsewhere ---

        @plugin.method(f"{name}.enter", rate_hz=0.5)
        def enter(ctx: Context, me: Object, name: str, password: str) -> Reply:
            browser_of(ctx)
            return ctx.background(hashed, then=knock, name=folded(name), passwords=[password])

        @plugin.internal
        @called(f"{name}.knock")
        def knock(ctx: Context, me: Object, result: Result, name: str) -> Reply | Result:
            if not result.ok:
                return result
            found: Any = result.value
            return ctx.call(ctx.objects.named(Name, name), prove, proof=found[0], then=proved)

        @plugin.internal
        @called(f"{name}.prove")
        def prove(ctx: Context, me: Name, proof: bytes, new: bytes = b"") -> dict[str, Any]:
            """A wrong password is no exception, because that would undo the count."""
            refusal = me.refusal(proof, ctx.now)
            if refusal is not None:
                return refusal
            me.proof = new or me.proof
            return {"player": me.player}

        def player_in(result: Result) -> str:
            """The player whose password was right; Refused if it was not."""
            if (failure := result.failure()) is not None and failure.error != "not_found":
                raise failure
            found: Any = result.value or {}
            refuse_wrong(found, "player", "the name or the password is wrong")
            return str(found["player"])

        @plugin.internal
        @called(f"{name}.proved")
        def proved(ctx: Context, me: Object, result: Result) -> Reply:
            return ctx.call(ctx.objects.user(player_in(result)), admit, browser=browser_of(ctx))

        @plugin.internal
        @called(f"{name}.admit")
        def admit(ctx: Context, me: Object, browser: str) -> dict[str, str]:
            """Runs at the player whose account the browser opens from now on."""
            record = make_record(ctx, me)
            record.browsers = [*(one for one in record.browsers if one != browser), browser][-MOST_BROWSERS:]
            return {"user": me.named}

        # --- another password ---

        @plugin.method(f"{name}.change", rate_hz=0.5)
        def change(ctx: Context, me: Object, old: str, new: str) -> Reply:
            browser_of(ctx)
            record = record_of(ctx, me.named)
            if record is None or not record.name:
                raise Refused("not_registered", "this player has no password yet")
            check_password(new)
            return ctx.background(hashed, then=replace, name=record.name, passwords=[old, new])

        @plugin.internal
        @called(f"{name}.replace")
        def replace(ctx: Context, me: Object, result: Result, name: str) -> Reply | Result:
            if not result.ok:
                return result
            found: Any = result.value
            return ctx.call(ctx.objects.named(Name, name), prove, proof=found[0], new=found[1], then=replaced)

        @plugin.internal
        @called(f"{name}.replaced")
        def replaced(ctx: Context, me: Object, result: Result) -> None:
            player_in(result)
            make_record(ctx, me).browsers = [browser_of(ctx)]
            ctx.kick(me, others=True)

        @plugin.internal
        @called(f"{name}.reset")
        def reset(ctx: Context, me: Name) -> dict[str, str]:
            """For operators: give a player who has forgotten the password another one, which is returned."""
            password = secrets.token_urlsafe(9)
            ctx.background(hashed, then=set_proof, name=me.named, passwords=[password])
            return {"password": password}

        @plugin.internal
        @called(f"{name}.set-proof")
        def set_proof(ctx: Context, me: Name, result: Result, name: str, passwords: list[str]) -> None:
            if not result.ok:  # many others are waiting
                ctx.background(hashed, then=set_proof, name=name, passwords=passwords)
                return
            found: Any = result.value
            me.proof, me.wrong, me.wait_until = found[0], 0, 0.0

        # --- identity providers ---

        @plugin.background
        @called(f"{name}.identify")
        def identify(token: str) -> str:
            return identity_in(token, accepted)

        @plugin.method(f"{name}.connect", rate_hz=0.5)
        def connect(ctx: Context, me: Object, token: str) -> Reply:
            browser_of(ctx)
            return ctx.background(identify, then=identified, token=token)

        @plugin.internal
        @called(f"{name}.identified")
        def identified(ctx: Context, me: Object, result: Result) -> Reply | Result:
            if not result.ok:
                return result
            identity = str(result.value)
            target = ctx.objects.named(Identity, identity)
            return ctx.call(target, take_identity, player=me.named, then=connected, identity=identity)

        @plugin.internal(create=True)
        @called(f"{name}.take-identity")
        def take_identity(ctx: Context, me: Identity, player: str) -> str:
            """Returns the player that it belongs to, which is the first one."""
            me.player = me.player or player
            return me.player

        @plugin.internal
        @called(f"{name}.connected")
        def connected(
            ctx: Context, me: Object, result: Result, identity: str
        ) -> Reply | Result | dict[str, str]:
            if not result.ok:
                return result
            if result["result"] != me.named:
                return ctx.call(ctx.objects.user(result["result"]), admit, browser=browser_of(ctx))
            record = make_record(ctx, me)
            if identity not in record.identities:
                record.identities.append(identity)
            return {"user": me.named}

        @plugin.method(f"{name}.show")
        def show(ctx: Context, me: Object) -> dict[str, Any]:
            record = record_of(ctx, me.named)
            identities = record.identities if record is not None else []
            return {
                "name": record.name if record is not None else "",
                "providers": [identity.split(" ")[0] for identity in identities],
            }
