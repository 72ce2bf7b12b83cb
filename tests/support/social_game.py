"""A game with all social parts, and helpers for the tests of reports, blocks and erasure."""

from __future__ import annotations

from typing import Any

from connserver import Context, Object, Plugin, Reply
from connserver.parts import Blocks, Chat, Presence, Profiles
from partition.testing import Client, TestWorld


def social_game() -> Plugin:
    plugin = Plugin("game", "1.0")
    Profiles(plugin, "profile")
    Presence(plugin, "friends")
    Blocks(plugin, "blocks")
    Chat(plugin, "chat", channels=["trade"])

    @plugin.method("game.team")
    def team(ctx: Context, me: Object, name: str) -> None:
        ctx.room(f"chat-private:{name}").join(me)

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Object) -> None:
        ctx.erase_user(me)

    @plugin.method("game.delete")
    def delete(ctx: Context, me: Object, name: str) -> None:
        ctx.kick(ctx.objects.user(name))
        ctx.call(ctx.objects.user(name), vanish)

    @plugin.internal
    def vanish(ctx: Context, me: Object) -> None:
        ctx.objects.delete(me)

    @plugin.method("game.export")
    def export(ctx: Context, me: Object) -> dict[str, Any] | Reply:
        return ctx.export_user(me)

    @plugin.method("game.invite")
    def invite(ctx: Context, me: Object, name: str) -> Reply:
        return ctx.call(ctx.objects.user(name), receive, sender=me.named)

    @plugin.internal
    def receive(ctx: Context, me: Object, sender: str) -> None:
        ctx.check("contact", me, sender=sender)

    return plugin


def ask(world: TestWorld, client: Client, msg: str, /, **fields: Any) -> dict[str, Any]:
    """Call a method after its rate limit has recovered."""
    world.advance(5 if msg == "chat.report" else 1)
    return client.call(msg, **fields)


def lines(client: Client, room: str = "chat") -> list[tuple[str, str]]:
    shared: Any = client.shared(room)
    return [(line["name"], line["text"]) for line in shared["lines"].values()]


def cases(moderator: Client) -> dict[str, Any]:
    """All cases by name, newest first."""
    by_name, after = {}, 0
    while True:
        page: Any = moderator.call("chat.reports", after=after)
        by_name |= {case["name"]: case for case in page["reports"]}
        if not (after := page["next"]):
            return by_name


def kinds_containing(world: TestWorld, *texts: str) -> set[str]:
    """The kinds of all stored objects, including the server's own, that contain one of the texts."""
    images = (image for group in world._cluster.groups for image in group.store.images())
    return {image.kind for image in images if any(text.encode() in (image.data or b"") for text in texts)}
