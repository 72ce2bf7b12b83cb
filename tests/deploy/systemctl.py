"""Stands in for `systemctl`: runs a unit's command as its account, and waits until it reports readiness."""

from __future__ import annotations

import os
import pwd
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil


def stop(unit: Path) -> None:
    with suppress(FileNotFoundError, psutil.NoSuchProcess):
        process = psutil.Process(int(unit.with_suffix(".pid").read_text()))
        unit.with_suffix(".pid").unlink()
        process.terminate()
        while process.status() != psutil.STATUS_ZOMBIE:
            time.sleep(0.02)


def start(unit: Path) -> None:
    settings = dict(line.split("=", 1) for line in unit.read_text().splitlines() if "=" in line)
    account, journal = pwd.getpwnam(settings["User"]), unit.with_suffix(".journal")
    cache = Path("/run", settings["CacheDirectory"] + "-cache")
    cache.mkdir(0o755, exist_ok=True)
    os.chown(cache, account.pw_uid, account.pw_gid)
    environment = {"PATH": os.defpath, "HOME": account.pw_dir, "CS_NATIVE_CACHE": str(cache)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications, journal.open("w") as output:
        notifications.bind(f"\0notify-{os.getpid()}")
        notifications.settimeout(0.2)
        as_account = ["setpriv", f"--reuid={account.pw_uid}", f"--regid={account.pw_gid}", "--clear-groups"]
        if "CAP_NET_BIND_SERVICE" in settings.get("AmbientCapabilities", ""):
            as_account += ["--inh-caps=+net_bind_service", "--ambient-caps=+net_bind_service"]
        process = subprocess.Popen(
            [*as_account, *shlex.split(settings["ExecStart"])],
            cwd="/",
            env={**environment, "NOTIFY_SOCKET": f"@notify-{os.getpid()}"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        unit.with_suffix(".pid").write_text(str(process.pid))
        while process.poll() is None:
            with suppress(TimeoutError):
                if b"READY=1" in notifications.recv(65_536):
                    return
    sys.exit(journal.read_text())


if __name__ == "__main__":
    verb, file = sys.argv[1], Path("/etc/systemd/system", f"{sys.argv[-1]}.service")
    if verb in ("stop", "restart", "disable"):
        stop(file)
    if verb in ("start", "restart"):
        start(file)
    if verb == "reload":
        os.kill(int(file.with_suffix(".pid").read_text()), signal.SIGHUP)
