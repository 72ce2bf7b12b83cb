"""Plays one seed with one library."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable, Iterable
from dataclasses import replace

from connserver.client import Client
from connserver.errors import ConnServerError
from tests.clients.cuts.friend import Friend, address_of
from tests.clients.cuts.libraries import Puppet
from tests.clients.cuts.line import Line
from tests.clients.cuts.oracle import Fault, find_faults, find_kept_seats
from tests.clients.cuts.plan import ROOMS, Plan, Step
from tests.clients.cuts.player import Player
from tests.clients.cuts.servers import RESUME_WINDOW_S, Failures
from tests.clients.cuts.trace import Trace
from tests.clients.cuts.truth import Truth

TIMEOUT_S = 240
POLL_PAUSES_S = (0.1, 0.2, 0.4, 0.8, 1.5, 3, 6, 8)
"""A fault counts if it outlasts all of these, because until then the remedy may be in flight."""


class Trial:
    def __init__(
        self, name: str, plan: Plan, puppet: Puppet, gateways: list[tuple[str, int]], failures: Failures
    ) -> None:
        self.trace = Trace()
        self.line = Line(gateways, plan.lag_s, self.trace)
        self.player = Player(name, puppet, self.trace)
        self._plan = plan
        self._puppet = puppet
        self._gateways = gateways
        self._failures = failures
        addresses = [f"{host}:{port}" for host, port in gateways]
        self._friend_client = Client(*addresses, user=f"{name}-friend", patience_s=TIMEOUT_S)
        self._friend = Friend(self._friend_client, name)

    async def run(self) -> list[Fault]:
        self._failures.players.add(self.player)
        async with self.line.listening():
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    return await self._play()
            except TimeoutError:
                return [Fault("the trial hangs", f"{self.player.pending}\n{traceback.format_exc()}")]
            except ConnServerError:
                return [Fault("a call of the friend fails", traceback.format_exc())]
            finally:
                self._failures.players.remove(self.player)
                self.player.close()
                await self._friend_client.close()

    async def _play(self) -> list[Fault]:
        await self._friend_client.open(TIMEOUT_S)
        await self._friend.prepare(self._plan.places)
        await self.player.open(self.player.name, self.line.url)
        for step in self._plan.steps:
            await self._execute(step)
            await asyncio.sleep(step.pause_s)
        self.line.heal()
        await self._execute(replace(step, actor="player", action="note", tag="healed"))
        if faults := await self._judge():
            return faults
        # Every place must still work. The joins also reveal the rooms to which the game has added the player.
        for actor, action in (("player", "join"), ("player", "say"), ("friend", "say")):
            for place in self._plan.places:
                tag = f"{actor}-{action}-{place}"
                await self._execute(replace(step, actor=actor, action=action, place=place, tag=tag))
            await self.player.finish_commands()
        return await self._judge() or await self._reload_page()

    async def _reload_page(self) -> list[Fault]:
        """Abandon the client. When the next gives up the same seats, the first must not keep them."""
        if not self._plan.after_reload:
            return []
        await self._friend.allow_reload()
        self.line.go_down()
        await self._friend.wait_until_player_lacks("connection")
        line = Line(self._gateways, 0, self.trace, "reloaded ")
        failures_before = self._failures.count
        async with line.listening():
            page = await self._open_page("second", line)
            await self._join_rooms(page, "reloaded")
            if self._plan.after_reload == "logout":
                page.start("close")
                await page.ended.wait()
                await self._friend.wait_until_player_lacks("connection")
                if self._failures.count > failures_before:
                    return []  # a logout is sent only once, and may have been lost
                page = await self._open_page("third", line)
            else:
                for view in list(page.views.keys() - {0}):
                    page.leave(view)
            await self._join_rooms(page, "anew")
            faults = await self._poll(page, lambda truth: find_kept_seats(page, truth, "anew"))
            page.close()
        return faults

    async def _open_page(self, name: str, line: Line) -> Player:
        page = Player(f"{self.player.name}-{name}", self._puppet, self.trace)
        await page.open(self.player.name, line.url)
        return page

    async def _join_rooms(self, page: Player, ticket: str) -> None:
        for place in self._plan.places:
            if place in ROOMS:
                name, fields = address_of(place, self.player.name)
                page.start("join", name, place=place, ticket=ticket, **fields)
        await page.finish_commands()

    async def _judge(self) -> list[Fault]:
        await self.player.finish_commands()
        self.player.note_requests()
        faults = await self._poll(
            self.player, lambda truth: find_faults(self.player, truth, self._plan.history)
        )
        # The server can lose a connection, as in a failover, somewhat before the line does.
        if self.player.expiries and self.line.longest_outage_s < RESUME_WINDOW_S / 2:
            faults.append(Fault("the session has expired early", self.line.longest_outage_s))
        return faults

    async def _poll(self, player: Player, oracle: Callable[[Truth], Iterable[Fault]]) -> list[Fault]:
        for pause_s in POLL_PAUSES_S:
            await asyncio.sleep(pause_s)
            truth = await self._friend.read_truth()
            await player.look()
            faults = list(oracle(truth))
            if not faults:
                break
        self.trace.add("TRUTH", str(truth))
        return faults

    async def _execute(self, step: Step) -> None:
        self.trace.add("STEP", f"{step.tag} {step.actor} {step.action} {step.place}")
        match step.actor, step.action:
            case "player", _:
                self._command_player(step)
            case "friend", _:
                if step.place == "plain" and step.action == "say":
                    await self._expect_in_plain_room(step.tag)
                await self._friend.act(step)
            case "cluster", "fail":
                self._failures.request()
            case "line", "cut":
                self.line.schedule(step.cut)
            case "line", "down":
                self.line.go_down()
            case "line", "up":
                self.line.come_up()
            case "line", "expire":
                self.line.go_down()
                await self._friend.wait_until_player_lacks("session")
                self.line.come_up()

    async def _expect_in_plain_room(self, tag: str) -> None:
        """A plain room has no journal, so note which join has taken effect before the friend sends this."""
        pending = [command for command in self.player.pending if command.place == "plain"]
        if view := self.player.open_view("plain"):
            self.player.views[view].joins[0].later_events.append(tag)
        elif pending and pending[0].verb == "join":
            room = await self._friend.room("plain")
            if self.player.name in await room.who():
                pending[0].later_events.append(tag)

    def _command_player(self, step: Step) -> None:
        player = self.player
        place = step.place
        view = player.open_view(place)
        if step.action == "note":
            player.start("call", "player.note", tag=step.tag)
        elif view is None or step.action == "join":
            self._join(step)
        elif step.action in ("leave", "rejoin"):
            player.leave(view)
            if step.action == "rejoin":
                self._join(step)
        elif place in ROOMS:
            player.start("call", "game.act", view=view, place=place, action=step.action, tag=step.tag)
        elif place == "plain":
            player.start("call", "room.send", view=view, place=place, tag=step.tag)
        elif place == "world":
            player.start("call", "land.travel", view=view, place=place, island=step.island, tag=step.tag)

    def _join(self, step: Step) -> None:
        if sum(command.place == step.place for command in self.player.pending) > 2:
            return  # joins of one place run one by one, so a long queue would outlast the cuts
        name, fields = address_of(step.place, self.player.name)
        if step.place in ("watch", "world"):
            self.player.start(step.place, name, place=step.place)
            return
        if step.place in ROOMS:
            fields["ticket"] = step.tag
        self.player.start("join", name, place=step.place, history=self._plan.history, **fields)
