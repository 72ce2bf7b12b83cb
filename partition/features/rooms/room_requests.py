"""Members' requests to a room: sending events, calling its methods and listing its members."""

from __future__ import annotations

from bisect import bisect_right

from connserver.cluster.messages import OutputKind
from connserver.errors import ClientError
from connserver.limits import BOT_ROLE, ROOM_WHO_BYTES, ROOM_WHO_PAGE
from connserver.protocol.ids import named_id
from connserver.protocol.model import Message, Value, pack
from connserver.protocol.watch_rooms import is_watch_room
from partition.declared.plugin_table import PLAIN
from partition.features.dispatcher import GroupOutcomes
from partition.features.inputs.runs import InputRuns
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers import policies
from partition.kernel.handlers.batches import Step
from partition.kernel.handlers.effects import Outcome, RoomSend
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.turn import TurnBuilder
from partition.messages.callers import Caller
from partition.messages.operations import CallRoom, Hear, Send, Who
from partition.messages.pending_requests import PendingRequest


class RoomRequests:
    """Executes requests in the room's own group, which replies to the client."""

    def __init__(
        self,
        rooms: RoomRegistry,
        inputs: InputRuns,
        outcomes: GroupOutcomes,
        router: CallRouter,
        turn: TurnBuilder,
    ) -> None:
        self._rooms = rooms
        self._inputs = inputs
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        router.handle(Send, self._on_send)
        router.handle(Who, self._on_who)
        router.handle(CallRoom, self._on_call)
        outcomes.handle(RoomSend, self._send)

    def _send(self, effect: RoomSend, caller: Caller, request: PendingRequest | None) -> None:
        sent = Send(effect.room, caller.sender, effect.fields, BOT_ROLE in caller.roles)
        self._router.send(named_id("room", effect.room), sent)

    def _on_send(self, send: Send) -> None:
        """Number an event, store it and send it to every viewer."""
        room, error, reply = self._rooms.get(send.room), None, Message()
        if room is None and (
            self._outcomes.plugins.room_kind(send.room) is not PLAIN or is_watch_room(send.room)
        ):
            error = ClientError("not_found", f"there is no room {send.room}")
        elif send.question is not None:
            error = _not_a_member(room, send.room, send.question.session)
            if room is not None and room.kind and error is None:
                error = ClientError("forbidden", f"clients can only call the methods of {room.name}")
        if error is None:
            reply = {"seq": self._publish(room or self._rooms.open(send.room), send)}
        if send.question is not None:
            self._outcomes.replies.reply(send.question, reply, error, durable=True)

    def _publish(self, room: Room, send: Send) -> int:
        # A newcomer must get its initial state first, and then this event as a live one.
        self._turn.send_postponed()
        self._rooms.touch(room)
        seq, sender = room.history.last + 1, room.shown(send.sender)
        body = pack({"msg": "room.message", "room": room.name, "seq": seq, "from": sender, **send.fields})
        room.history.add(body)
        for gateway, connections in room.connections().items():
            self._turn.output(gateway, connections, OutputKind.EVENT, body)
        for bot in () if send.bot else list(room.listeners.values()):
            self._router.send(
                bot.session,
                Hear(session=bot.session, room=room.name, sender=sender, seq=seq, fields=send.fields),
            )
        return seq

    def _on_who(self, who: Who) -> None:
        room = self._rooms.get(who.room)
        assert who.question is not None
        error = _not_a_member(room, who.room, who.question.session)
        names, more = page_of(room.names() if room is not None else [], who.after, who.limit)
        reply: Message = {"members": list[Value](names), "more": more}
        self._outcomes.replies.reply(who.question, reply, error, durable=True)

    def _on_call(self, call: CallRoom) -> None:
        """Run a room method for a member."""
        self._turn.send_postponed()  # a newcomer must get the state from before this call
        if call.question is None and self._queue_as_input(call):
            return
        room, caller = self._inputs.flush(call.room), call.caller
        kind = self._outcomes.plugins.rooms.get(room.kind) if room is not None else None
        method = kind.methods.get(call.method) if kind is not None else None
        error = self._router.quarantined or _not_a_member(room, call.room, caller.session)
        if error is None and method is None:
            error = ClientError("unknown_method", f"{call.room} has no method {call.method}")
        if error is None and room is not None and caller.session in room.spectators:
            error = ClientError("forbidden", f"spectators of {call.room} cannot call {call.method}")
        if error is not None or room is None or method is None:
            self._outcomes.apply(Outcome(error=error), caller, call.question)
            return
        members = (room.member(caller.user),)
        invocation = Invocation(policies.REQUEST, method, room.object, caller, call.arguments, members)
        self._outcomes.run(invocation, call, call.question)

    def _queue_as_input(self, call: CallRoom) -> bool:
        """Queue a call to a fast method with the room's inputs. Return False if it cannot run."""
        room = self._rooms.get(call.room)
        viewer = room.viewers.get(call.caller.session) if room is not None else None
        method = self._outcomes.plugins.room_method(call.room, call.method)
        if room is None or viewer is None or viewer.watches or method is None or self._router.quarantined:
            return False
        try:
            positional, keywords = method.signature.bind(call.arguments)
        except ClientError:
            return False  # the session's group has checked them against another version of the plugin
        member, _ = room.senders.get(viewer.session) or room.sender(viewer)
        self._inputs.add(room, viewer, Step(method, call.caller, (member, *positional), keywords))
        return True


def _not_a_member(room: Room | None, name: str, session: int) -> ClientError | None:
    if room is not None and session in room.viewers:
        return None
    return ClientError("forbidden", f"not a member of {name}: send room.join first")


def page_of(names: list[str], after: str, limit: int) -> tuple[list[str], bool]:
    """A page of sorted names, beginning after `after`, and whether there are more."""
    first = bisect_right(names, after)
    page = names[first : first + min(limit, ROOM_WHO_PAGE)]
    size = sum(len(name.encode()) for name in page)
    while size > ROOM_WHO_BYTES:
        size -= len(page.pop().encode())
    return page, len(names) > first + len(page)
