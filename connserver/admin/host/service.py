"""Installs and removes the systemd service that runs this host's part of the cluster."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.host.checks.ports import listening_ports
from connserver.admin.host.secret_access import existing_secrets, hand_over_secrets, require_access
from connserver.admin.operations import ignore
from connserver.admin.output_files import save
from connserver.config import ClusterConfig, Locations
from connserver.config.service_unit import SYSTEM_UNITS, UNIT_PREFIX
from connserver.errors import ClusterError
from connserver.native.build import temporary_cache
from connserver.util.files import Owner

ACCOUNT: Final = "connserver"
"""The system account that runs the service, unless another is chosen."""
BOOTED: Final = Path("/run/systemd/system")
"""This directory exists if the machine was booted with systemd."""
NEEDRESTART: Final = Path("/etc/needrestart/conf.d")
"""After an automatic update, Ubuntu restarts every service that is not exempted here."""
EXEMPTION: Final = """\
# A restart pauses the game. The alert libraries-outdated says when `cs-cluster upgrade` should make one.
$nrconf{{override_rc}}{{qr(^{name}\\.service$)}} = 0;
"""
PRIVILEGED_PORTS: Final = 1024
IN_COMMAND: Final = ("CS_NODE", "CS_STATE_DIR")
"""Variables whose values are written into the unit's command line."""
POLL_INTERVAL_S: Final = 3
EXPLAIN_AFTER_S: Final = 15
GIVE_UP_AFTER_S: Final = 90
"""Both count while plugins fail to load. Workers need time for their last resort, the game's directory."""

MARKER: Final = b"# Written by `cs-cluster service install`"
"""The start of UNIT, which identifies the units that this module wrote."""
UNIT: Final = """\
# Written by `cs-cluster service install`, which replaces it when it is run again.
# Put your changes into a drop-in: systemctl {scope}edit {name}
[Unit]
Description=ConnServer cluster {cluster}
{order}StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
ExecReload=/bin/kill -HUP $MAINPID
{owner}Restart=on-failure
RestartSec=5
TimeoutStartSec=infinity
# The supervisor stops its processes in order, within 45 seconds; systemd ends only what is left after that.
KillMode=mixed
TimeoutStopSec=60
WatchdogSec=60
OOMPolicy=continue
LimitNOFILE=524288

[Install]
WantedBy={target}
"""

ORDER: Final = """\
Wants=network-online.target
After=network-online.target time-sync.target
"""

OWNER: Final = """\
User={account}
CacheDirectory={name}
Environment=CS_NATIVE_CACHE=%C/{name}
NoNewPrivileges=yes
ProtectSystem=full
ProtectControlGroups=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictSUIDSGID=yes
"""


def install(config: ClusterConfig, account: str | None, say: Callable[[str], None]) -> None:
    """Write the unit and restart the service. `account` runs it; None installs a user service."""
    from connserver.supervisor.interface.settings import removal_notice

    _refuse_variables()
    if notice := removal_notice(config):  # its start would seem to succeed
        raise ClusterError(notice)
    for_user = account is None
    text = unit(config, account)
    file = unit_file(config, for_user=for_user)
    if account is not None:
        prepare_account(config, account, say)
    elif not file.exists():
        from connserver.storage.lock import StateLock

        StateLock(config.local.state_dir / config.cluster.name).acquire().release()  # fails if `up` runs it
    file.parent.mkdir(parents=True, exist_ok=True)
    _back_up_foreign_unit(file, say)
    save(file, text.encode())
    say(f"wrote {file}")
    if not for_user and NEEDRESTART.is_dir():
        save(NEEDRESTART / f"{file.stem}.conf", EXEMPTION.format(name=file.stem).encode())
        say("automatic updates do not restart it; `cs-cluster status` says when it needs a restart")
    if not BOOTED.exists():
        say(
            "systemd is not running here, so nothing was started. Start this machine with systemd and run: "
            f"systemctl {'--user ' if for_user else ''}enable --now {file.stem}"
        )
        return
    scope = ["--user"] if for_user else []
    _run("systemctl", *scope, "daemon-reload")
    _run("systemctl", *scope, "enable", file.stem)
    await_start(config, ["systemctl", *scope, "restart", file.stem], say)
    if for_user:
        _run("loginctl", "enable-linger")  # otherwise the service stops when the user logs out
    say(f"{file.stem} runs; see `systemctl {' '.join([*scope, 'status', file.stem])}`")


def await_start(config: ClusterConfig, command: list[str], say: Callable[[str], None]) -> None:
    """Run a `systemctl` command, which would wait for ever for workers that cannot load their plugins."""
    from connserver.admin.host.blockers import read_blockers

    process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    stuck_s = 0
    try:
        while stuck_s < GIVE_UP_AFTER_S:
            with suppress(subprocess.TimeoutExpired):
                if process.wait(POLL_INTERVAL_S):
                    raise ClusterError(f"`{' '.join(command)}` failed; see its message above")
                return
            reasons = "; ".join(read_blockers(config, Locations(config)).unloadable)
            stuck_s = stuck_s + POLL_INTERVAL_S if reasons else 0
            if stuck_s == EXPLAIN_AFTER_S:
                say(f"still starting, because workers cannot load {reasons}")
    finally:
        process.kill()  # systemd continues the start
        process.wait()
    raise ClusterError(f"{unit_name(config)} has not started, because workers cannot load {reasons}")


def remove(config: ClusterConfig, say: Callable[[str], None], *, for_user: bool) -> None:
    """Stop the service and delete its unit. The cluster's state is kept."""
    file = unit_file(config, for_user=for_user)
    if not file.exists():
        raise ClusterError(f"there is no service for this cluster: {file} does not exist")
    scope = ["--user"] if for_user else []
    if BOOTED.exists():
        _run("systemctl", *scope, "disable", "--now", file.stem)
    _back_up_foreign_unit(file, say)
    file.unlink()
    if not for_user:
        (NEEDRESTART / f"{file.stem}.conf").unlink(missing_ok=True)
    if BOOTED.exists():
        _run("systemctl", *scope, "daemon-reload")
    say(f"removed {file}; the state stays in {config.local.state_dir / config.cluster.name}")


# --- the unit -----------------------------------------------------------------------------------


def _back_up_foreign_unit(file: Path, say: Callable[[str], None]) -> None:
    """Copy a unit that was written by hand to a name that systemd ignores, before it is replaced."""
    if not file.is_file() or file.read_bytes().startswith(MARKER):
        return
    names = (file.with_name(f"{file.name}.saved-{number}") for number in count(1))
    copy = next(name for name in names if not name.exists())
    shutil.copy2(file, copy)
    say(f"{file} was not written by `cs-cluster service install`; it is kept as {copy.name}")


def unit_name(config: ClusterConfig) -> str:
    """Return the unit's name without `.service`. Cluster names need no escaping."""
    return f"{UNIT_PREFIX}{config.cluster.name}"


def unit(config: ClusterConfig, account: str | None) -> str:
    """Return the text of the unit. `account` runs the service; None makes it a user service."""
    name = unit_name(config)
    if set(sys.executable) & set("\"'\\"):
        raise ClusterError(
            f"{sys.executable}: systemd cannot run a program whose path contains quotes or backslashes; "
            "install ConnServer in another directory"
        )
    words = ["-P", "-m", "connserver.cli", "--cluster", str(config.file)]
    words += ["--state-dir", str(config.local.state_dir)]
    words += ["--node", config.local.node] if config.local.node else []
    command = [quoted(sys.executable), *(quoted(word).replace("$", "$$") for word in [*words, "up"])]
    owner = OWNER.format(account=account, name=name) if account else ""
    if account and any(port < PRIVILEGED_PORTS for port in listening_ports(config)):
        owner += "AmbientCapabilities=CAP_NET_BIND_SERVICE\n"
    return UNIT.format(
        name=name,
        scope="" if account else "--user ",
        cluster=config.cluster.name,
        order=ORDER if account else "",
        command=" ".join(command),
        owner=owner,
        target="multi-user.target" if account else "default.target",
    )


def quoted(word: str) -> str:
    """Quote one word of a unit's command line. The caller must double any `$`, except in the program's
    path.
    """
    if "\n" in word:
        raise ClusterError(f"{word!r}: a path in a systemd unit cannot contain a line break")
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{escaped}"' if set(escaped) & set(" \t'\"\\;") else escaped


def system_unit(config: ClusterConfig) -> Path:
    """Return the path of the unit of a system service."""
    return SYSTEM_UNITS / f"{unit_name(config)}.service"


def user_unit(config: ClusterConfig) -> Path:
    """Return the path of the unit of a user service."""
    config_home = os.environ.get("XDG_CONFIG_HOME", "")
    folder = Path(config_home) if config_home.startswith("/") else Path.home() / ".config"
    return folder / "systemd/user" / f"{unit_name(config)}.service"


def unit_file(config: ClusterConfig, *, for_user: bool) -> Path:
    """Return the path of the unit. Raises ClusterError if this user cannot install it."""
    if shutil.which("systemctl") is None:
        raise ClusterError(
            "this machine has no systemd; let your service manager run `cs-cluster up` in the foreground, "
            "and stop it with SIGTERM"
        )
    if for_user:
        return user_unit(config)
    if not system.is_root():
        raise ClusterError("run this as root, or install a user service with --user")
    return system_unit(config)


def _refuse_variables() -> None:
    from connserver.config.local import VARIABLES

    unseen = [name for name in VARIABLES if os.environ.get(name) and name not in IN_COMMAND]
    if unseen:
        raise ClusterError(
            f"{', '.join(unseen)}: the service does not inherit this shell's environment variables; write "
            "the setting to local.toml beside cluster.toml, and unset the variable"
        )


# --- the account --------------------------------------------------------------------------------


def ensure_account(name: str) -> system.UserAccount:
    """Return an account, after creating it if it is missing. Raises ClusterError."""
    from connserver.storage.account import create_account

    problem = "" if system.find_account(name) else create_account(name)
    if (account := system.find_account(name)) is None:
        raise ClusterError(f"the account {name} cannot be created: {problem}")
    return account


def prepare_account(config: ClusterConfig, name: str, say: Callable[[str], None] = ignore) -> None:
    """Create the account if it is missing, and make it the owner of the cluster's state and secrets.

    Raises ClusterError if the account cannot run the program or read the configuration, or if the cluster is
    running.
    """
    account = ensure_account(name)
    hand_over_secrets(config, owner := Owner(account.uid, account.gid), say)
    require_access(existing_secrets(config), owner)
    command = [sys.executable, "-P", "-m", "connserver.cli", "--cluster", str(config.file), "check"]
    try:
        with temporary_cache(account.uid, account.gid) as cache:
            check = subprocess.run(
                command,
                user=account.uid,
                group=account.gid,
                extra_groups=system.group_ids(account),
                cwd="/",
                env={"PATH": os.defpath, "CS_STATE_DIR": str(config.local.state_dir), **cache},
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
            )
        problem = "" if check.returncode == 0 else (check.stdout + check.stderr).strip()
    except OSError as error:
        problem = f"{sys.executable}: {error.strerror}"
    if problem:
        raise ClusterError(
            f"the account {name} cannot run this cluster:\n{problem}\nGive it access to the program and the "
            "configuration, for example in /opt and /etc, or choose an account that has it with --account"
        )
    give_state(config.local.state_dir / config.cluster.name, account.uid, account.gid)


def give_state(folder: Path, uid: int, gid: int) -> None:
    """Make an account the owner of a cluster's state directory, which is created if it is missing."""
    from connserver.storage.lock import StateLock

    if folder.exists() and folder.stat().st_uid == uid:
        return
    with StateLock(folder):  # fails if the cluster runs
        system.set_owner_of_tree(folder, uid, gid)


def _run(*command: str) -> None:
    if subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode:
        raise ClusterError(f"`{' '.join(command)}` failed; see its message above")
