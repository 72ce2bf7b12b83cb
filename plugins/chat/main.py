"""Chat: channels with topics and members, direct messages with a mailbox for absent users, unique nicknames,
and moderators.

It works alongside any game, because it leaves the game's user objects (`me: Object`) alone and keeps its own
data in a `Profile` in the same partition. Messages of the channel `tea` are sent through the room `chat:tea`,
so all members receive them in the same order, and get the ones they missed when they resume their session.

Neither a `Profile`, which has no name, nor a channel or nickname that does not exist yet can be borrowed for
a transaction. They are reached with calls, which arrive in order, and the profile lists those in flight.
"""

import re
from typing import Annotated, TypedDict

from connserver import Bounds, Context, Object, Plugin, Ref, Refused, Reply, Result, RoomObject, name_key
from connserver.parts import Moderation
from connserver.plugin import Room

plugin = Plugin("chat", version="2.2.0")
moderation = Moderation(plugin, "moderation")

MAX_TEXT_CHARS = 2000
MAX_MAIL = 50
MAX_CHANNELS = 32
MAX_MEMBERS = 5000
MAX_IGNORED = 500
NICK_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,23}")


class Joined(TypedDict):
    room: str
    topic: str
    members: list[str]


class Roster(TypedDict):
    topic: str
    members: list[str]


class Delivery(TypedDict):
    delivered: str


class Member(TypedDict):
    user: Ref[Object]
    name: str


class Mail(TypedDict):
    sender: str
    nick: str
    text: str
    at: float


@plugin.kind("chat-profile", unique=["user"])
class Profile(Object):
    user: Ref[Object]
    nick: str = ""
    channels: list[str] = []
    ignored: list[str] = []
    mail: list[Mail] = []
    sessions: int = 0
    joining: dict[str, str] = {}  # the joins in flight: a random ID → the channel
    claiming: list[str] = []  # the nicknames whose claims are in flight, in lower case


@plugin.kind("chat-channel", reuse_names=True)
class Channel(Object):
    topic: str = ""
    members: list[Member] = []
    rejoined_at: dict[str, float] = {}  # by user, if a join has overtaken a `leave_channel` that failed


@plugin.room("chat", open=False)
class ChannelRoom(RoomObject):
    """Delivers a channel's messages. Users join only through `chat.join`, and post through `chat.say`."""


@plugin.kind("chat-nick", reuse_names=True)
class Nick(Object):
    owner: Ref[Object] | None = None
    claimed_at: float = 0.0


# --- channels ---


@plugin.method("chat.join", rate_hz=2)
def join(ctx: Context, me: Object, room: str) -> Reply[Joined]:
    room = channel_name(room)
    profile = profile_of(ctx, me)
    if len({room, *channels_of(profile)}) > MAX_CHANNELS:
        raise Refused("chat.too_many", f"you can be in at most {MAX_CHANNELS} channels; leave one first")
    join_id = ctx.random.randbytes(8).hex()
    profile.joining[join_id] = room
    return ctx.call(
        channel(ctx, room), enter, user=me, name=ctx.user_name, join_id=join_id, at=ctx.now, then=entered
    )


@plugin.internal(create=True)
def enter(ctx: Context, me: Channel, user: Ref[Object], name: str, at: float = 0) -> Joined:
    if all(member["user"] != user for member in me.members):
        if len(me.members) >= MAX_MEMBERS:
            raise Refused("chat.full")
        me.members.append({"user": user, "name": name})
        room_of(ctx, me.named).send(event="joined", name=name)
    else:
        me.rejoined_at[str(user)] = at
    return {"room": me.named, "topic": me.topic, "members": names(me)}


@plugin.internal
def entered(ctx: Context, me: Object, result: Result, join_id: str) -> Result:
    profile = profile_of(ctx, me)
    room = profile.joining.pop(join_id, None)  # None if the user has left or logged out meanwhile
    if result.ok and room:
        if room not in profile.channels:
            profile.channels.append(room)
        room_of(ctx, room).join(me)
    return result


@plugin.method("chat.leave")
def leave(ctx: Context, me: Object, room: str) -> Reply[None]:
    room = channel_name(room)
    profile = profile_of(ctx, me)
    require_member(profile, room)
    profile.channels.remove(room)
    profile.joining = {join_id: other for join_id, other in profile.joining.items() if other != room}
    room_of(ctx, room).leave(me)
    return ctx.call(channel(ctx, room), leave_channel, user=me, at=ctx.now)


@plugin.internal(create=True)
def leave_channel(ctx: Context, me: Channel, user: Ref[Object], at: float = 0) -> None:
    if at < me.rejoined_at.get(str(user), 0):
        return
    me.rejoined_at.pop(str(user), None)
    for member in me.members:
        if member["user"] == user:
            me.members.remove(member)
            room_of(ctx, me.named).send(event="left", name=member["name"])
            break
    if not me.members and not me.topic:
        ctx.objects.delete(me)  # otherwise every channel that was ever joined would stay stored


@plugin.method("chat.say", rate_hz=10)
def say(ctx: Context, me: Object, room: str, text: str, volume: int = 5) -> None:
    room = channel_name(room)
    profile = profile_of(ctx, me)
    require_member(profile, room)
    check_text(text)
    if not 0 <= volume <= 10:
        raise Refused("chat.bad_volume", "`volume` must be from 0 to 10")
    moderation.check_speech(ctx, me, text)
    room_of(ctx, room).send(event="said", text=text, volume=volume, nick=profile.nick or ctx.user_name)


@plugin.method("chat.who")
def who(ctx: Context, me: Object, room: str) -> Reply[Roster]:
    room = channel_name(room)
    require_member(profile_of(ctx, me), room)
    return ctx.call(channel(ctx, room), list_members)


@plugin.internal(create=True)
def list_members(ctx: Context, me: Channel) -> Roster:
    return {"topic": me.topic, "members": names(me)}


@plugin.method("chat.topic", rate_hz=1)
def topic(ctx: Context, me: Object, room: str, topic: str) -> Reply[None]:
    room = channel_name(room)
    require_member(profile_of(ctx, me), room)
    if len(topic) > 200:
        raise Refused("chat.too_long", "a topic can have at most 200 characters")
    moderation.check_speech(ctx, me, topic)
    return ctx.call(channel(ctx, room), set_topic, topic=topic)


@plugin.internal(create=True)
def set_topic(ctx: Context, me: Channel, topic: str) -> None:
    me.topic = topic
    room_of(ctx, me.named).send(event="topic", topic=topic, name=ctx.user_name)


# --- direct messages ---


@plugin.method("chat.tell", rate_hz=5)
def tell(ctx: Context, me: Object, to: Ref[Object], text: str) -> Reply[Delivery]:
    check_text(text)
    moderation.check_speech(ctx, me, text)
    nick = profile_of(ctx, me).nick or ctx.user_name
    return ctx.call(to, deliver, sender=ctx.user_name, nick=nick, text=text)


@plugin.internal
def deliver(ctx: Context, me: Object, sender: str, nick: str, text: str) -> Delivery:
    profile = profile_of(ctx, me)
    if sender in profile.ignored:
        # The usual reply, so that the sender does not learn of being ignored.
        return {"delivered": "accepted"}
    if profile.sessions:
        ctx.tell(me, "chat.told", sender=sender, nick=nick, text=text, at=ctx.now)
        return {"delivered": "accepted"}
    if len(profile.mail) >= MAX_MAIL:
        raise Refused("chat.mailbox_full")
    profile.mail.append({"sender": sender, "nick": nick, "text": text, "at": ctx.now})
    return {"delivered": "accepted"}


@plugin.method("chat.ignore")
def ignore(ctx: Context, me: Object, user: Annotated[str, Bounds(max_length=255)], on: bool = True) -> None:
    profile = profile_of(ctx, me)
    if not on:
        if user in profile.ignored:
            profile.ignored.remove(user)
    elif user not in profile.ignored:
        if len(profile.ignored) >= MAX_IGNORED:
            raise Refused("chat.too_many", f"you can ignore at most {MAX_IGNORED} users")
        profile.ignored.append(user)


# --- nicknames ---


@plugin.method("chat.nick", rate_hz=1)
def nick(ctx: Context, me: Object, nick: str) -> Reply[None]:
    if not NICK_PATTERN.fullmatch(nick):
        raise Refused(
            "chat.bad_nick",
            "a nickname has at most 24 letters, digits, '_' and '-', and begins with a letter",
        )
    profile_of(ctx, me).claiming.append(name_key(nick))
    return ctx.call(nick_of(ctx, nick), claim, user=me, nick=nick, at=ctx.now, then=claimed)


@plugin.internal(create=True)
def claim(ctx: Context, me: Nick, user: Ref[Object], at: float = 0) -> None:
    if me.owner not in (None, user):
        raise Refused("chat.nick_taken")
    me.owner, me.claimed_at = user, at


@plugin.internal
def claimed(ctx: Context, me: Object, result: Result, nick: str) -> Result:
    profile = profile_of(ctx, me)
    profile.claiming.remove(name_key(nick))
    if result.ok:
        # If the user is changing back, a release would arrive after that claim and free a nickname in use.
        if profile.nick and name_key(profile.nick) not in (name_key(nick), *profile.claiming):
            ctx.call(nick_of(ctx, profile.nick), release, user=me, at=ctx.now, missing_ok=True)
        profile.nick = nick
    return result


@plugin.internal
def release(ctx: Context, me: Nick, user: Ref[Object], at: float = 0) -> None:
    if me.owner == user and me.claimed_at <= at:  # a release that has failed can run after a new claim
        ctx.objects.delete(me)


# --- login and logout ---


@plugin.on_join
def arrived(ctx: Context, me: Object) -> None:
    profile = profile_of(ctx, me)
    profile.sessions += 1
    for room in profile.channels:
        room_of(ctx, room).join(me)
    for mail in profile.mail:
        ctx.tell(me, "chat.told", **mail)
    profile.mail.clear()


@plugin.on_leave
def logged_out(ctx: Context, me: Object) -> None:
    profile = profile_of(ctx, me)
    profile.sessions = max(0, profile.sessions - 1)
    if profile.sessions == 0:
        for room in channels_of(profile):
            ctx.call(channel(ctx, room), leave_channel, user=me, at=ctx.now)
        profile.channels, profile.joining = [], {}


# --- helpers ---


def profile_of(ctx: Context, me: Object) -> Profile:
    profiles = ctx.objects.where(Profile, user=me)
    return profiles[0] if profiles else ctx.objects.create(Profile, near=me, user=me)


def channels_of(profile: Profile) -> list[str]:
    """Return the channels that a user is in or is joining."""
    return sorted({*profile.channels, *profile.joining.values()})


def channel(ctx: Context, room: str) -> Ref[Channel]:
    if not 0 < len(room) <= 64:
        raise Refused("chat.bad_room", "a channel's name must have 1 to 64 characters")
    return ctx.objects.named(Channel, room)


def room_of(ctx: Context, room: str) -> Room:
    return ctx.room(f"chat:{room}")


def channel_name(room: str) -> str:
    """Return a channel's name. Clients may also send the name of its room, which events carry."""
    return room.removeprefix("chat:")


def nick_of(ctx: Context, nick: str) -> Ref[Nick]:
    return ctx.objects.named(Nick, name_key(nick))


def names(me: Channel) -> list[str]:
    return sorted(member["name"] for member in me.members)


def require_member(profile: Profile, room: str) -> None:
    if room not in profile.channels:
        raise Refused("chat.not_a_member", "you are not in this channel; join it with chat.join")


def check_text(text: str) -> None:
    if not text.strip() or len(text) > MAX_TEXT_CHARS:
        raise Refused("chat.bad_text", f"a message must have 1 to {MAX_TEXT_CHARS} characters")
