"""Players of the `counter` plugin and their operator, for tests that lose a database."""

from contextlib import closing

from connserver.client import SyncClient
from connserver.cluster.admin_api.status import GetStatus

PLAYERS = [f"p{number}" for number in range(8)]


def play(cluster):
    """Let every player count once more, and return the counts."""
    counts = set()
    for name in PLAYERS:
        with closing(SyncClient(f"127.0.0.1:{cluster.ports[0]}", user=name, timeout_s=60)) as player:
            counts.add(player.call("counter.add")["value"])
    return counts


def groups(cluster):
    with cluster.admin() as admin:
        return admin.call(GetStatus()).groups


def alerts(cluster):
    return {alert["name"]: alert["text"] for alert in cluster.status()["alerts"]}


def succeed(cluster, *words):
    done = cluster.cli(*words, timeout_s=90)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
