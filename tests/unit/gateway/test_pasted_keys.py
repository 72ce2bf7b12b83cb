"""The key files of a gateway, as people paste and save them."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from textwrap import indent

import pytest
from joserfc.jwk import ECKey

from connserver.auth.keys import FileKeys, Key
from connserver.config import AuthConfig, GatewayConfig
from connserver.errors import ConfigError
from gateway.certificate import server_context
from tests.support.certificates import issue

FORMS: dict[str, Callable[[str], str]] = {
    "CR": lambda pem: pem.replace("\n", "\r"),
    "one line": lambda pem: pem.replace("\n", " "),
    "double-spaced": lambda pem: pem.replace("\n", "\n\n"),
    "JSON": json.dumps,
    "YAML": lambda pem: "key: |\n" + indent(pem, "  "),
}


def read_keys(folder: Path, content: bytes, algorithm: str) -> list[Key]:
    (folder / "login").write_bytes(content)
    return FileKeys(AuthConfig(provider="jwt", secret_file=folder / "login"), (algorithm,)).find(
        algorithm, None
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", FORMS)
def test_pem_is_read_in_any_form(tmp_path: Path, form: str, encoding: str) -> None:
    issue(tmp_path, "game")
    certificate, private = tmp_path / "cert", tmp_path / "key"
    key = ECKey.import_key(private.read_text())
    for file in (certificate, private):
        file.write_text(FORMS[form](file.read_text()), encoding)
    assert server_context(GatewayConfig(tls_certificate_file=certificate, tls_key_file=private))
    public = FORMS[form](key.as_pem(private=False).decode()).encode(encoding)
    assert [each.thumbprint() for each in read_keys(tmp_path, public, "ES256")] == [key.thumbprint()]
    with pytest.raises(ConfigError, match="holds a PEM key"):
        read_keys(tmp_path, public, "HS256")


@pytest.mark.parametrize("line", [b'"%s"', b"JWT_SECRET=%s", b"export SECRET_KEY = '%s'"])
def test_a_secret_can_be_a_line_of_an_env_file(tmp_path: Path, line: bytes) -> None:
    secret = b"s" * 43 + b"="
    assert {key.raw_value for key in read_keys(tmp_path, line % secret, "HS256")} == {secret, line % secret}


def test_a_secret_that_only_its_encoding_makes_long_enough_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    assert len(read_keys(tmp_path, ("s" * 20).encode("utf-16"), "HS256")) == 1
    assert "auth.key_too_short" in caplog.text


@pytest.mark.parametrize("algorithm", ["HS256", "ES256"])
def test_a_syntax_error_in_a_jwks_is_located(tmp_path: Path, algorithm: str) -> None:
    with pytest.raises(ConfigError, match="line 2"):
        read_keys(tmp_path, b'{"keys": [\n{"kty": "EC", "crv": "P-256",}]}', algorithm)
