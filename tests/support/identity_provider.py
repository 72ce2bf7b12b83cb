"""A fake identity provider on loopback, which serves a JWKS and can rotate keys, fail or hang."""

from __future__ import annotations

import contextlib
import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm


class IdentityProvider:
    """Signs tokens with its newest key.

    * `answer`: the status, headers and body to send instead of the JWKS.
    * `hangs`: while this is set, it accepts connections but does not respond.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.keys: dict[str, ec.EllipticCurvePrivateKey] = {}
        self.answer: tuple[int, dict[str, str], bytes] | None = None
        self.names = True
        self.requests = 0
        self.hangs = threading.Event()
        self._released = threading.Event()
        self._count = 0
        self._is_closed = False
        provider = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def handle(self) -> None:
                with contextlib.suppress(OSError):  # the gateway has given up
                    super().handle()

            def do_GET(self) -> None:
                if provider._is_closed:
                    raise ConnectionAbortedError
                provider.requests += 1
                if provider.hangs.is_set():
                    provider._released.wait()
                status, headers, body = provider.answer or (200, {}, provider.jwks())
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *arguments: Any) -> None:
                pass

        self._server = ThreadingTCPServer(("127.0.0.1", 0), Handler)  # an HTTPServer asks DNS for its name
        self._server.daemon_threads = True
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.address = (
            f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_address[1]}/realms/demo/certs"
        )
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        self.rotate()

    def rotate(self) -> None:
        """Sign with a new key from now on, and publish only the two newest."""
        self._count += 1
        self.keys[f"key-{self._count}"] = ec.generate_private_key(ec.SECP256R1())
        while len(self.keys) > 2:
            del self.keys[next(iter(self.keys))]

    def jwks(self) -> bytes:
        """Return the public keys and one key of an unknown type. If `names` is false, no key has a `kid`."""
        keys: list[dict[str, Any]] = [{"kty": "AKP", "alg": "ML-DSA-44", "kid": "future", "pub": "AAAA"}]
        for kid, key in self.keys.items():
            public = ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
            name = {"kid": kid} if self.names else {}
            keys.append({**public, **name, "use": "sig", "alg": "ES256"})
        return json.dumps({"keys": keys}).encode()

    def token(self, *, header: dict[str, Any] | None = None, **claims: Any) -> str:
        """Sign a token that is valid for a day. To omit the `kid`, set it to None in `header`."""
        kid = list(self.keys)[-1]
        payload = {"sub": "ann", "exp": int(time.time()) + 86_400, **claims}
        fields = {"kid": kid, **(header or {})}
        fields = {name: value for name, value in fields.items() if value is not None}
        return jwt.encode(payload, self.keys[kid], "ES256", fields)

    def go_on(self) -> None:
        """Answer the hanging requests."""
        self.hangs.clear()
        self._released.set()

    def close(self) -> None:
        self._is_closed = True
        self.go_on()
        self._server.shutdown()
        self._server.server_close()

    def __enter__(self) -> IdentityProvider:
        return self

    def __exit__(self, *details: object) -> None:
        self.close()
