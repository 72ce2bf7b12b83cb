"""`Profiles`: display names and avatars.

A login name identifies a player permanently, and can look like `player-uzbnpnn5zrvqnmwihqxfvvmh`. What other
players see is stored in a *card* in the partition of the user object, which is created when there is
something to store. Rooms receive it with the member.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import zip_longest
from typing import Any, ClassVar, Final
from unicodedata import normalize

from connserver import Context, Object, Plugin, Refused, Reply
from connserver.parts import part
from connserver.parts.mentions import LoginName
from connserver.parts.part import Part
from connserver.parts.profile_search import ProfileSearch
from connserver.parts.unique_names import UniqueNames
from connserver.parts.visible_text import is_invisible, visible_text
from connserver.parts.word_filter import WordFilter
from connserver.plugin.verdicts import approved_text
from connserver.protocol.names import default_display_name, describe_character, is_displayable

NAME_LENGTHS: Final = range(1, 25)
MAX_INPUT_CHARS: Final = 256
"""Longer names are not even examined."""


class Profiles(Part):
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

    `member.profile` contains `name` and `picture`. `profile.set` takes either or both, and returns both.
    `profile.get` returns the caller's, or those of another `user`.

    Values that the player has not set come from the `name` and `picture` claims of the login token, if
    present. Failing that, guests are named "Guest" plus a number, and other users are shown by login name.
    Players can only choose an avatar from `pictures`, because an arbitrary URL would let another site track
    who views it.

    Names that contain one of the `blocked_words`, outside of the `allowed_words` (see `WordFilter`), are
    refused, or masked if they come from a token.

    `searchable=True` adds [`profile.search`](../chat.md#finding-players). With `unique=True`, a name with the
    same `name_key` as another player's is refused with the code `taken`.

    The stored kinds are `NAME-card`, with a search `NAME-sweep`, and with unique names `NAME-claim` and
    `NAME-claimant`.
    """

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        pictures: Iterable[str] = (),
        blocked_words: Iterable[str] = (),
        allowed_words: Iterable[str] = (),
        searchable: bool = False,
        unique: bool = False,
    ) -> None:
        self._blocked_words = WordFilter(blocked_words, allowed_words=allowed_words)
        self._pictures = frozenset(pictures)
        self._is_searchable = searchable
        super().__init__(plugin, name)
        if searchable:
            ProfileSearch(plugin, name, self.Card, self._list_player)
        self._unique_names = UniqueNames(plugin, name, self._chosen_name, self._edit) if unique else None

    @part.kind("card", index=["player"], search=lambda self: ["listed_as"] if self._is_searchable else [])
    class Card(Object):
        PART: ClassVar[Any]

        player: str
        name: str = ""
        picture: str = ""
        login_name: str = ""  # from the claims of the last login
        login_picture: str = ""
        listed_as: str | None = None  # the display name, for searches

        def profile(self) -> dict[str, str]:
            return {
                "name": self.name or self.login_name or default_display_name(self.player),
                "picture": self.picture if self.picture in self.PART._pictures else self.login_picture,
            }

        def found(self, ctx: Context) -> dict[str, str]:
            return {"user": self.player, **self.profile()}

    def _card(self, ctx: Context, me: Object) -> Card | None:
        return next(iter(ctx.objects.where(self.Card, player=me.named)), None)

    def _ensure_card(self, ctx: Context, me: Object) -> Card:
        card = self._card(ctx, me)
        if card is None:
            card = ctx.objects.create(self.Card, near=me, player=me.named)
        return card

    @part.hook("profile", "profile")
    def _profile(self, ctx: Context, me: Object) -> dict[str, str]:
        card = self._card(ctx, me)
        return {"name": default_display_name(me.named), "picture": ""} if card is None else card.profile()

    def _list_player(self, ctx: Context, me: Object) -> bool:
        card = self._ensure_card(ctx, me)
        is_new = card.listed_as is None
        card.listed_as = card.profile()["name"]
        return is_new

    def _publish(self, ctx: Context, me: Object, card: Card) -> None:
        card.listed_as = card.profile()["name"]  # also without a search, which a rollback may have removed
        ctx.update_profile(me)

    @part.hook("logged-in", "on_join")
    def _store_claims(self, ctx: Context, me: Object) -> None:
        if not (ctx.claims or ctx.address):
            return  # the hook is late, and its session has ended
        claimed_name, picture = (str(ctx.claims.get(claim) or "") for claim in ("name", "picture"))
        if not (claimed_name or picture or self._card(ctx, me)):
            return
        previous = self._profile(ctx, me)
        card = self._ensure_card(ctx, me)
        card.login_picture = picture
        # A muted player could otherwise speak by renaming the account at its provider.
        with suppress(Refused):
            ctx.check("speech", me)
            card.login_name = self._blocked_words.mask(visible_text(claimed_name[:MAX_INPUT_CHARS]))
        if self._profile(ctx, me) != previous:
            self._publish(ctx, me, card)

    @part.method("set", rate_hz=1)
    def _set(
        self, ctx: Context, me: Object, name: str | None = None, picture: str | None = None
    ) -> dict[str, str] | Reply[dict[str, str]]:
        if name == self._chosen_name(ctx, me):
            name = None
        elif name:
            name = self._accept_name(ctx, me, name)
        if picture and picture not in self._pictures:
            raise Refused("bad_picture", f"choose one of {', '.join(sorted(self._pictures)) or 'none'}")
        if name is not None and self._unique_names is not None:
            return self._unique_names.rename(ctx, me, name, picture)
        return self._edit(ctx, me, name, picture)

    def _chosen_name(self, ctx: Context, me: Object) -> str:
        card = self._card(ctx, me)
        return card.name if card else ""

    def _edit(self, ctx: Context, me: Object, name: str | None, picture: str | None) -> dict[str, str]:
        card = self._ensure_card(ctx, me)
        if name is not None:
            card.name = name
        if picture is not None:
            card.picture = picture
        self._publish(ctx, me, card)
        return self._profile(ctx, me)

    def _accept_name(self, ctx: Context, me: Object, name: str) -> str:
        if len(name) > MAX_INPUT_CHARS:
            raise _bad_name()
        ctx.check("speech", me)
        name = approved_text(self.check, self.check(ctx, normalize("NFC", " ".join(name.split()))))
        if self._blocked_words.matches(name):
            raise Refused("bad_name", "this name contains a word that is not allowed; choose another one")
        return name

    @part.method("get")
    def _get(self, ctx: Context, me: Object, user: LoginName = "") -> dict[str, str] | Reply[dict[str, str]]:
        if user:
            return ctx.call(ctx.objects.user(user), self._show)
        return self._profile(ctx, me)

    @part.internal("show")
    def _show(self, ctx: Context, me: Object) -> dict[str, str]:
        return self._profile(ctx, me)

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, str]:
        card = self._card(ctx, me)
        claims = {"login_name": card.login_name, "login_picture": card.login_picture} if card else {}
        return {**self._profile(ctx, me), **claims}

    @part.hook("clean", "on_delete")
    def _delete_card(self, ctx: Context, user: str) -> None:
        for card in ctx.objects.where(self.Card, player=user):
            ctx.objects.delete(card)

    def of(self, ctx: Context, me: Any) -> dict[str, str]:
        """Return the `name` and `picture` of a user on whom the handler runs, or whom it borrows."""
        return ctx._read_user(me, self._show)

    def rename(self, ctx: Context, me: Any, name: str) -> dict[str, str] | Reply[dict[str, str]]:
        """Do what `profile.set` does with a `name`, for the user on whom the handler runs."""
        ctx.refuse_borrowed(me, "Profiles.rename")
        return self._set(ctx, me, name)

    def check(self, ctx: Context, name: str) -> str:
        """Validate a requested display name and return the name to use, or raise `Refused`.

        An override should call the base implementation too.
        """
        if len(name) not in NAME_LENGTHS:
            raise _bad_name()
        for character, kept in zip_longest(normalize("NFC", name), visible_text(name)):
            # The invisible characters that `visible_text` keeps are those which a script or emoji needs.
            if character != kept or not (is_displayable(character) or is_invisible(character)):
                raise Refused("bad_name", f"a name cannot have {describe_character(character)}; remove it")
        return name


def _bad_name() -> Refused:
    return Refused("bad_name", f"a name must have {NAME_LENGTHS[0]} to {NAME_LENGTHS[-1]} characters")
