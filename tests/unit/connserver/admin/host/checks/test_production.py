"""`cs-cluster check --production`: what fails it, what is only advice, and what it cannot know."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from connserver.admin.host.checks.production_settings import setting_advice, setting_faults
from connserver.cli.check import check_command
from connserver.config import load_cluster
from connserver.devtools.scaffold import Game, scaffold
from tests.support.cluster import OPEN_ROOMS, new_cluster, shipped_plugins

READY = {
    "backup.copy_to": '"offsite:"',
    "auth.provider": '"plugin"',
    "gateway.trusted_proxies": '["127.0.0.1"]',
    "rooms.open": "false",
    "replication.durability": '"power"',
    "storage.history_days": "7",
    "alerts": '{webhook_file = "webhook.secret", heartbeat_file = "heartbeat.secret"}',
    "plugins": '[{path = "."}]',
}
PUBLIC = {"nodes": '[{name = "n1", gateways = ["0.0.0.0:9000"]}]'}
NO_PROXY = {"gateway.trusted_proxies": "[]"}
TLS = {"gateway.tls_certificate_file": '"plugin.toml"', "gateway.tls_key_file": '"plugin.toml"'}
INSECURE = {
    "nodes": '[{name = "n1", host = "192.0.2.1"}]',
    "cluster.insecure_network": "true",
}
PLUGIN = """
from connserver import Plugin
from connserver.parts import Accounts
from connserver.plugin.providers import Provider
from connserver.testing import FakeSignIn

class Bank(Provider):
    secrets = ("STORED_KEY", "INHERITED_KEY", "SHELL_KEY")

plugin = Plugin("game", "0.1.0")
Accounts(plugin, "account", providers=[{}])
plugin.providers.append(Bank())
"""


@pytest.mark.parametrize(
    ("changes", "faults", "advice"),
    [
        ({}, "", ""),
        (NO_PROXY | PUBLIC | TLS, "", ""),
        (NO_PROXY | PUBLIC, "tls_certificate_file", ""),
        (NO_PROXY | TLS, "gateways", ""),
        (PUBLIC, "", "gateways"),
        (NO_PROXY | PUBLIC | {"https.domain": '"game.test"'}, "", "gateways"),
        (INSECURE, "insecure_network", ""),
        ({"auth.provider": '"anonymous"', "auth.allow_anonymous": "true"}, "provider", ""),
        ({"gateway.trusted_proxies": '["::/0"]'}, "trusted_proxies", ""),
        ({"rooms.open": "true"}, "open", ""),
        (
            {"gateway.allowed_origins": '["https://example.com", "http://localhost:80"]'},
            "",
            "allowed_origins",
        ),
        ({"gateway.policy_domains": '["*"]'}, "", "policy_domains"),
        ({"replication.durability": '"process"', "storage.history_days": "0"}, "", "durability history_days"),
        ({"limits.logins_per_minute": "0", "log.level": '"debug"'}, "", "logins_per_minute level"),
        (
            {"auth.provider": '"jwt"', "auth.jwks": '"http://localhost/keys"', "auth.jwt_audience": '"game"'},
            "",
            "jwks",
        ),
        (TLS | {"console.listen": '"[::]:9380"', "metrics.listen": '"[::]:9390"'}, "", "listen listen"),
        ({"alerts": "{}"}, "", "webhook_file heartbeat_file"),
        ({"plugins": f'[{{path = "{shipped_plugins()[0].as_posix()}"}}]'}, "", "path"),
    ],
)
def test_settings(tmp_path: Path, changes: dict[str, str], faults: str, advice: str) -> None:
    (tmp_path / "plugin.toml").write_text('name = "chat"')
    file = tmp_path / "cluster.toml"
    file.write_text("".join(f"{key} = {value}\n" for key, value in (READY | changes).items()))
    config = load_cluster(file, environ={"CS_STATE_DIR": "/var/lib/connserver"})
    assert [problem.where[-1] for problem in setting_faults(config)] == faults.split()
    assert [problem.where[-1] for problem in setting_advice(config)] == ["nodes", *advice.split()]


def check(file: Path, *flags: str) -> Result:
    options = {"cluster": None, "node": None, "state_dir": str(file.with_name("state"))}
    arguments = [str(file), *flags]
    return CliRunner().invoke(
        check_command, arguments, obj=options, standalone_mode=False, catch_exceptions=False
    )


@pytest.mark.parametrize(("cores", "groups", "has_room"), [(2, 1, False), (8, 1, True), (8, 4, False)])
def test_unused_cores_are_mentioned(tmp_path, monkeypatch, cores: int, groups: int, has_room: bool) -> None:
    monkeypatch.setattr("connserver.system.usable_cores", lambda: cores)
    (file := tmp_path / "cluster.toml").write_text(f"cluster.partition_groups = {groups}")
    assert ("CPU cores" in check(file, "--production").stdout) == has_room


@pytest.mark.slow
def test_a_new_game_fails_until_it_has_accounts_a_proxy_and_no_fakes(tmp_path: Path) -> None:
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "plain")
    file, main = tmp_path / "game/cluster.toml", tmp_path / "game/plugin/main.py"
    main.write_text(PLUGIN.format('FakeSignIn("steam")'))
    assert json.loads(check(file, "--json").stdout)["faults"] == []
    result = check(file, "--production", "--json")
    login, _, _, fake = json.loads(result.stdout)["faults"]
    assert result.return_value == 1 and "anonymous" in file.read_text().splitlines()[login["line"] - 1]
    assert fake["file"] == "plugin/main.py" and fake["message"].startswith("FakeSignIn")

    main.write_text(PLUGIN.format(""))
    text = file.read_text().replace('"anonymous"', '"plugin"')
    file.write_text(text.replace("[gateway]", '[gateway]\ntrusted_proxies = ["127.0.0.1"]'))
    result = check(file, "--production")
    assert result.return_value == 0 and "not checked: whether the cluster has STORED_KEY" in result.stdout
    assert not (tmp_path / "game/state/game").exists()


@pytest.mark.posix("it checks permission bits")
def test_a_login_key_that_others_can_read_is_a_fault(tmp_path: Path) -> None:
    file, key = tmp_path / "cluster.toml", tmp_path / "key"
    file.write_text('gateway.trusted_proxies = ["::1"]\n[auth]\nprovider = "hmac"\nsecret_file = "key"')
    key.write_text("0123456789abcdef" * 4)
    for mode, faults in ((0o644, 1), (0o600, 0)):
        key.chmod(mode)
        result = check(file, "--production")
        assert result.return_value == result.stdout.count("chmod 600") == faults


@pytest.mark.slow
@pytest.mark.integration
def test_a_running_cluster_is_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "plain")
    (tmp_path / "game/plugin/main.py").write_text(PLUGIN.format(""))
    with new_cluster(nodes=1, groups=1, plugins=[tmp_path / "game/plugin"]) as cluster:
        monkeypatch.setenv("INHERITED_KEY", "inherited")
        assert cluster.cli("up", "--detach").returncode == 0
        try:
            monkeypatch.delenv("INHERITED_KEY")
            monkeypatch.setenv("SHELL_KEY", "only in the shell")
            before = cluster.cli("check", "--production").stdout
            cluster.cli("secret", "set", "STORED_KEY", given="stored")
            cluster.ask("backup", str(tmp_path / "backup"))
            cluster.file.write_text(cluster.file.read_text().replace(OPEN_ROOMS, ""))
            after = cluster.cli("check", "--production").stdout
        finally:
            cluster.cli("down")
    for text in ("STORED_KEY is not set", "no backup"):
        assert text in before and text not in after
    assert "SHELL_KEY is not set" in after and "INHERITED_KEY" not in after
    assert "still runs with development settings" in after and "still runs" not in before


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_fault_has_its_line_in_a_file_that_windows_saved(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "cluster.toml"
    file.write_text('# ours\n[auth]\nprovider = "anonymous"\n', encoding, newline="\r\n")
    faults = json.loads(check(file, "--production", "--json").stdout)["faults"]
    assert [fault["line"] for fault in faults if "anyone can log in" in fault["message"]] == [3]
