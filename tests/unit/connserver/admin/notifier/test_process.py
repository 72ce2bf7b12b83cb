"""The notifiers of several hosts, with a virtual clock, a model of gossip and a mock webhook."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from connserver.admin.notifier.process import NotifierJob
from connserver.cluster.admin_api.status import Alert, GetStatus, Notifiers
from connserver.config import ClusterConfig, LocalConfig, NodeConfig
from connserver.config.schema import AlertsConfig
from connserver.errors import ClusterError
from gossip.alerts.registry import SEVERITIES
from tests.support.status import cluster_status, gateway_status, group_status, node_status

BEGIN, END = "CRITICAL storage-down (storage)", "RESOLVED storage-down (storage)"


class Hosts:
    def __init__(self, folder, webhook, names=("n1", "n2", "n3")):
        self.folder, self.states = folder, dict.fromkeys(names, "alive")
        self.now, self.jobs, self.reports, self.alerts = 0, {}, {}, []
        self.group, self.has_gossip = "ready", True
        for name in names:
            (folder / name).mkdir()
            webhook.write_files(folder / name)
            self.start(name)
        self.run(30)

    def start(self, name):
        folder = self.folder / name
        admin = SimpleNamespace(
            config=ClusterConfig(
                nodes=tuple(NodeConfig(name=each) for each in self.states),
                alerts=AlertsConfig(
                    webhook_file=folder / "webhook.url", heartbeat_file=folder / "heartbeat.url"
                ),
                local=LocalConfig(node=name),
            ),
            clock=SimpleNamespace(monotonic=lambda: self.now),
            locations=SimpleNamespace(cluster_dir=folder),
            on_node=lambda node: nullcontext(self),
        )
        self.jobs[name], self.states[name] = NotifierJob(admin), "alive"

    def stop(self, name, state="dead"):
        del self.jobs[name]
        self.states[name], self.reports[name] = state, replace(self.reports[name], ticket=0)

    def call(self, request, timeout_s):
        if not self.has_gossip:
            raise ClusterError("no reply")
        if isinstance(request, GetStatus):
            return cluster_status(
                nodes=[node_status(*item) for item in self.states.items()],
                groups=[group_status(0, state=self.group)],
                gateways=[gateway_status("gw-n1-0")],
                alerts=self.alerts,
            )
        self.reports[request.report.node] = request.report
        return Notifiers([*self.reports.values()])

    def run(self, seconds, *alerts):
        """Let time pass with these alerts, each as "name subject". Their texts keep changing."""
        for _ in range(seconds // 5):
            self.now += 5
            failing = [f"notifier-failed node:{name}" for name, job in self.jobs.items() if job.problem]
            pairs = map(str.split, [*alerts, *failing])
            self.alerts = [
                Alert("", SEVERITIES[name], f"at {self.now}", about, name) for name, about in pairs
            ]
            for job in self.jobs.values():
                job.run(0.0, retry_now=False)


@pytest.fixture
def hosts(tmp_path, webhook):
    return Hosts(tmp_path, webhook)


@pytest.mark.parametrize("seconds", [0, 15, 20, 60])
@pytest.mark.parametrize("victims", ["", "n1", "n2", "n1 n2"])
def test_one_message_each_whoever_dies_and_when(hosts, webhook, victims, seconds):
    hosts.run(seconds, "storage-down storage")
    for name in victims.split():
        hosts.stop(name)
    hosts.run(60, "storage-down storage")
    assert webhook.headlines == [BEGIN]
    for name in victims.split():
        hosts.start(name)
    hosts.run(120)
    assert webhook.headlines == [BEGIN, END]


def test_a_restart_of_all_hosts_repeats_nothing(hosts, webhook):
    hosts.run(30, "storage-down storage")
    hosts.reports.clear()
    for name in hosts.states:
        hosts.start(name)
    hosts.group = "starting"
    hosts.run(150, "group-unserved group:0")
    hosts.group = "ready"
    hosts.run(90, "storage-down storage")
    hosts.run(90)
    assert webhook.headlines == [BEGIN, END]


def test_stopping_machines_is_reported_only_if_one_is_left_running(hosts, webhook):
    hosts.stop("n1", "stopped")
    hosts.stop("n2", "stopped")
    hosts.run(170, "group-unserved group:0")
    assert not webhook.posts
    hosts.run(20, "group-unserved group:0")
    assert len(webhook.posts) == 1


def test_a_brief_alert_is_sent_only_if_it_recurs(hosts, webhook):
    for pause_s, expected in ((90, []), (20, [BEGIN])):
        for _ in range(5):
            hosts.run(10, "storage-down storage")
            hosts.run(pause_s)
        assert webhook.headlines == expected


def test_a_flapping_alert_stays_open(hosts, webhook):
    for _ in range(8):
        hosts.run(30, "storage-down storage")
        hosts.run(150)
    assert webhook.headlines == [BEGIN, END, BEGIN, END, BEGIN]


def test_many_warnings_share_messages_and_delay_no_critical_alert(hosts, webhook):
    warnings = [f"ticks-late group:{number}" for number in range(200)]
    for count in range(190, 200):
        hosts.run(20, *warnings[:count])
    assert len(webhook.posts) == 1 and "and 185 more" in webhook.posts[0].text
    hosts.run(20, *warnings, "storage-down storage")
    assert webhook.headlines[1].startswith(BEGIN)
    assert [post.headers["Priority"] for post in webhook.posts] == ["3", "5"]


def test_the_death_of_a_node_resolves_none_of_its_alerts(hosts, webhook):
    hosts.run(70, "disk-low node:n3")
    hosts.stop("n3")
    hosts.run(700)
    assert webhook.headlines == ["WARNING disk-low (node:n3)"]


def test_another_host_delivers_what_the_sender_cannot(hosts, webhook, tmp_path):
    (tmp_path / "n1/webhook.url").write_text(webhook.url.replace("http", "https") + "/topic")
    (tmp_path / "n2/webhook.url").unlink()
    hosts.run(50, "storage-down storage")
    assert webhook.headlines == [BEGIN]
    assert [bool(job.problem) for job in hosts.jobs.values()] == [False, True, False]


def test_a_failing_webhook_is_visible_and_loses_nothing(hosts, webhook):
    webhook.status = 404
    hosts.run(60, "storage-down storage")
    webhook.heartbeats = 0
    hosts.run(600)
    assert all("HTTP status 404" in job.problem for job in hosts.jobs.values())
    assert not webhook.heartbeats and len(webhook.posts) < 25
    webhook.status, webhook.posts = 200, []
    hosts.run(1_000)
    assert webhook.headlines == [BEGIN, END] and not any(job.problem for job in hosts.jobs.values())


def test_all_hosts_obey_retry_after(hosts, webhook):
    webhook.status, webhook.reply_headers = 429, {"Retry-After": "99.5"}
    hosts.run(115, "storage-down storage")
    assert len(webhook.posts) == 1
    hosts.run(5, "storage-down storage")
    assert len(webhook.posts) == 2


def test_heartbeats_stop_while_the_game_is_not_served(hosts, webhook):
    hosts.run(60)
    hosts.group = "unavailable"
    hosts.run(300)
    assert webhook.heartbeats == 2 * 3


def test_heartbeats_that_keep_failing_raise_the_alert(hosts, webhook):
    webhook.status = 404
    hosts.run(120)
    assert not hosts.jobs["n1"].problem
    hosts.run(60)
    assert hosts.jobs["n1"].problem.startswith("Heartbeats are not delivered")


def test_the_only_host_reports_its_gossip_process_even_if_it_cannot_write(tmp_path, webhook):
    hosts = Hosts(tmp_path, webhook, ["n1"])
    (tmp_path / "n1/notices.json").mkdir()
    hosts.has_gossip = False
    hosts.run(120)
    hosts.has_gossip = True
    hosts.run(60)
    assert webhook.headlines == ["CRITICAL node-failed (cluster)", "RESOLVED node-failed (cluster)"]
