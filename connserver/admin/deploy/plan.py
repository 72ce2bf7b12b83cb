"""Compares a game with what its server has, and describes what a deployment will do."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

from connserver import __version__
from connserver.admin.deploy.game_files import GameFiles, game_files
from connserver.admin.deploy.layout import ENVIRONMENTS, GAME, HOME_PREFIX, SETTINGS, digest_of
from connserver.admin.deploy.ssh import Server
from connserver.admin.deploy.survey import Survey, survey
from connserver.admin.deploy.wheel import installed_files
from connserver.admin.host.ports import listening_ports
from connserver.admin.host.production_settings import setting_faults
from connserver.config import ClusterConfig, is_one_machine
from connserver.config.load import SECRET_FILE
from connserver.errors import ClusterError
from connserver.runtime.web_files.problems import files_note
from connserver.util.quantities import counted, megabytes

PACKAGES: Final = ("ca-certificates", "python3-venv")
MAX_LISTED: Final = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """One deployment.

    * `digests`: of all public files. `changed` are those to upload, and `removed` those to delete.
    * `secrets`: the ones that the server lacks. The cluster secret may have to be created first.
    * `environment`: names the Python environment with this ConnServer and the game's libraries.
    * `connserver`: the files of ConnServer if that environment must be built, else empty.
    * `backup`: the file to restore.
    """

    config: ClusterConfig
    server: Survey
    files: GameFiles
    digests: dict[str, str]
    changed: list[str]
    removed: list[str]
    secrets: dict[str, Path]
    environment: str
    connserver: dict[str, bytes]
    backup: Path | None

    @property
    def home(self) -> str:
        """The game's directory in /opt."""
        return f"{HOME_PREFIX}{self.config.cluster.name}"

    @property
    def packages(self) -> list[str]:
        """The system's packages that the game needs."""
        optional = {"rclone": self.config.backup.copy_to, "g++": self.files.compiled}
        return [*PACKAGES, *(name for name, is_needed in optional.items() if is_needed)]

    @property
    def changes_environment(self) -> bool:
        """Whether the service does not run from `environment` yet."""
        return f"/{ENVIRONMENTS}/{self.environment}/" not in self.server.command


def plan_deployment(
    config: ClusterConfig, server: Server, backup: Path | None, *, force: bool, show: Callable[[str], None]
) -> Plan:
    """Raises ClusterError if the game cannot be deployed there. `force` discards edits on the server."""
    from connserver.storage.backup_file import has_signature

    if not is_one_machine(config.nodes):
        raise ClusterError(
            f"{config.file.name} has nodes on several machines, and `deploy` is for one; use `cs-cluster "
            "plugin reload`, `files publish`, `apply` and `upgrade` on them"
        )
    if backup is not None and not has_signature(backup):
        raise ClusterError(f"{backup} is not a backup; name a file that `cs-cluster backup` has written")
    show("Reading the game's files")
    try:
        files = game_files(config)
        digests = {name: digest_of(file) for name, file in files.public.items()}
    except OSError as error:
        raise ClusterError(f"{error.filename} cannot be read: {error.strerror}") from None
    show("")  # ssh may ask for a password
    found = survey(server, config.cluster.name)
    _refuse_conflicts(config, found, backup, None if force else digests[SETTINGS])
    connserver = installed_files()
    environment = _environment_name(connserver, [digests[name] for name in files.libraries])
    return Plan(
        config=config,
        server=found,
        files=files,
        digests=digests,
        changed=[name for name, digest in digests.items() if found.files.get(name) != digest],
        removed=sorted(
            (found.files.keys() & found.record.files) - {*digests, *files.secrets, *files.compiled}
        ),
        secrets=_missing_secrets(config, files, found, is_restoring=backup is not None),
        environment=environment,
        connserver={} if environment in found.environments else connserver,
        backup=backup,
    )


def _refuse_conflicts(
    config: ClusterConfig, server: Survey, backup: Path | None, settings: str | None
) -> None:
    """`settings` is the digest of the new cluster.toml, or None if it may replace an edited one."""
    name = config.cluster.name
    # The server's own check is authoritative, but comes minutes later. A local.toml can change its result.
    if "local.toml" not in server.files:
        if faults := [each.message for each in setting_faults(config)]:
            raise ClusterError("\n  ".join([f"{config.file.name} is not ready for production:", *faults]))
        _refuse_taken_ports(config, server)
    if backup is not None and server.has_data and server.command:
        raise ClusterError(
            f"the server already has game data of {name}, which `deploy` never replaces; deploy without "
            '--from, or see "Restore a backup" in the manual'
        )
    if settings and server.files.get(SETTINGS) not in (None, settings, *server.record.settings):
        raise ClusterError(
            f"{HOME_PREFIX}{name}/{GAME}/{SETTINGS} was edited on the server, and this would undo that. Make "
            "the same edits here if you need them, and deploy with --force"
        )


def _refuse_taken_ports(config: ClusterConfig, server: Survey) -> None:
    if server.command or not (taken := sorted(listening_ports(config) & server.ports)):
        return
    remedy = _other_games(config, server) or "Stop the program that uses it, or choose other ports."
    ports = ", ".join(map(str, taken))
    raise ClusterError(f"the server already uses port {ports}. {remedy} Nothing was changed")


def _other_games(config: ClusterConfig, server: Survey) -> str:
    if server.command or not server.others:
        return ""
    return (
        f"It runs {_listed(server.others)}, and {config.cluster.name} would be a separate game, with its own "
        "data and ports. If you have changed `name` under [cluster], change it back."
    )


def _environment_name(connserver: dict[str, bytes], libraries: Sequence[str]) -> str:
    digests = [f"{name} {sha256(content).hexdigest()}" for name, content in sorted(connserver.items())]
    return sha256("\n".join([*digests, *libraries]).encode()).hexdigest()[:12]


def _missing_secrets(
    config: ClusterConfig, files: GameFiles, server: Survey, *, is_restoring: bool
) -> dict[str, Path]:
    secrets = {name: file for name, file in files.secrets.items() if name not in server.files}
    for file in secrets.values():
        if not os.path.isfile(file):  # noqa: PTH113 - False without permission
            raise ClusterError(
                f"{config.file.name} names {file}, which exists neither here nor on the server"
            )
    # Existing game data may have its key elsewhere, and a new key would not fit the secrets in a backup.
    key = config.file.with_name(SECRET_FILE)
    if not server.has_data and SECRET_FILE not in server.files and (key.exists() or not is_restoring):
        secrets[SECRET_FILE] = key
    return secrets


def describe_plan(plan: Plan) -> Iterator[str]:
    """Yield the steps of a deployment as sentences."""
    is_first = not plan.server.command
    if plan.changes_environment:
        yield f"Install ConnServer {__version__} and the game's libraries in {plan.home}."
    if plan.changes_environment and not is_first:
        yield "Take a backup, then restart the game. Players wait for a few seconds, and stay logged in."
    if plan.changed:
        size = megabytes(sum(plan.files.public[name].stat().st_size for name in plan.changed))
        yield f"Upload {counted(len(plan.changed), 'file')} ({size}): {_listed(plan.changed)}."
    if note := files_note(plan.config):
        yield f"Note: {note.rstrip('.')}."
    if plan.removed:
        yield f"Remove {counted(len(plan.removed), 'file')}: {_listed(plan.removed)}."
    yield from _describe_secrets(plan)
    yield "Run `check --production`."
    if plan.backup is not None:
        yield f"Restore the game data in {plan.backup}."
    if is_first:
        data = ", with the game data that is already there" if plan.server.has_data else ""
        yield f"Install and start the service connserver-{plan.config.cluster.name}{data}."
    else:
        yield "Apply the settings, reload, attach or detach plugins, and publish the web files, as needed."
    if others := _other_games(plan.config, plan.server):
        yield f"Share the server. {others}"
    if SETTINGS in plan.changed:
        yield from _describe_settings(plan.config)


def _describe_secrets(plan: Plan) -> Iterator[str]:
    for name, file in plan.secrets.items():
        if file.exists():
            yield f"Upload the secret {name}."
        else:
            yield f"Generate {name} in this directory, and upload it. Keep it: a restore needs it."
    for name, file in {SECRET_FILE: plan.config.file.with_name(SECRET_FILE), **plan.files.secrets}.items():
        if name in plan.server.files and file.is_file() and digest_of(file) != plan.server.files[name]:
            remedy = "A restore needs it, so download" if name == SECRET_FILE else "To change it, overwrite"
            yield f"Keep the server's {name}, which differs from yours. {remedy} {plan.home}/{GAME}/{name}."
    if plan.backup is not None and SECRET_FILE not in {*plan.secrets, *plan.server.files}:
        yield f"There is no {SECRET_FILE} here, so you must set the secrets of your plugins again."


def _describe_settings(config: ClusterConfig) -> Iterator[str]:
    if config.obtains_certificate:
        authority = config.https.acme_url.split("/")[2]
        yield f"Serve {config.https.origin}/ with a certificate from {authority}, whose terms you accept."
    backup = config.backup
    if backup.every_hours:
        copy = f", and copy them to {backup.copy_to}" if backup.copy_to else ", on the server only"
        yield f"Take a backup every {counted(backup.every_hours, 'hour')}, keep {backup.keep}{copy}."
    else:
        yield "Take NO backups. To get them, set every_hours = 24 under [backup]."


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:MAX_LISTED]) + (" and others" if len(names) > MAX_LISTED else "")
