"""Bots: sessions without a client, controlled by a plugin.

A bot is stored like other sessions, in the group of its user, so rooms and failover need no special case.
Only its own plugin controls it. Bots do not get the messages of bots, so that two of them cannot answer each
other forever.
"""

from __future__ import annotations

from connserver.errors import ClientError
from connserver.limits import BOT_ROLE
from connserver.protocol.ids import named_id
from connserver.protocol.model import Message
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.memberships import Memberships
from partition.features.sessions.session import Session, caller_of_session
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers import policies
from partition.kernel.handlers.effects import BotAct, BotUpdate
from partition.kernel.handlers.invocation import stored_call
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import ActAsBot, CallMode, CallObject, Hear, Send, Update, UpdateAsBot
from partition.messages.pending_requests import PendingRequest

JOIN, LEAVE, SEND, REMOVE = "join", "leave", "send", "remove"
"""The values of `BotAct.act`."""


class Bots:
    """Executes plugins' bot commands."""

    def __init__(
        self, sessions: SessionRegistry, memberships: Memberships, outcomes: GroupOutcomes, router: CallRouter
    ) -> None:
        self._sessions = sessions
        self._memberships = memberships
        self._outcomes = outcomes
        self._router = router
        router.handle(ActAsBot, self._on_act)
        router.handle(UpdateAsBot, self._on_update)
        router.handle(Hear, self._on_message)
        outcomes.handle(BotAct, self._act)
        outcomes.handle(BotUpdate, self._update)

    # --- in the group where the plugin's callback ran ---

    def _act(self, act: BotAct, caller: Caller, request: PendingRequest | None) -> None:
        """Send a command to the bot's group, exactly once."""
        sent = ActAsBot(
            name=act.name, plugin=act.plugin, act=act.act, room=act.room, fields=act.fields, hears=act.hears
        )
        self._router.send(named_id("user", act.name), sent)

    def _update(self, update: BotUpdate, caller: Caller, request: PendingRequest | None) -> None:
        """Send a volatile value of the bot, which may be lost."""
        sent = UpdateAsBot(
            name=update.name,
            plugin=update.plugin,
            room=update.room,
            key=update.key,
            value=update.value,
            at=update.at,
        )
        self._router.send_volatile(named_id("user", update.name), sent)

    # --- in the bot's group ---

    def _on_act(self, act: ActAsBot) -> None:
        session = self._find(act.name, act.plugin)
        room = act.room
        if act.act == JOIN:
            session = session or self._open(act.name, act.plugin)
            if session is not None:
                self._join(session, room, act.hears)
        elif session is None:
            return
        elif act.act == REMOVE:
            self._end(session)
        elif room not in session.rooms:
            return
        elif act.act == LEAVE:
            self._memberships.leave(session, room)
        elif act.act == SEND:
            self._router.send(named_id("room", room), Send(room, session.name, act.fields or {}, bot=True))

    def _join(self, session: Session, room: str, hears: str) -> None:
        if room in session.rooms:
            if session.hears.get(room, "") == hears:
                return
        elif not session.may_join(room):
            return
        try:
            self._memberships.join(session, room, None, {}, hears=hears)
        except ClientError as error:
            caller = caller_of_session(session)
            self._outcomes.dispatcher.report_unheard("room.join", session.user, caller, error)

    def _on_update(self, update: UpdateAsBot) -> None:
        session = self._find(update.name, update.plugin)
        room = update.room
        if session is not None and room in session.rooms:
            sent = Update(
                room=room,
                session=session.oid,
                name=session.name,
                key=update.key,
                value=update.value,
                at=update.at,
            )
            self._router.send_volatile(named_id("room", room), sent)

    def _on_message(self, heard: Hear) -> None:
        """Run a bot's callback, on its user object, for a message in one of its rooms."""
        session = self._sessions.get(heard.session)
        if session is None or not session.bot:
            return
        method = session.hears.get(heard.room, "")
        if method not in self._outcomes.plugins.internals:
            return
        arguments: Message = {
            "room": heard.room, "sender": heard.sender, "seq": heard.seq, "fields": heard.fields,
        }  # fmt: skip
        caller = caller_of_session(session)
        invocation = stored_call(
            self._outcomes.plugins, policies.CALL, method, session.user, caller, arguments
        )
        invocation.error = self._router.quarantined
        self._outcomes.run(
            invocation,
            CallObject(
                target=session.user,
                method=method,
                arguments=arguments,
                caller=caller,
                continuation=0,
            ).in_mode(CallMode.SERVER),
        )

    def _find(self, name: str, plugin: str) -> Session | None:
        """The bot of this name and plugin."""
        user = named_id("user", name)
        return next((session for session in self._sessions.of_user(user) if session.bot == plugin), None)

    def _open(self, name: str, plugin: str) -> Session | None:
        user = named_id("user", name)
        outcome = self._outcomes.dispatcher.open_user(user, name)
        self._outcomes.apply(outcome, SYSTEM_CALLER)
        if outcome.error is not None:
            self._outcomes.dispatcher.report_unheard("ctx.bot", user, SYSTEM_CALLER, outcome.error)
            return None
        return self._sessions.open_bot(user, name, plugin, frozenset({BOT_ROLE}))

    def _end(self, session: Session) -> None:
        self._memberships.end(session)
        self._sessions.end(session)

    def end_orphans(self) -> None:
        """End the bots of plugins that are no longer attached."""
        for session in self._sessions.bots():
            if session.bot not in self._outcomes.plugins.plugins:
                self._end(session)
