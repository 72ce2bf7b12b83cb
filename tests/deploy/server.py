"""A machine on which root owns the game's directory and runs commands, and another account runs the cluster.

It is a network namespace. Each command sees a private /etc/systemd/system and /run, and `systemctl.py`.
"""

from __future__ import annotations

import json
import os
import pwd
import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

import pytest

from connserver.admin.backup.rclone import find_rclone
from connserver.admin.deploy.server.preparation import COMPLETE
from connserver.storage.account import current_account
from connserver.storage.downloads import POSTGRESQL
from connserver.storage.programs import find_programs
from tests.deploy.dockerfile import ROOT
from tests.support import shared

ACCOUNT = pwd.getpwnam("nobody")
AS_ACCOUNT = ["setpriv", f"--reuid={ACCOUNT.pw_uid}", f"--regid={ACCOUNT.pw_gid}", "--clear-groups"]
WITH_SYSTEMD = (
    'mount --bind "$0" /etc/systemd && mount -t tmpfs run /run && mkdir -p /run/systemd/system && exec "$@"'
)
AS_SSHD = "setsid --fork --wait env --default-signal=INT"
"""Keeps the signals of `ssh` from its remote command."""
PRIVATE = ["unshare", "--mount", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]
BOOT = """
ip link set lo up
mkdir -p "$0/etc" "$0/work" "$0/opt"
mount -t overlay etc -o "lowerdir=/etc,upperdir=$0/etc,workdir=$0/work" /etc
for folder in /run /var/lib /var/log /usr/local/bin; do mount -t tmpfs -o mode=755 private $folder; done
mkdir -p /run/systemd/system /etc/systemd/system
mount --bind "$0/opt" /opt
echo ready
while :; do sleep 3600 & wait; done
"""
"""The first process of a server for `deploy`, in PRIVATE namespaces. Its files are in the directory $0."""
NEW_ENVIRONMENT = ROOT / "connserver/admin/deploy/environment.sh"
SYSTEM_PYTHON = "/usr/bin/python3"
"""For clients on a server, where the tests' own Python may be hidden."""


def server_environment() -> Path:
    """Return an empty environment as `deploy` creates it, which all tests share."""
    environment = shared.folder() / "server-environment"  # not the folder of `once`, which is renamed
    shared.once("has-environment", lambda _: subprocess.run(["sh", NEW_ENVIRONMENT, environment], check=True))
    return environment


def install(folder: Path) -> Path:
    """Create an installation of this source that every account can run, and return its Python."""
    base = server_environment() / "python/bin/python3"
    python = folder / "bin/python"
    subprocess.run([base, "-m", "venv", "--clear", "--without-pip", folder], check=True)
    (site,) = folder.glob("lib/python*/site-packages")
    (site / "source.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")
    (folder / "lib/connserver").symlink_to(POSTGRESQL.environment_folder().parent)
    probe = [*AS_ACCOUNT, "env", str(python), "-c", "import connserver, zmq"]
    if subprocess.run(probe, capture_output=True, check=False).returncode:
        pytest.skip("needs a source directory that every account can read")
    return python


def complete_environment(python: Path) -> None:
    """Make an installation look as if `deploy` had built it."""
    find_programs(current_account(), python.parent)  # the server has no network to download PostgreSQL
    find_rclone()
    python.with_name("cs-cluster").write_text(
        '#!/bin/sh\nexec "$(dirname "$(readlink "$0")")/python" -P -m connserver.cli "$@"\n'
    )
    python.with_name("cs-cluster").chmod(0o755)
    (python.parents[1] / COMPLETE).touch()


def write_stand_ins(folder: Path, ssh: str) -> None:
    """Create a directory with the programs that `deploy` calls. `ssh` is a line of shell."""
    python = install(folder.with_name("tools"))
    systemctl = shlex.join([str(python), "-P", str(Path(__file__).with_name("systemctl.py"))])
    programs = {"ssh": ssh, "systemctl": f'exec {systemctl} "$@"', "dpkg-query": "printf installed"}
    folder.mkdir()
    for name, line in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{line}\n")
        (folder / name).chmod(0o755)


class Server:
    """The machine whose files are in `folder`. `inside` is the prefix of a command in its network."""

    def __init__(self, folder: Path, inside: list[str], python: Path) -> None:
        self.python = python
        self.game, self.state, self.home = folder / "vale", folder / "state", folder / "root"
        self.units = folder / "systemd/system"
        self._prefix = [*inside, "unshare", "--mount", "sh", "-c", WITH_SYSTEMD, str(self.units.parent)]
        self.units.mkdir(parents=True)
        self.home.mkdir(mode=0o700)
        systemctl = shlex.join([sys.executable, "-P", str(Path(__file__).with_name("systemctl.py"))])
        (self.home / "systemctl").write_text(f'#!/bin/sh\nexec {systemctl} "$@"\n')
        (self.home / "systemctl").chmod(0o755)
        self.environment = {
            "PATH": f"{self.home}:{sysconfig.get_path('scripts')}:{os.environ['PATH']}",
            "HOME": str(self.home),
            "COLUMNS": "1000",
            "CS_CLUSTER": str(self.game / "cluster.toml"),
            "CS_STATE_DIR": str(self.state),
        }

    def run(self, *command: str | Path, given: str = "", status: int = 0) -> str:
        """Run a program in root's private home. Returns its output or, if it must fail, its errors."""
        done = subprocess.run(
            [*self._prefix, *command],
            input=given,
            capture_output=True,
            text=True,
            cwd=self.home,
            env=self.environment,
            check=False,
        )
        assert done.returncode == status, f"{command}:\n{done.stdout}{done.stderr}"
        return done.stderr if status else done.stdout

    def cs(self, words: str, *, given: str = "", status: int = 0, as_root: bool = True) -> str:
        """Run `cs-cluster`, and check that it has left nothing of root's in the cluster's state."""
        account = [] if as_root else ["env", "-C", "/", "HOME=/", *AS_ACCOUNT]
        command = [*account, str(self.python), "-P", "-m", "connserver.cli", *shlex.split(words)]
        output = self.run(*command, given=given, status=status)
        of_root = ["find", str(self.state), "-mindepth", "2", "-user", "root"]
        assert not subprocess.run(of_root, capture_output=True, text=True, check=False).stdout, words
        return output

    def ask(self, words: str) -> Any:
        """Run `cs-cluster` with --json."""
        return json.loads(self.cs(f"{words} --json"))

    def get(self, address: str) -> str:
        """Fetch a page from this machine."""
        fetch = "import sys, urllib.request as web; print(web.urlopen(sys.argv[1]).read().decode(), end='')"
        return self.run(self.python, "-c", fetch, address)
