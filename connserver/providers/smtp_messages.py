"""Composes the messages of `Smtp`. Invariant: a name or a subject is only ever text, never header syntax."""

from __future__ import annotations

import re
from contextlib import suppress
from email.charset import QP, Charset
from email.errors import HeaderParseError
from email.header import Header, decode_header, make_header
from email.mime.nonmultipart import MIMENonMultipart
from email.policy import compat32
from email.utils import formataddr, formatdate, make_msgid, parseaddr, unquote
from typing import Final, NamedTuple

from connserver.parts.accounts.mail import Mail

MAX_PLAIN_CHARS: Final = 200
_POLICY: Final = compat32.clone(linesep="\r\n", max_line_length=None)
"""The newer policies decode the encoded words in a header's value, and can drop its quotes when folding."""


class Sender(NamedTuple):
    """The display name and the address in `From`."""

    name: str
    address: str

    @property
    def domain(self) -> str:
        """The part of the address after the `@`."""
        return self.address.rpartition("@")[2]


def parse_sender(sender: str) -> Sender:
    """Split `Name <address>` or a bare address, or raise `ValueError`."""
    match = re.fullmatch(r"(.*)<([^<>]*)>", sender.strip())
    name, address = (match[1].strip(), match[2].strip()) if match else parseaddr(sender)
    # A name that is quoted or encoded as a whole comes from `formataddr`, or from another mail's header.
    if re.fullmatch(r'"([^"\\]|\\.)*"', name):
        name = unquote(name)
    elif re.fullmatch(r"(=\?[\w-]+\?[bqBQ]\?[^? ]*\?= *)+", name):
        with suppress(HeaderParseError, LookupError, UnicodeError):
            name = str(make_header(decode_header(name)))
    is_address = re.fullmatch(r'("[^"]+"|[^\s@,;<>"]+)@[^\s@,;<>"]+', address) and address.isascii()
    if not is_address or re.search(r"[\x00-\x1f\x7f]", sender.strip()):
        raise ValueError(f'Smtp: `sender` must be like "Game <no-reply@example.com>", not {sender!r}')
    return Sender(_one_line(name), address)


def compose(sender: Sender, mail: Mail) -> bytes:
    """Return a message in its 7-bit wire format."""
    if not (mail.to.isascii() and mail.to.isprintable()):
        raise ValueError("Smtp: the recipient's address must be printable ASCII")
    message = MIMENonMultipart("text", "plain")
    subject = _one_line(mail.subject)
    name, address = sender
    message["From"] = formataddr(sender) if _is_plain(name) else f"{_encode('From', name)}\n <{address}>"
    message["To"] = mail.to
    message["Subject"] = subject if _is_plain(subject) else _encode("Subject", subject)
    message["Date"] = formatdate(usegmt=True)
    message["Message-ID"] = make_msgid(domain=sender.domain)
    message["Auto-Submitted"] = "auto-generated"
    charset = Charset("utf-8")
    charset.body_encoding = QP
    message.set_payload(mail.body, charset)
    return message.as_bytes(policy=_POLICY)


def _one_line(text: str) -> str:
    return " ".join(text.splitlines())


def _is_plain(text: str) -> bool:
    return text.isascii() and text.isprintable() and "=?" not in text and len(text) <= MAX_PLAIN_CHARS


def _encode(header: str, text: str) -> str:
    return Header(text, "utf-8", maxlinelen=76, header_name=header).encode()
