"""Checks what a configuration needs outside cluster.toml: certificates, secrets, PostgreSQL, disk space.

`up` refuses to start if `file_faults` finds anything. `check` also connects to PostgreSQL and the identity
provider. If it cannot reach them, that is only a note, because it may be running on another machine.
"""

from __future__ import annotations

import os
import stat
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

from connserver import system
from connserver.admin.copies import is_copy
from connserver.admin.host.secret_access import access_problem, existing_secrets, renewal_problem
from connserver.config import ClusterConfig, Locations
from connserver.config.secret_files import secret_files
from connserver.errors import ClusterError, ConfigError, DatabaseUnverified, Fault, StorageError
from connserver.runtime.free_space import device_of, disk_full_problem
from connserver.storage.replacement import external_dsn
from connserver.util.extras import missing_extra
from connserver.util.files import replace_file
from connserver.util.text_file import decode_text

SPARE_CONNECTIONS: Final = 4
"""Connections for workers that load their groups, and for operators."""
LAST_FILE: Final = "started-with"
"""The file in the state directory that holds the path of the most recently started cluster.toml."""


class Finding(NamedTuple):
    """The result of one check: a fault that prevents a start, and a note that does not. Each may be ""."""

    fault: str = ""
    note: str = ""


def file_faults(config: ClusterConfig) -> list[Fault]:
    """Load certificate, key and login secret as gateways do, and check the other secrets and the domain."""
    faults: list[Fault] = []
    # The gateway's modules are slow to import, so they are imported only if they are used.
    try:
        if config.gateway.tls_certificate_file is not None:
            from gateway.interface import server_context

            server_context(config.gateway)
    except ConfigError as error:
        faults += error.faults
    try:
        if config.auth.secret_file is not None and config.auth.provider in ("hmac", "jwt"):
            from connserver.auth.tokens import secret_exposure

            # Root runs `upgrade`, and must find what the service's own account would refuse at its restart.
            owner = Locations(config).owner
            if problem := secret_exposure(config.auth, uid=owner.uid, gid=owner.gid):
                faults.append(Fault(str(config.auth.secret_file), 0, problem))
    except ConfigError as error:
        faults += error.faults
    for file in _exposed_files(config):
        # Sharing with a group, such as ssl-cert, is deliberate. An alert's URL gives no access to the game.
        if file.stat().st_mode & stat.S_IROTH and file not in config.alerts.files:
            faults.append(Fault(str(file), 0, _chmod_advice(file)))
    if config.https.domain and (reason := system.why_unsupported("domain")):
        faults.append(Fault(config.file.name, 0, reason))
    elif config.obtains_certificate and find_spec("acme") is None:
        faults.append(Fault(config.file.name, 0, missing_extra("providers", "`domain` under [https]")))
    if config.storage.dsn:
        from connserver.storage.connection import describe_dsn

        try:
            describe_dsn(config.storage.dsn)
        except StorageError as error:
            faults.append(Fault(str(config.storage.dsn_file or config.file), 0, str(error)))
    return faults


def few_nodes(config: ClusterConfig) -> Finding:
    """Note that two nodes tolerate no failure."""
    if len(config.nodes) != 2:
        return Finding()
    return Finding(
        note="with two nodes, all groups are on one of them, because a majority must be left when one "
        "fails. Add a third one with `cs-cluster node invite`"
    )


def certificate_problem(config: ClusterConfig) -> Finding:
    """Check the validity period of the TLS certificate."""
    if config.gateway.tls_certificate_file is None:
        return Finding()
    from gateway.interface import Certificate

    now = datetime.now(UTC)
    certificate = Certificate(config.gateway)
    problem = certificate.problem(now)
    return Finding(note=problem) if certificate.is_valid(now) else Finding(problem)


def exposed_secrets(config: ClusterConfig) -> Finding:
    """Note the secret files that other users can read. `file_faults` checks the login secret."""
    return Finding(note="; ".join(f"{file}: {_chmod_advice(file)}" for file in _exposed_files(config)))


def _exposed_files(config: ClusterConfig) -> Iterator[Path]:
    files = {*secret_files(config)} - {config.auth.secret_file, config.gateway.tls_certificate_file}
    for file in sorted(filter(None, {*files, config.gateway.tls_key_file})):
        with suppress(OSError), file.open("rb") as stream:
            owner = Locations(config).owner
            if system.is_exposed(stream.fileno(), owner=owner.uid, trusted_group=owner.gid):
                yield file


def _chmod_advice(file: Path) -> str:
    return f"other users can read this secret: run `chmod 600 {file}`"


def unreadable_secrets(config: ClusterConfig) -> Finding:
    """Note the secrets that the cluster's account cannot read, unless its unit gives it more groups."""
    owner = Locations(config).owner
    return Finding(note=access_problem(existing_secrets(config), owner) or renewal_problem(config, owner))


def copy_problem(config: ClusterConfig) -> Finding:
    """Find what keeps scheduled backups from being copied elsewhere, without contacting the remote."""
    from connserver.admin.backup.remote_copy import RemoteCopy

    if is_copy(config) or not config.backup.copy_to:
        return Finding()
    file = config.backup.rclone_config_file
    if file is not None and not os.path.lexists(file):
        return Finding(note=f"{file} does not exist; run `cs-cluster rclone config --config {file.name}`")
    try:
        remotes = RemoteCopy(config.backup, config.file.parent, config).remotes()
    except ClusterError as error:
        return Finding(note=f"not checked: {error}")
    try:
        for remote in remotes:
            remote.require_authentication()
    except ClusterError as error:
        return Finding(str(error))
    return Finding()


def notifier_problem(config: ClusterConfig) -> Finding:
    """Note the unusable files under [alerts]. The game must start without them."""
    from connserver.admin.notifier.webhooks import NotDelivered, Webhook, read_url

    notes = []
    for file, read in ((config.alerts.webhook_file, Webhook), (config.alerts.heartbeat_file, read_url)):
        try:
            if file and not is_copy(config):
                read(file)
        except NotDelivered as error:
            notes.append(str(error))
    return Finding(note="; ".join(notes))


def unused_budget(config: ClusterConfig) -> Finding:
    """Note a budget for a change history that is disabled."""
    if config.storage.history_max_bytes and not config.storage.history_days:
        return Finding(note="history_max_bytes alone records no history; set history_days under [storage]")
    return Finding()


def provider_problem(config: ClusterConfig) -> Finding:
    """Fetch and check the identity provider's keys."""
    if not config.auth.jwks:
        return Finding()
    from connserver.auth import jwks

    try:
        jwks.fetch(config.auth.jwks)
    except jwks.NoAnswer as error:
        return Finding(note=f"not checked: {error}")
    except ValueError as error:
        return Finding(f"[auth] jwks: {error}")
    return Finding()


def refuse_renamed_node(config: ClusterConfig, folder: Path) -> None:
    """Raise ClusterError if a node seems to have been renamed since the last start.

    That is the case if the state directory has state of an unlisted node, and none of a node that this host
    runs.
    """
    stored = {path.parent.name for path in folder.glob("*/incarnation")}
    unlisted = sorted(stored - {node.name for node in config.nodes})
    new = [node.name for node in config.host_nodes if node.name not in stored]
    if unlisted and new:
        raise ClusterError(
            f"the state in {folder} belongs to node {', '.join(unlisted)}, which {config.file} does not "
            f"list, and there is no state for node {', '.join(new)}. Nodes cannot be renamed: restore the "
            f"old name. If these are really different nodes, move {folder / unlisted[0]} away"
        )


def refuse_new_pooler(config: ClusterConfig, folder: Path) -> None:
    """Raise SharedSessions for a pooler that this host has not run with before, so a restart never fails."""
    file = folder / f"{LAST_FILE}-database"  # version 0.9.0 wrote none
    database = ""
    if dsn := external_dsn(config):
        from connserver.errors import DatabaseUnreachable
        from connserver.storage.connection import describe_dsn
        from connserver.storage.pooler import refuse_shared_sessions

        database = describe_dsn(dsn)
        has_run = file.read_text("utf-8") == database if file.exists() else any(folder.glob("*/incarnation"))
        if not has_run:
            with suppress(DatabaseUnreachable):  # the cluster waits, and checks before it creates tables
                refuse_shared_sessions(dsn)
    with suppress(OSError):  # the disk can be full
        replace_file(file, database)


def other_game_file(config: ClusterConfig) -> Path | None:
    """Return the cluster.toml that last started this game data, if it is still in another directory."""
    with suppress(OSError, ValueError):
        last = Path((config.local.state_dir / config.cluster.name / LAST_FILE).read_text("utf-8"))
        if last.is_file() and not last.parent.samefile(config.file.parent):
            return last
    return None


def missing_name(config: ClusterConfig) -> str:
    """Return a warning if cluster.toml does not name its cluster; else ""."""
    try:
        if "name" in tomllib.loads(decode_text(config.file.read_bytes())).get("cluster", {}):
            return ""
    except OSError, ValueError:
        return ""
    name = config.cluster.name
    return (
        f"{config.file.name} has no `name` under [cluster], so it shares its data with any cluster called "
        f'{name!r} on this machine. Write name = "{name}" to keep that data, or another name to start empty.'
    )


def full_disks(config: ClusterConfig) -> str:
    """Return a warning if a disk that this host writes to is full; else "".

    Raises ClusterError instead if a node is about to start for the first time.
    """
    folder = config.local.state_dir / config.cluster.name
    nodes = [folder / node.name for node in config.host_nodes]
    written = [folder, *(node / "log" for node in nodes), folder / "log"]
    if not config.storage.dsn:
        written.append(folder / "storage")
    disks = {device_of(path): path for path in reversed(written)}  # the first folder of each disk
    full = "; ".join(filter(None, map(disk_full_problem, disks.values())))
    if full and not all((node / "incarnation").exists() for node in nodes):
        raise ClusterError(f"{full}, or choose another directory with --state-dir")
    return full and (
        f"Warning: {full}. Until then nodes without space serve no groups, an embedded PostgreSQL does not "
        "start, and log lines are lost. All of them resume automatically. "
        "`cs-cluster storage free` makes room."
    )


def remember_file(config: ClusterConfig, folder: Path) -> None:
    """Record which cluster.toml runs the game data in this folder, for `other_game_file`."""
    with suppress(OSError):  # the disk can be full
        replace_file(folder / LAST_FILE, str(config.file.absolute()), sync=False)


def replaced_database(config: ClusterConfig) -> Finding:
    """Note a replaced database that the configuration still names, or that this machine has set aside."""
    from connserver.storage.connection import describe_dsn
    from connserver.storage.generations import set_aside_databases

    if (dsn := external_dsn(config)) == config.storage.dsn:
        folders = set_aside_databases(config.local.state_dir / config.cluster.name / "storage")
        note = (
            "a replaced database still has its history and personal data; when you no longer need it, delete"
        )
        return Finding(note=f"{note} {', '.join(map(str, folders))}" if folders else "")
    remedy = f"write its DSN into {config.storage.dsn_file}"
    if config.storage.dsn_file is None:
        remedy = f"change `dsn` in {config.file.name} when all machines are next stopped"
    return Finding(note=f"the archive has moved to {describe_dsn(dsn)}, which the cluster uses; {remedy}")


def storage_problem(config: ClusterConfig, dsn: str = "") -> Finding:
    """Check that PostgreSQL, or else `dsn`, accepts enough connections, and that tables can be created."""
    if not (dsn or config.storage.dsn):
        return Finding()
    from connserver.config.groups import current_group_count
    from connserver.storage.connection import Bounds, connect, storage_errors
    from connserver.storage.durability import durability_warning
    from connserver.storage.pooler import SharedSessions, refuse_shared_sessions
    from connserver.storage.schema import require_create_privilege
    from connserver.storage.tables import own_tables

    dsn = dsn or external_dsn(config)
    try:
        refuse_shared_sessions(dsn)
        with connect(dsn, "check", Bounds()) as connection, storage_errors(dsn):
            row = connection.execute(
                "SELECT current_setting('max_connections')::int"
                " - current_setting('superuser_reserved_connections')::int"
                " - coalesce(current_setting('reserved_connections', true)::int, 0)"  # new in PostgreSQL 16
            ).fetchone()
            if not own_tables(connection):
                try:
                    require_create_privilege(connection, dsn)
                except StorageError as error:
                    return Finding(str(error))
        warning = durability_warning(dsn) if config.replication.durability == "power" else ""
    except (DatabaseUnverified, SharedSessions) as error:
        return Finding(str(error))
    except StorageError as error:
        return Finding(note=f"not checked: {error}")
    allowed = row[0] if row else 0
    needed = current_group_count(config) + len(config.nodes) + SPARE_CONNECTIONS
    if allowed >= needed:
        return Finding(note=warning)
    return Finding(
        f"PostgreSQL accepts {allowed} connections, and this cluster needs {needed}: one for each partition "
        "group and node, plus a reserve; raise its max_connections"
    )
