"""A gateway on a machine without cluster.toml follows changes to the cluster's configuration and secrets."""

from __future__ import annotations

import contextlib
import os
import signal
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.integration.gossip_cluster import Cluster, cluster
from tests.support import shared
from tests.support.certificates import issue
from tests.support.cluster import wait_for
from tests.support.ports import free_port

pytestmark = pytest.mark.integration


@pytest.fixture
def temporary() -> Path:
    """For the gateway's own folder. The path is short, because sockets are in it."""
    return Path(tempfile.mkdtemp(dir=shared.folder()))


@contextlib.contextmanager
def first_of_three(more: str) -> Iterator[tuple[Cluster, Path, list[str]]]:
    """Run the first of three nodes, which all have addresses of this machine. Yields the cluster, its
    cluster.toml and the command that joins it.
    """
    hosts = [f"127.9.{os.getpid() % 250}.{number}" for number in (1, 2, 3)]
    with cluster() as demo:
        secret = demo.folder / "cluster.secret"
        secret.touch(0o600)
        secret.write_text("s" * 43)
        file = demo.folder / "three.toml"
        nodes = "".join(f'[[nodes]]\nname = "n{at}"\nhost = "{host}"\n' for at, host in enumerate(hosts, 1))
        nodes += '[storage]\ndsn = "host=/nowhere"\n'  # which is not used
        file.write_text(nodes + more)
        demo.start("n1", file=file)
        command = [sys.executable, "-P", "-m", "connserver.cli", "gateway", "--join", hosts[0]]
        yield demo, file, [*command, "--secret", str(secret), "--listen"]


def test_the_gateway_restarts_when_the_configuration_changes(temporary: Path) -> None:
    with first_of_three("") as (demo, file, command):
        listen = f"127.0.0.1:{free_port()}"
        env = {**os.environ, "TMPDIR": str(temporary)}
        with subprocess.Popen([*command, listen], env=env, stderr=subprocess.PIPE, text=True) as gateway:
            try:
                assert gateway.stderr is not None
                join_lines = (line for line in gateway.stderr if "joins demo" in line)
                next(join_lines)
                demo.children["n1"].kill()
                file.write_text(f"{file.read_text()}[gateway]\nkeepalive_ms = 20000\n")
                demo.start("n1", file=file)
                next(join_lines)
            finally:
                gateway.kill()


def test_the_gateway_receives_a_renewed_certificate_and_deletes_its_key_on_exit(
    tmp_path: Path, temporary: Path
) -> None:
    first = issue(tmp_path, "first")
    files = f"tls_certificate_file = '{tmp_path / 'cert'}'\ntls_key_file = '{tmp_path / 'key'}'\n"
    address = ("127.0.0.1", free_port())

    def shown() -> bytes:
        with contextlib.suppress(OSError):
            return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(address, timeout=10))
        return b""

    with first_of_three(f"[gateway]\n{files}") as (_, _, command):
        env = {**os.environ, "TMPDIR": str(temporary)}
        gateway = subprocess.Popen([*command, f"{address[0]}:{address[1]}"], env=env)
        try:
            wait_for("the first certificate", lambda: shown() == first)
            second = issue(tmp_path, "second")
            gateway.send_signal(signal.SIGHUP)
            wait_for("the renewed certificate", lambda: shown() == second)
            assert list(temporary.glob("*/tls_key_file"))
            gateway.terminate()
            assert gateway.wait() == 0 and not list(temporary.iterdir())
        finally:
            gateway.kill()
            gateway.wait()


def test_the_gateway_serves_the_nodes_web_files_and_follows_changes(tmp_path: Path, temporary: Path) -> None:
    port, page = free_port(), tmp_path / "index.html"
    page.write_text("first")

    def serves(path: str, text: str) -> bool:
        with contextlib.suppress(OSError), contextlib.closing(HTTPConnection("127.0.0.1", port)) as http:
            http.request("GET", path)
            response = http.getresponse()
            return text in f"{response.headers}{response.read().decode()}"
        return False

    def has_new_header() -> bool:
        gateway.send_signal(signal.SIGHUP)  # instead of waiting for its periodic request
        return serves("/", "DENY")

    with first_of_three(f"[gateway]\nfiles = '{tmp_path}'\n") as (demo, file, command):
        demo.start("n2", "n3", file=file)  # a gateway of an incomplete cluster sends its clients away
        env = {**os.environ, "TMPDIR": str(temporary)}
        with subprocess.Popen([*command, f"127.0.0.1:{port}"], env=env) as gateway:
            try:
                wait_for("the page", lambda: serves("/", "first"))
                page.write_text("second")
                wait_for("the edited page", lambda: serves("/", "second"))
                for node in demo.children.values():
                    node.kill()
                page.unlink()
                file.write_text(f'{file.read_text()}file_headers = ["/* X-Frame-Options: DENY"]\n')
                demo.start(file=file)
                wait_for("the new settings", has_new_header)
                assert serves("/", "second"), "it keeps its copy if no node has files"
            finally:
                gateway.terminate()
    assert not list(temporary.iterdir())
