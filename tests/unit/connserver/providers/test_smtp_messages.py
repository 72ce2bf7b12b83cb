"""Names and subjects stay text."""

from email import message_from_bytes, policy
from email.header import decode_header, make_header
from email.utils import formataddr

import pytest

from connserver.parts import Mail
from connserver.providers.smtp_messages import compose, parse_sender

ADDRESS = "no-reply@example.com"
NAMES = [
    "Gems: Reborn",
    "Gems, Inc.; Ltd",
    'The "Gems',
    '"Gems" and "Gold"',
    "Gems (beta) \\o/",
    "I <3 gems@home <a@example.org>",
    "Gäme\xa0: 宝石, (2)",
    "Gems =?utf-8?q?a=0D=0ABcc:_b?=",
    "Gems: Reborn, " * 9 + "II",
]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_is_text(name: str) -> None:
    for sender in (f" {name} <{ADDRESS}>\n", formataddr((name, ADDRESS))):
        wire = compose(parse_sender(sender), Mail("ann@example.org", name, name))
        message = message_from_bytes(wire, policy=policy.default)
        assert [(box.display_name, box.addr_spec) for box in message["From"].addresses] == [(name, ADDRESS)]
        assert message["Subject"] == message.get_content() == name and wire.isascii()


@pytest.mark.parametrize("name", ["宝石: " * 200 + "2", "x" * 2000], ids=["encoded", "plain"])
def test_long_headers_are_folded(name: str) -> None:
    wire = compose(parse_sender(f"{name} <{ADDRESS}>"), Mail("ann@example.org", name, name))
    headers = [str(make_header(decode_header(message_from_bytes(wire)[key]))) for key in ("From", "Subject")]
    assert headers == [f"{name} <{ADDRESS}>", name] and max(map(len, wire.split(b"\r\n"))) < 100


@pytest.mark.parametrize("newline", ["\r\n", "\n", "\r", "\x85", "\u2028"])
def test_a_line_break_starts_no_header(newline: str) -> None:
    wire = compose(parse_sender(ADDRESS), Mail("ann@example.org", f"Hi{newline}Bcc: b", "text"))
    assert b"\r\nSubject: Hi Bcc: b\r\n" in wire
    with pytest.raises(ValueError, match="recipient"):
        compose(parse_sender(ADDRESS), Mail(f"ann@example.org{newline}Bcc: b", "Hi", "text"))


@pytest.mark.parametrize(
    "sender", ["", "Gems", "Gems <>", f"Gems {ADDRESS}", f"A\nB <{ADDRESS}>", "<a@b,c@d>"]
)
def test_an_unusable_sender_is_refused(sender: str) -> None:
    with pytest.raises(ValueError, match="`sender` must be like"):
        parse_sender(sender)
