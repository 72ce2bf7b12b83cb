"""Compares a game with what its server has, and describes what a deployment will do."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

from connserver import __version__
from connserver.admin.deploy.backup_source import BackupSource, describe_source
from connserver.admin.deploy.cluster_settings import settings_digest, with_one_node
from connserver.admin.deploy.game_files import GameFiles, game_files
from connserver.admin.deploy.layout import ENVIRONMENTS, GAME, HOME_PREFIX, SETTINGS, Provenance, digest_of
from connserver.admin.deploy.provenance import provenance_of
from connserver.admin.deploy.server.convergence import plugin_changes
from connserver.admin.deploy.survey import Survey
from connserver.admin.deploy.wheel import installed_files
from connserver.admin.host.checks.ports import listening_ports
from connserver.admin.host.checks.production_settings import setting_faults
from connserver.admin.plugins.folders import plugin_name
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.plugin_changes import describe_version
from connserver.config import ClusterConfig, is_one_machine
from connserver.config.groups import groups_without_setting
from connserver.config.load import SECRET_FILE
from connserver.config.plugin_manifest import read_manifest
from connserver.errors import ClusterError
from connserver.plugin.package import folder_digest
from connserver.runtime.web_files.problems import files_note
from connserver.util.quantities import counted, megabytes
from connserver.util.text_file import decode_text

PACKAGES: Final = ("ca-certificates", "python3-venv", "tzdata")
MAX_LISTED: Final = 5


@dataclass(frozen=True, slots=True)
class Release:
    """The version to deploy, read once for all machines. `settings` is the text of its cluster.toml."""

    config: ClusterConfig
    settings: str
    files: GameFiles
    digests: dict[str, str]
    connserver: dict[str, bytes]
    provenance: Provenance


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The deployment to one machine.

    * `digests`: of all public files. `changed` are those to upload, and `removed` those to delete.
    * `secrets`: the ones that the server lacks. The cluster secret may have to be created first.
    * `environment`: names the Python environment with this ConnServer and the game's libraries.
    * `connserver`: the files of ConnServer if that environment must be built, else empty.
    * `backup`: what to restore.
    * `groups`, `initial_groups`: the number of partition groups, now and at the first start.
    * `changes_settings`: whether the developer's part of cluster.toml differs from the server's.
    * `is_joining`: the machine gets only its environment, and the game from the cluster.
    * `may_start_over`: it may become an empty game although `copy_to` has backups.
    * `replaced_secrets`: those of the server that the operator wants overwritten.
    * `machines`: how many the cluster has after the deployment.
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
    backup: BackupSource | None
    groups: int
    initial_groups: int
    changes_settings: bool
    is_joining: bool
    provenance: Provenance
    may_start_over: bool = False
    replaced_secrets: tuple[str, ...] = ()
    machines: int = 1

    @property
    def edited(self) -> list[str]:
        """`changed`, without a cluster.toml that differs only by what the cluster has written into it."""
        was_deployed = self.digests[SETTINGS] in self.server.record.settings  # this file, byte for byte
        if was_deployed and not self.changes_settings:
            return [name for name in self.changed if name != SETTINGS]
        return self.changed

    @property
    def differing_secrets(self) -> list[str]:
        """The secrets that exist both here and on the server, with different contents."""
        files = {SECRET_FILE: self.config.file.with_name(SECRET_FILE), **self.files.secrets}
        common = [name for name, file in files.items() if name in self.server.files and file.is_file()]
        return [name for name in common if digest_of(files[name]) != self.server.files[name]]

    @property
    def replaceable_secrets(self) -> list[str]:
        """Not the cluster secret or the DSN, because game data depends on them."""
        files = {name: file for name, file in self.files.secrets.items() if name != SECRET_FILE}
        return [
            name for name, file in files.items() if file != self.config.storage.dsn_file and file.is_file()
        ]

    @property
    def home(self) -> str:
        """The game's directory in /opt."""
        return f"{HOME_PREFIX}{self.config.cluster.name}"

    @property
    def packages(self) -> list[str]:
        """The system's packages that the game needs."""
        downloads = self.backup is not None and self.backup.file is None
        packages: list[str] = [*PACKAGES]
        if self.config.backup.copy_to or downloads:
            packages.append("rclone")  # for a server that cannot download the pinned one
        if self.files.compiled:
            packages.append("g++")
        return packages

    @property
    def is_new_game(self) -> bool:
        """Whether the game would start without data."""
        return not (self.server.has_data or self.server.command or self.backup)

    @property
    def drops_nodes(self) -> bool:
        """Whether cluster.toml names the machines of a former cluster, which one local node replaces."""
        return not (is_one_machine(self.config.nodes) or self.server.cluster.is_networked)

    @property
    def changes_environment(self) -> bool:
        """Whether the service does not run from `environment` yet."""
        return f"/{ENVIRONMENTS}/{self.environment}/" not in self.server.command


def read_release(config: ClusterConfig, show: Callable[[str], None]) -> Release:
    """Raises ClusterError if a file cannot be deployed."""
    show("Reading the game's files")
    try:
        files = game_files(config)
        digests = {name: digest_of(file) for name, file in files.public.items()}
    except OSError as error:
        raise ClusterError(f"{error.filename} cannot be read: {error.strerror}") from None
    show("")  # ssh may ask for a password
    settings = decode_text(config.file.read_bytes())
    return Release(config, settings, files, digests, installed_files(), provenance_of(config.file.parent))


def plan_machine(
    release: Release,
    found: Survey,
    backup: BackupSource | None = None,
    *,
    force: bool,
    is_joining: bool = False,
) -> Plan:
    """Raises ClusterError if the game cannot be deployed there. `force` discards edits on the server."""
    config = release.config
    files = release.files
    digests = release.digests
    if not is_joining:
        _refuse_conflicts(release, found, backup)
        if not force:
            _refuse_edited_settings(release, found)
    _refuse_taken_ports(config, found)
    environment = _environment_name(release.connserver, [digests[name] for name in files.libraries])
    has_groups = "partition_groups" in tomllib.loads(release.settings).get("cluster", {})
    initial_groups = config.cluster.partition_groups if has_groups else groups_without_setting(config)
    return Plan(
        config=config,
        server=found,
        files=files,
        digests=digests,
        changed=[name for name, digest in digests.items() if found.files.get(name) != digest],
        removed=sorted(
            (found.files.keys() & found.record.files) - {*digests, *files.secrets, *files.compiled}
        ),
        secrets={} if is_joining else _missing_secrets(config, files, found, is_restoring=backup is not None),
        environment=environment,
        connserver={} if environment in found.environments else release.connserver,
        backup=None if is_joining else backup,
        groups=found.cluster.groups or initial_groups,
        initial_groups=initial_groups,
        changes_settings=settings_digest(release.settings) != settings_digest(found.settings),
        is_joining=is_joining,
        provenance=release.provenance,
        may_start_over=force,
    )


def _has_dropped_nodes(release: Release, server: Survey) -> bool:
    """Whether the server has the node that a restore with these settings gives it."""
    restored = tomllib.loads(with_one_node(release.settings))
    with suppress(tomllib.TOMLDecodeError):
        return tomllib.loads(server.settings).get("nodes") == restored.get("nodes")
    return False


def _refuse_conflicts(release: Release, server: Survey, backup: BackupSource | None) -> None:
    config = release.config
    has_hosts = not is_one_machine(config.nodes)
    # Hosts in [[nodes]] are accepted only where they are ignored: a cluster on several machines keeps its own
    # nodes, and a restore, now or earlier, replaces them with one local node.
    if has_hosts and not (server.cluster.is_networked or backup or _has_dropped_nodes(release, server)):
        raise ClusterError(
            f"{config.file.name} has nodes on several machines, but `deploy` assigns those itself; remove "
            "`host` from [[nodes]], and name the machines in the command"
        )
    # The server's check is authoritative, but comes minutes later. Its own settings can change the result.
    has_own_settings = "local.toml" in server.files or server.cluster.is_networked or has_hosts
    if not has_own_settings and (faults := [each.message for each in setting_faults(config)]):
        raise ClusterError("\n  ".join([f"{config.file.name} is not ready for production:", *faults]))
    if backup is not None and server.command:
        raise ClusterError(
            f"the server already has game data or a service of {config.cluster.name}, which --from never "
            "replaces; deploy without --from, or use `cs-cluster restore USER@HOST --from BACKUP`"
        )


def _refuse_edited_settings(release: Release, server: Survey) -> None:
    """Raise ClusterError if the deployment would overwrite manual edits of the server's cluster.toml."""
    file_digest = server.files.get(SETTINGS)
    if file_digest is None:
        return
    # This release and earlier ones each have digests of the whole file, and of the developer's part.
    known = {release.digests[SETTINGS], settings_digest(release.settings), *server.record.settings}
    if file_digest in known:
        return
    if server.cluster.is_networked and settings_digest(server.settings) in known:
        return  # only the part that the cluster writes as it grows has changed
    raise ClusterError(
        f"{HOME_PREFIX}{release.config.cluster.name}/{GAME}/{SETTINGS} was edited on the server, and "
        "this would undo that. Make the same edits here if you need them, and deploy with --force"
    )


def _refuse_taken_ports(config: ClusterConfig, server: Survey) -> None:
    taken = sorted(listening_ports(config) & server.ports)
    if server.command or "local.toml" in server.files or not taken:
        return
    remedy = _other_games(config, server) or "Stop the program that uses it, or choose other ports."
    ports = ", ".join(map(str, taken))
    raise ClusterError(f"the server already uses port {ports}. {remedy} Nothing was changed")


def _other_games(config: ClusterConfig, server: Survey) -> str:
    if server.command or not server.others:
        return ""
    return (
        f"It runs {_listed(server.others)}, and {config.cluster.name} would be a separate game, with its own "
        "data and ports. If you have changed `name` under [cluster], change it back. Only one game "
        'on a server can obtain certificates, which needs port 80; see "Two games on one server" in the '
        "manual."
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
    needs_key = not server.has_data and SECRET_FILE not in server.files
    may_generate_key = not is_restoring
    if needs_key and (key.exists() or may_generate_key):
        secrets[SECRET_FILE] = key
    return secrets


def describe_plan(plan: Plan) -> Iterator[str]:
    """Yield the steps of a deployment as sentences."""
    is_first = not plan.server.command
    if plan.changes_environment:
        yield f"Install ConnServer {__version__} and the game's libraries in {plan.home}."
    if plan.edited:
        size = megabytes(sum(plan.files.public[name].stat().st_size for name in plan.edited))
        yield f"Upload {counted(len(plan.edited), 'file')} ({size}): {_listed(plan.edited)}."
    if note := files_note(plan.config):
        yield f"Note: {note.rstrip('.')}."
    if plan.removed:
        yield f"Remove {counted(len(plan.removed), 'file')}: {_listed(plan.removed)}."
    yield from _describe_secrets(plan)
    yield "Run `check --production`."
    if plan.backup is not None:
        yield describe_source(plan.backup)
    if is_first:
        data = ""
        if plan.server.has_data:
            data = ", with the game data that is already there"
        elif not plan.backup:
            data = ", as a new game without data"
        yield f"Install and start the service connserver-{plan.config.cluster.name}{data}."
    else:
        yield from _describe_plugins(plan)
        yield "Work out the order of the update, and show it."
    if plan.changes_environment and not is_first:
        yield "Take a backup, and restart. With fewer than three machines, players wait for a few seconds."
        status = plan.server.cluster.status
        if status is None or status.level < KNOWN:
            upgrade = "This upgrade" if status else "An upgrade"
            yield f"Note: {upgrade} of ConnServer is final. That backup is the only way back."
    if others := _other_games(plan.config, plan.server):
        yield f"Share the server. {others}"
    if plan.server.cluster.is_networked:
        yield f"Use the cluster's nodes and gateways, not the [[nodes]] in {plan.config.file.name}."
    if plan.drops_nodes:
        yield f"Use one node on this server, not the machines in the [[nodes]] of {plan.config.file.name}."
    if plan.changes_settings:
        yield from _describe_settings(plan.config)


def _describe_plugins(plan: Plan) -> Iterator[str]:
    """Compare with what runs, which after a rollback is not what the server's files contain."""
    listing = plan.server.cluster.plugins
    if listing is None or listing.more or not listing.plugins:
        for plugin in plan.config.plugins:
            yield f"Load your version of the plugin {plugin_name(plugin.path)}, unless the game has it."
        return
    for change in plugin_changes(plan.config, Path(plan.home, GAME), listing.plugins, range(plan.groups)):
        if change.action in ("attach", "detach"):
            yield f"{change.action.capitalize()} the plugin {change.name}."
            continue
        manifest = read_manifest(change.folder, built=False)
        if manifest.language == "c++":
            yield f"Compile the plugin {change.name}, and switch to the result if it differs from what runs."
            continue
        rows = (row for row in listing.plugins if row.name == change.name and row.group in change.groups)
        old = " and ".join(sorted({describe_version(row.version, row.digest) for row in rows}))
        new = describe_version(manifest.version, folder_digest(change.folder))
        yield f"Switch the plugin {change.name} from {old} to {new}."
        if change.action == "rollback":
            yield f"Note: {new} has run before. If it was rolled back, this needs --allow-harm."


def _describe_secrets(plan: Plan) -> Iterator[str]:
    key = plan.config.file.with_name(SECRET_FILE)
    download = f"download {plan.home}/{GAME}/{SECRET_FILE}"
    if SECRET_FILE in plan.server.files and not key.exists():
        yield f"Note: a restore needs {SECRET_FILE}, which is not here. Unless you have a copy, {download}."
    for name, file in plan.secrets.items():
        if file.exists():
            yield f"Upload the secret {name}."
        else:
            yield (
                f"Generate {name} in this directory, and upload it. Keep it: a restore needs it. If this "
                f"directory is temporary, as in CI, {download}."
            )
    for name in plan.differing_secrets:
        keep = f"Keep the server's {name}, which differs from yours."
        if name in plan.replaced_secrets:
            yield f"REPLACE the server's {name} with yours."
        elif name in plan.replaceable_secrets:
            yield f"{keep} To deploy yours, pass --replace-secret {name}."
        elif name == SECRET_FILE:
            yield f"{keep} A restore needs it, so {download}."
        else:
            yield f"{keep} To change it, overwrite {plan.home}/{GAME}/{name}."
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
        yield "Take NO backups. To get them, remove every_hours = 0 under [backup]."


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:MAX_LISTED]) + (" and others" if len(names) > MAX_LISTED else "")
