"""`Presence`: friend lists with online status.

Each user's list is an object in the partition of the user object. Two users are friends only when each has
added the other, so nobody can watch a user without consent.

Until then, the list of the user who was added has a *request*, which grants nothing.

Statuses are kept current only in the lists of users who are online. A user who disconnects notifies just
those friends. One who connects holds a *roll call*: each friend is greeted, notes that if online, and answers
with its own status. `friends.list` waits for those answers.

Calls can fail and overtake each other. The sender of a status therefore compares it with the current one once
it has arrived, and sends another if they differ.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final, TypedDict

from connserver import Context, Member, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.blocks import ON_BLOCK
from connserver.parts.mentions import Holder, LoginName, Mentions, pseudonym_of
from connserver.parts.name_sets import NameSet, packed
from connserver.parts.ordering import resend_later
from connserver.parts.part import Part
from connserver.plugin.context import Target
from connserver.protocol.ids import format_oid, named_id

MAX_FRIENDS: Final = 2000
MAX_REQUESTS: Final = 100
NOTICES_S: Final = 600.0
MAX_NOTICES: Final = 40
"""Strangers can cause this many events per NOTICES_S, so they cannot push out a player's other events."""
MAX_NAMES_BYTES: Final = 512 << 10
"""Keeps a list of very long names below the size limit of an object."""
ROLL_CALL_WAIT_S: Final = 2.0
"""After this time, `friends.list` begins no further wait for a roll call."""


class AddedFriend(TypedDict):
    """`online` is as in `Friend`."""

    online: bool | None


class Friend(TypedDict):
    """An entry of a friend list. `online` is None until the friendship is mutual."""

    name: str
    online: bool | None


Lists = dict[str, list[Friend]]


def _user_id(name: str) -> str:
    return format_oid(named_id("user", name))


class Presence(Part):
    """Friend lists with online status.

    Example:

        plugin = Plugin("game", "1.0")
        Presence(plugin, "friends")

    Clients call `friends.add`, `friends.remove` and `friends.list`. The event `friends.changed` has a
    friend's `name` and `online`, and `removed` if the entry is gone because that user was deleted or blocked.
    A user can add up to 2,000 friends, but none while muted and nobody who is blocked.

    The `requests` of `friends.list` have the same form as its `friends`. They are the latest 100 users who
    have added the caller and await an answer. The sender is not told when a request is
    [declined](../chat.md#friends-lists). The event `friends.requests_changed` has the sender's `name`, and
    whether it is now `pending`.

    Handlers [ask](chat.md#asking-a-part) `are_friends`. With `in_rooms=True`, they can also ask about the
    members of a room and about watchers.

    The stored kinds are `NAME-list`, `NAME-roll-call`, `NAME-mentions` and `NAME-eraser`.
    """

    @part.kind("list", index=["owner"], undo="skip")
    class FriendList(Holder):
        PART: ClassVar[Presence]

        owner: str
        friends: list[Friend] = []  # copied for each object
        requests: list[str] = []  # login names, the oldest first
        notices: int = 0  # the changes to `requests` that others have caused since `notices_since`
        notices_since: float = 0.0

        def friend_names(self) -> list[str]:
            return [friend["name"] for friend in self.friends]

        def mentioned_players(self) -> list[str]:
            return [*self.friend_names(), *self.requests]

        def set_request(self, ctx: Context, sender: str, *, pending: bool) -> None:
            if pending == (sender in self.requests):
                return
            if pending:
                self.requests.append(sender)
            else:
                self.requests.remove(sender)
            if abs(ctx.now - self.notices_since) >= NOTICES_S:
                self.notices = 0
                self.notices_since = ctx.now
            is_own_answer = ctx.user_name == self.owner
            if not is_own_answer:
                self.notices += 1
            if is_own_answer or self.notices <= MAX_NOTICES:
                event = f"{self.PART.name}.requests_changed"
                ctx.tell(ctx.objects.user(self.owner), event, name=sender, pending=pending)

        def forget_player(self, ctx: Context, player: str) -> None:
            self.set_request(ctx, player, pending=False)
            if player in self.friend_names():
                self.PART._stop_awaiting(ctx, self.owner, player)
                self.friends = [friend for friend in self.friends if friend["name"] != player]
                self.PART._names.announce(ctx, self.owner)
                event = f"{self.PART.name}.changed"
                ctx.tell(ctx.objects.user(self.owner), event, name=player, online=None, removed=True)

    @part.kind("roll-call", index=["owner"], undo="skip")
    class RollCall(Object):
        """Exists while friends have yet to answer, and spares most answers a search of the list.

        `awaited` has the status that the list shows, by user ID. A friend's own message removes the entry,
        because it may be newer than the answer.
        """

        owner: str
        awaited: dict[str, bool] = {}  # copied for each object

    def __init__(self, plugin: Plugin, name: str, *, in_rooms: bool = False) -> None:
        self._mentions = Mentions(plugin, name)
        super().__init__(plugin, name)
        self._mentions.track(self.FriendList)
        self._names = NameSet(plugin, self._read_friend_set, in_rooms=in_rooms)

    def are_friends(self, ctx: Context, user: Target | Member, other: str) -> bool:
        """Return whether a user and the one with the login name `other` have added each other."""
        return self._names.has(ctx, user, other)

    def of(self, ctx: Context, user: Any) -> list[str]:
        """Return the login names of the mutual friends of a user who is `me` or borrowed."""
        return list(ctx._read_user(user, self._read_friends)["names"])

    @part.internal("read-friends")
    def _read_friends(self, ctx: Context, me: Object) -> dict[str, list[str]]:
        return {"names": list(self._mutual_friends(ctx, me))}

    @part.internal("read-friend-set")
    def _read_friend_set(self, ctx: Context, me: Object) -> dict[str, str]:
        return packed(map(pseudonym_of, self._mutual_friends(ctx, me)))

    def add(self, ctx: Context, user: Target, name: str) -> Reply[AddedFriend]:
        """Do what `friends.add` does, for a user in any partition, even one who is muted."""
        return ctx.call(user, self._edit, name=name, is_friend=True)

    def remove(self, ctx: Context, user: Target, name: str) -> Reply[None]:
        """Do what `friends.remove` does, for a user in any partition."""
        return ctx.call(user, self._edit, name=name, is_friend=False)

    @part.internal("edit-list")
    def _edit(self, ctx: Context, me: Object, name: str, is_friend: bool) -> Reply[AddedFriend] | None:
        if is_friend:
            return self._add(ctx, me, name)
        self._remove(ctx, me, name)
        return None

    def _friend_list(self, ctx: Context, owner: str) -> FriendList | None:
        return next(iter(ctx.objects.where(self.FriendList, owner=owner)), None)

    def _ensure_list(self, ctx: Context, me: Object) -> FriendList:
        friend_list = self._friend_list(ctx, me.named)
        if friend_list is None:
            friend_list = ctx.objects.create(self.FriendList, near=me, owner=me.named)
        return friend_list

    def _requests(self, ctx: Context, me: Object) -> list[str]:
        friend_list = self._friend_list(ctx, me.named)
        return friend_list.requests if friend_list else []

    def _store_request(self, ctx: Context, me: Object, sender: str) -> None:
        friend_list = self._ensure_list(ctx, me)
        friend_list.set_request(ctx, sender, pending=True)
        if len(friend_list.requests) > MAX_REQUESTS:
            friend_list.set_request(ctx, friend_list.requests[0], pending=False)
        self._mentions.register(ctx, friend_list, sender)

    def _drop_request(self, ctx: Context, me: Object, sender: str) -> None:
        if (friend_list := self._friend_list(ctx, me.named)) is not None:
            friend_list.set_request(ctx, sender, pending=False)

    def _friends(self, ctx: Context, me: Object) -> list[Friend]:
        friend_list = self._friend_list(ctx, me.named)
        return friend_list.friends if friend_list else []

    def _find(self, ctx: Context, me: Object, name: str) -> Friend | None:
        return next((friend for friend in self._friends(ctx, me) if friend["name"] == name), None)

    def _drop(self, ctx: Context, me: Object, name: str) -> None:
        self._stop_awaiting(ctx, me.named, name)
        friends = self._friends(ctx, me)
        friends[:] = [friend for friend in friends if friend["name"] != name]
        self._names.announce(ctx, me.named)

    def _set_status(self, ctx: Context, me: Object, name: str, online: bool | None) -> None:
        if (entry := self._find(ctx, me, name)) is not None:
            self._update(ctx, me, entry, online)

    def _update(self, ctx: Context, me: Object, entry: Friend, online: bool | None) -> None:
        if (entry["online"] is None) != (online is None):
            self._names.announce(ctx, me.named)
        if entry["online"] is not online:
            entry["online"] = online
            ctx.tell(me, f"{self.name}.changed", name=entry["name"], online=online)

    @part.method("list")
    def _list(self, ctx: Context, me: Object) -> Lists | Reply[Lists]:
        if not ctx._is_present(me):  # for example, over HTTP
            self._call_roll(ctx, me, self._mutual_friends(ctx, me))
        return self._list_when_current(ctx, me, ctx.now + ROLL_CALL_WAIT_S)

    def _list_when_current(self, ctx: Context, me: Object, until: float) -> Lists | Reply[Lists]:
        """Wait for a roll call by following its last greeting, since calls to one object keep their order."""
        for user in reversed(list(self._awaited(ctx, me))):
            if ctx._is_reachable(user):
                return ctx.call(user, self._ping, then=self._continue_list, user=user, until=until)
        return self._lists(ctx, me)

    @part.internal("ping")
    def _ping(self, ctx: Context, me: Object) -> None:
        pass

    @part.internal("continue-list")
    def _continue_list(
        self, ctx: Context, me: Object, result: Result, user: str, until: float
    ) -> Lists | Reply[Lists]:
        has_answer_failed = user in self._awaited(ctx, me)
        if has_answer_failed or ctx.now >= until:
            return self._lists(ctx, me)  # `friends.changed` will report the rest
        return self._list_when_current(ctx, me, until)

    def _lists(self, ctx: Context, me: Object) -> Lists:
        requests = [Friend(name=name, online=None) for name in self._requests(ctx, me)]
        return {"friends": self._friends(ctx, me), "requests": requests}

    @part.method("add", guard="speech")
    def _add(self, ctx: Context, me: Object, name: LoginName) -> Reply[AddedFriend] | None:
        if name == me.named or self._find(ctx, me, name):
            return None
        ctx.check("contact", me, sender=name)
        friend_list = self._ensure_list(ctx, me)
        names = friend_list.friend_names()
        if len(names) >= MAX_FRIENDS or len("".join(names).encode()) > MAX_NAMES_BYTES:
            raise Refused("too_many", f"your list is full with {len(names)} friends; remove one first")
        friend_list.friends.append({"name": name, "online": None})
        friend_list.set_request(ctx, name, pending=False)
        return ctx.call(
            ctx.objects.user(name),
            self._receive_request,
            friend=me.named,
            online=ctx._is_present(me),
            then=self._finish_add,
            name=name,
        )

    @part.internal("added")
    def _receive_request(self, ctx: Context, me: Object, friend: str, online: bool) -> AddedFriend:
        if self._is_blocked(ctx, me, friend):
            return {"online": None}  # like any request that is not returned, so the block stays private
        self._stop_awaiting(ctx, me.named, friend)
        self._set_status(ctx, me, friend, online)
        if not self._find(ctx, me, friend):
            self._store_request(ctx, me, friend)
        else:
            self._send_current(ctx, me, friend)  # the result is stale if the caller's `then` runs late
        return {"online": self._status_for(ctx, me, friend)}

    @part.internal("answered")
    def _finish_add(self, ctx: Context, me: Object, result: Result, name: str, online: bool) -> Result:
        if not result.ok:
            self._drop(ctx, me, name)
        elif (friend_list := self._friend_list(ctx, me.named)) is not None:
            self._mentions.register(ctx, friend_list, name)
        if result.error != "not_found" and online != self._status_for(ctx, me, name):
            self._send_current(ctx, me, name)
        return result

    @part.method("remove")
    def _remove(self, ctx: Context, me: Object, name: LoginName) -> None:
        self._drop_request(ctx, me, name)
        if self._find(ctx, me, name):
            self._drop(ctx, me, name)
            self._send_current(ctx, me, name)

    @part.internal(ON_BLOCK)
    def _end_friendship(self, ctx: Context, me: Object, name: str) -> None:
        self._drop_request(ctx, me, name)
        friend_list = self._friend_list(ctx, me.named)
        if friend_list is not None and self._find(ctx, me, name):
            friend_list.forget_player(ctx, name)
            self._send_current(ctx, me, name)

    def _is_blocked(self, ctx: Context, me: Object, name: str) -> bool:
        try:
            ctx.check("contact", me, sender=name)
        except Refused:
            return True
        return False

    def _status_for(self, ctx: Context, me: Object, name: str) -> bool | None:
        """Return whether `me` is online, or None if `name` is not in their list and must not know."""
        return ctx._is_present(me) if self._find(ctx, me, name) else None

    @part.internal("send-status")
    def _send_current(self, ctx: Context, me: Object, name: str) -> None:
        self._send_status(ctx, me, name, self._status_for(ctx, me, name))

    def _send_status(self, ctx: Context, me: Object, name: str, online: bool | None) -> None:
        ctx.call(
            ctx.objects.user(name),
            self._receive_status,
            then=self._on_status_sent,
            friend=me.named,
            online=online,
            name=name,
        )

    @part.internal("drop-if-deleted")
    def _on_status_sent(
        self, ctx: Context, me: Object, result: Result, name: str, online: bool | None
    ) -> None:
        if result.error == "not_found":
            # Temporary users vanish without an erasure, and an erasure can overtake a status update.
            if (friend_list := self._friend_list(ctx, me.named)) is not None:
                friend_list.forget_player(ctx, name)
        elif not result.ok:
            resend_later(ctx, self._send_current, name=name)
        elif online != self._status_for(ctx, me, name):
            self._send_current(ctx, me, name)

    @part.internal("note")
    def _receive_status(self, ctx: Context, me: Object, friend: str, online: bool | None) -> None:
        """Note the status of `friend`. None means that `me` is not in that user's list."""
        entry = self._find(ctx, me, friend)
        if entry is None:
            if online is None:
                self._drop_request(ctx, me, friend)
            return
        if entry["online"] is None:
            if online is None or self._is_blocked(ctx, me, friend):
                return
            self._send_current(ctx, me, friend)  # changes are announced only to mutual friends
        elif online and not entry["online"]:
            self._send_current(ctx, me, friend)  # a logout may have skipped this friend as offline
        self._stop_awaiting(ctx, me.named, friend)
        self._update(ctx, me, entry, online)

    @part.hook("moved", "on_join", "on_leave", "on_lost", "on_back")
    def _announce_status(self, ctx: Context, me: Object) -> None:
        online = ctx._is_present(me)
        friends = self._mutual_friends(ctx, me)
        for name in list(friends):
            if self._is_blocked(ctx, me, name):  # by a guard that does not call `ON_BLOCK`
                self._end_friendship(ctx, me, name)
                del friends[name]
        if online:
            self._call_roll(ctx, me, friends)
        else:
            # A friend who has yet to answer may be online, and a temporary user is gone before the answer.
            awaited = self._awaited(ctx, me)
            for name, is_online in friends.items():
                if is_online or (awaited and _user_id(name) in awaited):
                    self._send_status(ctx, me, name, online)

    def _mutual_friends(self, ctx: Context, me: Object) -> dict[str, bool]:
        """Return whether the list shows each mutual friend as online, by login name."""
        return {each["name"]: each["online"] for each in self._friends(ctx, me) if each["online"] is not None}

    # --- roll calls ---

    def _roll_call(self, ctx: Context, owner: str) -> RollCall | None:
        return next(iter(ctx.objects.where(self.RollCall, owner=owner)), None)

    def _awaited(self, ctx: Context, me: Object) -> dict[str, bool]:
        roll_call = self._roll_call(ctx, me.named)
        return roll_call.awaited if roll_call else {}

    def _stop_awaiting(self, ctx: Context, owner: str, name: str) -> bool | None:
        """Return the status in the list if this friend's answer was awaited."""
        if (roll_call := self._roll_call(ctx, owner)) is None:
            return None
        listed = roll_call.awaited.pop(_user_id(name), None)
        if not roll_call.awaited:
            ctx.objects.delete(roll_call)
        return listed

    def _call_roll(self, ctx: Context, me: Object, friends: dict[str, bool]) -> None:
        if not friends:
            return
        roll_call = self._roll_call(ctx, me.named)
        if roll_call is None:
            roll_call = ctx.objects.create(self.RollCall, near=me, owner=me.named)
        roll_call.awaited.update({_user_id(name): listed for name, listed in friends.items()})
        online = ctx._is_present(me)
        for name in friends:
            recipient = ctx.objects.user(name)
            ctx.call(recipient, self._greet, then=self._on_greeted, friend=me.named, online=online, name=name)

    @part.internal("greet")
    def _greet(self, ctx: Context, me: Object, friend: str, online: bool) -> bool:
        """Return whether this user is online for that friend. An offline user's list is not even read."""
        if not ctx._is_present(me):
            return False
        entry = self._find(ctx, me, friend)
        if entry is None:
            return False
        if entry["online"] is None:
            self._receive_status(ctx, me, friend, online)
            return not self._is_blocked(ctx, me, friend)
        self._stop_awaiting(ctx, me.named, friend)
        self._update(ctx, me, entry, online)
        return True

    @part.internal("greeted")
    def _on_greeted(self, ctx: Context, me: Object, result: Result, name: str, online: bool) -> None:
        """Handle the answer of the friend `name`. `online` is the status of `me` that the greeting had."""
        listed = self._stop_awaiting(ctx, me.named, name)
        if result.error == "not_found":
            self._on_status_sent(ctx, me, result, name, online)
            return
        if not result.ok:
            resend_later(ctx, self._greet_again, name=name)
            return
        is_friend_online = bool(result["result"])  # only then has the friend noted the greeting
        has_noted_old_status = is_friend_online and online != ctx._is_present(me)
        if is_friend_online == listed and not has_noted_old_status:
            return
        entry = self._find(ctx, me, name)
        has_noted_ended_friendship = is_friend_online and entry is None
        if has_noted_old_status or has_noted_ended_friendship:
            self._send_current(ctx, me, name)
        if entry is None or entry["online"] in (None, is_friend_online):
            return
        if listed is None:  # another message has crossed this answer, and either may be newer
            self._greet_again(ctx, me, name)
        else:
            self._update(ctx, me, entry, is_friend_online)

    @part.internal("greet-again")
    def _greet_again(self, ctx: Context, me: Object, name: str) -> None:
        entry = self._find(ctx, me, name)
        if entry is not None and entry["online"] is not None:
            self._call_roll(ctx, me, {name: entry["online"]})

    # --- privacy ---

    @part.hook("export", "on_export")
    def _export(self, ctx: Context, me: Object) -> dict[str, list[str]]:
        return {
            "friends": [friend["name"] for friend in self._friends(ctx, me)],
            "requests": self._requests(ctx, me),
        }

    @part.hook("clean", "on_delete")
    def _delete_list(self, ctx: Context, user: str, temporary: bool) -> None:
        if (roll_call := self._roll_call(ctx, user)) is not None:
            ctx.objects.delete(roll_call)
        if (friend_list := self._friend_list(ctx, user)) is not None:
            for friend in friend_list.friends:
                if temporary and friend["online"] is None:  # no erasure will remove this request
                    recipient = ctx.objects.user(friend["name"])
                    ctx.call(recipient, self._receive_status, missing_ok=True, friend=user, online=None)
            ctx.objects.delete(friend_list)
