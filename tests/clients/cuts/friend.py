"""The other user of a trial, who has a good connection and changes what the player sees."""

from __future__ import annotations

import asyncio
from typing import Any, Literal

from connserver.client import Client, Room, RoomMessage
from connserver.errors import ClientError
from tests.clients.cuts.plan import ROOMS, Step
from tests.clients.cuts.truth import Truth

FAREWELL = "farewell-"


def address_of(place: str, player: str) -> tuple[str, dict[str, Any]]:
    """Return the name and the fields with which both users join a place."""
    names = {
        "table": f"table:{player}",
        "match": "match",
        "plain": f"plain-{player}",
        "watch": f"village:{player}",
        "world": "land",
    }
    return names[place], {"player": player} if place == "match" else {}


class Friend:
    def __init__(self, client: Client[Any], player: str) -> None:
        self.truth = Truth()
        self._client = client
        self._player = player
        self._rooms: dict[str, Room[Any]] = {}

    async def prepare(self, places: list[str]) -> None:
        await self.read_truth()  # creates the journal
        if "plain" in places:
            await self.room("plain")
        if "watch" in places:
            await self._change_village("say")

    async def room(self, place: str) -> Room[Any]:
        if place not in self._rooms:
            name, fields = address_of(place, self._player)
            self._rooms[place] = await self._client.join(name, **fields)
        return self._rooms[place]

    async def act(self, step: Step) -> None:
        """Execute a step. An action that its place lacks counts as `say`."""
        player = f"user:{self._player}"
        name, _ = address_of(step.place, self._player)
        if step.action == "note":
            await self._client.call("friend.note", player=player, tag=step.tag)
        elif step.place in ROOMS:
            await self._act_in_room(step)
        elif step.place == "watch":
            await self._change_village(step.action)
        elif step.place == "plain" and step.action == "remove":
            await self._client.call("friend.remove", player=player, name=name, farewell=FAREWELL + step.tag)
        elif step.place == "plain":
            await self._rooms["plain"].send(tag=step.tag)
        elif step.action == "remove":
            self.truth.world_removals += 1
            await self._client.call("friend.remove", player=player, name=name)
        else:
            world = await self._client.world(name, chunks=False)
            await world.call("land.travel", island=step.island, tag=step.tag)

    async def _act_in_room(self, step: Step) -> None:
        try:
            room = await self.room(step.place)
            if step.action == "leave":
                await room.leave()
            else:
                for _ in range(2 if step.action == "flood" else 1):
                    await room.call("game.act", action=step.action, tag=step.tag)
            is_member = step.action not in ("leave", "close")
        except ClientError as error:
            if error.error not in ("forbidden", "not_found"):
                raise
            is_member = False  # the player has closed the room
        if not is_member:
            del self._rooms[step.place]

    async def _change_village(self, action: str) -> None:
        village, _ = address_of("watch", self._player)
        versions = self.truth.village
        if action == "close":
            await self._client.call("village.delete", village=village)
            versions.append("closed")
            return
        is_open = action != "remove"
        state = await self._client.call(
            "village.change", village=village, version=len(versions), is_open=is_open
        )
        versions.append(state if is_open else "removed")

    async def allow_reload(self) -> None:
        await self._client.call("friend.allow_reload", player=f"user:{self._player}")

    async def wait_until_player_lacks(self, what: Literal["session", "connection"]) -> None:
        while (await self._client.call("friend.find", player=f"user:{self._player}"))[what]:
            await asyncio.sleep(0.2)

    async def read_truth(self) -> Truth:
        journal = await self._client.call("journal.read", journal=f"journal:{self._player}")
        self.truth.records = journal["records"]
        if plain := self._rooms.get("plain"):
            self.truth.plain_members = await plain.who()
            while len(self.truth.plain_events) < plain.seq:
                event = await anext(plain.events())
                assert isinstance(event, RoomMessage), event
                self.truth.plain_events.append(str(event.fields["tag"]))
        return self.truth
