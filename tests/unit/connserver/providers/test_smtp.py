"""`Smtp` sends the mail of `Accounts` to a real SMTP server."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from connserver import Plugin, Refused
from connserver.parts import Accounts, Mail, MailTexts, ProviderUnavailable
from connserver.plugin.providers import ProviderError
from connserver.providers.smtp import Smtp
from connserver.providers.smtp_replies import blames_setup
from connserver.testing import TestWorld
from tests.support.accounts import PASSWORD, ask, open_as, outcome, register
from tests.support.providers.smtp import SECRETS, SmtpServer

pytestmark = pytest.mark.slow


def send(server: SmtpServer, secrets: dict[str, str] = SECRETS, **options: Any) -> TestWorld:
    plugin, texts = Plugin("game", "1.0"), {"de": MailTexts(confirm="Grüße\nSchön\n.\n{code}")}
    Accounts(plugin, "account", mailer=Smtp(**server.options | options), mail_texts=texts)
    world = TestWorld([plugin], secrets=secrets)
    reply = ask(world, register(world, "ann"), "set_email", email="ann@bücher.example.com", password=PASSWORD)
    assert outcome(reply) == "ok"
    reported = f"{world.incidents} {world.logged}"
    assert "ann@" not in reported and secrets["SMTP_PASSWORD"] not in reported
    return world


@pytest.mark.parametrize("tls", ["starttls", "implicit"])
def test_a_code_arrives(tmp_path: Path, tls: str) -> None:
    with SmtpServer(tmp_path, tls) as server:
        world = send(server)
    world.check()
    (message,) = server.messages
    assert (message["To"], message["Subject"]) == ("ann@xn--bcher-kva.example.com", "Grüße")
    assert message["From"] == server.options["sender"]
    assert message["Date"].datetime and message["Message-ID"].endswith("@example.com>")
    *text, code = message.get_content().split()
    assert text == ["Schön", "."]
    assert outcome(ask(world, open_as(world, "ann"), "confirm_email", token=code)) == "ok"


@pytest.mark.parametrize(
    ("tls", "options", "problem"),
    [
        ("none", {}, "no usable TLS"),
        ("none", {"implicit_tls": True}, "no usable TLS"),
        ("starttls", {"ca_file": None}, "not trusted"),
        ("implicit", {"ca_file": None}, "not trusted"),
        ("starttls", {"host": "127.0.0.1"}, "not trusted"),
        ("starttls", {"user": ""}, "check `user`"),
        ("starttls", {"ca_file": "missing.pem"}, "missing.pem"),
    ],
)
def test_a_wrong_setup_sends_nothing(tmp_path: Path, tls: str, options: dict[str, Any], problem: str) -> None:
    with SmtpServer(tmp_path, tls) as server:
        assert problem in str(send(server, **options).incidents)
    assert not server.logins and not server.messages


@pytest.mark.parametrize(
    ("command", "status"), [("MAIL", 421), ("RCPT", 450), ("DATA", 451), ("RCPT", 550), ("DATA", 554)]
)
def test_only_temporary_failures_are_retried(tmp_path: Path, command: str, status: int) -> None:
    with SmtpServer(tmp_path) as server:
        server.failures[command] = status
        world = send(server)
        world.advance(3600)
    world.check()
    assert (server.logins, len(server.messages), len(world.logged)) == (
        (2, 1, 0) if status < 500 else (1, 0, 1)
    )


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("MAIL", "553 No"),
        ("RCPT", "554 5.7.1 Sender address rejected: Access denied"),
        ("RCPT", "550 5.1.0 Sender address rejected: User unknown in local recipient table"),
        ("RCPT", "450 4.1.8 Domain not found"),
        ("RCPT", "454 4.7.1 Relay access denied"),
        ("RCPT", "554 5.7.1 Recipient address rejected: Access denied"),
        ("RCPT", "550 User has exceeded outgoing email quota"),
        ("RCPT", "550 relay not permitted"),
        ("RCPT", "550 5.7.0 Nicht erlaubt"),
        ("DATA", "550 The from address does not match a verified Sender Identity."),
        ("DATA", "554 Message rejected: Email address is not verified."),
    ],
)
def test_a_rejected_sender_is_reported_and_loses_no_mail(tmp_path: Path, command: str, reply: str) -> None:
    with SmtpServer(tmp_path) as server:
        server.failures[command] = reply
        world = send(server)
        assert "check `sender`" in str(world.incidents)
        world.advance(60)
    assert len(server.messages) == 1


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("RCPT", "550 5.1.1 Recipient address rejected: User unknown in relay recipient table"),
        ("RCPT", "556 5.1.10 Recipient address rejected: Domain does not accept mail (nullMX)"),
        ("RCPT", "550 <sender@relay.example>: no route to relay.example"),
        ("RCPT", "450 4.7.1 Greylisted"),
        ("DATA", "554 5.7.1 The address is on the suppression list"),
    ],
)
def test_a_players_address_raises_no_incident(tmp_path: Path, command: str, reply: str) -> None:
    with SmtpServer(tmp_path) as server:
        server.failures[command] = reply
        send(server).check()
    assert not server.messages


def test_an_unknown_objection_to_the_message_blames_the_setup() -> None:
    assert blames_setup(554, "Account paused", concerns_recipient=False)


def test_an_unknown_host_is_reported() -> None:
    mailer = Smtp("localhost", sender="a@example.com")
    for errno, expected in ((socket.EAI_NONAME, ProviderError), (socket.EAI_AGAIN, Refused)):
        with patch("socket.getaddrinfo", side_effect=socket.gaierror(errno, "")), pytest.raises(expected):
            mailer.send(Mail("ann@example.com", "Hi", "there"))


def test_root_certificates_are_read_again_only_after_a_failure(tmp_path: Path) -> None:
    roots = tmp_path / "roots"
    roots.write_bytes(Path(SmtpServer(tmp_path).options["ca_file"]).read_bytes())
    with (
        SmtpServer(tmp_path) as server,
        patch("ssl.create_default_context", wraps=ssl.create_default_context) as load,
    ):
        world = send(server, ca_file=str(roots))
        roots.write_text(Path(server.options["ca_file"]).read_text(), encoding="utf-16")
        world.advance(60)
        load.reset_mock()
        ask(world, open_as(world, "ann"), "set_email", email="other@example.com", password=PASSWORD)
    assert (len(server.messages), load.call_count) == (2, 0)


@pytest.mark.parametrize("pasted", [" open sesame\r\n", '"open sesame"', "open\xa0sesame"])
def test_a_pasted_password_works_at_the_first_try(tmp_path: Path, pasted: str) -> None:
    with SmtpServer(tmp_path) as server:
        send(server, {"SMTP_PASSWORD": pasted}).check()
    assert len(server.messages) == server.logins == 1


def test_quotes_can_belong_to_a_password(tmp_path: Path) -> None:
    with SmtpServer(tmp_path) as server:
        server.password = '"open  sesame"'
        send(server, {"SMTP_PASSWORD": server.password}).check()
    assert len(server.messages) == 1


@pytest.mark.parametrize("hangs_up", [False, True])
def test_a_wrong_password_is_reported_and_can_be_replaced(tmp_path: Path, hangs_up: bool) -> None:
    with SmtpServer(tmp_path) as server:
        server.hangs_up_after_bad_login = hangs_up
        world = send(server, {"SMTP_PASSWORD": "open barley"})
        assert "535 5.7.8; check `user` and the secret SMTP_PASSWORD" in str(world.incidents)
        world.secrets.update(SECRETS)
        world.advance(60)
    assert len(server.messages) == 1


def test_a_silent_server_is_an_outage() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        mailer = Smtp("127.0.0.1", port=silent.getsockname()[1], sender="a@example.com", timeout_s=0.05)
        with pytest.raises(ProviderUnavailable):
            mailer.send(Mail("ann@example.com", "Hi", "there"))
    assert mailer.development_settings() == ["`sender` has the placeholder example.com; use a real domain"]
