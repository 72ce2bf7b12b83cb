"""With timeouts that stay within the retries, each target sees each sender's calls in the order sent."""

from collections import Counter, defaultdict
from functools import cache
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from connserver import Context, Object, Plugin, Ref, Result
from connserver.limits import HANDLER_RETRIES
from connserver.protocol.ids import format_oid
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.kernel.waiting.call_order import CallOrder
from partition.loading.assembly import assemble
from partition.objects.tracking.edits import unpack
from partition.testing.faults import INJECTED
from tests.simulation.bank.groups import MAX_GROUPS, Cluster
from tests.simulation.bank.runs import Customer

plugin, TIMEOUTS = Plugin("mail", "1"), Counter()


@plugin.kind("player")
class Player(Object):
    sent: int = 0
    gold: int = 0
    inbox: list[tuple[str, int]] = []


def receive(me, sender, number, key):
    me.inbox.append((sender, number))
    if TIMEOUTS[key]:
        TIMEOUTS[key] -= 1
        raise HandlerTimeout(INJECTED)


@plugin.internal
def letter(ctx: Context, me: Player, sender: str, number: int, serial: int) -> None:
    receive(me, sender, number, serial)


@plugin.internal
def parcel(ctx: Context, me: Player, sender: str, number: int, serial: int) -> None:
    receive(me, sender, number, serial)


@plugin.internal
def delivered(ctx: Context, me: Player, result: Result) -> None:
    assert result.ok


@plugin.internal
def trade(ctx: Context, me: Player, other: Player) -> None:
    other.gold += 1


@plugin.method("mail.send")
def send(ctx: Context, me: Player, to: Ref[Player], serial: int) -> None:
    me.sent += 1
    then = None if serial % 3 else delivered
    ctx.call(to, parcel if serial % 2 else letter, then=then, sender=me.named, number=me.sent, serial=serial)


@plugin.method("mail.lend")
def lend(ctx: Context, me: Player, to: Ref[Player]) -> None:
    ctx.call(to, trade, other=me)


@cache
def table():
    return assemble([plugin])


def inject_fault(cluster):
    dice, replica = cluster.random.random(), cluster.random.choice(cluster.replicas)
    if dice < 0.4:
        cluster.crash(replica, cluster.random.choice((0, 0.2)))
    elif dice < 0.5 and len(cluster.replicas) < MAX_GROUPS:
        cluster.splitting = cluster.splitting or replica
    elif dice < 0.6:
        cluster.reload(replica, table())
    else:
        cluster.stall_stream(cluster.random.choice(cluster.replicas), replica, 0.3)


def run(seed, steps=600):
    """Three players write to each other, while their objects are lent, and groups crash and split."""
    TIMEOUTS.clear()
    cluster = Cluster(seed, table(), 1 + seed % 4)
    random = cluster.random
    players = [Customer(SimpleNamespace(cluster=cluster), f"{name}{seed}") for name in ("ann", "bob", "eve")]
    for _ in range(20):
        cluster.step()
    for serial in range(steps):
        sender, to = random.choice(players), format_oid(random.choice(players).oid)
        if (dice := random.random()) < 0.5:
            most = HANDLER_RETRIES - 1  # the circuit breaker can fail one more attempt
            TIMEOUTS[serial] = random.choice((1, 1, 1, 2, most)) if random.random() < 0.06 else 0
            sender.ask("mail.send", to=to, serial=serial)
        elif dice < 0.7:
            sender.ask("mail.lend", to=to)
        elif dice < 0.73:
            inject_fault(cluster)
        cluster.step()
    deadline = cluster.now + 120
    while any(each.unanswered for each in players) or any(
        each.has("cs.waiting", "cs.parcel", "cs.call", "cs.loan") for each in cluster.replicas
    ):
        assert cluster.now < deadline, "live: calls are still waiting"
        cluster.step()

    images = [image for replica in cluster.replicas for image in replica.committed.values()]
    fields = [unpack(image.data) for image in images if image.oid in {each.oid for each in players}]
    seen = defaultdict(list)
    for target, player in enumerate(fields):
        for sender, number in player["inbox"]:
            seen[sender, target].append(number)
    assert all(numbers == sorted(set(numbers)) for numbers in seen.values()), f"order: {seen}"
    assert sum(map(len, seen.values())) == sum(player["sent"] for player in fields), "once: calls are lost"
    return cluster.counts


def test_a_short_run():
    assert run(2, steps=200)["failed handlers"]


@pytest.mark.slow
def test_random_faults():
    assert sum(map(run, range(24)), Counter()).keys() >= {"failed handlers", "lost turns", "splits"}


@pytest.mark.slow
def test_calls_that_do_not_queue_are_caught():
    with (
        patch.object(CallOrder, "must_wait", return_value=False),
        pytest.raises(AssertionError, match="order"),
    ):
        run(2)
