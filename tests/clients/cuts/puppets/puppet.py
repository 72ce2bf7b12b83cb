"""The puppet of the Python library. `player.py` describes its commands and reports."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterable
from typing import Any

from connserver import client as library
from connserver.errors import ConnServerError, SessionExpired


class Player:
    def __init__(self, name: str, control: asyncio.StreamWriter, tasks: asyncio.TaskGroup) -> None:
        self.name = name
        self.control = control
        self.tasks = tasks
        self.views: list[Any] = []

    def report(self, kind: str, about: int, value: object = None) -> None:
        line = {"player": self.name, "kind": kind, "about": about, "value": value}
        self.control.write(json.dumps(line).encode() + b"\n")

    async def answer(self, command: dict[str, Any]) -> None:
        try:
            self.report("result", command["id"], await self.execute(command))
        except SessionExpired:
            self.report("error", command["id"], "session_expired")
        except ConnServerError as error:
            self.report("error", command["id"], getattr(error, "error", repr(error)))

    async def execute(self, command: dict[str, Any]) -> object:
        name = command["name"]
        fields = command["fields"]
        if command["verb"] == "open":
            client = library.Client(*fields["gateways"], user=name, login_again=True, patience_s=60)
            return self.add_view(await client.open(60))
        view = self.views[command["view"]]
        match command["verb"]:
            case "join":
                return self.add_view(await view.join(name, **fields))
            case "watch":
                return self.add_view(await view.watch(name))
            case "world":
                return self.add_view(await view.world(name))
            case "call":
                return await view.call(name, **fields)
            case "leave":
                return await view.leave()
            case "close":
                await view.close()
                return self.report("left", 0, ["closed", {}])
        return [state_of(each) for each in self.views]

    def add_view(self, view: Any) -> int:
        if view in self.views:
            return self.views.index(view)
        number = len(self.views)
        self.views.append(view)
        if isinstance(view, library.World):
            view.on("enter", lambda entity: self.report("entry", number, [entity.id, True]))
            view.on("leave", lambda entity: self.report("entry", number, [entity.id, None]))
            view.on("left", lambda reason: self.report("left", number, [reason, {}]))
        else:
            view.on("slots", lambda change: self.report("entry", number, [change.key, change.value]))
            self.tasks.create_task(self.listen(number, view.events()))
        return number

    async def listen(self, number: int, events: AsyncIterable[object]) -> None:
        try:
            async for event in events:
                match event:
                    case library.RoomMessage() | library.DirectEvent():
                        self.report("event", number, event.fields["tag"])
                    case library.RoomGap() | library.EventsLost():
                        self.report("gap", number, [event.first, event.last, event.cause.value])
                    case library.RoomLeft():
                        self.report("left", number, [event.reason, self.views[number].shared])
                    case library.RoomLost():
                        self.report("left", number, ["lost", self.views[number].shared])
                        self.views[number] = library.SharedState()  # a later join returns the same object
                        return
                    case library.LoggedInAgain():
                        self.report("login", number)
        except ConnServerError as error:
            self.report("left", number, [repr(error), {}])


def state_of(view: Any) -> object:
    if isinstance(view, library.World):
        return {entity.id: entity.fields for entity in view.entities.values()}
    return view.shared


async def main() -> None:
    commands, control = await asyncio.open_connection("127.0.0.1", int(sys.argv[1]))
    players: dict[str, Player] = {}
    async with asyncio.TaskGroup() as tasks:
        async for line in commands:
            command = json.loads(line)
            name = command["player"]
            if command["verb"] == "open":
                players[name] = Player(name, control, tasks)
            tasks.create_task(players[name].answer(command))
        sys.exit()


if __name__ == "__main__":
    asyncio.run(main())
