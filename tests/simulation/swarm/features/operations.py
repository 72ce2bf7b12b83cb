"""Operators split groups, move primaries, and look at the game."""

from __future__ import annotations

from functools import partial

from connserver.admin import calls, objects, rooms, usage, worlds
from connserver.admin.nodes import failover, groups, growth
from connserver.admin.players import moderation, purchases, sessions, users
from connserver.admin.plugins import plugin_secrets
from connserver.admin.plugins.operations import list_plugins
from connserver.cluster.admin_api.status import GetStatus
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.cluster.operator import TracedProgress
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.players import REALM
from tests.simulation.swarm.stored import HOLDERS, Stored

MAX_GROUPS = 3
LISTINGS = (
    calls.list_parked_calls,
    calls.list_waiting_jobs,
    list_plugins,
    moderation.list_reports,
    objects.count_kinds,
    objects.list_objects,
    plugin_secrets.list_secrets,
    purchases.list_unclaimed,
    rooms.list_rooms,
    sessions.list_sessions,
    usage.list_methods,
    users.list_users,
    worlds.list_zones,
    partial(worlds.get_map_outline, world=REALM, map="land"),
)


class Operations(Feature):
    def patches(self) -> list[Patch]:
        return [
            (groups, "POLL_INTERVAL_S", 0.2),
            # Simulated machines have neither memory nor ports.
            (growth, "forecast_memory", lambda *arguments: []),
            (growth, "check_ports", lambda *arguments: {}),
        ]

    @action(0.7, blocks=True)
    def split(self, turn: Turn) -> None:
        existing = list(self.admin.groups)
        if len(existing) < MAX_GROUPS:
            groups.split_group(
                self.admin, turn.pick(existing), approve=lambda plan: None, progress=TracedProgress()
            )
            self.world.coverage["splits"] += 1

    @action(0.2, blocks=True)
    def grow(self, turn: Turn) -> None:
        growth.grow_groups(self.admin, MAX_GROUPS, approve=lambda plan: None, progress=TracedProgress())

    @action(1, blocks=True)
    def fail_over(self, turn: Turn) -> None:
        if not self.world.alone:
            failover.fail_over(self.admin, turn.pick(list(self.admin.groups)))

    @action(4, blocks=True)
    def list_something(self, turn: Turn) -> None:
        turn.pick(LISTINGS)(self.admin)

    @action(2, blocks=True)
    def show_object(self, turn: Turn) -> None:
        oid = turn.pick(self.run.stored().references(*HOLDERS, "arena", "diary"))
        objects.get_object(self.admin, oid)
        objects.get_transients(self.admin, oid)

    @action(0.5, blocks=True)
    def delete_object(self, turn: Turn) -> None:
        for oid in self.run.stored().references(turn.pick(("diary", "door", "wolf")))[:1]:
            objects.delete_object(self.admin, oid)

    @action(1)
    def scrape_metrics(self, turn: Turn) -> None:
        for seat in self.world.primaries():
            seat.process.loop.call_soon(seat.worker._metrics)

    def check_settled(self, stored: Stored) -> None:
        operations = self.admin.call(GetStatus()).operations
        require(not operations, "an operation does not end", operations)
