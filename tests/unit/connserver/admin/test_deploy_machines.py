"""What `deploy` decides for several machines, from their surveys. See also tests/deploy."""

from __future__ import annotations

import errno
import json
import tomllib
from base64 import b64encode
from hashlib import sha256
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner

from connserver.admin.deploy import execution, machines, upload
from connserver.admin.deploy import plan as planning
from connserver.admin.deploy.cluster_settings import settings_digest, with_cluster_settings, with_hosts
from connserver.admin.deploy.domain import Domain
from connserver.admin.deploy.layout import AddressOrder, Manifest
from connserver.admin.deploy.order import Facts
from connserver.admin.deploy.server import outcome
from connserver.admin.deploy.ssh import ConnectionLost, Server
from connserver.admin.operations import ignore
from connserver.cli import deploy
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.status import StorageStatus
from connserver.cluster.states import BACKUP, BACKUP_NOT_TAKEN, CERTIFICATES
from connserver.config import ClusterConfig, LocalConfig, NodeConfig
from connserver.config.active_settings import InForce
from connserver.config.load import load_for_other_host
from connserver.config.schema import HttpsConfig
from connserver.errors import ClusterError
from tests.support.admin import VirtualClock
from tests.support.status import cluster_status, group_status, node_status, process_status

SETTINGS = """\
[cluster]
name = "vale"
[auth]
provider = "plugin"
[https]
domain = "game.test"
"""
GROWN = f'{SETTINGS}[[nodes]]\nname = "n1"\nhost = "10.0.0.1"\n[storage]\ndsn_file = "database.secret"\n'
EDIT = "[log]\nlevel = 'error'\n"
HOME = "/opt/connserver-vale"


class Machine(Server):
    """root@mNUMBER. Its connections to a HOST/PORT that contains `blocked` time out."""

    def __init__(
        self, number: int, blocked: str = "nothing", round_trip_us: int = 500, **fields: str
    ) -> None:
        super().__init__(f"root@m{number}")
        self.blocked, self.round_trip_us = blocked, round_trip_us
        addresses = f"11.0.0.{number} 172.17.0.1 10.0.0.{number}"
        self.fields = {"apt": "yes", "systemd": "yes", "identity": number, "addresses": addresses} | fields

    def read(self, script: str, *arguments: str) -> bytes:
        if "/dev/tcp" in script:
            reached = (each for each in arguments if self.blocked not in each)
            return "".join(f"reached {each} {self.round_trip_us}\n" for each in reached).encode()
        return "".join(f"{key}={value}\0" for key, value in self.fields.items()).encode()


def status(nodes="123", dead="", **group) -> str:
    """n1 has the database."""
    found = cluster_status(
        nodes=[node_status(f"n{each}", "dead" if each in dead else "alive") for each in nodes],
        groups=[group_status(0, [f"n{each}" for each in nodes], **group)],
        storage=StorageStatus(state="ok", lag_ops=0, error="", node="n1"),
    )
    return json.dumps(to_document(found))


def member(number, nodes="123", *, dead="", cluster="a", version=5, settings=GROWN, **fields) -> Machine:
    """A machine that runs the game. Without `nodes`, it is the only one."""
    tables = [{"name": f"n{each}", "host": f"10.0.0.{each}"} for each in nodes] or [{"name": f"n{number}"}]
    documents = {
        f"node/n{number}/settings": {"in_force": {"number": version, "text": json.dumps({"nodes": tables})}},
        f"node/n{number}/placement": {"id": cluster, "groups": [[]]},
        "record": {"settings": [settings_digest(SETTINGS), sha256(SETTINGS.encode()).hexdigest()]},
    }
    known = {key: json.dumps(document) for key, document in documents.items()} | {
        "command": f"{HOME}/environments/same/bin/python --cluster {HOME}/game/cluster.toml up",
        "data": "placement",
        "status": status(nodes, dead),
        "settings": b64encode(settings.encode()).decode(),
        f"{'0' * 64}  ./{'cluster.toml' if nodes else 'cluster.secret'}\0": "",
    }
    return Machine(number, **known | fields)


@pytest.fixture
def plan(tmp_path, monkeypatch):
    def plan(*servers, settings=SETTINGS, environment="same", dns="123", answer=b"", force=False):
        records = {"game.test": tuple(f"11.0.0.{each}" for each in dns)}
        monkeypatch.setattr(machines, "RESOLVER", Mock(find=lambda host: records.get(host, ())))
        monkeypatch.setattr(Domain, "_health", lambda self, address: answer)
        monkeypatch.setattr(planning, "installed_files", dict)
        monkeypatch.setattr(planning, "_environment_name", lambda *parts: environment)
        (tmp_path / "cluster.toml").write_bytes(settings.encode())
        config = load_for_other_host(tmp_path / "cluster.toml")
        return machines.plan_machines(config, servers, None, force=force, progress=Mock(say=print))

    return plan


def moved(number: int, **fields) -> Machine:
    return member(number, **{"addresses": f"10.0.0.2{number}", "status": "stopped"} | fields)


def survivors() -> list[Machine]:
    return [member(2, dead="1"), member(3, dead="1")]


@pytest.mark.parametrize(
    ("servers", "options", "sentence"),
    [
        ([Machine(1), Machine(2), Machine(3)], {}, "Do that on root@m1,"),
        ([Machine(2), member(1, ""), Machine(3)], {}, "Do that on root@m1,"),
        ([member(1, "1"), Machine(2), Machine(3)], {}, "Add root@m3, at 10.0.0.3."),
        ([Machine(1, blocked="10.0.0."), Machine(2), Machine(3)], {}, "Add root@m3, at 11.0.0.3."),
        ([member(1), member(2), member(3), Machine(4)], {}, "Add root@m4"),
        (
            [Machine(4), *survivors()],
            {"environment": "new"},
            "REPLACE the dead node n1 (10.0.0.1) with root@m4",
        ),
        ([Machine(4), Machine(1), *survivors()], {}, "n1 (10.0.0.1) on root@m1. Add root@m4"),
        ([member(1, status=""), *survivors(), Machine(4)], {}, "Add root@m4"),
        ([member(1, "1"), Machine(2, blocked="/9398")], {}, "Add root@m2"),
        ([moved(1), *survivors()], {}, "Change the address of n1 (10.0.0.1) to 10.0.0.21"),
        ([moved(1, status=status(dead="23")), *survivors()], {}, "n1 (10.0.0.1) to 10.0.0.21"),
        ([moved(1), moved(2), moved(3)], {}, "n3 (10.0.0.3) to 10.0.0.23"),
        ([member(1), member(2)], {}, "Keep n3 (10.0.0.3)"),
        (survivors(), {}, "n1 (10.0.0.1) is down"),
        ([member(1), member(2), member(3)], {"settings": SETTINGS + EDIT}, "Use the cluster's nodes"),
        ([Machine(1), Machine(2)], {}, "Add a third"),
        ([Machine(1), Machine(2, round_trip_us=80_000)], {}, "takes 80 ms"),
        ([Machine(1, cores="8")], {}, "only 1 of 8 CPU cores"),
        ([Machine(1), Machine(2), Machine(3)], {"dns": "12"}, "no DNS record for root@m3"),
        ([Machine(1), Machine(2), Machine(4)], {"dns": "1234"}, "also resolves to 11.0.0.3"),
        ([Machine(4)], {"answer": b"ok", "force": True}, "as a new game without data"),
        ([Machine(4, local='domain = "staging.test"')], {"answer": b"ok"}, "staging.test does not resolve"),
        ([member(1, "")], {}, "a restore needs cluster.secret, which is not here"),
    ],
)
def test_the_plan_says_what_becomes_of_each_machine(plan, servers, options, sentence):
    text = " ".join(machines.describe_deployment(plan(*servers, **options)))
    assert sentence in text and ("REPLACE" in text) == ("REPLACE" in sentence)


@pytest.mark.parametrize(
    ("servers", "options", "message"),
    [
        ([Machine(1), Machine(1)], {}, "named twice"),
        ([Machine(1), Machine(2, identity="1")], {}, "are the same machine"),
        ([member(1, ""), member(2, "")], {}, "their own game data"),
        ([member(1), member(2, cluster="b")], {}, "their own game data"),
        ([member(1), member(2, "234", version=6)], {}, "root@m1 was removed"),
        ([moved(1), member(2), member(3)], {}, "that node is running on another machine"),
        ([moved(1), *survivors(), Machine(4)], {}, "deploy without root@m4 first"),
        ([moved(1, blocked="10.0.0.3"), *survivors()], {}, "root@m1 cannot reach root@m3"),
        ([member(1, "234")], {}, "root@m1 was removed"),
        ([member(1), member(2), Machine(4)], {}, "n3 .* may still be running"),
        ([member(1, dead="3"), member(2), Machine(4)], {}, "n3 .* may still be running"),
        ([member(1, status=""), member(2, status=""), Machine(4)], {}, "n3 .* may still be running"),
        ([member(1, dead="23"), Machine(4), Machine(5)], {}, "lost its majority"),
        ([Machine(1)], {"answer": b"ok"}, "already answers for game.test at 11.0.0.2"),
        ([member(1), member(2)], {"environment": "new"}, "needs every machine, including n3"),
        (survivors(), {"settings": SETTINGS + EDIT}, "needs every machine, including n1"),
        ([member(1), member(2, settings=GROWN + EDIT)], {}, "root@m2: .* was edited on the server"),
        ([Machine(1), Machine(2, blocked="/9402")], {}, "root@m2 cannot reach root@m1 at 10.0.0.1 on 9402"),
        ([Machine(1), Machine(2, blocked="/9398")], {}, "on 9398"),
        ([*survivors(), Machine(4, blocked="10.0.0.")], {}, "root@m4 cannot reach root@m2 at 10.0.0.2"),
    ],
)
def test_machines_that_cannot_form_one_cluster_are_refused(plan, servers, options, message):
    with pytest.raises(ClusterError, match=message):
        plan(*servers, **options)


def execute(deployment) -> bool:
    options = {"progress": Mock(), "confirm": ignore, "allow_deletion": False, "allow_harm": False}
    return execution.Execution(deployment=deployment, **options).run()


@pytest.mark.parametrize(("checkpoints", "reason"), [([], "may need its disk"), (["n2"], "yet to start")])
def test_no_disk_is_given_up_while_the_game_is_down(plan, capsys, monkeypatch, checkpoints, reason):
    servers = survivors()
    planned_before = plan(*servers, Machine(4))
    assert not capsys.readouterr().out
    for server in servers:
        server.fields["status"] = status(dead="1", state="starting", checkpoints=checkpoints)
        server.run = Mock()
    with pytest.raises(ClusterError, match=reason):
        plan(*servers, Machine(4), force=True)
    assert capsys.readouterr().out.startswith("The game is down")
    monkeypatch.setattr(execution, "prepare", Mock())
    with pytest.raises(ClusterError, match=reason):
        execute(planned_before)


def test_nothing_advises_replacing_a_machine_that_is_needed(plan, capsys):
    servers = [member(number, status=status(dead="1", state="starting")) for number in (2, 3)]
    silent = member(1)
    silent.read = Mock(side_effect=ConnectionLost("timeout"))
    with pytest.raises(ConnectionLost, match=r"leave it out$"):
        plan(silent, *servers)
    assert "only the database on n1" in capsys.readouterr().out
    assert "replace it" not in " ".join(machines.describe_deployment(plan(*servers)))


def test_the_game_is_down_only_if_no_machine_can_be_serving(plan):
    assert plan(member(1, "", status="stopped")).outage
    assert not plan(member(1, status="stopped")).outage
    assert not plan(member(1, status=status(dead="23", state="unavailable")), *survivors()).outage


def test_running_machines_learn_a_new_address_first_and_a_repetition_continues(plan, monkeypatch):
    orders = {}

    def prepare(plan, server, progress, **consent):
        def run(stage, input=b"", prefix=""):
            if input:
                orders[server.destination] = msgspec.json.decode(input, type=AddressOrder)

        return Mock(run=run)

    monkeypatch.setattr(execution, "prepare", prepare)
    monkeypatch.setattr(execution.Execution, "_update", Mock())
    servers = [moved(1), *survivors()]
    for _ in range(2):
        execute(plan(*servers))
        assert [order.has_moved for order in orders.values()] == [False, False, True]
        (settings,) = {order.settings for order in orders.values()}
        assert settings.number == 6
        assert json.loads(settings.text)["nodes"][0]["host"] == "10.0.0.21"
        servers[1].fields["node/n2/settings"] = json.dumps({"in_force": {"number": 6, "text": settings.text}})


def test_gateways_on_the_former_address_follow_it():
    node = {"name": "n1", "host": "10.0.0.1", "gateways": ["10.0.0.1:9000", "127.0.0.1:9001"]}
    settings = with_hosts(InForce(1, json.dumps({"nodes": [node]})), {"n1": "fd00::1"})
    assert json.loads(settings.text)["nodes"][0]["gateways"] == ["[fd00::1]:9000", "127.0.0.1:9001"]


def test_only_a_real_change_is_listed_and_overwrites_another_deployment(plan):
    servers = [member(1), member(2), member(3)]
    assert "OVERWRITES" not in " ".join(
        machines.describe_deployment(plan(*servers, settings=SETTINGS + EDIT))
    )
    for server in servers:
        anns = {"provenance": {"time": "noon", "checkout": "ann@laptop:/vale"}}
        server.fields["record"] = json.dumps(json.loads(server.fields["record"]) | anns)
    for edit in ("", EDIT):
        text = " ".join(machines.describe_deployment(plan(*servers, settings=SETTINGS + edit)))
        assert text.count("Upload 1 file") == text.count("deployed at noon from ann@laptop") == bool(edit)


@pytest.fixture
def with_webhook(plan, tmp_path):
    def with_webhook(*numbers):
        settings = f'{SETTINGS}[alerts]\nwebhook_file = "webhook.secret"\n[backup]\ncopy_to = ""\n'
        names = ("webhook.secret", "cluster.secret")
        for name in names:
            (tmp_path / name).write_text("new" * 20)
        files = {f"{'0' * 64}  ./{name}\0": "" for name in names}
        servers = [
            member(number, settings=settings, environments="same/.complete", **files) for number in numbers
        ]
        return plan(*servers, settings=settings)

    return with_webhook


@pytest.mark.parametrize(
    ("words", "answer", "replaces"),
    [
        ([], "y", True),
        ([], "", False),
        (["--yes"], "y", False),
        (["--replace-secret=./webhook.secret"], "", True),
    ],
)
def test_a_secret_is_replaced_only_with_consent(with_webhook, tmp_path, monkeypatch, words, answer, replaces):
    monkeypatch.setattr(machines, "plan_machines", Mock(return_value=with_webhook(1, 2, 3)))
    monkeypatch.setattr(execution, "Execution", Mock())
    monkeypatch.setattr(deploy, "confirm", Mock())
    monkeypatch.setattr(deploy, "at_terminal", lambda: True)
    settings = {"cluster": tmp_path / "cluster.toml"}
    result = CliRunner().invoke(deploy.deploy_command, ["root@m1", *words], f"{answer}\n", obj=settings)
    assert ("REPLACE the server's webhook.secret" in result.output) == replaces
    for planned in execution.Execution.call_args.kwargs["deployment"].plans.values():
        entries = upload._entries(planned, allow_deletion=False, allow_harm=False)
        sent = {name: content for name, content, _ in entries}
        assert [name for name in sent if "secret" in name] == ["game/webhook.secret"] * replaces
        assert len(msgspec.json.decode(sent["manifest.json"], type=Manifest).replaced_secrets) == replaces


def test_a_secret_is_replaced_everywhere_or_nowhere_and_never_the_clusters(with_webhook):
    with pytest.raises(ClusterError, match="every machine, including n3"):
        machines.replacing_secrets(with_webhook(1, 2), ["webhook.secret"])
    with pytest.raises(ClusterError, match=r"This game has webhook\.secret"):
        machines.replacing_secrets(with_webhook(1, 2, 3), ["cluster.secret"])


def test_a_new_machine_gets_no_secret_from_the_developer(plan):
    plans = plan(Machine(1), Machine(2)).plans.values()
    assert [[*each.secrets] for each in plans] == [["cluster.secret"], []]


def test_a_machine_that_returns_after_the_plan_is_not_replaced(plan, monkeypatch):
    inviter, other = survivors()
    deployment = plan(inviter, other, Machine(4))
    inviter.fields, inviter.run = member(2).fields, Mock()
    monkeypatch.setattr(execution, "prepare", Mock())
    with pytest.raises(ClusterError, match="no longer reports n1 as down"):
        execute(deployment)


@pytest.mark.parametrize(
    "own", ["", '[[nodes]]\nname = "n1"\n[[nodes]]\nname = "n2"\n[[nodes]]\nname = "n3"\n']
)
@pytest.mark.parametrize("names", [("n1", "n2"), ("n2", "n3", "n4"), ("n4", "n5", "n6")])
def test_the_nodes_and_the_dsn_belong_to_the_cluster(own, names):
    nodes = [{"name": name, "host": f"10.0.0.{name[1]}", "gateways": ["127.0.0.1:9000"]} for name in names]
    text = with_cluster_settings(SETTINGS + own + EDIT, GROWN, json.dumps({"nodes": nodes}))
    assert tomllib.loads(text) == tomllib.loads(GROWN + EDIT) | {"nodes": nodes}
    assert settings_digest(text) == settings_digest(SETTINGS + EDIT) != settings_digest(SETTINGS)


def test_the_first_machine_does_not_report_the_certificate_of_another(monkeypatch):
    rows = [Mock(role=CERTIFICATES, node=name) for name in ("n1", "n2")]
    monkeypatch.setattr(outcome, "try_status", lambda admin: Mock(processes=rows))
    config = ClusterConfig(
        nodes=tuple(NodeConfig(name=row.node) for row in rows), local=LocalConfig(node="n1")
    )
    assert outcome._local_jobs(Mock(config=config)) == rows[:1]


def test_a_closed_https_port_is_reported_but_not_a_laptop_without_ipv6(monkeypatch):
    errors = {"11.0.0.1": TimeoutError("timed out"), "2001:db8::1": OSError(errno.ENETUNREACH, "no route")}
    monkeypatch.setattr(Domain, "_health", Mock(side_effect=[*errors.values()]))
    (problem,) = Domain(HttpsConfig(domain="game.test"), (*errors, "11.0.0.9"), {"m": errors}).unreachable()
    assert "at 11.0.0.1: timed out. Open TCP port 443" in problem


def test_a_recovery_waits_for_a_lost_machine_only_once_and_names_the_remedy():
    prepared = [Mock(facts=Facts(machines=3), server=Server(name)) for name in "abc"]
    for each in prepared:
        each.run.return_value = '{"is_serving": true}'
    (lost := prepared[2]).run.side_effect = ConnectionLost("timeout")
    with pytest.raises(ClusterError, match=r"does not answer on c\. .* an empty one in its place"):
        upload.activate(prepared, Mock())
    assert [call.args[0] for call in lost.run.call_args_list] == ["step", "observe"]
    assert [each.discard.called for each in prepared] == [True, True, False]


@pytest.mark.parametrize("second", ["", "the disk is full"])
def test_a_failed_backup_is_repeated_once_the_archive_is_back(monkeypatch, second):
    problems, wait = ["the archive is moving"], Mock()

    def jobs(admin):
        code = BACKUP_NOT_TAKEN if problems[-1] else ""
        return [process_status(BACKUP, role=BACKUP, endpoint="today", reason=problems[-1], reason_code=code)]

    monkeypatch.setattr(outcome, "_local_jobs", jobs)
    monkeypatch.setattr(outcome, "await_archive", wait)
    monkeypatch.setattr(outcome, "_retry_jobs", lambda config: wait.called and problems.append(second))
    assert outcome._await_backup(Mock(clock=VirtualClock()), "") == second


@pytest.mark.parametrize(
    ("words", "answer", "is_deployed", "grows"),
    [
        (["--yes"], "y", True, False),
        ([], "", True, False),
        ([], "y", True, True),
        (["--yes", "--grow"], "", True, True),
        (["--yes", "--grow"], "", False, False),
        (["--dry-run", "--grow"], "y", True, False),
    ],
)
def test_groups_are_split_only_with_a_consent_of_their_own(
    plan, tmp_path, monkeypatch, words, answer, is_deployed, grows
):
    server = Machine(1, cores="8")
    deployment = plan(server)
    server.fields = member(1, "").fields
    server.run = Mock()
    monkeypatch.setattr(machines, "plan_machines", Mock(return_value=deployment))
    monkeypatch.setattr(execution.Execution, "run", lambda self: is_deployed)
    monkeypatch.setattr("connserver.cli.offsite.require_destination", lambda config, **_: False)
    monkeypatch.setattr(deploy, "confirm", Mock())
    monkeypatch.setattr(deploy, "at_terminal", lambda: True)
    settings = {"cluster": tmp_path / "cluster.toml"}
    result = CliRunner().invoke(deploy.deploy_command, ["root@m1", *words], f"{answer}\n", obj=settings)
    assert result.exception is None
    assert ("SPLIT the game into 4" in result.output) == ("--grow" in words)
    commands = [" ".join(each.args[0][-4:]) for each in server.run.call_args_list]
    assert commands == ["group grow 4 --yes"] * grows
