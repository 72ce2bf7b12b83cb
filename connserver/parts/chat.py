"""`Chat`: channels whose last lines everybody sees who comes later, with the moderators of `Moderation`.

A channel is a room whose shared field has the lines. So the server keeps every page current, also after a
lost connection, and a line that a moderator removes disappears everywhere. What a player says goes through
its own partition first, because that knows whether the player is muted.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

import re
from collections.abc import Iterable
from typing import Any, Final, TypedDict

from connserver import Context, Member, Object, Plugin, Refused, Reply, RoomObject, shared
from connserver.limits import ROOM_NAME_CHARS
from connserver.names import composed
from connserver.parts.moderation import TEXT_CHARS, Moderation
from connserver.parts.naming import called

KEPT_S: Final = 7 * 86_400.0
"""How long a channel keeps its lines when nobody is there."""
MOST_LINES: Final = 200
_BREAKING: Final = re.compile("[\\x00-\\x1f\\x7f-\\x9f\\u2028-\\u202e\\u2066-\\u2069\\ufeff]+")
"""Control characters, line separators, and marks that reverse what follows."""


class Line(TypedDict):
    """What a player has said. `user`: the login name; `name` and `picture`: those of its profile."""

    user: str
    name: str
    picture: str
    text: str
    at: float


class Chat(Moderation):
    """Chat channels with message history, mutes, bans and reports.

    Example:

        plugin = Plugin("game", "1.0")
        chat = Chat(plugin, "chat", channels=["trade"])

    In this example, clients join the rooms `chat` and `chat:trade`. The shared field `lines` holds the most
    recent messages, keyed by number, each with `user`, `name`, `picture`, `text` and `at`. Clients can call
    `chat.say` (`room`, `text`) and the methods of `Moderation`, such as `chat.report`. Moderators can also
    call `chat.remove` (`room`, `line`).

    Teams and parties can use private channels such as `chat-private:red`, to which only the plugin can add
    users: `ctx.room("chat-private:red").join(user)`.

    * `channels`: the names of additional public channels.
    * `lines`: the number of messages to keep per channel, at most 200.
    * `role`, `newcomers_wait_s`: see `Moderation`.

    Override `check` to filter or reject messages. The stored kinds are `NAME`, `NAME-private` and those of
    `Moderation`.
    """

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        channels: Iterable[str] = (),
        lines: int = 50,
        role: str = "moderator",
        newcomers_wait_s: float = 0.0,
    ) -> None:
        if not 1 <= lines <= MOST_LINES:
            raise ValueError(f"chat {name}: `lines` must be from 1 to {MOST_LINES}, not {lines}")
        super().__init__(plugin, name, role=role, newcomers_wait_s=newcomers_wait_s)
        open_rooms = {name, *(f"{name}:{composed(channel)}" for channel in channels)}
        kept = lines

        class Channel(RoomObject):
            lines: dict[str, Line] = shared({})
            last: int = 0  # the number of the last line

        @plugin.room(name, kept_s=KEPT_S)
        class Open(Channel):
            def on_join(self, ctx: Context, member: Member) -> None:
                if self.named not in open_rooms:
                    raise Refused("no_channel", f"there is no channel {self.named}")

        @plugin.room(f"{name}-private", open=False)
        class Private(Channel):
            pass

        kinds: dict[str, type[Channel]] = {name: Open, f"{name}-private": Private}

        def channel(ctx: Context, room: str) -> Any:
            kind = kinds.get(room.partition(":")[0])
            if kind is None or len(room) > ROOM_NAME_CHARS:
                raise Refused("no_channel", "`room` must be a channel of the chat")
            return ctx.objects.named(kind, composed(room))

        @plugin.method(f"{name}.say", rate_hz=4)
        def say(ctx: Context, me: Object, room: str, text: str) -> Reply:
            text = self.check(ctx, _BREAKING.sub(" ", text).strip())
            self.check_speech(ctx, me, text)
            return ctx.call(channel(ctx, room), post, text=text)

        @plugin.internal
        @called(f"{name}.post")
        def post(ctx: Context, me: Channel, text: str) -> dict[str, str]:
            member = ctx.room().member(ctx.user) if ctx.user is not None else None
            if member is None:
                raise Refused("not_here", f"join {me.named} first")
            me.last += 1
            me.lines[str(me.last)] = {
                "user": member.name,
                "name": str(member.profile.get("name") or member.name),
                "picture": str(member.profile.get("picture") or ""),
                "text": text,
                "at": ctx.now,
            }
            while len(me.lines) > kept:
                del me.lines[min(me.lines, key=int)]
            return {"line": str(me.last)}

        @plugin.method(f"{name}.remove", roles=[role])
        def remove(ctx: Context, me: Object, room: str, line: str) -> Reply:
            return ctx.call(channel(ctx, room), strike, line=line)

        @plugin.internal
        @called(f"{name}.strike")
        def strike(ctx: Context, me: Channel, line: str) -> None:
            me.lines.pop(line, None)

    def check(self, ctx: Context, text: str) -> str:
        """Validate a message from `ctx.user_name` and return the text to publish, or raise `Refused`.

        Override this method to add a profanity filter, and call the base implementation too.
        """
        if not 0 < len(text) <= TEXT_CHARS:
            raise Refused("bad_text", f"a text has 1 to {TEXT_CHARS} characters")
        return text
