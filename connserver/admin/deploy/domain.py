"""Looks at a game's domain from the developer's machine, as a player would."""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException, HTTPResponse
from typing import Final

from connserver.config.differences import listed
from connserver.config.schema import HttpsConfig

TIMEOUT_S: Final = 8.0


@dataclass(frozen=True, slots=True)
class Domain:
    """The addresses in the domain's DNS `records`, and the known ones of the `machines`, by destination."""

    https: HttpsConfig
    records: tuple[str, ...]
    machines: Mapping[str, Collection[str]]

    def warnings(self, *, has_all_machines: bool) -> Iterator[str]:
        """Compare the records with the machines. A proxy or NAT can explain any difference."""
        name = self.https.domain
        foreign = self._foreign_records()
        if not self.records:
            yield f"{name} does not resolve here. Give it a DNS record for each machine."
        elif len(foreign) == len(self.records):
            yield (
                f"{name} resolves to {listed(foreign)}. Unless that leads to {listed([*self.machines])} "
                "through a proxy or NAT, correct its DNS records."
            )
        else:
            if missing := [each for each, own in self.machines.items() if not {*own} & {*self.records}]:
                yield f"{name} has no DNS record for {listed(missing)}. Players need one for each machine."
            if foreign and has_all_machines:
                yield f"{name} also resolves to {listed(foreign)}. Keep only these machines' DNS records."

    def served_elsewhere(self) -> str:
        """Return the address of another machine at which a game answers for the domain, or ""."""
        for address in self._foreign_records():
            with suppress(OSError, HTTPException):
                if self._health(address) == b"ok":
                    return address
        return ""

    def unreachable(self) -> Iterator[str]:
        """Yield a message for each address of the machines, or else of their proxy, that does not answer."""
        foreign = self._foreign_records()
        for address in [each for each in self.records if each not in foreign] or foreign:
            try:
                self._health(address)
            except (OSError, HTTPException) as error:
                no_route = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
                if ":" not in address or getattr(error, "errno", 0) not in no_route:  # else no IPv6 here
                    yield (
                        f"{self.https.origin}/ cannot be reached from here at {address}: {error}. Open TCP "
                        f"port {self.https.port} in your provider's firewall and in any on the machine."
                    )

    def _foreign_records(self) -> list[str]:
        return [each for each in self.records if not any(each in own for own in self.machines.values())]

    def _health(self, address: str) -> bytes:
        # The request has no secrets, and this machine need not trust the game's certificate authority.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with (
            socket.create_connection((address, self.https.port), TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=self.https.domain) as connection,
            HTTPResponse(connection) as response,
        ):
            connection.sendall(f"GET /healthz HTTP/1.1\r\nHost: {self.https.domain}\r\n\r\n".encode())
            response.begin()
            return response.read(100)
