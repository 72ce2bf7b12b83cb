"""`cs-cluster deploy` to several machines, which are sets of namespaces with the stand-ins of `server.py`."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

import pytest

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.repository import open_repository
from connserver.admin.deploy.ssh import Server
from connserver.admin.deploy.survey import survey
from connserver.admin.operations import ignore
from connserver.cluster.admin_api.status import Status
from connserver.cluster.outage import find_outage
from connserver.config.load import load_for_other_host
from tests.deploy.server import (
    AS_SSHD,
    BOOT,
    PRIVATE,
    SYSTEM_PYTHON,
    complete_environment,
    install,
    write_stand_ins,
)
from tests.support.certificates import issue
from tests.support.cluster import PATIENT, wait_for
from tests.support.deployment import decline_offsite_copy, plan_deployment
from tests.support.network import machines, possible
from tests.support.shared import public_directory

ADDRESSES = {name: f"10.77.0.{number}" for number, name in enumerate(("laptop", "s1", "s2", "s3", "s4"), 10)}
SETTINGS = f"""\
[cluster]
name = "vale"
[[plugins]]
path = "plugin"
{PATIENT}wal_kept_bytes = 0
[rooms]
open = false
[auth]
provider = "hmac"
secret_file = "login.secret"
[https]
domain = "game.test"
[gateway]
files = "web"
tls_certificate_file = "cert"
tls_key_file = "key"
"""
PLUGIN = """\
from connserver import Plugin

plugin = Plugin("vale", "1")


@plugin.http("GET", "/version")
def version(ctx, request):
    return "{}"
"""
DIARY = """
from connserver import GameState


@plugin.state("diary")
class Diary(GameState):
    entries: int = 0

    def write(self, ctx):
        self.entries += 1
"""
WRITE = "cs-cluster object call diary:diary vale.diary.write"
FETCH = (
    "import ssl, sys, urllib.request as web; tls = ssl._create_unverified_context(); "
    "print(*(web.urlopen(url, context=tls).read().decode().split()[0].strip('\"') for url in sys.argv[1:]))"
)


class Fleet:
    """A laptop with a game, and the servers that its `ssh` reaches. The domain names those that are up."""

    def __init__(self, folder: Path, inside: dict[str, list[str]], stack: ExitStack) -> None:
        self.folder, self.game, self.inside, self.stack = folder, folder / "game", inside, stack
        self.addresses = dict(ADDRESSES)
        self.pids: dict[str, int] = {}
        ssh = "for last; do case $last in root@*) host=${last#root@};; esac; done; exec"
        write_stand_ins(folder / "bin", f'{ssh} {AS_SSHD} sh {folder}/$host sh -c "$last"')
        for name in ("plugin", "web"):
            (self.game / name).mkdir(parents=True)
        (self.game / "cluster.toml").write_text(SETTINGS)
        (self.game / "login.secret").write_text("secret" * 8)
        manifest = 'name = "vale"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
        (self.game / "plugin/plugin.toml").write_text(manifest)
        issue(self.game, "game.test")
        self.edit("one")

    def edit(self, version: str) -> None:
        (self.game / "plugin/main.py").write_text(PLUGIN.format(version))
        (self.game / "web/index.html").write_text(version)

    def boot(self, name: str) -> None:
        disk = Path(mkdtemp(dir=self.folder))
        disk.chmod(0o755)
        command = [*self.inside[name], *PRIVATE, "sh", "-ec", BOOT, disk]
        init = self.stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        self.stack.callback(init.kill)
        assert init.stdout.readline() == b"ready\n"
        self.pids[name] = pid = int(Path(f"/proc/{init.pid}/task/{init.pid}/children").read_text())
        path = f"{self.folder}/bin:/usr/local/bin:/usr/sbin:/usr/bin"
        enter = f'exec nsenter -t {pid} -m -n -p -i env -i HOME=/ LANG=C.UTF-8 PATH={path} "$@"'
        (self.folder / name).write_text(enter)
        config = load_for_other_host(self.game / "cluster.toml")
        plan = plan_deployment(config, Server(f"root@{name}"), None, force=True, show=ignore)
        complete_environment(install(disk / plan.home[1:] / "environments" / plan.environment))

    def destroy(self, name: str) -> None:
        os.kill(self.pids.pop(name), signal.SIGKILL)
        for other in self.servers:
            wait_for("the loss", lambda other=other: "dead" in self.nodes(other).values(), 60)

    def power_off(self) -> str:
        """Shut down all machines. Destroy the one with the database, which stops last, and return it."""
        first = self.servers[0]
        wait_for("a trimmed log", lambda: any(group.is_trimmed for group in self.status(first).groups), 60)
        holder = self.status(first).storage.node.replace("n", "s")
        for name in sorted(self.servers, key=lambda name: name == holder):
            self.run(name, "systemctl stop connserver-vale")
        os.kill(self.pids.pop(holder), signal.SIGKILL)
        return holder

    def change_address(self, name: str, address: str) -> None:
        self.run(name, "systemctl stop connserver-vale")
        self.run(name, f"ip -4 addr flush dev e0 && ip addr add {address}/24 dev e0")
        self.addresses[name] = address

    def status(self, name: str) -> Status | None:
        return survey(Server(f"root@{name}"), "vale").cluster.status

    def await_game(self) -> None:
        def is_served() -> bool:
            statuses = map(self.status, self.servers)
            return all(status and status.groups and not find_outage(status) for status in statuses)

        wait_for("the game", is_served, 120)

    def entries(self, name: str) -> int:
        return json.loads(self.run(name, "cs-cluster object show diary:diary --json"))["fields"]["entries"]

    @property
    def servers(self) -> list[str]:
        return [*self.pids]

    def run(self, name: str, line: str, status: int = 0) -> str:
        command = ["sh", self.folder / name, "sh", "-c", line]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def nodes(self, name: str) -> dict[str, str]:
        status = json.loads(self.run(name, "cs-cluster status --json || true"))
        return {node["name"]: node["state"] for node in status["nodes"]}

    def deploy(
        self,
        names: str,
        status: int = 0,
        interrupt_at: str | None = None,
        lose: str = "",
        words: str = "deploy",
    ) -> str:
        """At the output `interrupt_at`, destroy the machine `lose`, or else press Ctrl-C."""
        decline_offsite_copy(self.game / "cluster.toml")
        (hosts := self.folder / "hosts").write_text(
            "".join(f"{self.addresses[n]} game.test\n" for n in self.servers)
        )
        command = [*self.inside["laptop"], "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts]
        command += [sys.executable, "-P", "-m", "connserver.cli", *words.split(), "--yes"]
        command += [f"root@{name}" for name in names.split()]
        output, pipes = "", {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, cwd=self.game, text=True, **pipes) as process:
            for line in process.stdout:
                print(line, end="")
                output += line
                if interrupt_at and interrupt_at in line:
                    interrupt_at = None
                    if lose == "laptop":
                        process.kill()
                    elif lose:
                        self.destroy(lose)
                    else:
                        process.send_signal(signal.SIGINT)
        assert process.returncode == status and "cs1_" not in output
        return output

    @property
    def versions(self) -> set[str]:
        """The versions of the plugin and the page that each machine serves, and of its page on disk."""
        urls = [f"https://{self.addresses[name]}/{path}" for name in self.servers for path in ("", "version")]
        served = self.run(self.servers[0], shlex.join([SYSTEM_PYTHON, "-c", FETCH, *urls])).split()
        return {*served, *(self.run(name, "cat /opt/*/game/web/index.html") for name in self.servers)}


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Iterator[Fleet]:
    if not possible():
        pytest.skip("needs root and network namespaces")
    with public_directory() as folder, machines(**ADDRESSES) as inside, ExitStack() as stack:
        monkeypatch.setenv("PATH", f"{folder}/bin:{os.environ['PATH']}")
        yield Fleet(folder, inside, stack)


@pytest.mark.integration
@pytest.mark.timeout(1_800)
def test_a_game_grows_to_three_machines_which_are_updated_and_replaced(fleet: Fleet) -> None:
    for name in ("s1", "s2", "s3"):
        fleet.boot(name)
    fleet.deploy("s1")
    fleet.run("s1", "echo sesame-sesame | cs-cluster secret set PAY")
    assert "already answers" in fleet.deploy("s2", status=1)
    (fleet.game / "cluster.secret").unlink()
    (fleet.game / "login.secret").write_text("another" * 8)

    fleet.run("s3", f"ip route add blackhole {ADDRESSES['s2']}")
    assert "root@s2 cannot reach root@s3" in fleet.deploy("s2 s1 s3", status=1)
    fleet.run("s3", f"ip route del blackhole {ADDRESSES['s2']}")
    assert "repeat this command" in fleet.deploy("s2 s1 s3", status=130, interrupt_at="Received the settings")
    fleet.deploy("s2 s1 s3")
    assert fleet.nodes("s3") == dict.fromkeys(("n1", "n2", "n3"), "alive") and fleet.versions == {"one"}
    assert fleet.run("s3", "cat /opt/*/game/login.secret").startswith("secret")
    assert "127.0.0.1:9000" in fleet.run("s3", "ss -ltn")

    (fleet.game / "cluster.toml").write_text(f"{SETTINGS}keepalive_ms = 20000\n")
    assert "in its place" in fleet.deploy("s2 s3 s1", status=1, interrupt_at="n2: restarting", lose="s1")
    (fleet.game / "cluster.toml").write_text(SETTINGS)
    fleet.edit("urgent")
    assert "n1 (10.77.0.11) is down" in fleet.deploy("s2 s3")
    assert fleet.versions == {"urgent"} and "n1" in fleet.nodes("s2")

    fleet.boot("s4")
    fleet.edit("two")
    (fleet.game / "plugin/main.py").write_text(PLUGIN.format("two") + DIARY)
    (fleet.game / "cluster.toml").write_text(f"{SETTINGS}keepalive_ms = 20000\n")
    assert "REPLACE the dead node n1" in fleet.deploy("s4 s2 s3")
    fleet.run("s4", "cs-cluster backup /var/lib/game.backup")
    assert "keepalive_ms = 20000" in fleet.run("s4", "cs-cluster config show")

    # All three are powered off, and the one with the database never returns.
    fleet.run("s4", WRITE)
    holder = fleet.power_off()
    others = " ".join(fleet.servers)
    assert "The game is down" in fleet.deploy(others, words="deploy --dry-run")
    for name in fleet.servers:
        fleet.run(name, "systemctl start connserver-vale")
    fleet.await_game()
    fleet.run(fleet.servers[0], WRITE)
    fleet.boot(holder)
    assert "Rebuild the dead node" in fleet.deploy("s4 s2 s3")
    assert fleet.entries(holder) == 2
    assert fleet.nodes("s2") == dict.fromkeys(("n2", "n3", "n4"), "alive") and fleet.versions == {"two"}
    (secret,) = json.loads(fleet.run("s2", "cs-cluster secret list --json"))["secrets"]
    assert (secret["name"], secret["problem"]) == ("PAY", "")

    fleet.change_address("s3", "10.77.0.23")
    assert "n3 (10.77.0.13) to 10.77.0.23" in fleet.deploy("s4 s2 s3")
    assert fleet.nodes("s2")["n3"] == "alive"

    for name in fleet.servers:
        fleet.run(name, "systemctl stop connserver-vale")
    fleet.deploy("s4 s2 s3", status=-signal.SIGKILL, interrupt_at="Starting the service", lose="laptop")
    fleet.await_game()
    assert fleet.entries("s3") == 2


@pytest.mark.integration
@pytest.mark.timeout(1_800)
def test_three_machines_are_restored_together(fleet: Fleet) -> None:
    def plugin_versions(*names: str) -> set[str]:
        urls = [f"https://{ADDRESSES[name]}/version" for name in names]
        return {*fleet.run("s1", shlex.join([SYSTEM_PYTHON, "-c", FETCH, *urls])).split()}

    (fleet.game / "cluster.toml").write_text(f"{SETTINGS}[backup]\nevery_hours = 24\n")
    for name in ("s1", "s2", "s3"):
        fleet.boot(name)
    fleet.deploy("s1 s2 s3")
    fleet.edit("typo")
    fleet.deploy("s2 s3 s1", status=130, interrupt_at="Publishing the web files")
    listing = "cd /opt/*/game && cs-cluster backup list --json"
    (mark,) = [mark for mark in json.loads(fleet.run("s2", listing))["marks"] if mark["code"]]
    assert mark["label"] == "deploy"
    wait_for("the mark on another machine", lambda: mark["code"] in fleet.run("s1", listing), 60)
    fleet.deploy("s1 s2 s3")
    locally = "cd /opt/*/game && cs-cluster restore --before deploy --yes 2>&1"
    assert "USER@HOST" in fleet.run("s1", locally, status=1)
    assert "that of n3" in fleet.deploy("s1 s2", status=1, words="restore --before deploy")
    fleet.deploy("s3 s2 s1", words="restore --before deploy", interrupt_at="Stopping the game")
    assert plugin_versions("s1", "s2", "s3") == {"one"}

    cut = 'case "$*" in *resume) kill -9 $PPID; exit;; esac; exec /usr/bin/flock "$@"'
    fleet.run(
        "s3", f"cd /usr/local/bin && printf '#!/bin/sh\\n%s' {shlex.quote(cut)} >flock && chmod +x flock"
    )
    assert "is restored, but" in fleet.deploy("s1 s2 s3", status=1, words="restore --before restore")
    assert "is unfinished" in fleet.run("s3", "systemctl start connserver-vale 2>&1", status=1)
    fleet.run("s3", "rm /usr/local/bin/flock")
    assert "is now complete" in fleet.deploy("s1 s2 s3", words="restore --before restore")
    assert plugin_versions("s1", "s2", "s3") == {"typo"}
    fleet.edit("fixed")
    fleet.deploy("s1 s2 s3")
    assert fleet.versions == {"fixed"}
    fleet.edit("typo")
    fleet.deploy("s1 s2 s3")
    assert "put earlier code back" in fleet.deploy("s1 s2 s3", status=1, words="restore --before update")


@pytest.mark.integration
@pytest.mark.timeout(1_800)
@pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone")
def test_one_server_is_restored_and_then_replaced_from_its_remote(fleet: Fleet) -> None:
    def secrets(name: str) -> list[str]:
        return [
            each["name"] for each in json.loads(fleet.run(name, "cs-cluster secret list --json"))["secrets"]
        ]

    def offsite() -> Catalog:
        return open_repository(str(bucket / "vale"), None).catalog()

    (bucket := fleet.folder / "bucket").mkdir()
    bucket.chmod(0o777)
    (fleet.folder / "bin/rclone").symlink_to(shutil.which("rclone"))
    (fleet.game / "rclone.secret").touch(0o600)
    (fleet.game / "rclone.secret").write_text(f"[offsite]\ntype = alias\nremote = {bucket}\n")
    backups = '[backup]\nevery_hours = 24\ncopy_to = "offsite:vale"\nrclone_config_file = "rclone.secret"\n'
    (fleet.game / "cluster.toml").write_text(SETTINGS + backups)
    (fleet.game / "plugin/main.py").write_text(PLUGIN.format("one") + DIARY)
    fleet.boot("s1")
    fleet.deploy("s1")
    fleet.run("s1", f"echo sesame-sesame | cs-cluster secret set PAY && {WRITE}")
    fleet.deploy("s1")
    fleet.run("s1", f"{WRITE} && cs-cluster backup {fleet.game}/late")

    fleet.deploy("s1", status=130, words="restore --before deploy", interrupt_at="Stopping the game")
    wait_for("a backup of the restored data", lambda: len(offsite().cluster_ids) == 2, 60)
    assert fleet.entries("s1") == 1
    fleet.deploy("s1", words="restore --from late")
    assert fleet.entries("s1") == 2
    assert not fleet.run("s1", "find /var/lib/connserver -mindepth 2 -user root")
    wait_for("a backup of the restored data", lambda: len(offsite().cluster_ids) == 3, 60)

    fleet.destroy("s1")
    fleet.boot("s2")
    assert "server downloads" in fleet.deploy("s2", words="deploy --from offsite:vale --before deploy")
    assert fleet.entries("s2") == 1
    wait_for("a backup of the new server", lambda: len(offsite().cluster_ids) == 4, 60)

    fleet.destroy("s2")
    fleet.boot("s3")
    (fleet.game / "cluster.toml").unlink()
    for name in ("plugin", "web"):
        shutil.rmtree(fleet.game / name)
    fleet.deploy("s3", words="deploy --from offsite:vale")
    assert fleet.entries("s3") == 1 and secrets("s3") == ["PAY"] and fleet.versions == {"one"}
    assert not [*fleet.game.rglob("*.backup")]
