"""The social parts. Boards have exactly the committed scores, and a season pays its prizes."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

from connserver.parts import ordering, passwords
from connserver.parts.ranking import boards, ranking
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.cluster.world import MIDNIGHT
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Fields, Stored

PASSWORD = "nine herons in a boat"
WINNERS = 2


class Community(Feature):
    def __init__(self, run) -> None:
        super().__init__(run)
        self._is_lottery_due = True

    def prepare(self) -> None:
        """Logins start the schedule, so it misses this midnight if they have waited that long for routes."""
        self._is_lottery_due = self.world.unix_time < MIDNIGHT

    def patches(self) -> list[Patch]:
        return [
            (boards, "GRACE_S", 1.5),
            (boards, "CHECK_INTERVAL_S", 0.7),
            (ranking, "MIN_RETRY_DELAY_S", 1.0),
            (ranking, "MAX_RETRY_DELAY_S", 2.0),
            (ordering, "RESEND_DELAY_S", 2.0),
            (passwords, "_PARAMETERS", "m=8,t=1,p=1"),
        ]

    @action(8)
    def score(self, turn: Turn) -> None:
        turn.send("community.score")

    @action(3)
    def claim_reward(self, turn: Turn) -> None:
        turn.player.ask("community.claim")

    @action(3)
    def chat(self, turn: Turn) -> None:
        text = turn.pick(("hello", "you blockhead"))
        turn.player.ask(
            "room.join", lambda _: turn.player.ask("chat.say", room="chat", text=text), room="chat"
        )

    @action(1)
    def report(self, turn: Turn) -> None:
        method = turn.pick(("chat.report", "moderation.report"))
        turn.player.ask(method, name=turn.pick(self.run.players).name, because="rude")

    @action(5)
    def change_contacts(self, turn: Turn) -> None:
        method = turn.pick(("contacts.add", "contacts.add", "contacts.remove", "blocks.add", "blocks.remove"))
        turn.player.ask(method, name=turn.pick(self.run.players).name)

    @action(1)
    def befriend(self, turn: Turn) -> None:
        friend = turn.pick(self.run.players)
        turn.player.ask("contacts.add", name=friend.name)
        friend.ask("contacts.add", name=turn.player.name)

    @action(2)
    def rename(self, turn: Turn) -> None:
        turn.player.ask("profile.set", name=turn.pick(("Heron", "Otter", "Lynx")))

    @action(1)
    def register(self, turn: Turn) -> None:
        turn.player.ask("account.register", name=turn.pick(("heron", "otter")), password=PASSWORD)

    @action(4)
    def play_ranked(self, turn: Turn) -> None:
        turn.player.ask(turn.pick(("ranked.search",) * 4 + ("ranked.cancel", "ranked.rematch")))

    @action(0.3, blocks=True)
    def play_rematch(self, turn: Turn) -> None:
        rivals = turn.player, turn.pick(self.run.players)
        for player in rivals:
            player.ask("ranked.search")
        self.run.scripts.wait(lambda: turn.player.rooms_of("duel"), 2, every_s=0.1)
        self.run.scripts.sleep(0.3)
        for player in rivals:
            player.ask("ranked.rematch")

    @action(1)
    def form_party(self, turn: Turn) -> None:
        friend = turn.pick(self.run.players)

        def get_ready(player: Player, reply: Fields) -> None:
            room = reply["room"]
            player.ask("room.join", lambda _: player.ask("round.ready", room=room), room=room)

        def invite(reply: Fields) -> None:
            friend.ask("parties.enter", partial(get_ready, friend), invitation=reply["invitation"])
            get_ready(turn.player, reply)

        turn.player.ask("parties.open", invite)

    @action(2)
    def read(self, turn: Turn) -> None:
        turn.player.ask(
            turn.pick(("account.export", "best.around", "season.around", "ranked.top", "contacts.list"))
        )

    def check_settled(self, stored: Stored) -> None:
        if not self.has_steps:
            return
        require(stored.tickets["lottery"] or not self._is_lottery_due, "a recurring job has not run")
        self._check_contacts(stored)
        ended = self._read_board("season", previous=True)
        sums = ended + self._read_board("season")
        best = self._read_board("best")
        for name, scores in self._committed_scores(stored).items():
            require(sums[name] == sum(scores), "a ranking differs from the scores", name, sums, scores)
            require(
                best[name] == max(scores, default=0), "a leaderboard differs from the scores", best, scores
            )
        if not self.run.erased:
            for ticket in [f"prize.{place + 1}" for place in range(min(WINNERS, len(ended)))]:
                is_undone = ticket in self.run.feature(Undo).tickets
                require(stored.tickets[ticket] or is_undone, "a prize is not paid", ticket, ended)

    def _check_contacts(self, stored: Stored) -> None:
        online = {player.name for player in self.run.players if player.online}
        if Handlers.is_in(self.run.plan.steps):
            online -= self.run.erased  # a list that has failed to forget a player keeps a name that returns
        for contacts in stored.all("contacts-list"):
            for friend in contacts["friends"]:
                if online >= {contacts["owner"], friend["name"]}:
                    require(friend["online"] is not False, "a friend seems to be offline", contacts)

    def _read_board(self, board: str, **fields: Any) -> Counter[str]:
        rows = self.run.call(self.run.players[1], f"{board}.top", **fields)["rows"]
        return Counter({row["name"]: row["score"] for row in rows})

    def _committed_scores(self, stored: Stored) -> dict[str, list[int]]:
        """Return the scores by login name, except for players who were erased or had one undone."""
        scores: dict[str, list[int]] = {player.name: [] for player in self.run.players}
        excluded = set(self.run.erased)
        for player in self.run.players:
            for message in (
                each.message for each in player.asked if each.message["msg"] == "community.score"
            ):
                if message["key"] in self.run.feature(Undo).tickets:
                    excluded.add(player.name)
                elif stored.tickets[message["key"]]:
                    scores[player.name].append(1 + message["dice"])
        return {name: own for name, own in scores.items() if name not in excluded}
