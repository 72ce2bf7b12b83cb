"""Encrypts cursors. One holds the ID and a field of a page's last object, which `show` may have withheld.

The first group stores the key, because a client may ask any group for the next page. A cursor works
for one kind and `order_by`, until the schema or that field's type changes.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from hashlib import sha256
from typing import ClassVar, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from connserver.protocol.ids import object_id
from partition.context.searches import bad_cursor
from partition.features.core import Core
from partition.kernel.system_objects import StoredRecord
from partition.messages.search_operations import CursorKey, CursorKeyWanted, Search

CURSOR_KEY_LOCAL: Final = 0xB_0001
_KEY_ID: Final = object_id(0, CURSOR_KEY_LOCAL)


class StoredCursorKey(StoredRecord):
    """The key of the whole cluster."""

    KIND: ClassVar[str] = "cs.search.key"

    key: bytes


class Cursors:
    """`secret()` returns a new random string. `on_key` is called when `key` has arrived."""

    def __init__(self, core: Core, secret: Callable[[], str], on_key: Callable[[], None]) -> None:
        self.key = b""
        self._core = core
        self._secret = secret
        self._on_key = on_key
        core.router.handle(CursorKeyWanted, self._send_key)
        core.router.handle(CursorKey, self._receive_key)

    def request_key(self, origin: int) -> None:
        """Ask for the key. The question or its answer may be lost."""
        self._core.router.send_volatile(_KEY_ID, CursorKeyWanted(origin))

    def _send_key(self, wanted: CursorKeyWanted) -> None:
        if (stored := self._core.objects.get(_KEY_ID, StoredCursorKey)) is None:
            stored = StoredCursorKey(sha256(self._secret().encode()).digest())
            self._core.objects.put(_KEY_ID, stored)
        self._core.router.send_volatile(wanted.origin, CursorKey(stored.key))

    def _receive_key(self, answer: CursorKey) -> None:
        if not self.key:
            self.key = answer.key
            self._on_key()

    def encrypt(self, search: Search, position: bytes) -> str:
        """Return the cursor for the key of a page's last object."""
        return urlsafe_b64encode(AESSIV(self.key).encrypt(position, _scope(search))).decode().rstrip("=")

    def decrypt(self, search: Search) -> bytes:
        """Return the position in a search's cursor. Raises ClientError."""
        try:
            return AESSIV(self.key).decrypt(urlsafe_b64decode(search.after + "=="), _scope(search))
        except InvalidTag, ValueError:
            raise bad_cursor() from None


def _scope(search: Search) -> list[bytes]:
    """A position means nothing in another order, or after a migration of the kind or of that field."""
    selection = search.selection
    return [f"{search.kind} {search.form[:2]} {selection.order} {selection.descending}".encode()]
