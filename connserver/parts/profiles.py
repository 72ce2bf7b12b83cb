"""`Profiles`: the names and pictures with which players are shown.

A login name identifies a player for ever, and can look like `player-uzbnpnn5zrvqnmwihqxfvvmh`. What others
see is in a *card* beside the user object, which exists once there is something to keep. Rooms get it with the
member.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from collections.abc import Iterable
from typing import Any, Final
from zlib import crc32

from connserver import Context, Object, Plugin, Refused, Reply
from connserver.names import invisible_in, is_displayable
from connserver.parts.naming import called

NAME_CHARS: Final = range(2, 25)
GUEST: Final = "player-"
"""How the login names of players begin that have only a key."""


class Profiles:
    """Display names and avatars for rooms, chat and leaderboards.

    Example:

        plugin = Plugin("game", "1.0")
        profiles = Profiles(plugin, "profile", pictures=["fox", "owl"])

        @plugin.room("lobby")
        class Lobby(RoomObject):
            online: dict[str, dict[str, Any]] = shared({})

            def on_join(self, ctx: Context, member: Member) -> None:
                self.online[member.key] = dict(member.profile)

            on_profile = on_join

    `member.profile` contains `name` and `picture`. Clients call `profile.set` with either or both, and
    `profile.get`, optionally with the login name of another `user`. Both methods return the two fields.

    Values that the player has not set come from the `name` and `picture` claims of the login token, if
    present. Failing that, guests are named "Guest" plus a number, and other users are shown by login name.
    Players can only choose an avatar from `pictures`, because an arbitrary URL would let another site track
    who views it.

    Override `check` to reject names. The stored kind is `NAME-card`.
    """

    def __init__(self, plugin: Plugin, name: str, *, pictures: Iterable[str] = ()) -> None:
        known = frozenset(pictures)

        @plugin.kind(f"{name}-card", index=["player"])
        class Card(Object):
            player: str
            name: str = ""
            picture: str = ""
            login_name: str = ""  # of the last token
            login_picture: str = ""

        def card_of(ctx: Context, me: Object) -> Card | None:
            found = ctx.objects.where(Card, player=me.named)
            return found[0] if found else None

        def make_card(ctx: Context, me: Object) -> Card:
            return card_of(ctx, me) or ctx.objects.create(Card, near=me, player=me.named)

        def of(ctx: Context, me: Object) -> dict[str, str]:
            card = card_of(ctx, me)
            if card is None:
                return {"name": _usual_name(me.named), "picture": ""}
            return {
                "name": card.name or card.login_name or _usual_name(me.named),
                "picture": card.picture or card.login_picture,
            }

        @called(f"{name}.logged-in")
        def logged_in(ctx: Context, me: Object) -> None:
            given = {field: str(ctx.claims.get(field, "")) for field in ("name", "picture")}
            if any(given.values()) or card_of(ctx, me) is not None:
                card = make_card(ctx, me)
                card.login_name, card.login_picture = given["name"], given["picture"]

        plugin.on_join(logged_in)

        @plugin.on_delete
        @called(f"{name}.clean")
        def clean(ctx: Context, user: str) -> None:
            for card in ctx.objects.where(Card, player=user):
                ctx.objects.delete(card)

        @plugin.profile
        @called(f"{name}.profile")
        def profile(ctx: Context, me: Object) -> dict[str, str]:
            return of(ctx, me)

        @plugin.method(f"{name}.set", rate_hz=1)
        def choose(
            ctx: Context, me: Object, name: str | None = None, picture: str | None = None
        ) -> dict[str, str]:
            card = make_card(ctx, me)
            if name is not None:
                card.name = self.check(ctx, " ".join(name.split())) if name else ""
            if picture is not None:
                if picture and picture not in known:
                    raise Refused("bad_picture", f"choose one of {', '.join(sorted(known)) or 'none'}")
                card.picture = picture
            ctx.update_profile(me)
            return of(ctx, me)

        @plugin.method(f"{name}.get")
        def get(ctx: Context, me: Object, user: str = "") -> dict[str, str] | Reply:
            return ctx.call(ctx.objects.user(user), show) if user else of(ctx, me)

        @plugin.internal
        @called(f"{name}.show")
        def show(ctx: Context, me: Object) -> dict[str, str]:
            return of(ctx, me)

        self._of = of

    def of(self, ctx: Context, me: Any) -> dict[str, str]:
        """Return a user's `name` and `picture`, from a handler running on that user's object, `me`."""
        return self._of(ctx, me)

    def check(self, ctx: Context, name: str) -> str:
        """Validate a requested display name and return the name to use, or raise `Refused`.

        Override this method to add a profanity filter, and call the base implementation too.
        """
        if len(name) not in NAME_CHARS or not is_displayable(name) or invisible_in(name):
            least, most = NAME_CHARS.start, NAME_CHARS.stop - 1
            raise Refused("bad_name", f"a name has {least} to {most} visible characters")
        return name


def _usual_name(login: str) -> str:
    return f"Guest {crc32(login.encode()) % 10_000:04}" if login.startswith(GUEST) else login
