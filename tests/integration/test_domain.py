"""`[https] domain`: certificates from a real ACME server, and the port that the gateways share."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from acme.client import ClientV2

from connserver.admin.cluster_secret import generate_secret
from connserver.config import ClusterConfig, HttpsConfig, LocalConfig, SecretFiles
from connserver.runtime.web_server import WebHandler, WebServer
from connserver.supervisor.certificates.process import CertificateJob
from tests.support.certificates import issue
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for
from tests.support.pebble import Pebble, running_pebble
from tests.support.ports import free_port, free_ports

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not shutil.which("pebble"), reason="needs Debian's package pebble"),
]

DOMAIN = "game.test"
DAY_S = 86_400


@pytest.fixture
def http_port() -> int:
    return free_port()


@pytest.fixture
def pebble(tmp_path: Path, http_port: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pebble]:
    with running_pebble(tmp_path / "pebble", free_ports(4), http_port) as authority:
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.folder / "cert"))
        yield authority


def new_job(folder: Path, url: str, http_port: int, secret: Path | None = None) -> closing[CertificateJob]:
    config = ClusterConfig(
        https=HttpsConfig(domain=DOMAIN, http_port=http_port, acme_url=url),
        local=LocalConfig(secrets=SecretFiles(cluster_secret_file=secret)),
    )
    folder.mkdir(exist_ok=True)
    return closing(CertificateJob(config, folder / "game.pem"))


@contextmanager
def answering(port: int, status: HTTPStatus, body: dict[str, Any], **headers: str) -> Iterator[WebServer]:
    """A server that gives one answer to every request. It is not started yet."""

    class Handler(WebHandler):
        def do_GET(self) -> None:
            more = {name.replace("_", "-"): value for name, value in headers.items()}
            self.respond(status, "application/problem+json", json.dumps(body).encode(), more)

    with closing(WebServer("127.0.0.1", port, Handler)) as server:
        yield server


def test_a_certificate_is_renewed_after_two_thirds_of_its_lifetime(tmp_path, pebble, http_port):
    now = time.time()
    with new_job(tmp_path, pebble.url, http_port) as job:
        job.run(now, retry_now=False)
        first = (tmp_path / "game.pem").read_bytes()
        assert (job.problem, job.last_success[:8]) == ("", "until 20")
        assert (tmp_path / "game.pem").stat().st_mode & 0o077 == 0
        job.run(now + 59 * DAY_S, retry_now=True)
        assert pebble.orders == 1
        job.run(now + 61 * DAY_S, retry_now=False)
        assert not job.problem and (tmp_path / "game.pem").read_bytes() != first
        # This clock is ahead of the authority's, so the new certificate looks due as well.
        job.run(now + 62 * DAY_S, retry_now=False)
    assert pebble.orders == 2


def test_a_deleted_certificate_is_replaced_at_once(tmp_path, pebble, http_port):
    with new_job(tmp_path / "tls.d", pebble.url, http_port) as job:
        job.run(time.time(), retry_now=False)
        shutil.rmtree(tmp_path / "tls.d")
        job.run(time.time(), retry_now=False)
    assert not job.problem and (tmp_path / "tls.d/game.pem").exists()


def test_wrong_dns_is_explained_and_retried_rarely_even_across_restarts(tmp_path, pebble, http_port):
    pebble.change_dns("set-servfail", DOMAIN)
    now = time.time()
    for minute in range(60):
        with new_job(tmp_path, pebble.url, http_port) as job:
            assert bool(job.problem) == bool(minute)
            job.run(now + 60 * minute, retry_now=False)
    assert pebble.orders == 4
    assert "game.test has no certificate: its name does not resolve" in job.problem

    pebble.change_dns("clear-servfail", DOMAIN)
    with new_job(tmp_path, pebble.url, http_port) as job:
        job.run(now + 3_600, retry_now=True)
    assert not job.problem and job.last_success


def test_a_closed_port_and_another_server_are_told_apart(tmp_path, pebble, http_port):
    with new_job(tmp_path, pebble.url, free_port()) as job:
        job.run(time.time(), retry_now=False)
        assert "open it in the firewall" in job.problem
        with answering(http_port, HTTPStatus.NOT_FOUND, {}) as other:
            other.start()
            job.run(time.time(), retry_now=True)
        assert "another server answers" in job.problem


def test_a_taken_http_port_costs_no_attempt(tmp_path, pebble, http_port):
    with new_job(tmp_path, pebble.url, http_port) as job:
        with socket.create_server(("127.0.0.1", http_port)):
            job.run(time.time(), retry_now=False)
        assert "Stop the program that uses it" in job.problem and not pebble.orders
        job.run(time.time(), retry_now=False)
        assert not job.problem and job.last_success


def test_a_rate_limit_is_awaited_even_if_the_operator_insists(tmp_path, pebble, http_port):
    refusal = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates"}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pebble.folder / "cert", pebble.folder / "key")
    port, now = free_port(), time.time()
    with new_job(tmp_path, f"https://127.0.0.1:{port}/dir", http_port) as job:
        with answering(port, HTTPStatus.TOO_MANY_REQUESTS, refusal, Retry_After=str(DAY_S)) as limited:
            limited.socket = context.wrap_socket(limited.socket, server_side=True)
            limited.start()
            job.run(now, retry_now=False)
        assert "rate limit" in job.problem and "too many certificates" in job.problem
        job.run(now + DAY_S - 60, retry_now=True)
        assert "rate limit" in job.problem
        job.run(now + DAY_S + 60, retry_now=False)
        assert "the authority cannot be reached" in job.problem


@pytest.mark.parametrize("status", [HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS])
def test_a_refusal_keeps_its_delay_and_its_whole_link(tmp_path, pebble, http_port, status):
    link = f"https://authority.test/unpause?jwt={'a-b' * 300}"
    is_outage = status == HTTPStatus.SERVICE_UNAVAILABLE
    kind = "serverInternal" if is_outage else "rateLimited"
    refusal = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": f"Please visit: {link}"}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pebble.folder / "cert", pebble.folder / "key")
    port, now = free_port(), time.time()
    with new_job(tmp_path, f"https://127.0.0.1:{port}/dir", http_port) as job:
        with answering(port, status, refusal, Retry_After=str(DAY_S)) as server:
            server.socket = context.wrap_socket(server.socket, server_side=True)
            server.start()
            job.run(now, retry_now=False)
        job.run(now + DAY_S - 60, retry_now=True)
    assert ("out of service" in job.problem) == is_outage and "unpause" not in job.problem
    assert "refusal.txt" in job.problem and link in (tmp_path / "refusal.txt").read_text()


def test_a_certificate_is_renewed_early_if_the_authority_suggests_it(
    tmp_path, pebble, http_port, monkeypatch
):
    now, asked = time.time(), []

    def suggest(client: ClientV2, pem: bytes) -> tuple[datetime, datetime]:
        asked.append(pem)
        return datetime.fromtimestamp(now + 10 * DAY_S, UTC), datetime.fromtimestamp(now + DAY_S, UTC)

    monkeypatch.setattr(ClientV2, "renewal_time", suggest)  # Debian's Pebble is too old for it
    with new_job(tmp_path, pebble.url, http_port) as job:
        for later_s, expected in (
            (0, (1, 0)),
            (9 * DAY_S, (1, 1)),
            (9 * DAY_S + 99, (1, 1)),
            (11 * DAY_S, (2, 2)),
        ):
            job.run(now + later_s, retry_now=False)
            assert (pebble.orders, len(asked)) == expected


def test_a_machine_with_a_certificate_answers_for_those_that_join_it(tmp_path, pebble, http_port):
    with new_job(tmp_path / "a", pebble.url, http_port) as alone:
        alone.run(time.time(), retry_now=False)
    secret = Path(generate_secret(tmp_path / "cluster.secret").file)
    with (
        new_job(tmp_path / "a", pebble.url, http_port, secret) as first,
        new_job(tmp_path / "b", pebble.url, free_port(), secret) as second,
    ):
        for job in (first, second):
            job.run(time.time(), retry_now=False)
            assert not job.problem and job.last_success
    assert pebble.orders == 2


def test_a_cdn_that_forwards_https_to_the_http_port_gets_no_redirect_loop(tmp_path, http_port):
    with new_job(tmp_path, f"https://127.0.0.1:{free_port()}/dir", http_port) as job:
        job.run(time.time(), retry_now=False)
        with closing(HTTPConnection("127.0.0.1", http_port)) as connection:
            connection.request("GET", "/", headers={"X-Forwarded-Proto": "https"})
            assert b"Full (strict)" in connection.getresponse().read()


def test_machines_with_one_secret_answer_for_each_other(tmp_path, pebble, http_port):
    secret = Path(generate_secret(tmp_path / "cluster.secret").file)
    with ExitStack() as stack:
        for name, port in (("named in the DNS", http_port), ("other", free_port())):
            job = stack.enter_context(new_job(tmp_path / name, pebble.url, port, secret))
            job.run(time.time(), retry_now=False)
            assert not job.problem and job.last_success


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("/room/K7?x=%20&y=1", "/room/K7?x=%20&y=1"),
        ("@evil.test/", "/"),
        ("/.well-known/acme-challenge/<b>", None),
    ],
)
def test_the_http_port_redirects_only_to_the_domain(tmp_path, http_port, target, expected):
    with new_job(tmp_path, f"https://127.0.0.1:{free_port()}/dir", http_port) as job:
        job.run(time.time(), retry_now=False)
        with closing(HTTPConnection("127.0.0.1", http_port)) as connection:
            connection.request("GET", target, headers={"Host": "evil.test"})
            response = connection.getresponse()
    path = expected or "/.well-known/acme-challenge/%3Cb%3E"
    assert (response.status, response.headers["Location"]) == (308, f"https://{DOMAIN}{path}")


def connect(port: int, context: ssl.SSLContext, source: str = "127.0.0.1") -> ssl.SSLSocket | None:
    with suppress(ConnectionError):
        plain = socket.create_connection(("127.0.0.1", port), 30, (source, 0))
        return context.wrap_socket(plain, server_hostname=DOMAIN)
    return None


def ping(connection: ssl.SSLSocket | None) -> bool:
    assert connection is not None
    connection.sendall(b'{"msg":"ping","id":1}\n')
    return json.loads(connection.recv(4_096))["status"] == 0


def alerts(cluster: Cluster) -> list[str]:
    return [alert["text"] for alert in cluster.status()["alerts"] if alert["name"] == "certificate-failed"]


@pytest.mark.ci
def test_all_gateways_serve_the_domain_once_it_has_a_certificate(pebble, http_port):
    port = free_port()
    https = (
        f'[https]\ndomain = "{DOMAIN}"\nport = {port}\nhttp_port = {http_port}\nacme_url = "{pebble.url}"\n'
    )
    pebble.change_dns("set-servfail", DOMAIN)
    more = f"{PATIENT}[auth]\nallow_anonymous = true\n{https}"
    with new_cluster(groups=1, plugins=[], more=more) as cluster, ExitStack() as stack:
        cluster.up()
        assert "A and AAAA records" in wait_for("the alert", lambda: alerts(cluster))[0]
        assert cluster.serves() and connect(port, pebble.roots) is None

        pebble.change_dns("clear-servfail", DOMAIN)
        cluster.process.send_signal(signal.SIGHUP)
        wait_for("the end of the alert", lambda: not alerts(cluster))
        roots = pebble.roots

        def is_spread() -> bool:
            if connection := connect(port, roots):
                assert ping(stack.enter_context(connection))
            return all(gateway["clients"] for gateway in cluster.status()["gateways"])

        wait_for("clients on every gateway", is_spread)

        # A CDN may redirect a challenge to HTTPS.
        answers = []
        for transport in (None, connect(port, roots)):
            with closing(HTTPConnection("127.0.0.1", http_port)) as http:
                http.sock = transport
                http.request("GET", "/.well-known/acme-challenge/token")
                answers.append(http.getresponse().read())
        assert answers[0] == answers[1] and answers[0].startswith(b"token.")

        # Without the supervisor, nothing replaces the gateway.
        gateway = cluster.pid("gw-n1-0")
        cluster.process.send_signal(signal.SIGSTOP)
        stack.callback(cluster.process.send_signal, signal.SIGCONT)
        os.kill(gateway, signal.SIGKILL)
        wait_for("the end of the gateway", lambda: not Path(f"/proc/{gateway}").exists())
        assert all(ping(stack.enter_context(connect(port, roots))) for _ in range(20))
        stack.close()
        assert cluster.down() == 0
        cluster.cli("reset", "--yes")
        cluster.up()
        assert ping(stack.enter_context(wait_for("the port", lambda: connect(port, roots))))
    assert pebble.orders == 2


def test_own_certificate_files_share_the_port_and_limits_count_each_address(tmp_path):
    port = free_port()
    issue(tmp_path, DOMAIN)
    files = f'[gateway]\ntls_certificate_file = "{tmp_path}/cert"\ntls_key_file = "{tmp_path}/key"\n'
    more = f"{files}[auth]\nallow_anonymous = true\n[limits]\nconnections_per_address = 1\n"
    roots = ssl.create_default_context(cafile=tmp_path / "cert")
    with new_cluster(nodes=1, groups=1, plugins=[], more=more) as cluster, ExitStack() as stack:
        cluster.up()
        with cluster.file.open("a") as file:
            file.write(f'[https]\ndomain = "{DOMAIN}"\nport = {port}\n')
        cluster.ask("apply", "--yes")
        assert "certificates" not in [process["name"] for process in cluster.status()["processes"]]
        sources = "127.0.0.2", "127.0.0.3", "127.0.0.3"
        served = [ping(stack.enter_context(connect(port, roots, source))) for source in sources]
        assert served == [True, True, False]
        with closing(HTTPConnection("127.0.0.1", port)) as plain:
            plain.request("GET", "/healthz")
            assert b"requires TLS" in plain.getresponse().read()

        # A gateway that hangs must not keep its share of the port.
        hung = cluster.pid("gw-n1-0")
        os.kill(hung, signal.SIGSTOP)
        wait_for("another gateway", lambda: cluster.pid("gw-n1-0") not in (0, hung), 20)
        assert ping(stack.enter_context(wait_for("the port", lambda: connect(port, roots))))
