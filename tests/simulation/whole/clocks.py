"""Players walk in a world while the system clocks of its machines are wrong, and are set."""

from __future__ import annotations

from contextlib import contextmanager
from itertools import pairwise
from math import dist

from tests.failures.border_crowd import CORNER
from tests.simulation.whole.borders import Crowd, Hero
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.processes import WALL_S

POLL_S = 0.25


class Walker(Hero):
    """Knows the time only from the server's replies. `samples` are (true time, world time, Unix time)."""

    def __init__(self, world, user):
        self.samples = []
        super().__init__(world, user, [])
        self._poll()

    def _poll(self):
        self.world.after(POLL_S, self._poll)
        if self.online:
            self._send({"msg": "time", "id": "clock"})

    def _hear(self, message):
        if message.get("id") != "clock":
            super()._hear(message)
        elif "time" in message:
            time = message["time"]
            self.samples.append((self.world.now, time, time + message.get("unix_offset", 0.0)))

    @property
    def time(self):
        at, time, _ = self.samples[-1]
        return time + self.world.now - at

    @property
    def on_screen(self):
        state = self.carrier.state
        return state.entities[state.avatar].route.position(self.time)


class ClockRun(Crowd):
    """A cluster whose monotonic clocks are exact."""

    @contextmanager
    def running(self, *errors_s):
        with simulated_environment(self.world):
            self.set_clocks(*errors_s)
            for node in self.world.nodes.values():
                node.rate = 1.0
                self.world.boot(node)
            self.wait(1)
            self.heroes = [Walker(self.world, user) for user in self.users]
            self._until(lambda: all(hero.done and hero.samples for hero in self.heroes))
            yield self
            self.world.end()
        for hero in self.heroes:
            assert all(before[1] <= after[1] for before, after in pairwise(hero.samples)), "time went back"

    def set_clocks(self, *errors_s):
        for node, error_s in zip(self.world.whole_nodes, errors_s, strict=True):
            node.clock_error_s = error_s

    def wait(self, seconds):
        self.world.run_until(self.world.now + seconds)

    def restart(self, *errors_s):
        for node in self.world.whole_nodes:
            self.world.kill(node, "all")
        self.set_clocks(*errors_s)
        self.world.heal()
        self.wait(5)

    @property
    def date_error_s(self):
        """How far the Unix time that players are told is from the true one."""
        return max(abs(unix - WALL_S - at) for at, _, unix in (hero.samples[-1] for hero in self.heroes))

    @property
    def drift_s(self):
        """How much world time has gained or lost on the true time."""
        leads = [[time - at for at, time, _ in hero.samples] for hero in self.heroes]
        return max(abs(max(lead[-4:]) - max(lead[:4])) for lead in leads)

    def check_walking(self):
        """Assert that players in all four zones see their avatars walk, at the right speed."""
        for number, hero in enumerate(self.heroes):
            x, y = CORNER + (-12, 8)[number % 2], CORNER + (-8, 8)[number // 2 % 2]
            hero.carrier.input("realm.jump", {"x": x, "y": y})
        self._until(lambda: all(hero.done for hero in self.heroes))
        self.wait(0.3)
        starts = [hero.on_screen for hero in self.heroes]
        for hero, (x, y) in zip(self.heroes, starts, strict=True):
            hero.carrier.input("avatar.walk", {"x": x + 20, "y": y})
        self.wait(0.5)
        for hero, start in zip(self.heroes, starts, strict=True):
            state = hero.carrier.state
            assert 0.3 < dist(start, hero.on_screen) / state.entities[state.avatar]["speed"] < 0.6
