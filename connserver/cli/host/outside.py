"""What a configuration needs outside cluster.toml: certificate and keys, login secret, PostgreSQL.

`file_faults` finds what would keep gateways or PostgreSQL from working; `up` refuses to start with it.
`check` also connects to PostgreSQL and to the identity provider. If it cannot reach them from where it runs,
that is only a note.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from connserver.config import ClusterConfig
from connserver.errors import ClusterError, ConfigError, Fault, StorageError
from connserver.runtime.free_space import disk_of, full_disk

LOADING: Final = 4
"""Connections for workers that load their groups, and for operators."""
LAST_FILE: Final = "started-with"
"""In the state folder: the path of the cluster.toml of the last start."""


def file_faults(config: ClusterConfig) -> list[Fault]:
    """Load certificate, key and login secret as gateways do, and parse the DSN."""
    found: list[Fault] = []
    # By name, because this package must not import the process packages; only if used, because it takes long.
    try:
        if config.gateway.tls_certificate_file is not None:
            from gateway.certificate import server_context

            server_context(config.gateway)
    except ConfigError as error:
        found += error.faults
    try:
        if config.auth.secret_file is not None and config.auth.provider in ("hmac", "jwt"):
            from gateway.authentication import authenticator

            authenticator(config.auth, str)
    except ConfigError as error:
        found += error.faults
    if config.storage.dsn:
        from connserver.storage.connection import whereabouts

        try:
            whereabouts(config.storage.dsn)
        except StorageError as error:
            found.append(Fault(str(config.storage.dsn_file or config.file), 0, str(error)))
    return found


def few_nodes(config: ClusterConfig) -> tuple[str, str]:
    """A fault and a note about the number of nodes; the fault is always ""."""
    if len(config.nodes) != 2:
        return "", ""
    return "", (
        "with two nodes, all groups are on one of them, because a majority must be left when one fails. Add "
        "a third one with `cs-cluster node add`"
    )


def certificate_problem(config: ClusterConfig) -> tuple[str, str]:
    """A fault and a note about the dates of the TLS certificate; each can be ""."""
    if config.gateway.tls_certificate_file is None:
        return "", ""
    from gateway.certificate import Certificate

    now, certificate = datetime.now(UTC), Certificate(config.gateway)
    problem = certificate.problem(now)
    return ("", problem) if certificate.is_valid(now) else (problem, "")


def exposed_secrets(config: ClusterConfig) -> tuple[str, str]:
    """No fault, and a note about files with secrets that other users can read; it can be ""."""
    from connserver.transport.security import is_exposed

    found = []
    if config.auth.secret_file is not None and config.auth.provider in ("hmac", "jwt"):
        from gateway.authentication import authenticator

        found.append(authenticator(config.auth, str).problem)  # a public key is no secret
    for file in filter(None, (config.gateway.tls_key_file, config.storage.dsn_file)):
        with file.open("rb") as stream:
            if is_exposed(stream.fileno()):
                found.append(f"{file}: other users can read this secret: run `chmod 600 {file}`")
    return "", "; ".join(filter(None, found))


def provider_problem(config: ClusterConfig) -> tuple[str, str]:
    """A fault and a note about the keys of the identity provider; each can be ""."""
    if not config.auth.jwks:
        return "", ""
    from connserver.auth import jwks

    try:
        jwks.fetch(config.auth.jwks)
    except jwks.NoAnswer as error:
        return "", f"not checked: {error}"
    except ValueError as error:
        return f"[auth] jwks: {error}", ""
    return "", ""


def refuse_renamed_node(config: ClusterConfig, folder: Path) -> None:
    """ClusterError if a node has got another name since the last start.

    Then `folder`, where this host keeps the cluster's state, has that of a node which cluster.toml lacks, and
    none of one that this host runs."""
    kept = {path.parent.name for path in folder.glob("*/incarnation")}
    former = sorted(kept - {node.name for node in config.nodes})
    new = [node.name for node in config.host_nodes if node.name not in kept]
    if former and new:
        raise ClusterError(
            f"the state in {folder} belongs to node {', '.join(former)}, which {config.file} does not have, "
            f"and there is none of node {', '.join(new)}. A node keeps its name: write the old one again. If "
            f"these are really different nodes, move {folder / former[0]} away"
        )


def other_game(config: ClusterConfig) -> str:
    """What to say if the world that is about to start was last run from another folder, which still exists:
    then two games have the same name. Otherwise ""."""
    folder = config.local.state_dir / config.cluster.name
    try:
        last = Path((folder / LAST_FILE).read_text())
        if last.parent == config.file.absolute().parent or not last.is_file():
            return ""
    except (OSError, ValueError):
        return ""
    return (
        f"This continues the world of {last}, because both clusters are called {config.cluster.name!r}. "
        "Another `name` under [cluster] gives this one a world of its own."
    )


def full_disks(config: ClusterConfig) -> str:
    """What to say if disks that this host's processes write to are full, else "".

    ClusterError if a node would start for the first time on one.
    """
    folder = config.local.state_dir / config.cluster.name
    nodes = [folder / node.name for node in config.host_nodes]
    written = [folder, *(node / "log" for node in nodes), folder / "log"]
    if not config.storage.dsn:
        written.append(folder / "storage")
    disks = {disk_of(path): path for path in reversed(written)}  # the first folder of each disk
    full = "; ".join(filter(None, map(full_disk, disks.values())))
    if full and not all((node / "incarnation").exists() for node in nodes):
        raise ClusterError(f"{full}, or choose another folder with --state-dir")
    return full and (
        f"Warning: {full}. Until then nodes without space serve no groups, an embedded PostgreSQL does not "
        "start, and log lines are lost. All of them continue by themselves."
    )


def remember_file(config: ClusterConfig, folder: Path) -> None:
    """Note for `other_game` with which cluster.toml the world in this folder is run."""
    with suppress(OSError):  # the disk can be full; this is only for a message
        (folder / LAST_FILE).write_text(str(config.file.absolute()))


def storage_problem(config: ClusterConfig) -> tuple[str, str]:
    """A fault and a note about the configured PostgreSQL; each can be ""."""
    if not config.storage.dsn:
        return "", ""
    from connserver.config.groups import present_groups
    from connserver.storage.connection import Bounds, connect, storage_errors

    dsn = config.storage.dsn
    try:
        with connect(dsn, "check", Bounds()) as connection, storage_errors(dsn):
            row = connection.execute(
                "SELECT current_setting('max_connections')::int"
                " - current_setting('superuser_reserved_connections')::int"
                " - current_setting('reserved_connections')::int"
            ).fetchone()
    except StorageError as error:
        return "", f"not checked: {error}"
    allowed = row[0] if row else 0
    needed = present_groups(config) + len(config.nodes) + LOADING
    if allowed >= needed:
        return "", ""
    return (
        f"PostgreSQL accepts {allowed} connections, and this cluster needs {needed}: one for each partition "
        "group and node, and some more; raise its max_connections"
    ), ""
