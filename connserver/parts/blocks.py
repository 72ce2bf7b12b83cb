"""`Blocks`: lets players block each other.

A player's list is an object in the partition of the user object, where the guard for "contact" reads it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Final

from connserver import Context, Member, Object, Plugin, Refused, Reply
from connserver.parts import part
from connserver.parts.mentions import Holder, LoginName, Mentions, pseudonym_of
from connserver.parts.name_sets import NameSet, packed
from connserver.parts.part import Part
from connserver.plugin.context import Target

MAX_BLOCKS: Final = 1000
ON_BLOCK: Final = "on-block"
"""Parts of the same plugin declare an internal method with this suffix to learn of new blocks. It runs on the
user object of the player who blocks, with the other player's login name in `name`."""


class Blocks(Part):
    """Lets players block each other.

    Example:

        plugin = Plugin("game", "1.0")
        Blocks(plugin, "blocks")

        @plugin.method("duel.challenge")
        def challenge(ctx: Context, me: Object, rival: Ref[Object]) -> Reply:
            return ctx.call(rival, receive, sender=me.named)

        @plugin.internal
        def receive(ctx: Context, me: Object, sender: str) -> None:
            try:
                ctx.check("contact", me, sender=sender)
            except Refused:
                return  # the sender gets the usual reply, and does not learn of the block
            ctx.tell(me, "duel.challenged", by=sender)

    Clients call `blocks.add` and `blocks.remove` (`name`), and `blocks.list`. The event `blocks.changed`
    (`name`, `blocked`) reports each change to all of the player's sessions. A player can block up to 1,000
    others, who are not notified.

    A block ends a friendship of `Presence`, and prevents a new one. For contacts of your own, check the guard
    topic `"contact"` on the recipient. Its `Refused`, with the code `blocked`, reveals the block to the
    sender unless you catch it.

    Handlers [ask](chat.md#asking-a-part) `has_blocked`. With `in_rooms=True`, they can also ask about the
    members of a room and about watchers.

    The stored kinds are `NAME-blocked`, `NAME-mentions` and `NAME-eraser`.
    """

    @part.kind("blocked", index=["player"], undo="protect")
    class BlockList(Holder):
        PART: ClassVar[Blocks]

        player: str
        names: list[str] = []  # copied for each object
        erased: list[str] = []  # the pseudonyms of blocked players who were erased

        def mentioned_players(self) -> list[str]:
            return self.names

        def forget_player(self, ctx: Context, player: str) -> None:
            if player in self.erased:
                self.erased.remove(player)
            if player in self.names:
                self.names.remove(player)
                self.announce(ctx, player, blocked=False)

        def outlasts_erasure(self, player: str) -> bool:
            return player in self.names

        def pseudonymize_player(self, ctx: Context, player: str) -> None:
            """Replace the name without notifying clients, so that they keep hiding the player's lines."""
            self.names.remove(player)
            self.erased = list(dict.fromkeys([*self.erased, pseudonym_of(player)]))[-MAX_BLOCKS:]

        def restore_player(self, ctx: Context, player: str) -> None:
            if pseudonym_of(player) in self.erased:
                self.erased.remove(pseudonym_of(player))
                self.names = list(dict.fromkeys([*self.names, player]))
                self.announce(ctx, player, blocked=True)

        def announce(self, ctx: Context, player: str, *, blocked: bool) -> None:
            ctx.tell(ctx.objects.user(self.player), f"{self.PART.name}.changed", name=player, blocked=blocked)
            for listener in self.PART._listeners:
                listener(ctx, self.player)

    def __init__(self, plugin: Plugin, name: str, *, in_rooms: bool = False) -> None:
        self._listeners: list[Callable[[Context, str], None]] = []  # get the player whose list has changed
        self._mentions = Mentions(plugin, name)
        super().__init__(plugin, name)
        self._mentions.track(self.BlockList)
        self._names = NameSet(plugin, self._read_blocked_set, in_rooms=in_rooms)
        self._listeners.append(self._names.announce)

    def has_blocked(self, ctx: Context, user: Target | Member, other: str) -> bool:
        """Return whether a user has blocked the one with the login name `other`."""
        return self._names.has(ctx, user, other)

    def of(self, ctx: Context, user: Any) -> list[str]:
        """Return the login names that a user, who is `me` or borrowed, has blocked."""
        return list(ctx._read_user(user, self._read_blocked)["names"])

    @part.internal("read-blocked")
    def _read_blocked(self, ctx: Context, me: Object) -> dict[str, list[str]]:
        return {"names": self._blocked(ctx, me)}

    @part.internal("read-blocked-set")
    def _read_blocked_set(self, ctx: Context, me: Object) -> dict[str, str]:
        block_list = self._block_list(ctx, me.named)
        return packed([*map(pseudonym_of, block_list.names), *block_list.erased] if block_list else [])

    def _block_list(self, ctx: Context, player: str) -> BlockList | None:
        return next(iter(ctx.objects.where(self.BlockList, player=player)), None)

    def _blocked(self, ctx: Context, me: Object) -> list[str]:
        block_list = self._block_list(ctx, me.named)
        return block_list.names if block_list else []

    def _newest_pseudonyms(self, ctx: Context, player: str, count: int) -> list[str]:
        """Return the pseudonyms of a player's last `count` blocks. Erased players count as oldest."""
        if (block_list := self._block_list(ctx, player)) is None:
            return []
        return [*block_list.erased[-count:], *map(pseudonym_of, block_list.names[-count:])][-count:]

    @part.guard("reject-blocked", "contact")
    def _reject_blocked(self, ctx: Context, me: Object, sender: str) -> None:
        block_list = self._block_list(ctx, me.named)
        if block_list is None:
            return
        # The pseudonym counts too, because a returning player's first call can overtake `restore_player`.
        if sender in block_list.names or pseudonym_of(sender) in block_list.erased:
            raise Refused("blocked", "these two players cannot contact each other")

    @part.method("list")
    def _list(self, ctx: Context, me: Object) -> dict[str, list[str]]:
        return {"blocked": self._blocked(ctx, me)}

    @part.method("add")
    def _add(self, ctx: Context, me: Object, name: LoginName) -> Reply[None] | None:
        if name == me.named:
            raise Refused("bad_name", "you cannot block yourself")
        block_list = self._block_list(ctx, me.named)
        if block_list is None:
            block_list = ctx.objects.create(self.BlockList, near=me, player=me.named)
        if name in block_list.names:
            return None
        if len(block_list.names) >= MAX_BLOCKS:
            raise Refused("too_many", f"you can block at most {MAX_BLOCKS} players; unblock one first")
        block_list.names.append(name)
        block_list.announce(ctx, name, blocked=True)
        for internal in self.plugin.internals:
            if internal.name.endswith(f".{ON_BLOCK}"):
                ctx.call(me, internal.name, name=name)
        return self._mentions.register(ctx, block_list, name)

    @part.method("remove")
    def _remove(self, ctx: Context, me: Object, name: LoginName) -> None:
        if (block_list := self._block_list(ctx, me.named)) is not None:
            block_list.restore_player(ctx, name)  # a client can still list a player who was erased
            block_list.forget_player(ctx, name)

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, Any]:
        return {"blocked": self._blocked(ctx, me)}

    @part.hook("clean", "on_delete")
    def _delete_list(self, ctx: Context, user: str) -> None:
        if (block_list := self._block_list(ctx, user)) is not None:
            ctx.objects.delete(block_list)
