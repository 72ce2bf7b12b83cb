"""What `deploy` decides for several machines, from their surveys. See also tests/deploy."""

from __future__ import annotations

import errno
import json
import tomllib
from base64 import b64encode
from unittest.mock import MagicMock, Mock

import pytest
from click.testing import CliRunner

from connserver.admin.deploy import execution, machines, upload
from connserver.admin.deploy import plan as planning
from connserver.admin.deploy.cluster_settings import settings_digest, with_cluster_settings
from connserver.admin.deploy.domain import Domain
from connserver.admin.deploy.order import Facts
from connserver.admin.deploy.server import outcome
from connserver.admin.deploy.ssh import ConnectionLost, Server
from connserver.admin.deploy.survey import MARKER, survey
from connserver.admin.operations import ignore
from connserver.cli import deploy
from connserver.cluster.states import BACKUP, BACKUP_NOT_TAKEN, CERTIFICATES
from connserver.config import ClusterConfig, LocalConfig, NodeConfig
from connserver.config.load import load_for_other_host
from connserver.config.schema import HttpsConfig
from connserver.errors import ClusterError
from tests.support.admin import VirtualClock
from tests.support.status import process_status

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
        return MARKER + "".join(f"{key}={value}\0" for key, value in self.fields.items()).encode()


def member(number, nodes="123", *, dead="", cluster="a", version=5, settings=GROWN, **fields) -> Machine:
    """A machine that runs the game. Without `nodes`, it is the only one."""
    tables = [{"name": f"n{each}", "host": f"10.0.0.{each}"} for each in nodes] or [{"name": f"n{number}"}]
    states = [{"name": f"n{each}", "state": "dead" if each in dead else "alive"} for each in nodes]
    documents = {
        f"node/n{number}/settings": {"in_force": {"number": version, "text": json.dumps({"nodes": tables})}},
        f"node/n{number}/placement": {"id": cluster, "groups": [[]]},
        "status": {"nodes": states, "groups": [{"replicas": [f"n{each}" for each in nodes]}]},
        "record": {"settings": [settings_digest(SETTINGS)]},
    }
    known = {key: json.dumps(document) for key, document in documents.items()} | {
        "command": f"{HOME}/environments/same/bin/python --cluster {HOME}/game/cluster.toml up",
        "data": "placement",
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
        (tmp_path / "cluster.toml").write_text(settings)
        config = load_for_other_host(tmp_path / "cluster.toml")
        return machines.plan_machines(config, servers, None, force=force, show=ignore)

    return plan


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


def test_a_new_machine_gets_no_secret_from_the_developer(plan):
    plans = plan(Machine(1), Machine(2)).plans.values()
    assert [[*each.secrets] for each in plans] == [["cluster.secret"], []]


def test_a_machine_that_returns_after_the_plan_is_not_replaced(plan, monkeypatch):
    inviter, other = survivors()
    deployment = plan(inviter, other, Machine(4))
    inviter.fields, inviter.run = member(2).fields, Mock()
    monkeypatch.setattr(execution, "prepare", Mock())
    options = {"progress": Mock(), "confirm": ignore, "allow_deletion": False, "allow_harm": False}
    with pytest.raises(ClusterError, match="no longer reports n1 as down"):
        execution.Execution(deployment=deployment, **options).run()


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


@pytest.mark.parametrize("status", [0, 142])
def test_ssh_notices_a_dead_connection_and_passes_on_why_a_login_is_refused(monkeypatch, status):
    monkeypatch.setattr("subprocess.Popen", start := MagicMock())
    answer = b'Please login as the user "admin" rather than the user "root".\n\n'
    start.return_value.__enter__.return_value = Mock(returncode=status, communicate=lambda _: (answer, None))
    with pytest.raises(ClusterError, match='login as the user "admin"'):
        survey(Server("root@server"), "vale")
    assert "-oServerAliveInterval=15" in start.call_args.args[0]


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
    monkeypatch.setattr("connserver.cli.offsite.ask_for_destination", lambda deployment: False)
    monkeypatch.setattr(deploy, "confirm", Mock())
    monkeypatch.setattr(deploy, "at_terminal", lambda: True)
    settings = {"cluster": tmp_path / "cluster.toml"}
    result = CliRunner().invoke(deploy.deploy_command, ["root@m1", *words], f"{answer}\n", obj=settings)
    assert result.exception is None
    assert ("SPLIT the game into 4" in result.output) == ("--grow" in words)
    commands = [" ".join(each.args[0][-4:]) for each in server.run.call_args_list]
    assert commands == ["group grow 4 --yes"] * grows
