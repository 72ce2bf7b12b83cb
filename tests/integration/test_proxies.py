"""Clients of gateways behind the real nginx and HAProxy, with the configurations of docs/proxies.md."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Origin

from tests.support.certificates import REQUEST_CERTIFICATE, threaded_client_context
from tests.support.fake_workers import FakeCluster
from tests.support.gateway_process import WAIT_TIMEOUT_S, Client, GatewayProcess, running, until
from tests.support.ports import free_port

PAGE = Path(__file__).parents[2] / "docs" / "proxies.md"
HOST = "play.example.com"
MORE = "keepalive_ms = 1000\n[auth]\nallow_anonymous = true\n[limits]\nconnections_per_address = 1\n"
"""Follows the page's settings for `[gateway]`."""

pytestmark = pytest.mark.integration


def blocks(title: str) -> dict[str, str]:
    """The configurations in a section of the page, by language."""
    (section,) = re.findall(rf"^## {title}\n(.*?)^## ", PAGE.read_text(), flags=re.MULTILINE | re.DOTALL)
    return dict(re.findall(r"^```(\w+)\n(.*?)^```", section, flags=re.MULTILINE | re.DOTALL))


def adapted(text: str, **places: str) -> str:
    """Substitute values in the text. Each value to replace must occur in it."""
    for old, new in places.items():
        assert old in text, f"{old!r} is not in the page"
        text = text.replace(old, new)
    return text


@dataclass
class Site:
    """A proxy with two gateways, each of a cluster of its own."""

    folder: Path
    clusters: list[FakeCluster] = field(default_factory=list)
    gateways: list[GatewayProcess] = field(default_factory=list)
    secure: int = field(default_factory=free_port)
    """The port for TLS."""
    plain: int = field(default_factory=free_port)

    def __post_init__(self) -> None:
        openssl = shutil.which("openssl")
        if openssl is None:
            pytest.skip("openssl is not installed")
        self.certificate, self.key = self.folder / "site.pem", self.folder / "site.key"
        paths = ["-keyout", str(self.key), "-out", str(self.certificate)]
        command = [word.replace("localhost", HOST) for word in REQUEST_CERTIFICATE]
        subprocess.run([openssl, *command, *paths], check=True, capture_output=True)

    def start_gateways(self, stack: contextlib.ExitStack, settings: str) -> None:
        for name in ("a", "b"):
            (self.folder / name).mkdir()
            cluster, gateway = stack.enter_context(running(self.folder / name, groups=1, more=settings))
            self.clusters.append(cluster)
            self.gateways.append(gateway)

    @property
    def places(self) -> dict[str, str]:
        """The gateway addresses as written in the documentation page."""
        return {
            "10.0.0.11:9000": f"127.0.0.1:{self.gateways[0].port}",
            "10.0.0.12:9000": f"127.0.0.1:{self.gateways[1].port}",
            "/etc/ssl/play.example.com.pem": str(self.certificate),
        }

    @contextlib.contextmanager
    def proxy(self, *command: str) -> Iterator[None]:
        log = self.folder / "proxy.log"
        with log.open("wb") as stream:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=stream, stderr=stream)
        try:
            until(lambda: process.poll() is not None or listens(self.secure), "the start of the proxy")
            assert process.poll() is None, log.read_text()
            yield
        except Exception as error:
            error.add_note(f"the proxy says: {log.read_text()}")
            raise
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait(WAIT_TIMEOUT_S)

    def page(self, address: str, origin: str = f"https://{HOST}") -> ClientConnection:
        """A browser at this address of the machine, with a page of the site."""
        context = threaded_client_context(self.certificate)
        own = socket.create_connection(("127.0.0.1", self.secure), WAIT_TIMEOUT_S, (address, 0))
        return connect(f"wss://{HOST}/game/", ssl=context, sock=own, origin=Origin(origin))

    def vanishes(self, address: str) -> None:
        """Log in from a browser that then goes silent, leaving its connection to the proxy open."""
        with self.page(address) as page:
            assert ask(page, msg="login", user="gone")["status"] == 0
            page.protocol.receive_data = lambda data: None  # type: ignore[method-assign]
            states = [cluster.states[0] for cluster in self.clusters]
            (state,) = (state for state in states if "gone" in [row["user"] for row in state.logins])
            until(lambda: state.gone, "the end of a vanished client")


def listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def ask(page: ClientConnection, **message: Any) -> dict[str, Any]:
    page.send(json.dumps(message))
    while True:
        reply: dict[str, Any] = json.loads(page.recv(WAIT_TIMEOUT_S))
        if reply["msg"] != "keepalive":
            return reply


def check_pages(site: Site) -> None:
    """Check that pages log in, fail over when a gateway exits, and are counted by their own addresses."""
    with site.page("127.0.0.2") as first:
        assert ask(first, msg="login", user="first")["status"] == 0
        site.vanishes("127.0.0.3")
        assert ask(first, msg="echo", id=1)["status"] == 0, "it answers pings"
    site.gateways[0].stop(signal.SIGKILL)
    with site.page("127.0.0.4") as second, site.page("127.0.0.5") as third, site.page("127.0.0.4") as fourth:
        assert ask(second, msg="login", user="second")["status"] == 0
        assert ask(third, msg="login", user="third")["status"] == 0
        assert ask(fourth, msg="login", user="fourth")["error"] == "overloaded"


def test_clients_connect_through_nginx(tmp_path: Path) -> None:
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("nginx is not installed")
    site, page = Site(tmp_path), blocks("nginx")
    with contextlib.ExitStack() as stack:
        site.start_gateways(stack, adapted(page["toml"], **{"10.0.0.5": "127.0.0.1"}) + MORE)
        places = {"443": f"127.0.0.1:{site.secure}", "/etc/ssl/play.example.com.key": str(site.key)}
        (tmp_path / "game.conf").write_text(adapted(page["nginx"], **places, **site.places))
        own = "user root;" if os.getuid() == 0 else ""
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        folders = "".join(f"{kind}_temp_path {tmp_path}/{kind};" for kind in kinds)
        (tmp_path / "nginx.conf").write_text(
            f"{own} daemon off; pid {tmp_path}/pid; events {{}}\n"
            f"http {{ access_log off; {folders} include {tmp_path}/game.conf; }}\n"
        )
        stack.enter_context(
            site.proxy(program, "-e", "stderr", "-p", str(tmp_path), "-c", str(tmp_path / "nginx.conf"))
        )
        with pytest.raises(InvalidStatus) as refused, site.page("127.0.0.2", "https://other.example"):
            pass
        assert refused.value.response.status_code == 403
        reports = [cluster.reports for cluster in site.clusters]
        until(lambda: any("other.example" in str(rows) for rows in reports), "a report of the refused page")
        assert any("client.refused" in gateway.log.read_text() for gateway in site.gateways)
        check_pages(site)


def test_clients_connect_through_haproxy(tmp_path: Path) -> None:
    program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("haproxy is not installed")
    site, page = Site(tmp_path), blocks("HAProxy")
    with contextlib.ExitStack() as stack:
        site.start_gateways(stack, adapted(page["toml"], **{"10.0.0.5": "127.0.0.1"}) + MORE)
        places = {":443 ": f"127.0.0.1:{site.secure} ", "bind :9000 ": f"bind 127.0.0.1:{site.plain} "}
        file = tmp_path / "haproxy.cfg"
        file.write_text(adapted(page["haproxy"], **places, **site.places))
        with site.certificate.open("a") as both:
            both.write(site.key.read_text())
        subprocess.run([program, "-c", "-f", file], check=True)
        # It also ends a connection that is just being sent to the other gateway. Clients would connect again.
        file.write_text(adapted(file.read_text(), **{"on-marked-down shutdown-sessions": ""}))
        stack.enter_context(site.proxy(program, "-db", "-f", str(file)))
        until(lambda: listens(site.plain), "the proxy's second port")
        with Client(site.plain) as plain:
            assert plain.ask(msg="login", user="plain")["status"] == 0
            check_pages(site)
