"""The Python library's session logic on a `Mesh`, so that a test can judge what an application sees."""

from __future__ import annotations

from connserver import Context, Member, Object, Plugin, RoomObject, method, shared
from connserver.client.effects import Answered, Send
from connserver.client.events import RoomGap, RoomLeft, RoomMessage
from connserver.client.session import Session
from connserver.client.shares import Shares
from connserver.cluster.messages import RequestKind
from connserver.protocol.ids import named_id
from connserver.protocol.references import Ref
from partition.loading.assembly import assemble
from tests.support.partition_mesh import Mesh, Player

plugin = Plugin("game", version="1")


def perform(ctx, room, script):
    """Run steps such as "send hi, leave bob, close"."""
    for step in filter(None, script.split(", ")):
        verb, _, word = step.partition(" ")
        user = Ref(named_id("user", word), word) if word else None
        if verb == "send":
            room.send(text=word)
        elif user is not None:
            getattr(room, verb)(user)
        else:
            getattr(room, verb)()


@plugin.method("game.direct")
def direct(ctx: Context, me: Object, name: str, script: str) -> None:
    perform(ctx, ctx.room(name), script)


@plugin.room("table", members=(1, 4), wait_s=None, late=False)
class Table(RoomObject):
    winner: str = shared("")
    hands: dict[str, str] = shared({}, owner=True)
    laps: dict[str, int] = shared({}, fast=True)
    starters: list[str] = shared([])

    def on_join(self, ctx: Context, member: Member) -> None:
        self.hands[member.key] = f"ace of {member.key}"
        ctx.room().send(text=f"+{member.key}")

    def on_start(self, ctx: Context) -> None:
        self.starters = [member.key for member in ctx.room().members()]

    def on_leave(self, ctx: Context, member: Member) -> None:
        del self.hands[member.key]

    @method("table.do")
    def do(self, ctx: Context, member: Member, script: str, winner: str = "") -> None:
        self.act(ctx, script, winner)

    @method("table.later")
    def later(self, ctx: Context, member: Member, script: str, winner: str = "") -> None:
        ctx.timer("act").set(self.act, after_s=1, script=script, winner=winner)

    def act(self, ctx: Context, script: str, winner: str) -> None:
        if winner:
            self.winner = winner
            self.laps[winner] = 3
        perform(ctx, ctx.room(), script)


@plugin.kind("shop")
class Shop(Object):
    is_open: bool = shared(True)

    def on_watch(self, ctx: Context) -> bool:
        return self.is_open

    @method("shop.set", create=True)
    def set_open(self, ctx: Context, is_open: bool) -> None:
        self.is_open = is_open


class Screen(Player):
    """A client. While it `is_deaf`, the server takes it for connected, and all that it is sent is lost."""

    def __init__(self, mesh, user):
        entered = mesh.enter(user)
        super().__init__(user, entered.connection)
        self.token = entered.token
        mesh.players[self.connection] = self
        self.mesh = mesh
        self.is_deaf = False
        self.is_ready = True
        self.session = Session(None, Shares())
        self.answers = {}
        self.seen = {}
        """The events of each membership, by the library's `Room`."""

    def start(self, msg, **fields):
        """Send a call, and return its key in `answers`."""
        ticket = self.session.call({"msg": msg, **fields}, self.mesh.now)
        self._flush()
        return ticket

    def call(self, msg, **fields):
        ticket = self.start(msg, **fields)
        self.mesh.drain()
        assert not isinstance(self.answers[ticket].result, Exception), self.answers[ticket]
        return self.answers[ticket]

    def join(self, room, **fields):
        return self.call("room.join", room=room, **fields).room

    def drop(self):
        self.mesh.drop(self)
        self.mesh.drain()

    def begin_resume(self):
        mesh = self.mesh
        mesh.connections += 1
        self.connection = mesh.connections
        mesh.players[self.connection] = self
        self.connected = True
        self.is_deaf = False
        self.is_ready = False
        self.asked.clear()
        body = {**self.session.resume(), "resume": self.token, "confirmed": True, "message": {}}
        mesh._request(self, RequestKind.RESUME, body, 1)

    def resume(self):
        self.begin_resume()
        self.mesh.drain()

    def log_in_again(self):
        entered = self.mesh.enter(self.user)
        self.connection = entered.connection
        self.token = entered.token
        self.mesh.players[self.connection] = self
        self.connected = True
        self.session.expired("")
        self._flush()
        self.mesh.drain()

    @property
    def story(self):
        """The events of all memberships: texts, "gap", and the reason for each end."""
        return [event for events in self.seen.values() for event in events]

    def receive(self, message):
        if self.is_deaf:
            return
        session = self.session
        if message["msg"] == "session.resume":
            assert message["status"] == 0, message
            self.is_ready = True
            session.resumed()
        elif "status" not in message:
            session.received(message["msg"], message)
        elif self.asked.pop(message.get("id"), None) and (call := session.calls.in_flight.get(message["id"])):
            session.answered(call, message, self.mesh.now)
        self._flush()

    def _flush(self):
        session = self.session
        if self.connected and self.is_ready:
            session.send(self.mesh.now)
        for effect in session.out:
            if isinstance(effect, Answered):
                self.answers[effect.ticket] = effect
            elif isinstance(effect, Send) and "id" in effect.message:
                self.asked[effect.message["id"]] = effect.message
                self.mesh._request(self, RequestKind.CALL, effect.message, effect.message["id"] + 1)
        session.out.clear()
        self.rooms = {name: room.shared for name, room in session.rooms.items() if room._is_member}
        for room in session.rooms.values():
            self.seen.setdefault(room, [])
        for room, events in self.seen.items():
            while event := room.stream.take():
                match event:
                    case RoomMessage():
                        events.append(event.fields["text"])
                    case RoomGap():
                        events.append("gap")
                    case RoomLeft():
                        events.append(event.reason)


def new_mesh(groups=3, seed=0):
    return Mesh(assemble([plugin]), groups, seed)


def name_in(mesh, group, kind, prefix):
    """Return a name of a user or room that belongs to this group."""
    names = (f"{prefix}{number}" for number in range(1_000))
    return next(name for name in names if mesh.ranges.of(named_id(kind, name)) == group)
