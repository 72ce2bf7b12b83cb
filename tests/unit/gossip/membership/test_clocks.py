"""The nodes agree on the time, whatever their system clocks and the network do."""

import pytest

from connserver.protocol.records import replace
from gossip.alerts.local import clock_alerts
from gossip.membership.clocks import STEP_AFTER_S, Clocks

DATE, BEAT_S = 1_800_000_000.0, 0.2


class Cluster:
    def __init__(self, *errors_s, latency_s=0.001):
        self.now, self.errors_s, self.latency_s, self.has_players = 0.0, list(errors_s), latency_s, True
        self.stood_still_s = [0.0] * len(errors_s)
        self.nodes = [self.boot(number) for number in range(len(errors_s))]
        self.down = set()

    def boot(self, n):
        return Clocks(
            f"n{n}",
            len(self.errors_s),
            lambda: self.now + 99 * n - self.stood_still_s[n],
            lambda: self.system(n),
        )

    def system(self, n):
        return DATE + self.now + self.errors_s[n]

    def start(self):
        self.run(BEAT_S)
        reading = self.nodes[0].start()
        self.nodes[0].advance_world(replace(reading, world=reading.unix))
        self.run(1)
        return self

    def run(self, seconds):
        up = {n: node for n, node in enumerate(self.nodes) if n not in self.down}
        for _ in range(round(seconds / BEAT_S)):
            self.now += BEAT_S - self.latency_s
            for node in up.values():
                node.tick(lambda: self.has_players)
            heartbeats = [(n, self.system(n), node.read()) for n, node in up.items()]
            self.now += self.latency_s
            for sender, *clocks in heartbeats:
                for n in up.keys() - {sender}:
                    up[n].receive(f"n{sender}", *clocks)

    def check(self, unix, world, within=0.06):
        for n in {*range(len(self.nodes))} - self.down:
            reading, true = self.nodes[n].read(), DATE + self.now
            assert (reading.unix - true, reading.world - true) == pytest.approx((unix, world), abs=within), n

    def alerts(self):
        return {alert.about for node in self.nodes for alert in clock_alerts(node, node.read().monotonic)}


def test_synchronized_nodes_agree_exactly_despite_latency():
    cluster = Cluster(0, 0, 0, latency_s=0.03).start()
    cluster.run(20)
    cluster.check(0, 0, within=0.001)
    assert not cluster.alerts()


def test_a_long_latency_causes_no_drift():
    cluster = Cluster(0, 0, 0, latency_s=0.12).start()
    cluster.run(60)
    cluster.check(0, 0, within=0.25)


@pytest.mark.parametrize("error_s", [300, -1e9])
@pytest.mark.parametrize("down", [set(), {2}, {1, 2}])
def test_one_wrong_clock_never_decides(error_s, down):
    cluster = Cluster(error_s, 0, 0).start()
    assert cluster.alerts() == {"node:n0"}
    cluster.down, cluster.has_players = down, False
    cluster.run(2 * STEP_AFTER_S)
    cluster.check(0, 0)


def test_the_third_node_settles_a_disagreement_at_the_start():
    cluster = Cluster(-300, 0, 0)
    cluster.down = {2}
    cluster.start().down = set()
    cluster.run(1)
    cluster.check(0, 0)


@pytest.mark.parametrize("size", [1, 3])
def test_minutes_are_slewed_with_an_alert_until_the_players_have_left(size):
    cluster = Cluster(*[300] * size).start()
    cluster.errors_s = [0] * size
    cluster.run(20)
    cluster.check(299, 300)
    assert cluster.alerts() == {"cluster"}
    cluster.has_players = False
    cluster.run(1)
    cluster.check(0, 300)
    assert not cluster.alerts()


def test_a_brief_jump_of_a_year_is_ignored():
    cluster = Cluster(0).start()
    cluster.errors_s = [3e7]
    cluster.run(STEP_AFTER_S - 1)
    cluster.check(0, 0, within=1)


@pytest.mark.parametrize("paused", [0, 1])
def test_a_paused_machine_catches_up_without_holding_the_others_back(paused):
    cluster = Cluster(0, 0, 0).start()
    cluster.down = {paused}
    cluster.run(10)
    cluster.down, cluster.stood_still_s[paused], cluster.errors_s[paused] = set(), 10, -10
    cluster.run(1)
    cluster.check(0, 0)


def test_a_backlog_of_heartbeats_does_not_set_a_node_back():
    cluster, backlog = Cluster(0, 0, 0).start(), []
    cluster.down = {1}
    for _ in range(50):
        cluster.run(BEAT_S)
        backlog.append((cluster.system(0), cluster.nodes[0].read()))
    cluster.down = set()
    for clocks in backlog:
        cluster.nodes[1].receive("n0", *clocks)
        cluster.check(0, 0)
