"""Decides whether an SMTP server objects to the game's setup or to one player's address.

The command does not tell: Postfix rejects a sender at RCPT, and SendGrid and Amazon SES after DATA.
"""

from __future__ import annotations

import re
from typing import Final

_ENHANCED_STATUS: Final = re.compile(r"[45]\.\d{1,3}\.\d{1,3}\b(?!\.)")  # RFC 3463
_ADDRESS_OR_DOMAIN: Final = re.compile(r"@|\w\.\w")
_SENDER_STATUSES: Final = (".1.7", ".1.8")
_RECIPIENT_STATUSES: Final = (".1.1", ".1.2", ".1.3", ".1.6", ".1.10", ".2.1", ".2.2")
_SETUP_EVEN_IF_DEFERRED: Final = re.compile(
    r"sender address rejected|relay(ing)? (access )?(denied|not )|not allowed to send"
)
_SETUP: Final = re.compile(
    r"sender|from.? (address|header|domain)|mail from|relay|rcpthosts|authenticat|authori[sz]|verified"
    r"|access denied|client host|sandbox|sending (quota|limit)|\b(spf|dkim|dmarc)\b"
    r"|outgoing|outbound|(hourly|daily) (\w+ )?(quota|limit)"
)
_RECIPIENT: Final = re.compile(
    r"suppress|inactive|bounce|(unknown|no such|invalid|illegal) (user|recipient|mailbox|address|domain)"
    r"|user unknown|mailbox (is )?(full|unavailable)"
)


def describe_status(status: int, reply: str) -> str:
    """Return the codes of a reply, such as "554 5.7.1", without its text."""
    return f"{status} {_enhanced_status(reply)}".strip()


def blames_setup(status: int, reply: str, *, concerns_recipient: bool) -> bool:
    """Whether a rejection would hit other players' mail too.

    `concerns_recipient` decides if the wording is unknown.
    """
    enhanced = _enhanced_status(reply)
    # Replies repeat the player's address, which must not be read as the server's words.
    text = " ".join(word for word in reply.lower().split() if not _ADDRESS_OR_DOMAIN.search(word))
    if enhanced[1:] in _SENDER_STATUSES or _SETUP_EVEN_IF_DEFERRED.search(text):
        return True
    if status < 500:  # the mail is only deferred
        return False
    if enhanced[1:] in _RECIPIENT_STATUSES and "sender" not in text:
        return False
    if _SETUP.search(text):
        return True
    if _RECIPIENT.search(text):
        return False
    is_against_policy = enhanced.startswith("5.7.")
    return is_against_policy or not concerns_recipient


def _enhanced_status(reply: str) -> str:
    match = _ENHANCED_STATUS.match(reply)
    return match[0] if match else ""
