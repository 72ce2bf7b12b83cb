"""Self-signed TLS certificates."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path


def issue(folder: Path, name: str) -> bytes:
    """Write a new certificate and its key to a folder, and return the certificate in DER form."""
    files = ("-keyout", str(folder / "key"), "-out", str(folder / "cert"))
    options = (
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-subj",
        f"/CN={name}",
    )
    subprocess.run(["openssl", "req", *options, *files], check=True, capture_output=True)
    return ssl.PEM_cert_to_DER_cert((folder / "cert").read_text())


REQUEST_CERTIFICATE = [
    *("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1"),
    *("-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"),
]
"""The arguments of `openssl` that create a certificate for localhost."""


def threaded_client_context(certificate: Path) -> ssl.SSLContext:
    """Return a context for `websockets.sync`, which reads and writes one TLS socket from two threads.

    With TLS 1.3, its request can be lost while the other thread is reading the server's session tickets.
    """
    context = ssl.create_default_context(cafile=str(certificate))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context
