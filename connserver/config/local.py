"""Reads this host's own settings: its node, state directory, secret files, logging and addresses.

Order of precedence: flags, `CS_…` variables, local.toml beside cluster.toml, cluster.toml, default.
Relative paths are relative to the file that has them, or to the working folder in variables and flags.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final, Literal

from connserver import system
from connserver.config.developer import Developer
from connserver.config.positions import Where
from connserver.config.reading import Problem, Reader, did_you_mean, nearest
from connserver.config.schema import DIGEST, DOMAIN, OPTIONAL_ENDPOINT, SecretFiles
from connserver.errors import ConfigError, Fault
from connserver.util.text_file import unquoted

ROOT_STATE_DIR: Final = Path("/var/lib/connserver")

VARIABLES: Final[Mapping[str, Where]] = {
    "CS_NODE": ("node",),
    "CS_STATE_DIR": ("state_dir",),
    "CS_LOG_LEVEL": ("log_level",),
    "CS_LOG_FORMAT": ("log_format",),
    "CS_METRICS_LISTEN": ("metrics_listen",),
    "CS_DOMAIN": ("domain",),
    "CS_RUNS_AS": ("runs_as",),
    "CS_BLOCKED_PLUGIN": ("blocked_plugin",),
    "CS_AUTH_SECRET_FILE": ("secrets", "auth_secret_file"),
    "CS_TLS_CERTIFICATE_FILE": ("secrets", "tls_certificate_file"),
    "CS_TLS_KEY_FILE": ("secrets", "tls_key_file"),
    "CS_DSN_FILE": ("secrets", "dsn_file"),
    "CS_CLUSTER_SECRET_FILE": ("secrets", "cluster_secret_file"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Overrides:
    """Settings from command-line flags; None if not given. `developer` is set by `cs-cluster dev`."""

    node: str | None = None
    state_dir: Path | None = None
    log_level: str | None = None
    log_format: str | None = None
    developer: Developer | None = None
    recalls_node: bool = True
    """Whether the node defaults to the one that this host ran last."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalFile:
    """The keys of local.toml, except `[secrets]`."""

    node: str | None = None
    state_dir: Path | None = None
    log_level: Literal["debug", "info", "warning", "error"] | None = None
    log_format: Literal["logfmt", "json"] | None = None
    metrics_listen: Annotated[str, OPTIONAL_ENDPOINT] | None = None
    domain: Annotated[str, DOMAIN] | None = None
    runs_as: Literal["production", "copy"] | None = None
    external_calls: bool | None = None
    blocked_plugin: Annotated[str, DIGEST] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Settings read from one file, variable or flag, with its name and text for error messages."""

    name: str
    text: str | None
    settings: LocalFile
    secrets: SecretFiles
    problems: tuple[Problem, ...]
    faulty: frozenset[str]


def from_values(values: dict[str, Any], base: Path, name: str, text: str | None = None) -> Source:
    """Read the values of local.toml, or an equivalent structure built from a variable or flag."""
    reader = Reader(base)
    secrets = values.get("secrets", {})
    if not isinstance(secrets, dict):
        reader.report(("secrets",), "secrets is a section: write [secrets] and its keys below it")
        secrets = {}
    return Source(
        name=name,
        text=text,
        settings=reader.section(LocalFile, values, (), also=("secrets",)),
        secrets=reader.section(SecretFiles, secrets, ("secrets",)),
        problems=tuple(reader.problems),
        faulty=frozenset(reader.faulty),
    )


def from_environment(environ: Mapping[str, str]) -> list[Source]:
    """One source per `CS_…` variable. An unknown name is a fault only if it looks like a misspelt one."""
    sources = []
    for variable in sorted(name for name in environ if name.startswith("CS_")):
        name = f"environment variable {variable}"
        where = VARIABLES.get(variable)
        if where is None:
            if similar := nearest(variable, sorted(VARIABLES), cutoff=0.85):
                hint = did_you_mean(variable, similar)
                sources.append(
                    replace(from_values({}, Path(), name), problems=(Problem((), f"unknown{hint}"),))
                )
        elif value := unquoted(environ[variable]):
            values: Any = value
            for key in reversed(where):
                values = {key: values}
            sources.append(from_values(values, Path.cwd(), name))
    return sources


def from_flags(flags: Overrides) -> list[Source]:
    """One source per flag that was given."""
    values = {
        "node": flags.node,
        "state_dir": None if flags.state_dir is None else str(flags.state_dir),
        "log_level": flags.log_level,
        "log_format": flags.log_format,
    }
    return [
        from_values({key: value}, Path.cwd(), f"--{key.replace('_', '-')}")
        for key, value in values.items()
        if value is not None
    ]


def default_state_dir(environ: Mapping[str, str]) -> Path:
    """/var/lib/connserver for root, else `connserver` in the user's directory for state."""
    if system.is_root():
        return ROOT_STATE_DIR
    try:
        base = system.user_state_directory(environ)
    except RuntimeError:
        message = "you have no home directory for the cluster's state; choose a directory with --state-dir"
        raise ConfigError([Fault("--state-dir", 0, message)]) from None
    return base / "connserver"
