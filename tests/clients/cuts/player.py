"""Commands one client in a puppet, and records everything that its library tells the application.

A *view* is an object of the library: view 0 is the client, and its rooms, watches and worlds follow.

A command has the fields `player`, `id`, `verb`, `view`, `name` and `fields`. The verbs are `open`, `call`,
`leave` and `close`; `join`, `watch` and `world`, which return a view's number; and `look`, which returns the
state of each view. A report has the fields `player`, `kind`, `about` and `value`:

    kind            about       value
    result, error   a command   its result, or the name of its error
    event           a view      the event's tag
    gap             a view      [first, last, cause]
    entry           a view      [key, value or null], from a listener of the field `slots`, or of entities
    left            a view      [reason, the state at that moment]
    login           view 0      null; the client has logged in again
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from tests.clients.cuts.libraries import Puppet
from tests.clients.cuts.trace import Trace

JOINS = ("join", "watch", "world")
ADDRESSES = 8
"""How often a client is given its line's address. It backs off only after it has tried all."""


class Gap(NamedTuple):
    first: int
    last: int
    cause: str


@dataclass
class Command:
    verb: str
    place: str
    tag: str
    result: Any = None
    error: str = ""
    met_leave: bool = False
    """Whether the player left the place meanwhile, after which a library may repeat a join."""
    met_expiry: bool = False
    met_failure: bool = False
    request_ids: set[int] = field(default_factory=set)
    """For a join with a ticket, the ids under which the library has sent it."""
    later_events: list[str] = field(default_factory=list)
    """For a join of the plain room, events that the friend has sent after it took effect."""
    ended: asyncio.Event = field(default_factory=asyncio.Event, repr=False)


@dataclass
class View:
    place: str = ""
    joins: list[Command] = field(default_factory=list)
    """The commands that have returned it."""
    events: list[str | Gap] = field(default_factory=list)
    entries: dict[str, Any] = field(default_factory=dict)
    """What an application would show that only follows the listeners."""
    state: Any = None
    """At its end, or else at the last `look`."""
    reason: str = ""
    """Why the library says that it has ended."""
    is_given_up: bool = False
    """Whether the player has called `leave`."""
    met_expiry: bool = False
    met_failure: bool = False

    @property
    def is_open(self) -> bool:
        return not self.reason and not self.is_given_up


class Player:
    def __init__(self, name: str, puppet: Puppet, trace: Trace) -> None:
        self.name = name
        self.commands: list[Command] = []
        self.views: defaultdict[int, View] = defaultdict(View)
        self.expiries = 0
        self.resumed_at: defaultdict[str, set[int]] = defaultdict(set)
        """By the kind of room, each `seq` that the library has sent in a resume."""
        self.base_seqs: dict[str, int] = {}
        """By a room's identity, the `seq` before its first event."""
        self.ended = asyncio.Event()
        self.late_reports: list[str] = []
        """Those about a command or view that had already ended."""
        self._puppet = puppet
        self._trace = trace
        puppet.listeners[name] = self._record

    @property
    def pending(self) -> list[Command]:
        return [command for command in self.commands if not command.ended.is_set()]

    def views_of(self, place: str) -> list[View]:
        return [view for view in self.views.values() if view.place == place]

    def open_view(self, place: str) -> int | None:
        numbers = (number for number, view in self.views.items() if view.place == place and view.is_open)
        return max(numbers, default=None)

    def start(self, verb: str, name: str = "", *, view: int = 0, place: str = "", **fields: Any) -> Command:
        number = len(self.commands)
        self._trace.add("COMMAND", f"{number}: view {view} {verb} {name} {fields}")
        self._puppet.send(player=self.name, id=number, verb=verb, view=view, name=name, fields=fields)
        self.commands.append(Command(verb, place, fields.get("tag") or fields.get("ticket", "")))
        return self.commands[-1]

    async def open(self, user: str, url: str) -> None:
        await self.start("open", user, gateways=[url] * ADDRESSES).ended.wait()

    def leave(self, view: int) -> None:
        place = self.views[view].place
        self.views[view].is_given_up = True
        for command in self.pending:
            command.met_leave |= command.place == place
        self.start("leave", view=view, place=place)

    async def finish_commands(self) -> None:
        for command in self.pending:
            await command.ended.wait()

    async def look(self) -> None:
        await self.start("look").ended.wait()
        self._note_base_seqs()

    def close(self) -> None:
        self.start("close")
        del self._puppet.listeners[self.name]

    def note_failure(self, process: str) -> None:
        self._trace.add("KILLED", process)
        for each in self._unfinished():
            each.met_failure = True

    def note_requests(self) -> None:
        by_tag = {command.tag: command for command in self.commands}
        for request in self._trace.requests():
            if "ticket" in request:
                by_tag[request["ticket"]].request_ids.add(request["id"])
            for listed in request.get("rooms", ()):
                self.resumed_at[listed["room"].partition(":")[0]].add(int(listed["seq"]))

    def _note_base_seqs(self) -> None:
        for event in self._trace.room_events():
            identity, separator, number = event.get("tag", "").partition(":")
            if separator:
                self.base_seqs[identity] = event["seq"] - int(number)

    def _unfinished(self) -> list[Command | View]:
        leaving = {command.place for command in self.pending if command.verb == "leave"}
        views = [view for view in self.views.values() if not view.reason or view.place in leaving]
        return [*self.pending, *views]

    def _record(self, kind: str, about: int, value: Any) -> None:
        self._trace.add("REPORT", f"{kind} {about}: {value}")
        if kind in ("result", "error"):
            self._end_command(self.commands[about], kind, value)
        elif kind == "login":
            self.expiries += 1
            for each in self._unfinished():
                each.met_expiry = True
        else:
            self._update_view(self.views[about], kind, value)
            if kind == "left" and about == 0:
                self.ended.set()

    def _end_command(self, command: Command, kind: str, value: Any) -> None:
        if command.ended.is_set():
            self.late_reports.append(f"{kind} {value} of {command}")
        command.ended.set()
        if kind == "error":
            command.error = value
            return
        command.result = value
        if command.verb in JOINS:
            view = self.views[int(value)]
            view.place = command.place
            view.joins.append(command)
            view.met_expiry |= command.met_expiry
            view.met_failure |= command.met_failure
        elif command.verb == "look":
            for number, state in enumerate(value):
                if not self.views[number].reason:
                    self.views[number].state = state

    def _update_view(self, view: View, kind: str, value: Any) -> None:
        if view.reason and kind != "entry":
            self.late_reports.append(f"{kind} {value} of {view}")
        match kind, value:
            case "event", tag:
                view.events.append(tag)
            case "gap", [first, last, cause]:
                view.events.append(Gap(int(first), int(last), cause))
            case "entry", [key, None]:
                view.entries.pop(key, None)
            case "entry", [key, entry]:
                view.entries[key] = entry
            case "left", [reason, state]:
                view.reason = reason
                view.state = state
