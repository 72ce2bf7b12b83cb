"""`Mailer`, the texts of mails, and the forms of addresses and codes."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from random import Random, SystemRandom
from string import Formatter
from typing import Final

from connserver import Refused
from connserver.plugin.providers import Provider, ProviderError, is_dev, resolve

MAX_ADDRESS_CHARS: Final = 254
MAX_TYPED_CODE_CHARS: Final = 100
CODE_ALPHABET: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's Base32, which has no characters that look alike."""
CODE_PATTERN: Final = "-".join([f"[{CODE_ALPHABET}]{{5}}"] * 4)
REJECTED: Final = "not_sent"
"""The code of a mailer's final refusal."""
PLACEHOLDERS: Final = {
    "confirm": {"game", "code", "minutes"},  # no name: players choose it, and could send it to strangers
    "reset": {"game", "name", "code", "minutes"},
    "was_reset": {"game", "name"},
    "removed": {"game", "name"},
}


@dataclass(frozen=True, slots=True)
class Mail:
    """A plain-text message to the address `to`."""

    to: str
    subject: str
    body: str


class Mailer(Provider, ABC):
    """Sends the mail of `Accounts`. Subclass it to use a service that `Smtp` cannot reach."""

    role = "mailer"
    name = "mail"
    _code_source: Random = SystemRandom()

    @abstractmethod
    def send(self, mail: Mail) -> None:
        """Send a mail within two minutes. `Refused` is final, and all other exceptions are retried."""


@dataclass(frozen=True, kw_only=True)
class MailTexts:
    """The mails of `Accounts` in one language. The first line of each text is the subject.

    * `confirm`: asks to confirm an address, with a `{code}` that is valid for `{minutes}`.
    * `reset`: has the `{code}` for a new password, its `{minutes}`, and the account's `{name}`.
    * `was_reset`: says that the password of `{name}` was reset.
    * `removed`: tells an address that `{name}` no longer uses it.

    In all texts, `{game}` is the plugin's name.

    Example:

        german = MailTexts(confirm="Willkommen bei Gems\\nDein Code lautet {code}.")
    """

    confirm: str = (
        "Confirm your address for {game}\nEnter this code in {game} within {minutes} minutes:\n\n{code}\n\n"
        "Do not give it to anyone. If you did not ask for it, ignore this mail."
    )
    reset: str = (
        "Reset your password for {game}\nYour account name is: {name}\n\n"
        "To choose a new password, enter this code in {game} within {minutes} minutes:\n\n{code}\n\n"
        "Do not give it to anyone. If you did not ask for it, ignore this mail."
    )
    was_reset: str = (
        "Your password for {game} was reset\nThe account {name} has a new password.\n\n"
        "If you did not choose it, secure this mailbox and contact the game's support."
    )
    removed: str = (
        "Your address was removed from {game}\nThis address can no longer reset the password of {name}.\n\n"
        "If you did not expect this, contact the game's support."
    )

    def __post_init__(self) -> None:
        for purpose, allowed in PLACEHOLDERS.items():
            text, label = getattr(self, purpose), f"MailTexts: `{purpose}`"
            used = {field for _, field, _, _ in Formatter().parse(text) if field is not None}
            if unknown := used - allowed:
                raise ValueError(f"{label} cannot use {{{min(unknown)}}}; use {', '.join(sorted(allowed))}")
            if "code" in allowed - used:
                raise ValueError(f"{label} must contain {{code}}")
            if "\n" not in text.strip():
                raise ValueError(f"{label} needs a subject in its first line, and a body below it")


def deliver(mailer: Mailer, mail: Mail) -> None:
    """Send a mail, or print it under `dev`. Errors are stored and logged, so they lose addresses and code."""
    if is_dev():
        print(f"Mail to {mail.to} (dev does not send it)\nSubject: {mail.subject}\n{mail.body}", flush=True)
        return
    try:
        resolve(mailer).send(mail)
    except Exception as error:
        reason = error.reason if isinstance(error, Refused) else f"{type(error).__name__}: {error}"
        private = re.compile(f"@|%40|{CODE_PATTERN}", re.IGNORECASE)
        reason = " ".join("(hidden)" if private.search(word) else word for word in reason.split())
        if isinstance(error, Refused):
            code = REJECTED if error.retry_after_ms is None else "deferred"
            raise Refused(code, reason, retry_after_ms=error.retry_after_ms) from None
        failure = ProviderError(reason.removeprefix("ProviderError: "))
        raise failure.with_traceback(error.__traceback__) from None


def checked_address(typed: str) -> str:
    """Return an address in its ASCII form, or raise `Refused`."""
    from email_validator import EmailNotValidError, validate_email

    # Servers may read % and ! as a route to another mailbox, and =? as encoded text.
    if len(typed) <= MAX_ADDRESS_CHARS and not re.search(r"[%!]|=\?", typed):
        with suppress(EmailNotValidError):
            valid = validate_email(typed.strip(), check_deliverability=False, allow_smtputf8=False)
            return str(valid.ascii_email)
    raise Refused("bad_email", "this e-mail address cannot be used: enter one like name@example.com")


def address_key(email: str) -> str:
    """Return the hash under which the owner of an address is found."""
    return blake2b(email.lower().encode(), digest_size=16, person=b"address").hexdigest()


def new_code(mailer: Mailer) -> str:
    """Return 100 random bits. That is too many to guess even from a hash, so guesses need no lockout."""
    source = resolve(mailer)._code_source
    return "-".join("".join(source.choice(CODE_ALPHABET) for _ in range(5)) for _ in range(4))


def code_key(purpose: str, typed: str) -> str:
    """Return the hash of a code, whatever its case and spacing."""
    code = "".join(typed[:MAX_TYPED_CODE_CHARS].upper().translate(str.maketrans("OIL", "011", "-")).split())
    return blake2b(code.encode(), digest_size=16, person=purpose.encode()).hexdigest()


def bad_code() -> Refused:
    """Return the refusal for every code that does not work."""
    return Refused("bad_code", "this code is wrong, used or expired: use the newest mail, or request another")
