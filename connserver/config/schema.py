"""The settings of cluster.toml: one frozen dataclass per section, with defaults and ranges.

Each key is defined only here (`[limits]` in `connserver.limits.Limits`). The reader, its "did you mean"
hints, the digest and the reference's tables all derive from these classes. A key's last word is
its unit. `rolling`, `stopped` or field metadata declare how a key can change (see `changes`).
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from dataclasses import Field, dataclass, field, fields, is_dataclass, replace
from hashlib import blake2b
from pathlib import Path
from typing import Annotated, Any, Final, Literal
from urllib.parse import urlsplit

from connserver.config.changes import FOLLOWED, PLUGINS, ROLLING, STOPPED, Change, change_of, rolling, stopped
from connserver.config.file_headers import is_header_rule
from connserver.limits import MAX_CACHED_REPLIES, Limits
from connserver.protocol.ids import MAX_GROUPS, Groups, even_groups
from connserver.util.addresses import is_host, is_loopback, is_network, is_origin

MEBIBYTE: Final = 1 << 20
HOUR_MS: Final = 3_600_000


@dataclass(frozen=True, slots=True)
class Range:
    """The smallest and the largest number that a key accepts."""

    low: int
    high: int


@dataclass(frozen=True, slots=True)
class Form:
    """A string format: a predicate, and its description for error messages.

    With `is_quoted` off, messages omit the rejected value, because it may contain credentials.
    """

    accepts: Callable[[str], object]
    words: str
    is_quoted: bool = True


@dataclass(frozen=True, slots=True)
class OneOf:
    """The values that a string can have, if they are too many for a Literal."""

    values: tuple[str, ...]


NAME: Final = Form(
    re.compile(r"[a-z][a-z0-9-]{0,31}\Z").match,
    "1 to 32 lower-case letters, digits and '-', beginning with a letter",
)
DIGEST: Final = Form(re.compile(r"[0-9a-f]{8,32}\Z").match, 'a plugin\'s digest such as "e91938d7"')
HOST: Final = Form(is_host, "an IP address or a host name")
ORIGIN: Final = Form(is_origin, "an origin such as https://play.example.com, or *")
NETWORK: Final = Form(is_network, "an IP address or a network such as 10.0.0.0/8")
POLICY_DOMAIN: Final = Form(
    re.compile(r"(\*|(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63}){0,15})\Z").match,
    "a domain such as www.example.com or *.example.com, or *",
)
PAGE: Final = Form(
    re.compile(r"([^/.\0][^/\0]*(/[^/.\0][^/\0]*)*)?\Z").match,
    'the path of a page inside the `files` directory, such as "index.html"',
)
FILE_HEADER: Final = Form(
    is_header_rule,
    'a header such as "Cross-Origin-Opener-Policy: same-origin" or "/assets/* Cache-Control: max-age=3600"; '
    "framing and validation headers such as Content-Length, Content-Encoding and ETag cannot be set",
)


def _is_jwks(text: str) -> bool:
    """Accept a path or an https URL. Plain http only on loopback: an attacker could replace the keys."""
    if "://" not in text:
        return text.isprintable()

    try:
        address = urlsplit(text)
        _ = address.port  # raises ValueError if it is invalid
    except ValueError:
        return False
    host = address.hostname or ""
    is_visible_ascii = re.fullmatch("[!-~]+", text) is not None
    if not is_visible_ascii or not is_host(host) or address.username is not None:
        return False
    if address.scheme == "http":
        return is_loopback(host)
    return address.scheme == "https"


JWKS: Final = Form(_is_jwks, "an https address (http only on this machine) or a file")
ACME_URL: Final = Form(
    lambda text: text.startswith("https://") and _is_jwks(text), "the https address of an ACME directory"
)
DOMAIN: Final = Form(
    re.compile(
        r"((?=.{1,253}\Z)([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]{0,61}[a-z0-9])?\Z"
    ).match,
    'one domain name in lower case, such as "play.example.com", without https://, a port or a wildcard; '
    "write an international name in its xn-- form",
)
TIME_OF_DAY: Final = Form(
    re.compile(r"([01]?[0-9]|2[0-3]):[0-5][0-9]\Z").match, 'a time in UTC such as "04:00"'
)
# URLs and remotes with inline parameters are refused: they carry credentials, and cluster.toml is no secret.
RCLONE_PATH: Final = Form(
    re.compile(r"((\w[\w.+@ -]*:(?!//)|/)[^\0\r\n]*)?\Z").match,
    'a remote of rclone with a path, such as "offsite:my-bucket/game", or an absolute path',
    is_quoted=False,
)
JWT_SHARED: Final = ("HS256", "HS384", "HS512")
JWT_SIGNED: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
JWT_ALGORITHM: Final = OneOf((*JWT_SHARED, *JWT_SIGNED))
ANY_AUDIENCE: Final = "*"

OPT_OUTS: Final[Mapping[str, str | int]] = {
    "replication.durability": "process",
    "backup.every_hours": 0,
    "auth.jwt_roles_expire": False,
    "auth.jwt_audience": "",
    "rooms.open": True,
}
"""The values that turn a safe default off. They count only on machines whose own cluster.toml has them.

They are the defaults of 0.9.0, which omits them from shared settings and hashes. This release does the same,
because both must derive the same text from one file, or an upgrade would look like an edit.
"""


@dataclass(frozen=True, slots=True, order=True)
class Endpoint:
    """A TCP address that a gateway listens on."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Parse `host:port` or `[ipv6]:port`; raises ValueError with a message for the user."""
        host, colon, port = text.rpartition(":")
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
        elif ":" in host:
            raise ValueError(f"{text!r}: write an IPv6 address in brackets, such as [::1]:9000")
        if not colon or not host:
            raise ValueError(f"{text!r} is not an endpoint: write host:port, such as 127.0.0.1:9000")
        if not is_host(host):
            raise ValueError(f"{text!r}: {host!r} is neither an IP address nor a host name")
        if not (port.isascii() and port.isdigit() and len(port) <= 5) or not 1 <= int(port) <= 65_535:
            raise ValueError(f"{text!r}: {port!r} is not a port; write a number from 1 to 65535")
        return cls(host, int(port))

    @property
    def loopback(self) -> bool:
        """Whether only this machine can connect."""
        return is_loopback(self.host)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def _is_endpoint_or_empty(text: str) -> bool:
    try:
        return not text or bool(Endpoint.parse(text))
    except ValueError:
        return False


OPTIONAL_ENDPOINT: Final = Form(_is_endpoint_or_empty, 'an address such as "127.0.0.1:9390", or "" for none')


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSection:
    """`[cluster]`: the name, and the number of groups that the 65,536 partitions are divided into."""

    name: Annotated[str, NAME] = stopped("demo")
    partition_groups: Annotated[int, Range(1, MAX_GROUPS)] = stopped(4)
    insecure_network: bool = stopped(False)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """One `[[nodes]]` table: a gossip process with its workers and gateways.

    A `leaving` node hands its groups to the other nodes and receives no new ones. If it is also
    `removing`, the cluster then drops it from the active settings.
    """

    name: Annotated[str, NAME] = field(metadata=ROLLING)
    host: Annotated[str, HOST] = rolling("127.0.0.1")
    gossip_port: Annotated[int, Range(1, 65_534)] = rolling(9_400)
    gateways: tuple[Endpoint, ...] = rolling(())
    leaving: bool = field(default=False, metadata=FOLLOWED)
    removing: bool = field(default=False, metadata=FOLLOWED)


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayConfig:
    """`[gateway]`: settings of all gateways. local.toml overrides the paths of certificate and key.

    `files`: the directory of static files that gateways serve; None: they serve none. `fallback_page`: the
    file in it that answers deep links; "": none. `file_headers`: see `file_headers.py`."""

    files: Path | None = rolling(None)
    fallback_page: Annotated[str, PAGE] = rolling("")
    file_headers: tuple[Annotated[str, FILE_HEADER], ...] = rolling(())
    allowed_origins: tuple[Annotated[str, ORIGIN], ...] = rolling(())
    policy_domains: tuple[Annotated[str, POLICY_DOMAIN], ...] = rolling(())
    proxy_protocol: bool = rolling(False)
    trusted_proxies: tuple[Annotated[str, NETWORK], ...] = rolling(())
    tls_certificate_file: Path | None = rolling(None)
    tls_key_file: Path | None = rolling(None)
    keepalive_ms: Annotated[int, Range(1_000, HOUR_MS)] = rolling(30_000)
    drain_ms: Annotated[int, Range(0, 10 * 60_000)] = rolling(5_000)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationConfig:
    """`[replication]`: when an entry is committed, and when a silent node is suspected to have crashed.

    Heartbeats are sent at least three times in `suspicion_ms`, whatever `heartbeat_ms` says.
    """

    durability: Literal["process", "power"] = rolling("power")
    reads: Literal["lease", "quorum"] = rolling("lease")
    heartbeat_ms: Annotated[int, Range(5, 10_000)] = rolling(60)
    suspicion_ms: Annotated[int, Range(30, 60_000)] = rolling(180)
    wal_max_bytes: Annotated[int, Range(16 * MEBIBYTE, 1 << 40)] = rolling(1_024 * MEBIBYTE)
    wal_kept_bytes: Annotated[int, Range(0, 1 << 40)] = rolling(64 * MEBIBYTE)

    @property
    def beat_ms(self) -> int:
        """The time between two heartbeats."""
        return min(self.heartbeat_ms, self.suspicion_ms // 3)


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageConfig:
    """`[storage]`: the PostgreSQL database.

    An empty `dsn` selects the embedded server. If `dsn_file` is set, `dsn` holds that file's content. The
    cluster disconnects after `idle_s` without changes (0: never). `history_days` is the retention of the
    change history (0: disabled), and `history_max_bytes` its budget (0: none).
    `sql_views` maintains a view of each kind of object.
    """

    dsn: str = field(default="", repr=False, metadata=STOPPED)
    dsn_file: Path | None = rolling(None)
    archive_interval_ms: Annotated[int, Range(10, 60_000)] = rolling(200)
    idle_s: Annotated[int, Range(0, 86_400)] = rolling(0)
    history_days: Annotated[int, Range(0, 3_650)] = rolling(0)
    history_max_bytes: Annotated[int, Range(0, 1 << 50)] = rolling(0)
    sql_views: bool = rolling(False)


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthConfig:
    """`[auth]`: how logins are verified, and how long sessions last (`session_max_age_s` 0: forever).

    `jwks` is always a URL here: `load_cluster` moves a path to `secret_file`.
    """

    provider: Literal["anonymous", "hmac", "jwt", "plugin"] = rolling("anonymous")
    allow_anonymous: bool = rolling(False)
    secret_file: Path | None = rolling(None)
    jwks: Annotated[str, JWKS] = rolling("")
    resume_window_s: Annotated[int, Range(1, 86_400)] = rolling(120)
    session_max_age_s: Annotated[int, Range(0, 315_360_000)] = rolling(2_592_000)
    jwt_algorithms: tuple[Annotated[str, JWT_ALGORITHM], ...] = rolling(("HS256",))
    jwt_issuer: str = rolling("")
    jwt_audience: str | None = rolling(None)
    jwt_leeway_s: Annotated[int, Range(0, 600)] = rolling(30)
    jwt_user_claim: str = rolling("sub")
    jwt_roles_claim: str = rolling("roles")
    jwt_roles_expire: bool = rolling(True)


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomsConfig:
    """`[rooms]`: rooms whose kind no plugin declares.

    If `open`, clients can join them and send messages; otherwise only plugins decide that. None: they are
    open while the cluster has no plugins. An empty room keeps its history and event count for `idle_s`.
    """

    open: bool | None = rolling(None)
    idle_s: Annotated[int, Range(1, 31_536_000)] = rolling(600)


@dataclass(frozen=True, slots=True, kw_only=True)
class PluginConfig:
    """One `[[plugins]]`: a folder with a plugin.toml, and the partition groups that run it."""

    path: Path = field(metadata=PLUGINS)
    groups: Literal["all"] | tuple[int, ...] = field(default="all", metadata=PLUGINS)
    handler_timeout_ms: Annotated[int, Range(10, 60_000)] = rolling(250)

    def in_group(self, group: int) -> bool:
        """Whether this partition group runs the plugin."""
        return self.groups == "all" or group in self.groups


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """`[log]`: format and level of the log lines of all processes."""

    format: Literal["logfmt", "json"] = rolling("logfmt")
    level: Literal["debug", "info", "warning", "error"] = rolling("info")


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsConfig:
    """`[metrics]`: where this host serves /metrics, /healthz and /readyz; "": nowhere. local.toml overrides
    it."""

    listen: Annotated[str, OPTIONAL_ENDPOINT] = rolling("")


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsoleConfig:
    """`[console]`: where `cs-cluster console` serves its page; "": on a free port of 127.0.0.1."""

    listen: Annotated[str, OPTIONAL_ENDPOINT] = rolling("")


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpsConfig:
    """`[https]`: with a `domain`, all gateways of a machine share `port`. local.toml overrides the domain.

    The certificate comes from the authority at `acme_url`, which validates the domain on `http_port`, unless
    `[gateway]` names certificate files.
    """

    domain: Annotated[str, DOMAIN] = rolling("")
    port: Annotated[int, Range(1, 65_535)] = rolling(443)
    http_port: Annotated[int, Range(1, 65_535)] = rolling(80)
    acme_url: Annotated[str, ACME_URL] = rolling("https://acme-v02.api.letsencrypt.org/directory")

    @property
    def origin(self) -> str:
        """The address of the game as browsers write it, without a trailing slash."""
        return f"https://{self.domain}" + ("" if self.port == 443 else f":{self.port}")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupConfig:
    """`[backup]`: each machine takes a backup at `at` (UTC), and then `every_hours` (0: never).

    `directory`: None for one in the state directory. `copy_to`: a destination for rclone, or "".
    """

    every_hours: Annotated[int, Range(0, 168)] = rolling(24)
    at: Annotated[str, TIME_OF_DAY] = rolling("04:00")
    keep: Annotated[int, Range(1, 10_000)] = rolling(7)
    continuous: bool = rolling(True)
    keep_days: Annotated[int, Range(0, 366)] = rolling(0)
    keep_steps_hours: Annotated[int, Range(0, 168)] = rolling(48)
    directory: Path | None = rolling(None)
    copy_to: Annotated[str, RCLONE_PATH] = rolling("")
    copy_mode: Literal["auto", "continuous", "scheduled"] = rolling("auto")
    rclone_config_file: Path | None = rolling(None)

    @property
    def retained_days(self) -> int:
        """How far back a restore can go. A game that has lowered `keep` has chosen less than a week."""
        return self.keep_days or min(self.keep, 7)


@dataclass(frozen=True, slots=True, kw_only=True)
class AlertsConfig:
    """`[alerts]`: the files with the URLs that receive alerts and heartbeats. The URLs are secrets."""

    webhook_file: Path | None = rolling(None)
    heartbeat_file: Path | None = rolling(None)

    @property
    def files(self) -> tuple[Path, ...]:
        """The files that are set."""
        return tuple(filter(None, (self.webhook_file, self.heartbeat_file)))


@dataclass(frozen=True, slots=True, kw_only=True)
class SecretFiles:
    """`[secrets]` of local.toml: the paths of this host's secret files."""

    auth_secret_file: Path | None = rolling(None)
    tls_certificate_file: Path | None = rolling(None)
    tls_key_file: Path | None = rolling(None)
    dsn_file: Path | None = rolling(None)
    cluster_secret_file: Path | None = rolling(None)


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalConfig:
    """This host's own settings, from local.toml, `CS_…` variables and flags.

    Only `cs-cluster dev` sets `open_login` (a client without credentials can log in as a test user), `lag_ms`
    (the round-trip delay that gateways add) and `debug` (workers may stop in a debugger, so nothing that
    waits for one times out). `replaced` lists the settings that this host overrides, such as `log.level`,
    with their values in cluster.toml.
    """

    node: str | None = stopped(None)
    state_dir: Path = stopped(Path(os.devnull, "state"))
    """The default cannot exist, so a configuration that is built in code never finds a real cluster."""
    open_login: bool = stopped(False)
    dev_provider: str = stopped("")
    """The login provider in cluster.toml under `dev`, which may run another one; otherwise ""."""
    lag_ms: int = stopped(0)
    debug: bool = stopped(False)
    page_listen: str = stopped("")
    """The address at which the gateways serve `page_files` and the game under `dev`, or ""."""
    page_files: Path | None = stopped(None)
    secrets: SecretFiles = rolling(SecretFiles())
    replaced: tuple[tuple[str, str], ...] = rolling(())
    blocked_plugin: str | None = rolling(None)
    """A prefix of the digest of a plugin version that this host's workers must not import."""
    runs_as: Literal["production", "copy"] | None = rolling(None)
    """None lets `connserver.admin.copies` decide."""
    external_calls: bool | None = rolling(None)
    """None: they are off only in a rehearsal."""
    is_service: bool = rolling(False)
    """Whether a system service runs the cluster, or `deploy` is about to install one."""
    opt_outs: tuple[str, ...] | None = rolling(None)
    """The OPT_OUTS in this host's cluster.toml. None if no file was read."""
    has_all_opt_outs: bool = rolling(False)
    """False if 0.9.0 has read the file, which records none of `[auth]` and `[rooms]`."""
    explicit: tuple[str, ...] = rolling(())
    """The keys of OPT_OUTS that are set to another value, which is shared even if it is the default."""


ONE_NODE: Final = (NodeConfig(name="n1", gateways=(Endpoint("127.0.0.1", 9_000),)),)
"""The nodes of a file without `[[nodes]]`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """A complete configuration that has passed every check; made by `load_cluster`."""

    file: Path = Path("/etc/connserver/cluster.toml")
    cluster: ClusterSection = ClusterSection()
    nodes: tuple[NodeConfig, ...] = ONE_NODE
    gateway: GatewayConfig = GatewayConfig()
    limits: Limits = field(default_factory=Limits, metadata=ROLLING)
    replication: ReplicationConfig = ReplicationConfig()
    storage: StorageConfig = StorageConfig()
    auth: AuthConfig = AuthConfig()
    rooms: RoomsConfig = RoomsConfig()
    plugins: tuple[PluginConfig, ...] = ()
    log: LogConfig = LogConfig()
    metrics: MetricsConfig = MetricsConfig()
    console: ConsoleConfig = ConsoleConfig()
    https: HttpsConfig = HttpsConfig()
    backup: BackupConfig = BackupConfig()
    alerts: AlertsConfig = AlertsConfig()
    local: LocalConfig = LocalConfig()

    def node(self, name: str) -> NodeConfig:
        """The node of that name; KeyError if there is none."""
        for node in self.nodes:
            if node.name == name:
                return node
        raise KeyError(name)

    def setting(self, key: str) -> Any:
        """The value of a setting such as `log.level`."""
        section, _, name = key.partition(".")
        return getattr(getattr(self, section), name)

    def with_setting(self, key: str, value: object) -> ClusterConfig:
        """Return a copy in which a setting such as `log.level` has this value."""
        section, _, name = key.partition(".")
        changes: dict[str, Any] = {section: replace(getattr(self, section), **{name: value})}
        return replace(self, **changes)

    @property
    def host_nodes(self) -> tuple[NodeConfig, ...]:
        """The nodes that this host runs: the one set by `--node`, CS_NODE or local.toml, else all."""
        return self.nodes if self.local.node is None else (self.node(self.local.node),)

    @property
    def groups(self) -> Groups:
        """The cluster's initial partition groups."""
        return even_groups(self.cluster.partition_groups)

    @property
    def cluster_secret_file(self) -> Path | None:
        """The file with the secret that encrypts connections between machines
        (`connserver.transport.security`); None if they are not encrypted, or if there are none.
        """
        return self.local.secrets.cluster_secret_file

    @property
    def shares_embedded(self) -> bool:
        """Whether nodes on several machines use the embedded PostgreSQL."""
        is_embedded = not self.storage.dsn and self.storage.dsn_file is None
        return is_embedded and len({node.host for node in self.nodes}) > 1

    @property
    def obtains_certificate(self) -> bool:
        """Whether this host gets its TLS certificate from an authority by itself."""
        return bool(self.https.domain) and self.gateway.tls_certificate_file is None

    @property
    def digest(self) -> str:
        """A hash (32 hex digits) of the settings that identify the cluster."""
        fixed = [self._canonical(getattr(self, name), only=Change.STOPPED) for name in CLUSTER_SECTIONS]
        return _hash(repr(fixed))

    @property
    def section_digests(self) -> dict[str, str]:
        """A hash per section, so that nodes can report which sections of their files differ.

        Not included: the sections in which nodes may differ, such as `[log]`, and the settings of a host (the
        file's folder, local.toml, paths of secret files, a DSN read from a file, static files). Plugin paths
        are hashed relative to the file.
        """
        return {name: _hash(self._canonical(getattr(self, name))) for name in SHARED_SECTIONS}

    def _canonical(self, value: Any, only: Change | None = None) -> str:
        """Return a canonical string for hashing. `only` restricts it to settings of that change class.

        Defaults are omitted, so that a release that adds a setting computes the same hashes.
        """
        if isinstance(value, tuple):
            return f"[{','.join(filter(None, (self._canonical(item, only) for item in value)))}]"
        if is_dataclass(value):
            chosen = [item for item in fields(value) if only is None or change_of(item) is only]
            own = (item for item in chosen if not _is_of_host(value, item.name))
            hashed = (item for item in own if getattr(value, item.name) not in (None, _unhashed(item)))
            keys = sorted(item.name for item in hashed)
            text = ",".join(f"{key}={self._canonical(getattr(value, key))}" for key in keys)
            return f"{{{text}}}" if keys else ""
        if isinstance(value, Path) and value.is_relative_to(self.file.parent):
            value = value.relative_to(self.file.parent)
        return repr(value.as_posix() if isinstance(value, Path) else value)


SHARED_SECTIONS: Final = (
    "cluster",
    "nodes",
    "gateway",
    "limits",
    "replication",
    "storage",
    "auth",
    "rooms",
    "plugins",
)
CLUSTER_SECTIONS: Final = ("cluster", "storage")
"""The sections with settings that identify the cluster."""
HOST_KEYS: Final = frozenset({"tls_certificate_file", "tls_key_file", "secret_file", "dsn_file"})
STATIC_FILE_KEYS: Final = frozenset({"files", "fallback_page", "file_headers"})
"""Shared, but not hashed. A gateway that joins from another machine restarts whenever its hash differs from
its node's, and adopts these without a restart."""

LIMIT_RANGES: Final = {
    "message_bytes": Range(256, 16 * MEBIBYTE),
    "login_message_bytes": Range(256, 16 * MEBIBYTE),
    "nesting_levels": Range(1, 64),
    "fields": Range(4, 65_536),
    "login_ms": Range(100, HOUR_MS),
    "message_ms": Range(100, HOUR_MS),
    "messages_per_s": Range(1, 1_000_000),
    "bytes_per_s": Range(256, 1_024 * MEBIBYTE),
    "burst": Range(1, 1_000),
    "unsent_bytes": Range(4_096, 1_024 * MEBIBYTE),
    "connections": Range(1, 1_000_000),
    "connections_per_address": Range(1, 1_000_000),
    "requests_in_flight": Range(1, MAX_CACHED_REPLIES),
    "worker_memory_mb": Range(0, 1_048_576),
    "logins_per_minute": Range(0, 100_000_000),
    "new_users_per_hour": Range(0, 100_000_000),
}
"""Ranges of `[limits]`; `connserver.limits` has only the defaults."""
OTHER_LIMIT: Final = Range(1, 1 << 31)


def settings_of(sections: Mapping[str, str]) -> str:
    """Combine the section digests into one hash of all shared settings."""
    return _hash(repr(sorted(sections.items())))


def _unhashed(item: Field[Any]) -> object:
    """The value of a setting that hashes omit."""
    return next((value for key, value in OPT_OUTS.items() if key.endswith(f".{item.name}")), item.default)


def _is_of_host(section: Any, key: str) -> bool:
    return key in HOST_KEYS | STATIC_FILE_KEYS or (key == "dsn" and section.dsn_file is not None)


def _hash(text: str) -> str:
    return blake2b(text.encode(), digest_size=16, person=b"connserver").hexdigest()
