"""A crowd trades and builds across borders between groups, while nodes are killed and groups split."""

import os
import random
import signal
import socket
import threading
import time
from contextlib import suppress

import msgpack
import psycopg

from connserver.storage.outbox_state import OUTBOX_MESSAGE
from tests.failures.border_crowd import KINDS, Carrier, audit
from tests.failures.nodes import World
from tests.failures.wire import JSON, MessageSplitter, frame
from tests.support.cluster import wait_for

PLAYERS = 24
ACTION_S = 0.25
SILENCE_S = 5.0
"""A player whose inputs are not acknowledged for this long tries another gateway."""
SPLITS = 3
FULL_S = 180.0
PLAY_S = 1.0
"""How long the crowd plays between two faults."""

NEWEST = """
SELECT oid, data FROM (
    SELECT DISTINCT ON (oid) oid, kind, data
    FROM (SELECT 0 AS round, * FROM objects UNION ALL SELECT * FROM newer) AS stored ORDER BY oid, round DESC
) AS newest WHERE kind = %s AND data IS NOT NULL
"""


class Player(threading.Thread):
    """Plays through any gateway that answers. After a lost connection, it logs in and joins again."""

    def __init__(self, world, user, users, seed):
        super().__init__(daemon=True)
        self.user, self.is_stopped = user, False
        self._random = random.Random(f"{seed} {user}")
        self._gateways = world.gateways
        self.carrier = Carrier(self._random, users, self._send)

    def _send(self, message):
        self._socket.sendall(frame(JSON, message))

    def run(self):
        while not self.is_stopped:
            with suppress(OSError), socket.create_connection(self._random.choice(self._gateways), 1) as link:
                self._socket = link
                self._play()
            time.sleep(ACTION_S)

    def _play(self):
        self.carrier.joined_again()
        self._send({"msg": "login", "user": self.user})
        self._send({"msg": "room.join", "room": "realm", "chunks": True, "id": 1})
        splitter, served_at, act_at = MessageSplitter(JSON), time.monotonic(), 0.0
        self._socket.settimeout(ACTION_S)
        while not self.is_stopped and time.monotonic() - served_at < SILENCE_S:
            with suppress(TimeoutError):
                data = self._socket.recv(65_536)
                if not data:
                    return
                for message in splitter.feed(data):
                    if message["msg"] == "room.shared":
                        self.carrier.receive(message)
                        served_at = time.monotonic()
            if self.carrier.state.zone and time.monotonic() >= act_at:
                act_at = time.monotonic() + ACTION_S
                self.carrier.input(*self.carrier.next_action())


def run(world: World, kills: int, seed: int) -> int:
    """Kill this many nodes and split three groups, then audit the archive. Returns the exit status."""
    chance = random.Random(seed)
    users = [f"hero{number}" for number in range(PLAYERS)]
    players = [Player(world, user, users, seed) for user in users]
    for player in players:
        player.start()
    wait_for("all players", lambda: all(player.carrier.state.zone for player in players), FULL_S)
    split_after = [kills * number // (SPLITS + 1) for number in range(1, SPLITS + 1)]
    for number in range(kills):
        for _ in range(split_after.count(number)):
            group = chance.choice(sorted(world.primaries()))
            done = world.nodes["n1"].run("group", "split", str(group), "--yes")
            assert done.returncode == 0, done.stderr
            print(f"group {group} was split", flush=True)
            wait_for("all groups", world.in_full, FULL_S)
        time.sleep(PLAY_S)
        node = world.nodes[chance.choice(sorted(set(world.primaries().values())))]
        for mark in node.processes():
            with suppress(ProcessLookupError):
                os.kill(mark.pid, signal.SIGKILL)
        node.kill()
        world.up(FULL_S)
        crossings = sum(player.carrier.crossings for player in players)
        print(f"kill {number + 1} of {kills}: {node.name}; {crossings} crossings", flush=True)
    for player in players:
        player.is_stopped = True
    for player in players:
        player.join()
    objects = wait_for("a world at rest", lambda: _at_rest(world), FULL_S)
    drops, changed = audit(objects, users), sum(hero["changed_tiles"] for _, hero in objects["hero"])
    bugs = world.bugs()
    print(
        *sorted(bugs),
        f"{len(users)} avatars, and the coins and items of {drops} drops, each exist once",
        f"walls and wood add up after {changed} changes of tiles",
        sep="\n",
    )
    return int(bool(bugs))


def _at_rest(world):
    """Return the archived objects once all avatars are offline, and nothing is in flight."""
    with psycopg.connect(world.database.dsn) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        objects = {
            kind: [(oid % 2**64, msgpack.unpackb(data)) for oid, data in connection.execute(NEWEST, (kind,))]
            for kind in (*KINDS, OUTBOX_MESSAGE)
        }
    are_offline = len(objects["hero"]) >= PLAYERS and not any(hero["zone"] for _, hero in objects["hero"])
    return objects if are_offline and not objects["cs.call"] and not objects[OUTBOX_MESSAGE] else None
