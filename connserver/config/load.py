"""Reads cluster.toml, local.toml, environment variables and flags into one checked ClusterConfig.

Invariant: either there is no fault at all, or all of them are reported together, by file and line.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final

from connserver import system
from connserver.config.checks import MAX_SECRET_FILE_BYTES, MIN_SECRET_BYTES, check_all, is_one_machine
from connserver.config.developer import for_developer
from connserver.config.groups import groups_without_setting
from connserver.config.local import (
    LocalFile,
    Overrides,
    Source,
    default_state_dir,
    from_environment,
    from_flags,
    from_values,
)
from connserver.config.positions import Positions, Where, read_toml
from connserver.config.reading import InvalidValue, Problem, Reader, absolute, did_you_mean
from connserver.config.schema import OPT_OUTS, ClusterConfig, ClusterSection, LocalConfig, SecretFiles
from connserver.config.service_unit import runs_as_service, service_state_dir
from connserver.config.shared import written_opt_out_keys
from connserver.errors import ConfigError, Fault
from connserver.transport.security import read_secrets
from connserver.util.text_file import decode_text, parse_dsn

SECRET_FILE: Final = "cluster.secret"
"""The default file, beside cluster.toml, for the secret that the cluster's machines share."""
HOST_SETTINGS_FILE: Final = "settings.json"
"""The file in the cluster's state directory in which the supervisor records what it runs."""
JWKS_ALGORITHMS: Final = ("RS256", "ES256")
"""The default with `jwks`. These are what identity providers sign with."""
FILE_BYTES: Final = 1 << 20
"""A larger file is refused: it was probably given by mistake."""


@dataclass(slots=True)
class Faults:
    """The faults found so far, by file. `places` has the position of each file in the report."""

    entries: list[tuple[int, Fault]] = field(default_factory=list)
    places: dict[str, int] = field(default_factory=dict)

    def add(self, file: str, line: int, message: str) -> None:
        """Add a fault, unless it is there already."""
        place = self.places.setdefault(file, len(self.places))
        fault = Fault(file, line, message)
        if (place, fault) not in self.entries:
            self.entries.append((place, fault))

    def place(self, file: str, text: str | None, problems: Iterable[Problem]) -> None:
        """Add problems, with line numbers if they come from a file (`text`) and not a variable or flag."""
        positions = Positions(text or "")
        for problem in problems:
            self.add(file, 0 if text is None else positions.line(problem.where), problem.message)

    def raise_if_any(self) -> None:
        """Raise ConfigError with every fault, by file and line."""
        if self.entries:
            ordered = sorted(self.entries, key=lambda item: (item[0], item[1].line))
            raise ConfigError([fault for _, fault in ordered])


@dataclass(frozen=True, slots=True)
class Document:
    """A parsed TOML file. `whole`: it has no syntax errors."""

    name: str
    text: str
    values: dict[str, Any] | None
    whole: bool


def load_cluster(
    path: Path,
    *,
    environ: Mapping[str, str] | None = None,
    flags: Overrides | None = None,
    text: str | None = None,
) -> ClusterConfig:
    """Read and check a cluster.toml together with the settings of this host.

    `environ` is that of the process by default. Raises ConfigError with all faults, sorted by file
    and line, cluster.toml first. `text` is used instead of the file's content, to check an edit.
    """
    environ = os.environ if environ is None else environ
    faults = Faults(places={str(path): 0})
    file = path.absolute()
    document = _read_document(path, faults) if text is None else _parse_document(str(path), text, faults)
    sources = [*from_flags(flags or Overrides()), *from_environment(environ), *_read_local_file(path, faults)]
    reader = Reader(file.parent, whole=document is not None and document.whole)
    config = ClusterConfig(file=file)
    if document is not None and document.values is not None:
        config = replace(config, **reader.document(document.values))
        config = _with_jwks(config, document.values.get("auth"), reader)
        faults.place(document.name, document.text, reader.problems)
    for source in sources:
        faults.place(source.name, source.text, source.problems)
    if document is not None and document.whole:
        faulty = reader.faulty.union(*(source.faulty for source in sources))
        config = _with_opt_outs(_with_local(config, sources, environ), document)
        if flags is not None and flags.developer is not None:
            config = for_developer(config, flags.developer)
        elif flags is None or flags.recalls_node:
            config = _with_last_node(config)
        if not config.local.open_login:
            is_service = runs_as_service(config.cluster.name, file, config.local.state_dir)
            config = config.with_setting("local.is_service", is_service)
        section = (document.values or {}).get("cluster", {})
        if isinstance(section, dict) and "partition_groups" not in section and "nodes" not in faulty:
            number = groups_without_setting(config)
            config = replace(config, cluster=replace(config.cluster, partition_groups=number))
        config = _with_files_read(config, sources, faults, document)
        if faulty.isdisjoint({"nodes", "nodes.name", "node"}):
            _check_node(config, sources, faults, document)
        faults.place(document.name, document.text, check_all(config, faulty))
    faults.raise_if_any()
    return config


def load_for_other_host(path: Path) -> ClusterConfig:
    """Read a service's cluster.toml without this host's settings and secret files. Raises ConfigError.

    Only single keys are checked. The host that runs the file checks their combinations.
    """
    faults = Faults()
    file = path.absolute()
    config = ClusterConfig(file=file)
    document = _read_document(path, faults)
    if document is not None and document.values is not None:
        reader = Reader(file.parent, whole=document.whole)
        config = replace(config, **reader.document(document.values))
        config = _with_jwks(config, document.values.get("auth"), reader)
        faults.place(document.name, document.text, reader.problems)
        config = _with_opt_outs(config, document).with_setting("local.is_service", True)
    faults.raise_if_any()
    return config


def host_secrets(path: Path, environ: Mapping[str, str] | None = None) -> SecretFiles:
    """Return the secret files named by variables and by local.toml. Neither TOML file has to exist."""
    faults = Faults()
    sources = [*from_environment(os.environ if environ is None else environ), *_read_local_file(path, faults)]
    for source in sources:
        faults.place(source.name, source.text, source.problems)
    faults.raise_if_any()
    return _first_of([source.secrets for source in sources], SecretFiles())


def host_state_dir(path: Path, flags: Overrides) -> Path:
    """Return this host's state directory. Neither TOML file has to exist."""
    faults = Faults()
    sources = [*from_flags(flags), *from_environment(os.environ), *_read_local_file(path, faults)]
    for source in sources:
        faults.place(source.name, source.text, source.problems)
    faults.raise_if_any()
    settings = _first_of([source.settings for source in sources], LocalFile())
    return settings.state_dir or service_state_dir(path) or default_state_dir(os.environ)


def host_cluster_dir(path: Path, flags: Overrides) -> Path:
    """Return the cluster's directory in the state directory, even if cluster.toml is missing or invalid."""
    document = _read_document(path, Faults())
    section = (document.values or {}).get("cluster") if document else None
    name = section.get("name") if isinstance(section, dict) else None
    return host_state_dir(path, flags) / Path(str(name or ClusterSection().name)).name


def find_secret_file(
    path: Path, environ: Mapping[str, str] | None = None, cluster_dir: Path | None = None
) -> Path:
    """Return the path of the cluster secret for this cluster.toml, whether or not the files exist."""
    return host_secrets(path, environ).cluster_secret_file or _default_secret_file(path, cluster_dir)


def _default_secret_file(path: Path, cluster_dir: Path | None) -> Path:
    """The secret is beside cluster.toml. If it cannot be created there, as in a container, it is with the
    state."""
    beside = path.absolute().parent / SECRET_FILE
    if cluster_dir is None or os.path.lexists(beside):
        return beside
    is_read_only = not os.access(beside.parent, os.W_OK) and os.access(cluster_dir, os.W_OK)
    with_state = cluster_dir / SECRET_FILE
    return with_state if is_read_only or os.path.lexists(with_state) else beside


def _read_document(path: Path, faults: Faults) -> Document | None:
    """Read one TOML file; if it cannot be read at all, add a fault and return None."""
    name = str(path)
    try:
        with open(path, "rb", opener=system.open_descriptor) as stream:
            data = stream.read(FILE_BYTES + 1)
    except OSError as error:
        faults.add(name, 0, f"cannot be read: {error.strerror}")
        return None
    if len(data) > FILE_BYTES:
        faults.add(name, 0, f"larger than {FILE_BYTES} bytes, so this is probably not the configuration")
        return None
    try:
        text = decode_text(data)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        faults.add(name, line, "this line is not valid UTF-8; save the file as UTF-8")
        return None
    return _parse_document(name, text, faults)


def _parse_document(name: str, text: str, faults: Faults) -> Document:
    reading = read_toml(text)
    for syntax in reading.faults:
        faults.add(name, syntax.line, syntax.message)
    return Document(name, text, reading.values, whole=not reading.faults)


def _read_local_file(path: Path, faults: Faults) -> list[Source]:
    """The local.toml beside cluster.toml, if there is one."""
    local = path.parent / "local.toml"
    if not os.path.exists(local):  # noqa: PTH110 - False without permission; reading cluster.toml then fails
        return []
    document = _read_document(local, faults)
    if document is None or document.values is None:
        return []
    return [from_values(document.values, local.absolute().parent, document.name, document.text)]


def _with_jwks(config: ClusterConfig, written: Any, reader: Reader) -> ClusterConfig:
    """Apply `jwks`: a path is the `secret_file`, and the default algorithms are those of public keys."""
    auth, where = config.auth, ("auth", "jwks")
    if not auth.jwks or "auth.provider" in reader.faulty:
        return config
    if auth.provider != "jwt":
        reader.report(
            where, f'provider {auth.provider!r} has no jwks; write provider = "jwt", or remove jwks'
        )
        return config
    if "jwt_algorithms" not in written:
        auth = replace(auth, jwt_algorithms=JWKS_ALGORITHMS)
    if "://" not in auth.jwks:
        if auth.secret_file is not None:
            reader.report(where, "jwks and secret_file both name a file with keys; remove one")
            return config
        try:
            auth = replace(auth, jwks="", secret_file=absolute(reader.base, auth.jwks))
        except InvalidValue as invalid:
            reader.report(where, str(invalid))
    return replace(config, auth=auth)


def _with_local(config: ClusterConfig, sources: list[Source], environ: Mapping[str, str]) -> ClusterConfig:
    """Apply the settings of this host to the configuration that all nodes share."""
    settings = _first_of([source.settings for source in sources], LocalFile())
    secrets = _first_of([source.secrets for source in sources], SecretFiles())
    state_dir = settings.state_dir or service_state_dir(config.file) or default_state_dir(environ)
    secrets = replace(secrets, cluster_secret_file=_cluster_secret_file(config, secrets, state_dir))
    certificate_file = secrets.tls_certificate_file or config.gateway.tls_certificate_file
    key_file = secrets.tls_key_file or config.gateway.tls_key_file
    level, form = settings.log_level or config.log.level, settings.log_format or config.log.format
    listen = config.metrics.listen if settings.metrics_listen is None else settings.metrics_listen
    domain = config.https.domain if settings.domain is None else settings.domain
    # Each shared setting that a host can override: its key, its shared value, and this host's or None.
    replaced = (
        ("log.level", config.log.level, settings.log_level),
        ("log.format", config.log.format, settings.log_format),
        ("metrics.listen", config.metrics.listen, settings.metrics_listen),
        ("https.domain", config.https.domain, settings.domain),
    )
    return replace(
        config,
        gateway=replace(config.gateway, tls_certificate_file=certificate_file, tls_key_file=key_file),
        auth=replace(config.auth, secret_file=secrets.auth_secret_file or config.auth.secret_file),
        storage=replace(config.storage, dsn_file=secrets.dsn_file or config.storage.dsn_file),
        log=replace(config.log, level=level, format=form),
        metrics=replace(config.metrics, listen=listen),
        https=replace(config.https, domain=domain),
        local=LocalConfig(
            node=settings.node,
            runs_as=settings.runs_as,
            external_calls=settings.external_calls,
            blocked_plugin=settings.blocked_plugin,
            state_dir=state_dir,
            secrets=secrets,
            replaced=tuple((key, shared) for key, shared, own in replaced if own is not None),
        ),
    )


def _with_opt_outs(config: ClusterConfig, document: Document) -> ClusterConfig:
    """Record which safe defaults the file turns off, and which of these settings it has otherwise."""
    written = list(written_opt_out_keys(document.values or {}))
    opt_outs = tuple(key for key in written if config.setting(key) == OPT_OUTS[key])
    explicit = tuple(key for key in written if key not in opt_outs)
    local = replace(config.local, opt_outs=opt_outs, has_all_opt_outs=True, explicit=explicit)
    return replace(config, local=local)


def _with_last_node(config: ClusterConfig) -> ClusterConfig:
    """Select the node that this host's supervisor runs or ran last, unless a setting selects one.

    Otherwise commands would take all nodes for local on a machine that `up` identifies by its address.
    """
    if config.local.node is not None or is_one_machine(config.nodes):
        return config
    file = config.local.state_dir / config.cluster.name / HOST_SETTINGS_FILE
    with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):
        # The file has each local node's configuration as a JSON string. With several, none is selected.
        (text,) = json.loads(system.read_file(file))["nodes"].values()
        if (name := json.loads(text)["local"]["node"]) in (node.name for node in config.nodes):
            return replace(config, local=replace(config.local, node=name))
    return config


def _cluster_secret_file(config: ClusterConfig, secrets: SecretFiles, state_dir: Path) -> Path | None:
    """Return the cluster secret's path, or None if there is none or the cluster is on one machine."""
    if is_one_machine(config.nodes):
        return None
    file = _default_secret_file(config.file, state_dir / config.cluster.name)
    # os.path: False without permission; reading cluster.toml then fails
    default = file if os.path.exists(file) else None  # noqa: PTH110
    return secrets.cluster_secret_file or default


def _check_node(config: ClusterConfig, sources: list[Source], faults: Faults, document: Document) -> None:
    """Check that the node selected for this host exists."""
    names = [node.name for node in config.nodes]
    source = next((source for source in sources if source.settings.node is not None), None)
    if source is not None and config.local.node not in names:
        hint = did_you_mean(str(config.local.node), names)
        message = f"there is no node {config.local.node!r} in {document.name}{hint}"
        faults.place(source.name, source.text, [Problem(("node",), message)])


def _first_of[Settings: (LocalFile, SecretFiles)](candidates: list[Settings], empty: Settings) -> Settings:
    """Take the first value given for each key; `candidates` is in order of precedence."""
    values = {}
    for item in fields(empty):
        values[item.name] = next(
            (value for candidate in candidates if (value := getattr(candidate, item.name)) is not None), None
        )
    return replace(empty, **values)


def _with_files_read(
    config: ClusterConfig, sources: list[Source], faults: Faults, document: Document
) -> ClusterConfig:
    """Check that the secret files can be read, and take the DSN from its file."""
    files: dict[str, tuple[Path | None, Where]] = {
        "tls_certificate_file": (config.gateway.tls_certificate_file, ("gateway", "tls_certificate_file")),
        "tls_key_file": (config.gateway.tls_key_file, ("gateway", "tls_key_file")),
        "dsn_file": (config.storage.dsn_file, ("storage", "dsn_file")),
    }
    if config.auth.provider in ("hmac", "jwt"):
        key = "jwks" if "jwks" in (document.values or {}).get("auth", {}) else "secret_file"
        files["auth_secret_file"] = (config.auth.secret_file, ("auth", key))
    if config.cluster_secret_file is not None:
        try:
            read_secrets(config.cluster_secret_file)
        except ConfigError as error:
            for fault in error.faults:
                faults.add(fault.file, fault.line, fault.message)
    dsn = config.storage.dsn
    for key, (path, where) in files.items():
        if path is None:
            continue
        content = _read_secret(path)
        problem = ""
        if isinstance(content, str):
            problem = content
        elif key == "auth_secret_file" and len(content.strip()) < MIN_SECRET_BYTES:
            problem = (
                f"{path} has fewer than {MIN_SECRET_BYTES} bytes and could be guessed; use a longer secret"
            )
        elif key == "dsn_file":
            try:
                dsn = parse_dsn(content)
            except UnicodeDecodeError:
                problem = f"{path} is not valid UTF-8; save it as UTF-8"
        if not problem:
            continue
        # Report it where the path was set: in this host's settings, or else in cluster.toml.
        source = next((source for source in sources if getattr(source.secrets, key) is not None), None)
        if source is None:
            faults.place(document.name, document.text, [Problem(where, problem)])
        else:
            faults.place(source.name, source.text, [Problem(("secrets", key), problem)])
    return replace(config, storage=replace(config.storage, dsn=dsn))


def _read_secret(path: Path) -> bytes | str:
    """The content of a secret file as bytes, or an error message."""
    try:
        with open(path, "rb", opener=system.open_descriptor) as stream:
            content = stream.read(MAX_SECRET_FILE_BYTES + 1)
    except OSError as error:
        return f"{path} cannot be read: {error.strerror}"
    if not content.strip():
        return f"{path} is empty"
    if len(content) > MAX_SECRET_FILE_BYTES:
        return f"{path} is larger than {MAX_SECRET_FILE_BYTES} bytes, so it is probably not the secret"
    return content
