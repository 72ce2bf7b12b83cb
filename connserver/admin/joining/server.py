"""The invitation server: a background process that exits when no invitation is open or the cluster stops.

It is not supervised, because it edits cluster.toml with the rights of the operator who has invited.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

import zmq

from connserver import system, telemetry
from connserver.admin.host.checks.ports import why_taken
from connserver.admin.host.database import is_running
from connserver.admin.joining.invitations import Invitations
from connserver.admin.joining.inviter import Inviter
from connserver.admin.joining.messages import MAX_REQUEST_BYTES
from connserver.config import ClusterConfig, Endpoint, Locations, Overrides, load_cluster
from connserver.errors import ClusterError
from connserver.transport import sockets
from connserver.transport.requests import reply_to
from connserver.util.files import open_appending

POLL_MS: Final = 1_000
READY: Final = "ready"
PROCESS: Final = "invitations"


def start_server(config: ClusterConfig, node: str, endpoint: Endpoint) -> None:
    """Make sure that a server listens on this endpoint. Raises ClusterError."""
    log = Locations(config).log_file(PROCESS)
    arguments = [str(config.file), str(config.local.state_dir), node, str(endpoint)]
    with open_appending(log) as stream:
        process = system.start_process(
            [sys.executable, "-P", "-m", "connserver.admin.joining.server", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stream,
            encoding="utf-8",
            detached=True,
        )
    assert process.stdout is not None
    with process.stdout:
        report = process.stdout.readline().strip()
    if report != READY:
        process.wait()
        raise ClusterError(report or f"the invitation server has exited; see {log}")
    process.returncode = 0  # it outlives this command, so Popen must not warn that it still runs


def main(file: str, state_dir: str, node: str, address: str) -> None:
    """Serve the invitations. The first line of output is READY, or the reason why that is impossible."""

    def load_config(text: str | None) -> ClusterConfig:
        return load_cluster(Path(file), flags=Overrides(node=node, state_dir=Path(state_dir)), text=text)

    config = load_config(None)
    endpoint = Endpoint.parse(address)
    telemetry.configure(node=node, name=PROCESS, format=config.log.format, level="info", stream=sys.stderr)
    invitations = Invitations(Locations(config).cluster_dir)
    is_reported = False
    # Counted again after the lock is released: an invitation may have been created while this server was
    # closing, and the server that was started for it has found the lock taken.
    while not is_reported or invitations.count():
        with open_appending(invitations.folder / f"{endpoint.port}.lock") as lock:
            try:
                system.lock_file(lock, wait=False)
            except BlockingIOError:
                break
            if reason := why_taken(endpoint):
                sys.stdout.write(f"cannot listen on {endpoint}: {reason}; choose another port with --port\n")
                return
            context = sockets.context()
            inviter = Inviter(invitations, load_config)
            try:
                router = sockets.public_router(context, invitations.key_pair(), MAX_REQUEST_BYTES)
                sockets.bind(router, f"tcp://{endpoint}")
                is_reported = is_reported or _report_ready()
                _serve(router, inviter, invitations, config)
            finally:
                inviter.close()
                context.destroy(linger=POLL_MS)
    if not is_reported:
        _report_ready()


def _report_ready() -> bool:
    sys.stdout.write(f"{READY}\n")
    sys.stdout.flush()
    return True


def _serve(router: sockets.Socket, inviter: Inviter, invitations: Invitations, config: ClusterConfig) -> None:
    while invitations.count():
        if not is_running(config):
            invitations.revoke_all()
        elif router.poll(POLL_MS, zmq.POLLIN):
            # Not `sockets.receive`, which would buffer a stranger's chunks of a large message.
            identity, *_, request = router.recv_multipart()
            sockets.send(router, [identity, reply_to(request, inviter.answer)])


if __name__ == "__main__":
    main(*sys.argv[1:])
