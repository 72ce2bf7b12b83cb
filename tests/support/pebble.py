"""Pebble, the test server of Let's Encrypt, with a DNS server in which every name is 127.0.0.1."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.certificates import issue
from tests.support.cluster import wait_for


@dataclass(frozen=True)
class Pebble:
    """A running authority. Its API has the certificate `folder/cert`, and `roots` verifies what it issues."""

    folder: Path
    ports: Sequence[int]

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.ports[0]}/dir"

    @property
    def roots(self) -> ssl.SSLContext:
        return ssl.create_default_context(cadata=self.get(self.ports[1], "roots/0"))

    @property
    def orders(self) -> int:
        """How many certificates were requested."""
        return (self.folder / "log").read_text().count("POST /order-plz")

    def get(self, port: int, path: str) -> str:
        context = ssl.create_default_context(cafile=self.folder / "cert")
        context.check_hostname = False
        with urllib.request.urlopen(f"https://127.0.0.1:{port}/{path}", context=context) as response:
            return str(response.read().decode())

    def change_dns(self, action: str, domain: str) -> None:
        """`action` is "set-servfail" or "clear-servfail"."""
        request = json.dumps({"host": f"{domain}."}).encode()
        urllib.request.urlopen(f"http://127.0.0.1:{self.ports[3]}/{action}", request).close()

    def is_ready(self) -> bool:
        with suppress(OSError):
            self.change_dns("clear-servfail", "any.test")
            return bool(self.get(self.ports[0], "dir") and self.roots)
        return False


@contextmanager
def running_pebble(
    folder: Path,
    ports: Sequence[int],
    http_port: int,
    *,
    name: str = "127.0.0.1",
    lifetime_s: int = 7_776_000,
) -> Iterator[Pebble]:
    """Listen on four `ports` of 127.0.0.1, under `name`. Domains are validated at `http_port`."""
    api, management, dns, dns_management = (f"127.0.0.1:{port}" for port in ports)
    folder.mkdir(exist_ok=True)
    issue(folder, name)
    settings = {
        "listenAddress": api,
        "managementListenAddress": management,
        "httpPort": http_port,
        "certificate": str(folder / "cert"),
        "privateKey": str(folder / "key"),
        "certificateValidityPeriod": lifetime_s,
    }
    (folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
    unused = ("-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6=")
    commands = (
        ["pebble-challtestsrv", f"-dns01={dns}", f"-management={dns_management}", *unused],
        ["pebble", f"-config={folder / 'pebble.json'}", f"-dnsserver={dns}"],
    )
    variables = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))
        for command in commands:
            process = stack.enter_context(
                subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | variables)
            )
            stack.callback(process.kill)
        pebble = Pebble(folder, ports)
        wait_for("Pebble", pebble.is_ready)
        yield pebble
