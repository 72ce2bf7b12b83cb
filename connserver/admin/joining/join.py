"""Makes this machine a node of the cluster that has invited it.

Invariant: the cluster changes only after this machine has all files and has passed its checks, and
cluster.toml is written only after that. Until then the same command can be run again, and resumes.
Afterwards it returns the same result, so that its caller can go on to start the node.
"""

from __future__ import annotations

import secrets
import socket
import time
import tomllib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import Final, TypeVar

import msgspec
import zmq

from connserver.admin.host.checks.ports import refuse_taken_endpoints
from connserver.admin.host.checks.prerequisites import file_faults
from connserver.admin.host.database import require_database
from connserver.admin.host.secret_access import existing_secrets, hand_over_secrets, require_access
from connserver.admin.joining.messages import (
    Admission,
    Admit,
    Credentials,
    GetChunk,
    Goodbye,
    Hello,
    JoinReply,
    JoinRequest,
    Refused,
    Welcome,
)
from connserver.admin.joining.token import Token
from connserver.admin.operations import Progress
from connserver.admin.output_files import save, write_errors
from connserver.admin.plugins.check import plugin_problem
from connserver.admin.polling import attempts
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.last_copy import REPAIR_ARCHIVE
from connserver.config import ClusterConfig, Endpoint, Locations, Overrides, find_secret_file, load_cluster
from connserver.config.editing import with_values
from connserver.config.load import host_state_dir
from connserver.errors import ClusterError, ConfigError, StorageError
from connserver.plugin.requirements import requirements_of
from connserver.protocol.records import pack_record
from connserver.runtime.file_transfer import Chunk, FileEntry, download, is_copy, target_of
from connserver.transport import sockets
from connserver.transport.requests import NoReply, Requester
from connserver.util.files import replace_file
from connserver.util.quantities import counted
from connserver.util.resolver import RESOLVER, UNKNOWN_HOST
from connserver.util.text_file import decode_text

CONNECT_TIMEOUT_S: Final = 10.0
REPLY_TIMEOUT_S: Final = 120.0
"""Long, because the server may be hashing the web files, or waiting for its node to restart."""
POLL_INTERVAL_S: Final = 0.25

_REPLIES: Final = msgspec.msgpack.Decoder[JoinReply](JoinReply)

ReplyT = TypeVar("ReplyT", Welcome, Chunk, Admission)


@dataclass(frozen=True, slots=True)
class Joined:
    """The new node, its `HOST[:PORT]`, and the node that it replaces or ""."""

    name: str
    address: str
    replaces: str


class _Server:
    """The connection to the invitation server."""

    def __init__(self, requester: Requester, endpoint: Endpoint, credentials: Credentials) -> None:
        self.credentials = credentials
        self._requester = requester
        self._endpoint = endpoint

    def ask(self, request: JoinRequest, expected: type[ReplyT], timeout_s: float = REPLY_TIMEOUT_S) -> ReplyT:
        try:
            reply = _REPLIES.decode(self._requester.ask(pack_record(request), timeout_s))
        except NoReply:
            raise NoReply(f"{self._endpoint} has stopped answering; run the command again") from None
        except msgspec.DecodeError:
            reply = None
        if isinstance(reply, Refused):
            raise ClusterError(f"{self._endpoint} refuses: {reply.reason}")
        if not isinstance(reply, expected):
            raise ClusterError(
                f"{self._endpoint} runs a different version of ConnServer; install that one here"
            )
        return reply

    def fetch(self, entry: FileEntry, offset: int) -> bytes:
        return self.ask(GetChunk(self.credentials, entry.path, offset), Chunk).data


def join_cluster(
    file: Path, endpoint: Endpoint, token: Token, *, address: str, flags: Overrides, progress: Progress
) -> Joined:
    """Create `file`, a cluster.toml, with everything that it needs, and have this machine's node added.

    `flags.node` is the node's name and `address` its `HOST[:PORT]`; both have defaults. Starts nothing.
    """
    file = file.absolute()
    state_dir = host_state_dir(file, flags)
    result_file = _token_file(state_dir, token, "result")
    if file.exists():
        with suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode(result_file.read_bytes(), type=Joined)
        raise ClusterError(
            f"{file} already exists. If this machine has joined, run `cs-cluster up`; otherwise run this "
            "command in an empty directory"
        )
    server_address = _resolve(endpoint)
    address = address or _own_address_towards(server_address)
    claim_file = _claim_file(state_dir, token)
    context = sockets.context()
    try:
        dealer = sockets.public_dealer(context, f"tcp://{server_address}", token.server_key)
        progress.show(f"Connecting to {endpoint}")
        if not dealer.poll(int(CONNECT_TIMEOUT_S * 1000), zmq.POLLOUT):
            raise ClusterError(
                f"cannot connect to a cluster with this token at {endpoint}. Either the token was used, has "
                "expired or is incomplete, or a firewall blocks the port; `cs-cluster node invite` prints a "
                "new command"
            )
        server = _Server(Requester(dealer), endpoint, Credentials(token.secret, claim_file.read_bytes()))
        welcome = server.ask(Hello(server.credentials, flags.node or "", address, KNOWN), Welcome)
        with write_errors(file.parent):
            _install(file, welcome, server.fetch, progress)
        config = load_cluster(file, flags=replace(flags, node=welcome.name), text=welcome.toml)
        hand_over_secrets(config, Locations(config).owner, progress.say)
        progress.show("Checking that this machine can run the game")
        _check_machine(config, welcome, progress.say)
        for warning in requirements_of(config).warnings():
            progress.say(f"Warning: {warning}")
        progress.show("")
        admission = _wait_for_admission(server, flags.node or "", address, progress.say)
        joined = Joined(admission.name, address, admission.replaces)
        with write_errors(result_file):
            replace_file(result_file, msgspec.json.encode(joined).decode())
        _set_local(file, "", {"node": admission.name})
        save(file, admission.toml.encode())
        with suppress(ClusterError):  # the server exits with its last invitation
            server.ask(Goodbye(server.credentials), Chunk, CONNECT_TIMEOUT_S)
    finally:
        context.destroy(linger=0)
    claim_file.unlink()
    return joined


def _resolve(endpoint: Endpoint) -> Endpoint:
    addresses = RESOLVER.find(endpoint.host)
    if not addresses:
        raise ClusterError(f"{endpoint.host} cannot be resolved; {UNKNOWN_HOST}")
    return Endpoint(addresses[0], endpoint.port)


def _own_address_towards(endpoint: Endpoint) -> str:
    """Return the source address of the route to `endpoint`. Connecting a UDP socket sends nothing."""
    try:
        with socket.socket(
            socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET, socket.SOCK_DGRAM
        ) as probe:
            probe.connect((endpoint.host, endpoint.port))
            return str(probe.getsockname()[0])
    except OSError as error:
        raise ClusterError(f"{endpoint} cannot be reached from this machine: {error.strerror}") from None


def _token_file(state_dir: Path, token: Token, suffix: str) -> Path:
    return state_dir / f".join-{sha256(token.secret).hexdigest()[:16]}.{suffix}"


def _claim_file(state_dir: Path, token: Token) -> Path:
    """Return the file with this machine's claim on the token, which lets a repeated command use it again."""
    file = _token_file(state_dir, token, "claim")
    with write_errors(file):
        if not file.exists():
            state_dir.mkdir(mode=0o711, parents=True, exist_ok=True)
            replace_file(file, secrets.token_hex(16))
    return file


def _install(
    file: Path, welcome: Welcome, fetch: Callable[[FileEntry, int], bytes], progress: Progress
) -> None:
    """Download the files. None that exists with another content is replaced."""
    folder = file.parent
    secret_file = find_secret_file(file)
    targets = {
        secret_file if entry.path == welcome.cluster_secret else target_of(folder, entry): entry
        for entry in welcome.files
    }
    for target, entry in targets.items():
        if target.exists() and not is_copy(target, entry):
            raise ClusterError(
                f"{target} exists and differs from the cluster's copy; move it away, or run this command in "
                "an empty directory"
            )
    folder.mkdir(parents=True, exist_ok=True)
    download(targets, fetch, progress.show)
    if welcome.secret_paths:
        _set_local(file, "secrets", welcome.secret_paths, keep=True)
    progress.say(f"Received the settings and {counted(len(welcome.files), 'file')}.")
    for note in welcome.notes:
        progress.say(note)


def _set_local(file: Path, section: str, values: dict[str, str], *, keep: bool = False) -> None:
    """Set keys in local.toml. With `keep`, values that it has already stay."""
    local = file.with_name("local.toml")
    text = decode_text(local.read_bytes()) if local.exists() else ""
    existing = tomllib.loads(text).get(section, {}) if keep else {}
    new = {key: value for key, value in values.items() if key not in existing}
    save(local, with_values(text, section, new).encode())


def _check_machine(config: ClusterConfig, welcome: Welcome, say: Callable[[str], None]) -> None:
    """Refuse to join if the node could not start here."""
    folder = config.local.state_dir / config.cluster.name
    if stored := next(folder.glob("*/incarnation"), None):
        raise ClusterError(
            f"{folder} has the state of node {stored.parent.name}. If that node was removed from the "
            "cluster, move the directory away; otherwise choose another with --state-dir"
        )
    if faults := file_faults(config):
        raise ConfigError(faults)
    refuse_taken_endpoints(config)
    owner = Locations(config).owner
    require_access(existing_secrets(config), owner)
    try:
        if config.storage.dsn:  # any machine can run the embedded PostgreSQL
            require_database(welcome.dsn or config.storage.dsn, "join", owner)
    except StorageError as error:
        if not welcome.is_database_down:
            raise ClusterError(
                f"{error}. Every machine must reach the database; correct that, and run this command again"
            ) from None
        say(f"Warning: the cluster's database is down, so this machine joins without it. {REPAIR_ARCHIVE}.")
    if config.plugins and (problem := plugin_problem(config)):
        raise ClusterError(
            f"this machine cannot load the game's plugins: {problem}\nThe cluster is unchanged. Correct "
            "that, and run this command again"
        )


def _wait_for_admission(server: _Server, name: str, address: str, say: Callable[[str], None]) -> Admission:
    reported = 0
    for _ in attempts(time, every_s=POLL_INTERVAL_S):
        admission = server.ask(Admit(server.credentials, name, address), Admission)
        for line in admission.lines[reported:]:
            say(line)
        reported = len(admission.lines)
        if admission.toml:
            break
    return admission
