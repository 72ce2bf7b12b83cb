"""`Presence`: which friends of a user are online, and events when that changes.

Each user has an object with its friends, in the partition of the user object. A user that comes or goes tells
each friend by one call, wherever that is. Two users are friends when each has added the other, so nobody can
watch a user that does not want it.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from typing import Final, TypedDict

from connserver import Context, Object, Plugin, Refused, Reply, Result
from connserver.parts.naming import called

MOST: Final = 2000
"""Most friends of a user."""


class Friend(TypedDict):
    """`online` is None until the other user has added this one, too."""

    name: str
    online: bool | None


class Presence:
    """Friend lists with online status.

    Example:

        plugin = Plugin("game", "1.0")
        Presence(plugin, "friends")

    Clients call `friends.add` and `friends.remove` with another user's `name`. `friends.list` returns
    `friends`, a list of `{name, online}`, where `online` is null until the friendship is mutual. The event
    `friends.changed` carries the same two fields. A user can add up to 2,000 friends.

    The stored kind is `NAME-list`.
    """

    def __init__(self, plugin: Plugin, name: str) -> None:
        @plugin.kind(f"{name}-list", index=["owner"])
        class Friends(Object):
            owner: str
            friends: list[Friend] = []  # noqa: RUF012  # copied for each object

        def friends_of(ctx: Context, me: Object) -> list[Friend]:
            found = ctx.objects.where(Friends, owner=me.named)
            return found[0].friends if found else []

        def find(ctx: Context, me: Object, friend: str) -> Friend | None:
            return next((one for one in friends_of(ctx, me) if one["name"] == friend), None)

        def change(ctx: Context, me: Object, friend: str, online: bool | None) -> None:
            one = find(ctx, me, friend)
            if one is not None and one["online"] is not online:
                one["online"] = online
                ctx.tell(me, f"{name}.changed", name=friend, online=online)

        @plugin.method(f"{name}.list")
        def list_friends(ctx: Context, me: Object) -> dict[str, list[Friend]]:
            return {"friends": friends_of(ctx, me)}

        @plugin.method(f"{name}.add")
        def add(ctx: Context, me: Object, name: str) -> Reply | None:
            if name == me.named or find(ctx, me, name):
                return None
            if not ctx.objects.where(Friends, owner=me.named):
                ctx.objects.create(Friends, near=me, owner=me.named)
            friends = friends_of(ctx, me)
            if len(friends) >= MOST:
                raise Refused("too_many", f"at most {MOST} friends are possible")
            friends.append({"name": name, "online": None})
            return ctx.call(
                ctx.objects.user(name),
                added,
                friend=me.named,
                online=ctx.online(me),
                then=answered,
                name=name,
            )

        @plugin.internal
        @called(f"{name}.added")
        def added(ctx: Context, me: Object, friend: str, online: bool) -> dict[str, bool | None]:
            change(ctx, me, friend, online)
            return {"online": ctx.online(me) if find(ctx, me, friend) else None}

        @plugin.internal
        @called(f"{name}.answered")
        def answered(ctx: Context, me: Object, result: Result, name: str) -> Result:
            if isinstance(result.value, dict):
                change(ctx, me, name, result.value["online"])  # type: ignore[arg-type]
            else:  # there is no such user
                friends_of(ctx, me)[:] = [one for one in friends_of(ctx, me) if one["name"] != name]
            return result

        @plugin.method(f"{name}.remove")
        def remove(ctx: Context, me: Object, name: str) -> None:
            if find(ctx, me, name):
                friends_of(ctx, me)[:] = [one for one in friends_of(ctx, me) if one["name"] != name]
                ctx.call(ctx.objects.user(name), note, friend=me.named, online=None)

        @plugin.internal
        @called(f"{name}.note")
        def note(ctx: Context, me: Object, friend: str, online: bool | None) -> None:
            one = find(ctx, me, friend)
            if one is not None and one["online"] is not None:
                change(ctx, me, friend, online)

        @called(f"{name}.moved")
        def moved(ctx: Context, me: Object) -> None:
            """The user has come or gone."""
            for one in friends_of(ctx, me):
                if one["online"] is not None:
                    ctx.call(ctx.objects.user(one["name"]), note, friend=me.named, online=ctx.online(me))

        @plugin.on_delete
        @called(f"{name}.clean")
        def clean(ctx: Context, user: str) -> None:
            for one in ctx.objects.where(Friends, owner=user):
                ctx.objects.delete(one)

        for hook in (plugin.on_join, plugin.on_leave, plugin.on_lost, plugin.on_back):
            hook(moved)
