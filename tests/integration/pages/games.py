"""How two players play each template, and what their screens must show after a list of turns.

The pages are unchanged. The plugins are edited so that neither chance nor the clock changes a score.
"""

from __future__ import annotations

import json
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar

from tests.integration.pages.screen import HEIGHT, WIDTH, Screen
from tests.support.browser import PAGE_S
from tests.support.cluster import Cluster, wait_for

END_MATCH = """
@plugin.internal
def end_match(ctx: Context, me: Match) -> None:
    me.finish(ctx)
"""


def wait_until_equal(read: Callable[[], Any], expected: Any) -> None:
    deadline = time.monotonic() + PAGE_S
    while (shown := read()) != expected:
        assert time.monotonic() < deadline, f"shown:    {shown}\nexpected: {expected}"
        time.sleep(0.1)


class Game(ABC):
    """Two players in one template."""

    template: ClassVar[str]
    logins: ClassVar[str] = "anonymous"
    edits: ClassVar[dict[str, str]] = {}
    addition: ClassVar[str] = ""
    """Code for the end of main.py."""
    synced_field: ClassVar[str]
    """The declaration of a field that clients receive. An update adds another like it."""

    def __init__(self, cluster: Cluster, folder: Path, screens: list[Screen]) -> None:
        self.cluster = cluster
        self.folder = folder
        self.screens = screens
        self.ann, self.bob = screens
        self.turns: list[Screen] = []
        """Who has played, in order."""

    def enter(self) -> None:
        """Get from the first screen into play."""
        self.check()

    def start_over(self) -> None:
        """Get back into play after both players have lost their rooms."""
        self.turns.clear()
        self.enter()

    def play(self, player: Screen) -> None:
        """Take a turn, and wait until the player's own screen shows it."""
        self.turns.append(player)
        self.act(player)
        wait_until_equal(lambda: self.shown(player), self.expected())

    def play_both(self) -> None:
        for player in self.screens:
            self.play(player)
        self.check()

    def check(self) -> None:
        wait_until_equal(lambda: [self.shown(screen) for screen in self.screens], [self.expected()] * 2)

    @abstractmethod
    def act(self, player: Screen) -> None:
        """Use the page's controls for the last of `turns`."""

    @abstractmethod
    def shown(self, screen: Screen) -> Any: ...

    @abstractmethod
    def expected(self) -> Any: ...

    def scores(self) -> list[list[str]]:
        return sorted([player.name, str(self.turns.count(player))] for player in self.screens)

    def own_rows(self, screen: Screen, selector: str) -> list[list[str]]:
        """The rows about the two players, without bots and the players of earlier tests."""
        return [row for row in screen.rows(selector) if self.ann.name in row or self.bob.name in row]

    def own_labels(self, screen: Screen) -> list[str]:
        return sorted(label for label in screen.labels() if label.startswith((self.ann.name, self.bob.name)))


class Plain(Game):
    """A turn collects a star."""

    template = "plain"
    synced_field = "stars: dict[str, int] = shared({})"
    edits: ClassVar = {'.collect", rate_hz=5': '.collect", rate_hz=50'}

    def act(self, player: Screen) -> None:
        player.press("Collect a star")

    def shown(self, screen: Screen) -> Any:
        return self.own_labels(screen)

    def expected(self) -> Any:
        return [f"{name}: {stars} ★" for name, stars in self.scores()]


class Shooter(Game):
    """A turn fires. Inputs may be lost, so the angle sets the score, and the number of shots does not."""

    template = "shooter"
    synced_field = "scores: dict[str, int] = shared({})"
    edits: ClassVar = {
        "VIEW = 900.0": "VIEW = 3000.0",
        'if shot["hit"]:': "if angle > 0:",
        'self.damage(ctx, member, shot["hit"])': "self.scores[member.key] = round(2 * angle)",
    }

    def act(self, player: Screen) -> None:
        angle = self.turns.count(player) / 2
        player.point_at(50 + 40 * math.cos(angle), 50 * HEIGHT / WIDTH + 40 * math.sin(angle))
        with player.holding("Space"):
            wait_until_equal(lambda: self.shown(player), self.expected())

    def shown(self, screen: Screen) -> Any:
        return {
            "scores": sorted(self.own_rows(screen, "#scores li")),
            "ships": self.own_labels(screen),
            "notice": screen.run("notice.innerText"),
        }

    def expected(self) -> Any:
        return {"scores": self.scores(), "ships": [self.ann.name, self.bob.name], "notice": ""}


class MatchGame(Game):
    """A game with a chat, and with matches that start when both players are there."""

    start_button: ClassVar[str]
    again_button: ClassVar[str]

    def __init__(self, cluster: Cluster, folder: Path, screens: list[Screen]) -> None:
        super().__init__(cluster, folder, screens)
        self.chat: list[list[str]] = []

    def enter(self) -> None:
        self.start_match(self.start_button)

    def start_match(self, button: str) -> None:
        self.turns.clear()
        for player in self.screens:
            player.press(button)
        self.check()

    def end_match(self) -> None:
        for match in self.cluster.ask("object", "list", "--kind", "match")["objects"]:
            self.cluster.ask("object", "call", match["oid"], "game.end_match", "{}")

    def say(self, player: Screen, text: str) -> None:
        player.say(text)
        self.chat.append([player.name, text])
        player.sees(text)

    def check_chat(self) -> None:
        wait_until_equal(lambda: [self.own_rows(each, "#log p") for each in self.screens], [self.chat] * 2)

    @abstractmethod
    def put_ahead(self, player: Screen) -> None:
        """Break a tie in this player's favour."""

    @abstractmethod
    def overtake(self, player: Screen) -> None:
        """Take the lead from the other player, who does nothing."""

    @abstractmethod
    def check_result(self) -> None:
        """Compare the final scores on both screens with `turns`."""


class Gems(MatchGame):
    """A turn fetches the only gem in reach, which then moves to the right. Bots stand still."""

    template = "gems"
    start_button = "Play"
    again_button = "Play again"
    synced_field = "gems: list[Point] = shared([])"
    addition = END_MATCH
    edits: ClassVar = {
        "members=(1, 4), wait_s=5": "members=(2, 4), wait_s=0",
        "SECONDS = 60": "SECONDS = 900",
        "SPEED = 32.0": "SPEED = 200.0",
        "SPEED * ctx.dt / 3": "0",
        "pawns[key] = somewhere(ctx)": "pawns[key] = Point(x=5, y=50)",
        "[somewhere(ctx) for _ in range(GEMS)]": "[Point(x=15, y=y) for y in (50, 70, 80, 90)]",
        "gem.update(somewhere(ctx))": 'gem["x"] += 10',
    }

    def act(self, player: Screen) -> None:
        player.point_at(5 + 10 * len(self.turns), 50)
        wait_until_equal(lambda: self.shown(player), self.expected())
        player.point_at(5, 50)  # a pawn that kept its goal would fetch the gem again after a restore

    def put_ahead(self, player: Screen) -> None:
        self.play(player)

    def overtake(self, player: Screen) -> None:
        self.play(player)
        self.play(player)

    def check_result(self) -> None:
        for screen in self.screens:
            count = self.turns.count(screen)
            screen.sees("collected 1 gem." if count == 1 else f"collected {count} gems.")
            assert self.shown(screen)["scores"] == self.scores()
        wait_until_equal(self.leaderboards, [self.scores()] * 2)

    def leaderboards(self) -> list[list[list[str]]]:
        return [sorted(self.own_rows(screen, "#best li")) for screen in self.screens]

    def start_over(self) -> None:
        for screen in self.screens:
            screen.sees("You are no longer in the match")
        self.start_match(self.again_button)

    def shown(self, screen: Screen) -> Any:
        return {
            "scores": sorted(self.own_rows(screen, "#scores li")),
            "pawns": self.own_labels(screen),
            "panel": screen.rows("#panel h2"),
        }

    def expected(self) -> Any:
        return {"scores": self.scores(), "pawns": [self.ann.name, self.bob.name], "panel": []}


class Trade(MatchGame):
    """A turn buys salt for 8 gold, at the island where the ships start."""

    template = "trade"
    logins = "plugin"
    start_button = "Calm sea2 minutes, gentle prices"
    again_button = "Again"
    synced_field = "fund: int = shared(0)"
    addition = f"from .match import Match\n{END_MATCH}"
    edits: ClassVar = {
        'members=(1, 6), by=["mode"], wait_s=5': 'members=(2, 6), by=["mode"], wait_s=0',
        "seconds=120, volatility=0.12": "seconds=900, volatility=0",
        "MIN_MERCHANTS = 3": "MIN_MERCHANTS = 2",
        "START = Point(40.0, 34.0)": 'START = ISLANDS["Coro"]',
    }

    def enter(self) -> None:
        for player in self.screens:
            player.until(f"t.find({json.dumps(self.start_button)})")
            self.rename(player, player.name)
        super().enter()

    def rename(self, player: Screen, name: str) -> None:
        player.until("me.innerText && t.press(me)")
        player.fill("Name in the game", name)
        player.press("Rename")
        player.until(f"me.innerText === {json.dumps(name)}")
        player.press("Close")

    def act(self, player: Screen) -> None:
        player.press("Buy")

    def put_ahead(self, player: Screen) -> None:
        self.play(self.bob if player is self.ann else self.ann)

    def overtake(self, player: Screen) -> None:
        self.turns = [turn for turn in self.turns if turn is not player]
        player.press("Sell")
        wait_until_equal(lambda: self.shown(player), self.expected())

    def check_result(self) -> None:
        for screen in self.screens:
            assert self.shown(screen)["gold"] == self.expected()["gold"]

    def shown(self, screen: Screen) -> Any:
        return {
            "gold": sorted(screen.rows("#ranks li")),
            "ships": self.own_labels(screen),
            "panel": screen.rows("#panel h2"),
        }

    def expected(self) -> Any:
        gold = [[name, str(100 - 8 * int(salt))] for name, salt in self.scores()]
        return {"gold": gold, "ships": [self.ann.name, self.bob.name], "panel": []}


class World(Game):
    """A turn says a new name, which the avatar takes. When both play, they also walk."""

    template = "world"
    logins = "plugin"
    synced_field = 'name: str = nearby("")\n\n    def on_join'
    edits: ClassVar = {
        "speed = 5.0  # tiles": "speed = 0.5  # tiles",
        '.say", rate_hz=2': '.say", rate_hz=50',
        'self.emit("said"': 'self.name = text.removeprefix("I am "); self.emit("said"',
        "self.name = profiles": "self.name = self.name or profiles",
    }
    TOLERANCE_PIXELS = 2

    def enter(self) -> None:
        for player in self.screens:
            self.act(player)
        self.check()

    def name_of(self, player: Screen) -> str:
        return f"{player.name} {self.turns.count(player)}"

    def act(self, player: Screen) -> None:
        player.until("!document.getElementById('loading')")
        player.say(f"I am {self.name_of(player)}")

    def play_both(self) -> None:
        super().play_both()
        self.walk(self.ann, witness=self.bob)
        self.walk(self.bob, witness=self.ann)

    def walk(self, player: Screen, witness: Screen) -> None:
        witness.sees(f"I am {self.name_of(player)}")
        before = self.offset(witness)
        with player.holding("KeyA" if self.turns.count(player) > 1 else "KeyD"):
            wait_for("a step", lambda: abs(self.offset(witness) - before) > 2 * self.TOLERANCE_PIXELS)
        self.check()

    def offset(self, screen: Screen) -> float:
        """How far to the right of Ann a screen draws Bob. Close labels are stacked, in any order."""
        labels = screen.labels()
        return labels[self.name_of(self.bob)][0] - labels[self.name_of(self.ann)][0]

    def check(self) -> None:
        super().check()
        for screen in self.screens:
            assert screen.rows("#name") == [[self.name_of(screen)]]
        wait_for(
            "the same positions on both screens",
            lambda: abs(self.offset(self.ann) - self.offset(self.bob)) < self.TOLERANCE_PIXELS,
        )

    def shown(self, screen: Screen) -> Any:
        return {"names": self.own_labels(screen), "note": screen.rows("#message")}

    def expected(self) -> Any:
        return {"names": [self.name_of(player) for player in self.screens], "note": []}


class Survival(World):
    template = "survival"
    edits: ClassVar = {**World.edits, "DAY_S = 120": "DAY_S = 3600"}
