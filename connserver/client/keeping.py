"""Persistent guest accounts: a device key stored in a file identifies the same player on every run."""

from __future__ import annotations

import json
import os
import secrets
from pathlib import Path

from connserver.protocol.model import Message
from connserver.util.text_file import decode_text


def new_key() -> str:
    """Generate a device key; see `connserver.auth.player_keys`."""
    return f"key-{secrets.token_urlsafe(32)}"


class Kept:
    """The login file of `Client(keep=…)`: a device key, and the user name once it is known."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = Path(path).expanduser()

    def login(self) -> Message:
        """Return the login fields, creating the file if needed. ValueError if it is not a login file."""
        if not self._path.exists():
            self._write({"token": new_key()}, is_new=True)
        try:
            login = json.loads(decode_text(self._path.read_bytes()))
        except ValueError as error:
            raise ValueError(
                f"{self._path} is damaged: restore it, or delete it to play as a new guest"
            ) from error
        if not isinstance(login, dict) or not isinstance(login.get("token"), str):
            raise ValueError(f"{self._path} was not written by `keep`: choose another file")
        return login

    def belongs_to(self, user: str | None) -> None:
        """Store the user name for future logins."""
        login = self.login()
        if user and login.get("user") != user:
            self._write({**login, "user": user})

    def _write(self, login: Message, *, is_new: bool = False) -> None:
        """Write the file atomically.

        A new file is created with a hard link, which fails if it exists. If two processes start at once, both
        therefore use the first one's key.
        """
        self._path.parent.mkdir(parents=True, exist_ok=True)
        temporary = self._path.with_name(f"{self._path.name}.{secrets.token_hex(4)}")
        temporary.touch(0o600, exist_ok=False)
        temporary.write_text(json.dumps(login), "utf-8")
        try:
            if is_new:
                self._path.hardlink_to(temporary)
            else:
                temporary.replace(self._path)
        except FileExistsError:
            pass
        finally:
            temporary.unlink(missing_ok=True)
