"""Stops this machine for a restore, and starts it again in the way that it ran."""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.host.checks.prerequisites import file_faults
from connserver.admin.host.database import is_running
from connserver.admin.host.detached import start_detached
from connserver.admin.host.down import SHUTDOWN_TIMEOUT_S, has_exited
from connserver.admin.host.readiness import READY_TIMEOUT_S
from connserver.admin.host.rolling import try_status
from connserver.admin.host.service import BOOTED, await_start, system_unit, user_unit
from connserver.admin.host.upgrade import is_this_program
from connserver.admin.operations import Progress
from connserver.admin.polling import until
from connserver.cluster.feature_levels import KNOWN, stored_feature_level
from connserver.config import ClusterConfig, Locations
from connserver.config.service_unit import ServiceUnit, read_unit
from connserver.errors import ClusterError, ConfigError
from connserver.storage.lock import LOCK_FILE, holder
from connserver.supervisor.interface.settings import read_settings
from connserver.util.accounts import name_of


class Runner:
    """What runs the game here: a systemd service, or `cs-cluster up`.

    The process of `up` outlives a stop for a restore and resumes, so that a container does not end.
    """

    def __init__(self, config: ClusterConfig) -> None:
        self._config = config
        self._folder = Locations(config).cluster_dir
        self._supervisor = holder(self._folder / LOCK_FILE) if is_running(config) else None
        self._unit = _find_unit(config)
        self._is_notifying = self._supervisor is not None and "NOTIFY_SOCKET" in self._supervisor.environ()
        if self._supervisor is not None and not self._is_notifying:
            self._unit = None  # a service may be installed, but somebody has run `up` by hand

    def check(self) -> None:
        """Raise an error if this command could not stop the game, or not start it again."""
        config = self._config
        if faults := file_faults(config):
            raise ConfigError(faults)
        level = stored_feature_level(self._folder / node.name for node in config.host_nodes)
        if level is not None and level > KNOWN:
            raise ClusterError("a later ConnServer has run this game; restore with that one")
        if self._unit is not None:
            if self._unit.account and not system.is_root():
                raise ClusterError(f"run this as root, because the service {self._unit.name} runs the game")
            if self._unit.python.parent != Path(sys.executable).parent:
                program = self._unit.python.with_name("cs-cluster")
                raise ClusterError(f"the service uses another installation; restore with {program}")
        elif self._supervisor is None:
            if (owner := Locations(config).owner).uid != system.user_id():
                raise ClusterError(f"run this as {name_of(owner)}, who owns {self._folder}")
        elif any(each.local.open_login for each in read_settings(self._folder).values()):
            raise ClusterError("`cs-cluster dev` runs this game; stop it first")
        elif self._is_notifying or not is_this_program(self._supervisor):
            raise ClusterError(
                f"another installation or your own service runs this game (pid {self._supervisor.pid}); stop "
                "it first"
            )

    def stop(self) -> None:
        """Shut the game down gracefully. A service is stopped even between two of its restarts."""
        if self._unit is not None:
            command = _systemctl(self._unit, "stop")
            if subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode:
                raise ClusterError(f"`{' '.join(command)}` has failed; run it to see why")
        elif self._supervisor is not None:
            with suppress(ProcessLookupError):
                system.request_stop(self._supervisor.pid)
        if not until(time, lambda: not is_running(self._config), SHUTDOWN_TIMEOUT_S):
            raise ClusterError("the game has not stopped; stop it with `cs-cluster down`, and restore again")

    @property
    def was_running(self) -> bool:
        """Whether the game ran, or a service was meant to run it."""
        return self._supervisor is not None or self._unit is not None

    def start(self, progress: Progress) -> None:
        """Start the game, unless it runs. It may not be served yet when this returns."""
        supervisor = self._supervisor
        if self._unit is None and supervisor is not None:
            lock = self._folder / LOCK_FILE

            def has_resumed() -> bool:
                # Testing the lock itself could make the supervisor's only attempt to take it fail.
                return lock.read_bytes().strip() == str(supervisor.pid).encode()

            until(time, lambda: has_exited(supervisor) or has_resumed(), SHUTDOWN_TIMEOUT_S)
            # A starting supervisor deletes the result of an ended task, possibly before its command reads it.
            with Admin(self._config, Locations(self._config), lazy=True) as admin:
                until(time, lambda: has_exited(supervisor) or try_status(admin), READY_TIMEOUT_S)
        if is_running(self._config):
            return
        if self._unit is None:
            start_detached(self._config)
        else:
            await_start(self._config, _systemctl(self._unit, "start"), progress.say)


def _find_unit(config: ClusterConfig) -> ServiceUnit | None:
    """A copy of the game in another state directory has the same name, and must not stop production."""
    if not BOOTED.exists():
        return None
    units = filter(None, map(read_unit, (system_unit(config), user_unit(config))))
    return next(
        (unit for unit in units if unit.state_dir.resolve() == config.local.state_dir.resolve()), None
    )


def _systemctl(unit: ServiceUnit, verb: str) -> list[str]:
    scope = [] if unit.account else ["--user"]
    return ["systemctl", *scope, verb, unit.name]
