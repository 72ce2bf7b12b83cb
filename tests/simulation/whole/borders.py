"""A crowd trades and builds across the borders between two groups, with the real workers and gateways.

A run kills a worker before one numbered effect. The swarm has the random faults.
"""

from __future__ import annotations

from tests.failures.border_crowd import GAME, KINDS, Carrier, audit
from tests.simulation.whole.bots import Bot
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.failpoints import Failpoints
from tests.simulation.whole.trade import apart, kill_worker
from tests.simulation.whole.world import WholeWorld

DONE_S = 40.0
ACTION_S = (0.02, 0.2)
CALLED = 0.3
"""The fraction of actions that are requests rather than inputs."""


class Hero(Bot):
    """Joins the world, and acts until `actions` is used up."""

    def __init__(self, world, user, others):
        self.actions = 0
        self.carrier = Carrier(world.random, others, lambda frame: self.online and self._send(frame))
        self._has_joined = False
        super().__init__(world, user, others, [], 0)
        self._act()

    @property
    def done(self):
        return super().done and not self.actions and self.carrier.is_acknowledged

    def _entered(self, reply):
        super()._entered(reply)
        if self.online and not self.number:
            self._ask({"msg": "room.join", "room": "realm", "chunks": True})

    def _dial(self):
        self.carrier.state.restart()
        super()._dial()

    def _event(self, event):
        if event["msg"] == "room.shared":
            self.carrier.receive(event)
        elif event["msg"] != "room.rejected":
            super()._event(event)

    def _act(self):
        self.world.after(self.world.random.uniform(*ACTION_S), self._act)
        if self.actions and self.online and self.carrier.state.zone:
            self.actions -= 1
            method, arguments = self.carrier.next_action()
            if self.world.random.random() < CALLED and method != "avatar.walk":
                self._ask({"msg": method, "room": "realm", **arguments})
            else:
                self.carrier.input(method, arguments)


class Crowd:
    """One run. `drops` and `crossings` say how much has happened."""

    def __init__(self, seed, players):
        self.world = world = WholeWorld(seed, plugins=(GAME,))
        world.settings.window_s, world.settings.history_days = 120, 1
        self.users = [f"hero{number}" for number in range(players)]
        self.heroes = []
        self.drops = self.crossings = 0

    def run(self, actions, failpoints):
        world = self.world
        with simulated_environment(world), failpoints.watching():
            for node in world.nodes.values():
                world.boot(node)
            world.run_until(0.4)
            self.heroes = [Hero(world, user, self.users) for user in self.users]
            self._until(lambda: all(hero.done for hero in self.heroes))
            failpoints.armed = True
            for hero in self.heroes:
                hero.actions = actions
            self._until(lambda: not any(hero.actions for hero in self.heroes))
            failpoints.armed = False
            self._finish()
            world.end()
        return self

    def _finish(self):
        # Inputs may be lost, so one more shows that every player is served again.
        self.world.run_until(self.world.now + 1.0)
        for hero in self.heroes:
            hero.carrier.input("avatar.steer", {"dx": 0, "dy": 0})
        self._until(lambda: all(hero.done for hero in self.heroes))
        self._until(lambda: not self.world.judge.still_pending())
        groups = self.world.judge.folded.values()
        self.drops = audit(
            {kind: [row for g in groups for row in g.of_kind(kind)] for kind in KINDS}, self.users
        )
        self.crossings = sum(hero.carrier.crossings for hero in self.heroes)

    def _until(self, is_done):
        end = self.world.now + DONE_S
        while not is_done():
            waiting = [(hero.user, hero.open, hero.carrier._pending) for hero in self.heroes if not hero.done]
            assert self.world.now < end, self.world.judge.still_pending() or waiting
            self.world.run_until(self.world.now + 0.02)


SHORT_RUN = {"seed": 3, "players": 3}
SHORT_ACTIONS = 8


def effects_of_a_short_run():
    """Return the numbers of the effects before which a crash makes a difference."""
    failpoints = Failpoints()
    crowd = Crowd(**SHORT_RUN).run(SHORT_ACTIONS, failpoints=failpoints)
    assert crowd.drops and crowd.crossings
    return apart(failpoints.hits)


def run_with_crash(number):
    """Repeat the short run, and kill the worker that is about to have the effect with this number."""
    crowd = Crowd(**SHORT_RUN)
    failpoints = Failpoints(number, lambda process: kill_worker(crowd, process))
    crowd.run(SHORT_ACTIONS, failpoints=failpoints)
    assert len(failpoints.hits) >= number
