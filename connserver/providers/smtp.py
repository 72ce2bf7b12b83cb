"""`Smtp`, which sends mail over TLS. Its errors never quote the server, whose replies repeat addresses."""

from __future__ import annotations

import smtplib
import socket
import ssl
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

from connserver import Refused, secret
from connserver.parts.accounts.mail import Mail, Mailer
from connserver.plugin.providers import ProviderError, ProviderUnavailable, refuse_if_isolated
from connserver.providers.smtp_messages import compose, parse_sender
from connserver.providers.smtp_replies import blames_setup, describe_status
from connserver.util.text_file import decode_text, unquoted

IMPLICIT_TLS_PORT: Final = 465
AUTHENTICATION_REQUIRED: Final = 530


class Smtp(Mailer):
    """Sends mail through an SMTP server, always over TLS with a verified certificate.

    * `sender`: an address, or `Name <address>`. The name needs no quoting.
    * `user`, `password_secret`: the login, and the name of the secret with its password. Omit `user` for a
      relay that needs no login.
    * `implicit_tls`: connect with TLS instead of using STARTTLS. By default, only port 465 does.
    * `ca_file`: a PEM file on every node, with the certificates to trust instead of the system's.
    * `timeout_s`: the limit for connecting, and for each read.

    Example:

        from connserver.providers.smtp import Smtp

        mailer = Smtp("smtp.example.com", sender="Gems <no-reply@example.com>", user="gems")
        Accounts(plugin, "account", mailer=mailer)
    """

    def __init__(
        self,
        host: str,
        *,
        sender: str,
        user: str = "",
        password_secret: str = "SMTP_PASSWORD",
        port: int = 587,
        implicit_tls: bool | None = None,
        ca_file: str | None = None,
        timeout_s: float = 15.0,
    ) -> None:
        self._sender = parse_sender(sender)
        host = host.strip()
        user = user.strip()
        if not host or "/" in host or host.count(":") == 1:
            raise ValueError('Smtp: `host` must be like "smtp.example.com"; pass the port as `port`')
        self._host = host
        self._port = port
        self._user = user
        if implicit_tls is None:
            implicit_tls = port == IMPLICIT_TLS_PORT
        self._is_implicit = implicit_tls
        self._ca_file = ca_file
        self._timeout_s = timeout_s
        self._title = f"the mail server {host}:{port}"
        self._tls: ssl.SSLContext | None = None
        self.secrets = [password_secret] if user else []

    def development_settings(self) -> list[str]:
        """Report a server or a sender in a domain that is reserved for examples."""
        reserved = (".example.com", ".example.net", ".example.org", ".example", ".test", ".invalid")
        names = {"host": self._host, "sender": self._sender.domain}
        return [
            f"`{key}` has the placeholder {name}; use a real domain"
            for key, name in names.items()
            if f".{name}".endswith(reserved)
        ]

    def send(self, mail: Mail) -> None:
        """Send a mail on a new connection."""
        refuse_if_isolated()
        stored = secret(self.secrets[0]) if self._user else ""
        password = " ".join(unquoted(stored).split())  # Google shows app passwords with no-break spaces
        if not (self._user + password).isascii():
            raise ProviderError(f"Smtp: `user` and the secret {self.secrets[0]} must be ASCII; choose others")
        try:
            try:
                self._submit(mail, password)
            except smtplib.SMTPAuthenticationError:
                if stored == password or not stored.isascii():
                    raise
                self._submit(mail, stored)  # the quotes or spaces may belong to the password
        except OSError as error:
            if isinstance(error, ssl.SSLCertVerificationError):
                self._tls = None  # so that the retry sees repaired root certificates
            raise self._explain(error, mail) from None

    def _submit(self, mail: Mail, password: str) -> None:
        message = compose(self._sender, mail)
        tls = self._tls  # read once, because another thread's failure can clear it
        if tls is None:
            tls = self._tls = _load_roots(self._ca_file)
        with closing(self._connect(tls)) as connection:
            if not self._is_implicit:
                connection.starttls(context=tls)
            if self._user:
                self._log_in(connection, password)
            connection.sendmail(self._sender.address, [mail.to], message)
            with suppress(OSError):  # the mail is accepted, and its code works only once this returns
                connection.putcmd("QUIT")

    def _log_in(self, connection: smtplib.SMTP, password: str) -> None:
        """Like `SMTP.login`, which reports only a lost connection if the server hangs up after a refusal."""
        connection.ehlo_or_helo_if_needed()
        connection.user = self._user
        connection.password = password
        offered = connection.esmtp_features.get("auth", "").split()
        mechanisms: dict[str, Any] = {
            "PLAIN": connection.auth_plain,
            "LOGIN": connection.auth_login,
            "CRAM-MD5": connection.auth_cram_md5,
        }
        refusal: smtplib.SMTPAuthenticationError | None = None
        for name in (name for name in mechanisms if name in offered):
            try:
                connection.auth(name, mechanisms[name])
                return
            except smtplib.SMTPAuthenticationError as error:
                refusal = refusal or error
            except smtplib.SMTPServerDisconnected as error:
                raise refusal or error from None
        raise refusal or smtplib.SMTPNotSupportedError()

    def _connect(self, tls: ssl.SSLContext) -> smtplib.SMTP:
        if self._is_implicit:
            return smtplib.SMTP_SSL(
                self._host, self._port, self._sender.domain, timeout=self._timeout_s, context=tls
            )
        return smtplib.SMTP(self._host, self._port, self._sender.domain, timeout=self._timeout_s)

    def _explain_reply(self, error: OSError, status: int, reply: bytes | str, mail: Mail) -> Exception:
        text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
        server = self._title
        codes = describe_status(status, text)
        is_permanent = status >= 500
        is_login_rejected = is_permanent and isinstance(error, smtplib.SMTPAuthenticationError)
        if is_login_rejected or status == AUTHENTICATION_REQUIRED:
            remedy = " and the secret ".join(["check `user`", *self.secrets])
            return ProviderError(f"{server} has rejected the login with status {codes}; {remedy}")
        is_rcpt = isinstance(error, smtplib.SMTPRecipientsRefused)
        knows_recipient = is_rcpt or isinstance(error, smtplib.SMTPDataError)
        concerns_recipient = is_rcpt or mail.to.lower() in text.lower()
        rejects_any_recipient = is_permanent and not knows_recipient
        if rejects_any_recipient or blames_setup(status, text, concerns_recipient=concerns_recipient):
            return ProviderError(
                f"{server} refuses this sender's mail with status {codes}; check `sender` and `user`, and "
                "that your mail service has verified the sender and lets it write to any address"
            )
        if is_permanent:
            return Refused("rejected", f"{server} has rejected the recipient with status {codes}")
        return ProviderUnavailable(server, f"has deferred the mail with status {codes}")

    def _explain(self, error: OSError, mail: Mail) -> Exception:
        server = self._title
        if isinstance(error, smtplib.SMTPRecipientsRefused):
            return self._explain_reply(error, *error.recipients[mail.to], mail)
        if isinstance(error, smtplib.SMTPResponseException) and error.smtp_code >= 400:
            return self._explain_reply(error, error.smtp_code, error.smtp_error, mail)
        if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
            return ProviderError(f"{server} has no DNS record; check `host`")
        if isinstance(error, ssl.SSLCertVerificationError):
            return ProviderError(
                f"{server} is not trusted ({error.verify_message}); check `host` and `ca_file`"
            )
        if type(error) in (ssl.SSLError, smtplib.SMTPNotSupportedError, smtplib.SMTPException):
            return ProviderError(f"{server} offers no usable TLS or login; check `port` and `implicit_tls`")
        return ProviderUnavailable(server, f"cannot be reached ({type(error).__name__})")


def _load_roots(ca_file: str | None) -> ssl.SSLContext:
    if not ca_file:
        return ssl.create_default_context()
    with suppress(OSError):
        return ssl.create_default_context(cafile=ca_file)
    with suppress(OSError, ValueError):  # OpenSSL does not read the UTF-16 that PowerShell writes
        lines = decode_text(Path(ca_file).read_bytes()).splitlines()
        if pem := "\n".join(line.strip() for line in lines):  # an empty one would select the system's roots
            return ssl.create_default_context(cadata=pem.encode("ascii", "replace").decode())
    raise ProviderError(f"Smtp: cannot load {ca_file}; put a PEM file there on every node")
