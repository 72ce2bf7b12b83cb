"""Certificates and keys that a gateway can use, and what `cs-cluster check` and `up` say about the others."""

from __future__ import annotations

import datetime
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)

from connserver.cli import group
from connserver.config import GatewayConfig
from connserver.errors import ConfigError
from gateway.certificate import Certificate, server_context

KEY, OTHER = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))


def certificate(
    key: ec.EllipticCurvePrivateKey, days: float = 1, start: datetime.datetime | None = None
) -> bytes:
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "play.example.com")])
    start = start or datetime.datetime.now(datetime.UTC)
    end = start + datetime.timedelta(days=days)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, start, end)
    return made.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


def pem(key: ec.EllipticCurvePrivateKey, passphrase: bytes = b"") -> bytes:
    lock = BestAvailableEncryption(passphrase) if passphrase else NoEncryption()
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, lock)


def files(folder: Path, chain: bytes, key: bytes) -> GatewayConfig:
    (folder / "chain.pem").write_bytes(chain)
    (folder / "key.pem").touch(0o600)
    (folder / "key.pem").write_bytes(key)
    return GatewayConfig(tls_certificate_file=folder / "chain.pem", tls_key_file=folder / "key.pem")


@pytest.mark.parametrize(
    ("start", "days", "quiet", "warned"), [(2026, 90, 82.9, 83.1), (2026, 4, 2.9, 3.1), (2049, 800, 792, 794)]
)
def test_an_operator_is_warned_before_a_certificate_expires(
    start: int, days: int, quiet: float, warned: float, tmp_path: Path
) -> None:
    begin = datetime.datetime(start, 1, 1, tzinfo=datetime.UTC)
    shown = Certificate(files(tmp_path, certificate(KEY, days, begin) + certificate(OTHER), pem(KEY)))

    def after(days: float) -> str:
        return shown.problem(begin + datetime.timedelta(days=days))

    end = f"{begin + datetime.timedelta(days=days):%Y-%m-%d} 00:00 UTC"
    assert not after(quiet)
    assert after(warned).endswith(f"chain.pem expires at {end}: renew it")
    assert after(days).endswith(f"chain.pem expired at {end}, and clients reject it: renew it")
    assert "is not valid before" in after(-1)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_pair_is_read_as_editors_save_it(encoding: str, tmp_path: Path) -> None:
    chain, key = (data.decode().encode(encoding) for data in (certificate(KEY), pem(KEY)))
    assert server_context(files(tmp_path, chain, key)) is not None


@pytest.mark.parametrize(
    ("chain", "key", "wrong"),
    [
        (certificate(KEY), pem(KEY, b"secret"), "key.pem: this key has a passphrase"),
        (certificate(OTHER) + certificate(KEY), pem(KEY), "chain.pem: .* is number 2 in this file"),
        (certificate(OTHER), pem(KEY), "chain.pem: .* belongs to another certificate"),
        (pem(KEY), certificate(KEY), "chain.pem: there is no certificate"),
        (certificate(KEY), b"\x30\x82", "key.pem: there is no private key"),
    ],
    ids=["passphrase", "order", "other", "swapped", "der"],
)
def test_a_pair_that_cannot_work_is_named(chain: bytes, key: bytes, wrong: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=wrong):
        server_context(files(tmp_path, chain, key))


def test_check_and_up_load_all_files_of_the_host(tmp_path: Path) -> None:
    files(tmp_path, certificate(OTHER), pem(KEY))
    (tmp_path / "public.pem").write_bytes(b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n")
    (tmp_path / "dsn").touch(0o600)
    (tmp_path / "dsn").write_text("postgresql://ann:pass/hunter2@db/world")
    text = "gateway.tls_certificate_file = 'chain.pem'\ngateway.tls_key_file = 'key.pem'\n"
    text += "auth = {provider = 'jwt', jwt_algorithms = ['ES256'], secret_file = 'public.pem', "
    text += "jwt_audience = 'game'}\n"
    (tmp_path / "cluster.toml").write_text(text + "storage.dsn_file = 'dsn'\n")
    done = CliRunner().invoke(group, ["--state-dir", str(tmp_path), "check", str(tmp_path / "cluster.toml")])
    named = [Path(line.split(": ")[0]).name for line in done.output.splitlines()]
    assert (done.exit_code, named) == (0, ["chain.pem", "public.pem", "dsn"]) and "hunter2" not in done.output
    done = CliRunner().invoke(group, ["up", str(tmp_path / "cluster.toml"), "--detach"])
    assert isinstance(done.exception, ConfigError) and len(done.exception.faults) == 3


def test_check_names_a_certificate_that_has_expired_or_will_soon(tmp_path: Path) -> None:
    (tmp_path / "cluster.toml").write_text(
        "gateway.tls_certificate_file = 'chain.pem'\ngateway.tls_key_file = 'key.pem'\n"
    )
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    for start, is_fault, words in (
        (now - 40 * day, True, "clients reject it"),
        (now - 29 * day, False, "renew it"),
    ):
        files(tmp_path, certificate(KEY, 30, start), pem(KEY))
        said = (
            CliRunner()
            .invoke(group, ["--state-dir", str(tmp_path), "check", str(tmp_path / "cluster.toml")])
            .output
        )
        assert words in said and is_fault is ("no errors" not in said), said
