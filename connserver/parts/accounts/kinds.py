"""The kinds that `Accounts` stores. The names of kinds and fields must not change."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, TypedDict

from connserver import Object, sensitive
from connserver.parts import part
from connserver.parts.accounts.throttle import Failures
from connserver.protocol.names import ACCOUNT_NAME_KIND

MAX_DEVICES: Final = 20
"""The number of devices that can log in to one account. An additional device replaces the oldest."""


class Link(TypedDict):
    """When an identity was linked (0 if unknown), and the devices that have presented a token of it."""

    at: float
    devices: list[str]


@part.kind("record", index=["player"], undo="protect")
class AccountRecord(Object):
    """A player's credentials and devices, in the player's partition. Most guests have none."""

    player: str
    name: str = ""
    """Set before the name is claimed, so that a deletion in between releases it."""
    is_claiming_name: bool = False
    """Whether `name` may still turn out to be taken."""
    identities: list[str] = []
    """The names of the player's `LinkedIdentity` objects, oldest first."""
    browsers: list[str] = []
    """The devices that can log in, each named by the login name of its own guest, or by its `device_hash`."""
    linking: list[str] = []
    """Identities that are being claimed, so that a sign-out or deletion in between releases them."""
    links: dict[str, Link] = {}
    """The details of each linked identity, by `identity_id`."""
    generation: int = 0
    """The password generation at which other devices were last signed out."""
    password_was_reset: bool = False
    """Whether the current password is one that an operator has generated."""
    has_paid: bool = False
    """Whether the player has ever made a payment. Such a guest does not expire."""
    http_active_until: float = 0.0
    """HTTP requests before this time need not be recorded, because the expiry timer allows for them."""
    left_for: str = ""
    """The `device_hash` of the account to which this player last signed in while having no password."""


@part.kind(ACCOUNT_NAME_KIND, undo="protect")
class AccountName(Object):
    """An account name with its password."""

    player: str = ""
    proof: bytes = sensitive(b"")
    """The password's hash."""
    scheme: str = sensitive("")
    """The hash's parameters and salt; empty if the salt is derived from the name."""
    generation: int = 0
    """Increases with each new password."""
    expires_at: float = 0.0
    """When a password from an operator expires unless it has been used; 0 for other passwords."""
    known_devices: list[str] = sensitive([])
    """The `throttle.device_tag` of each device that has presented the right password."""
    device_failures: dict[str, Failures] = sensitive({})
    """The wrong passwords from the owner's devices, by device."""
    network_failures: dict[str, Failures] = sensitive({})
    """All other wrong passwords, by `throttle.network_tag`."""
    # Stored accounts can have counts of wrong passwords in these two fields.
    wrong: int = 0
    wait_until: float = 0.0


@part.kind("decoy", undo="skip")
class Decoy(Object):
    """Counts guesses for names that nobody has registered, so that they are answered like real ones."""

    IS_BOOKKEEPING = True

    network_failures: dict[str, Failures] = sensitive({})


@part.kind("identity", undo="protect")
class LinkedIdentity(Object):
    """A user of an identity provider, named "ISSUER SUBJECT" or "PROVIDER SUBJECT"."""

    player: str = ""


def provider_of(identity: str) -> str:
    """Return the issuer in the name of an identity."""
    return identity.partition(" ")[0]


def identity_id(identity: str) -> str:
    """Return the short ID by which clients refer to an identity."""
    return blake2b(identity.encode(), digest_size=8).hexdigest()


def device_hash(device: str) -> str:
    """Return the form in which other accounts store a device, because its login name must be erasable."""
    return blake2b(device.encode(), digest_size=16).hexdigest()


def has_device(devices: list[str], device: str) -> bool:
    """Whether a list of devices has this one, by name or by hash."""
    return device in devices or device_hash(device) in devices


def with_device(devices: list[str], device: str) -> list[str]:
    """Return a list of devices with this one as the newest."""
    forms = (device, device_hash(device))
    others = [other for other in devices if other not in forms]
    return [*others, device][-MAX_DEVICES:]
