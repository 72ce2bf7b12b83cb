"""An operator's walkthrough for a game with a world, with every command that writes a file on a server."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.deploy.server import ACCOUNT, AS_ACCOUNT, Server, install
from tests.support.certificates import issue
from tests.support.cluster import PATIENT, wait_for
from tests.support.docs import DOCS
from tests.support.network import machines, possible
from tests.support.postgres import running_server
from tests.support.shared import public_directory

pytestmark = pytest.mark.integration

FIRST, SECOND = "10.77.2.1", "10.77.2.2"
PAGE = f"http://{FIRST}:9000/"
UNIT = "connserver-vale"
INSTALL = f"service install --account {ACCOUNT.pw_name}"
SETTINGS = f"""\
[cluster]
name = "vale"
partition_groups = 1
[[nodes]]
name = "n1"
gateways = ["0.0.0.0:9000"]
[auth]
provider = "plugin"
[[plugins]]
path = "plugin"
{PATIENT}
[backup]
copy_to = ""
[gateway]
files = "web"
keepalive_ms = 20000
"""


@pytest.fixture
def servers() -> Iterator[tuple[Server, Server]]:
    """Two machines, of which the first has the game."""
    if not possible():
        pytest.skip("needs root and network namespaces")
    with public_directory() as folder, machines(first=FIRST, second=SECOND) as inside:
        python = install(folder / "installation")
        first, second = (Server(folder / name, prefix, python) for name, prefix in inside.items())
        first.cs(f"new {first.game} --template world")
        (first.game / "cluster.toml").write_text(SETTINGS)
        yield first, second


def assert_healthy(server: Server) -> None:
    """All processes run, the archive is current, and the workers can decrypt the secret."""

    def is_healthy() -> bool:
        status = server.ask("status")
        return status["storage"]["state"] == "ok" and {row["state"] for row in status["processes"]} == {
            "ready"
        }

    wait_for("a healthy cluster", is_healthy, 20)
    assert [(row["name"], row["problem"]) for row in server.ask("secret list")["secrets"]] == [("PAY", "")]


def test_daily_work_and_an_upgrade(servers: tuple[Server, Server]) -> None:
    server, file = servers[0], servers[0].game / "cluster.toml"
    server.cs(INSTALL)
    assert "After=network-online.target time-sync.target" in (server.units / f"{UNIT}.service").read_text()
    server.cs("keygen")
    server.cs("secret set PAY", given="sesame-sesame")
    with (server.game / "plugin/main.py").open("a") as source:
        source.write("# edited\n")
    for words in (
        *("keygen --rotate", "keygen --finish", "plugin reload vale", "plugin rollback vale"),
        *(
            "console --json",
            "console --stop",
            "gateway add --listen 0.0.0.0:9001",
            "gateway remove 0.0.0.0:9001",
        ),
        *(f"types {server.game}/web/types.d.ts", "profile --seconds 1", "group split 0 --yes"),
        "bench --load echo --clients 1 --rate 10 --seconds 1 --chart bench.html",
    ):
        server.cs(words)

    (server.home / "build").mkdir()
    (server.home / "build/index.html").write_text("a new page")
    published = server.state / "vale/web.d"
    published.symlink_to(server.units)
    os.lchown(published, ACCOUNT.pw_uid, ACCOUNT.pw_gid)
    assert "Permission denied" in server.cs("files publish build", status=1)
    published.unlink()
    server.cs("files publish build")
    assert "a new page" in server.get(PAGE)
    server.cs("files unpublish")
    assert "game.js" in server.get(PAGE)

    issue(server.game, "vale")
    file.write_text(f'{SETTINGS}tls_certificate_file = "cert"\ntls_key_file = "key"\n')
    assert f"chown {ACCOUNT.pw_name} {server.game}/key" in server.cs("apply --yes", status=1)
    os.chown(server.game / "key", ACCOUNT.pw_uid, ACCOUNT.pw_gid)
    server.cs("apply --yes")
    server.environment["EDITOR"] = "sed -i s/20000/21000/"
    server.cs("config edit --yes")
    assert "21000" in file.read_text()
    server.cs("apply --undo --yes")
    server.cs("config pull")

    server.python = install(server.game.with_name("next-installation"))
    server.cs("upgrade --yes")
    assert str(server.python) in (server.units / f"{UNIT}.service").read_text()
    assert_healthy(server)
    server.cs("service remove")


def test_backup_reset_and_restore(servers: tuple[Server, Server]) -> None:
    server = servers[0]
    server.state = server.state.with_name("long-enough-to-move-the-sockets-to-tmp" * 2)
    server.environment["CS_STATE_DIR"] = str(server.state)
    server.cs(INSTALL)
    server.cs("secret set PAY", given="sesame-sesame")
    server.cs("backup running.backup")
    server.cs("down")
    for words in (
        *("backup stopped.backup", "backup check stopped.backup"),
        "--cluster copy/cluster.toml backup extract running.backup",
        *("reset --yes", "restore stopped.backup", "reset --yes"),
    ):
        server.cs(words)
    assert f"systemctl start {UNIT}" in server.cs("up --from running.backup")
    server.run("systemctl", "start", UNIT)
    assert_healthy(server)


def test_the_nightly_backup_of_the_manual(servers: tuple[Server, Server]) -> None:
    """Cron gives the service's account neither a home nor the variables with which root installed it."""
    server, backups = servers[0], servers[0].game.with_name("backups")
    guide = (DOCS / "reference/backups.md").read_text()
    for documented, actual in {
        "/opt/connserver/bin/cs-cluster": f"{server.python} -P -m connserver.cli",
        "/etc/connserver": str(server.game),
        "/srv/backups": str(backups),
        "-o connserver": f"-o {ACCOUNT.pw_name}",
        r"\%": "%",
    }.items():
        guide = guide.replace(documented, actual)
    (preparation,) = re.findall(r"`sudo (install .*?)`", guide)
    (job,) = re.findall(r"(?m)^0 4 \* \* \* (.*) \| logger", guide)
    server.cs(INSTALL)
    server.run("sh", "-c", preparation)
    for _ in ("this week", "next week"):
        server.run(*AS_ACCOUNT, "env", "-iC/", "HOME=/nonexistent", "PATH=/usr/bin:/bin", "sh", "-c", job)
    server.cs(f"backup check {next(backups.iterdir())}")


def test_growth_to_another_machine(servers: tuple[Server, Server], pytestconfig: pytest.Config) -> None:
    first, second = servers
    issue(first.game, "vale")
    (first.game / "cluster.toml").write_text(
        f'{SETTINGS}tls_certificate_file = "cert"\ntls_key_file = "key"\n'
    )
    first.cs(INSTALL)
    with running_server(pytestconfig) as database:
        move = f"storage move {shlex.quote(database.dsn)} --yes"
        assert f"as {ACCOUNT.pw_name}, the account that runs the cluster" in first.cs(move, status=1)
        sockets = Path(str(conninfo_to_dict(database.dsn)["host"]))
        sockets.chmod(0o711)
        next(path for path in sockets.iterdir() if path.is_socket()).chmod(0o777)
        (first.home / "dsn").write_text(database.dsn)
        assert f"cannot read {first.home}/dsn" in first.cs("storage move --dsn-file dsn --yes", status=1)
        assert "dsn_file" not in (first.game / "cluster.toml").read_text()
        first.cs(move)

        (join,) = first.ask("node invite --yes")["commands"]
        second.cs(f"{join[join.index('node join') :]} --no-start")
        second.cs(INSTALL)
        first.run("systemctl", "restart", UNIT)
        first.cs("secret set PAY", given="sesame-sesame")
        assert_healthy(second)
        for words in (
            "node invite --yes",
            "node invite --revoke",
            "node add n3 10.77.2.3 --yes --detach",
            "node remove n3 --yes",
            "node replace n2 n4 10.77.2.4 --yes --detach",
        ):
            first.cs(words)
        assert "n4" in (first.game / "cluster.toml").read_text()


def test_a_container_keeps_the_key_for_secrets_in_its_volume(servers: tuple[Server, Server]) -> None:
    """As in the image, the account also runs the commands, and cannot write to the game's directory."""
    server = servers[0]
    server.state.mkdir()
    server.state.chmod(0o1777)
    server.cs("up --detach", as_root=False)
    server.cs("secret set PAY", given="sesame-sesame", as_root=False)
    key = server.state / "vale/cluster.secret"
    assert server.ask("keygen --rotate")["file"] == str(key)
    assert_healthy(server)
    assert "game.js" in servers[1].get(PAGE)
    server.cs("down", as_root=False)
    kept = json.loads(server.cs("reset --yes --json", as_root=False))["kept"]
    assert kept == [str(key.with_name("backups.d")), str(key)]


def test_certbots_files_stay_readable_after_a_renewal(servers: tuple[Server, Server]) -> None:
    """certbot's directories are private, and a new key is root's, with the group and its mode of the last."""
    server = servers[0]
    live, archive = (server.game.with_name("letsencrypt") / name / "vale" for name in ("live", "archive"))
    for folder in (live, archive):
        folder.mkdir(parents=True)
        folder.parent.chmod(0o700)
    issue(archive, "vale")
    for name in ("cert", "key"):
        (live / name).symlink_to(f"../../archive/vale/{name}")
    (server.game / "cluster.toml").write_text(
        f'{SETTINGS}tls_certificate_file = "{live}/cert"\ntls_key_file = "{live}/key"\n'
    )

    def follow(advice: str) -> None:
        for command in re.findall(r"`(ch(?:own|grp|mod) .*?)`", advice):
            server.run(*shlex.split(command))

    follow(server.cs(INSTALL, status=1))
    os.chown(archive / "key", ACCOUNT.pw_uid, 0)  # as earlier releases advised
    server.cs(INSTALL)
    follow(server.cs("check"))
    assert "chmod" not in server.cs("check")
    os.chown(archive / "key", 0, -1)
    server.run("systemctl", "restart", UNIT)

    # Neither the game's directory nor the state directory is named from here on.
    del server.environment["CS_CLUSTER"], server.environment["CS_STATE_DIR"]
    for as_root in (True, False):
        assert json.loads(server.cs("status --json", as_root=as_root))["cluster"] == "vale"
