"""Makes rclone authenticate a remote's server. By default it accepts any SSH host key, and speaks plain FTP.

An SFTP server's keys are pinned as `host_key` in its section of rclone's configuration, which rclone ignores,
so that they reach every machine that gets the credentials. A service may be unable to write that file, so
each machine also remembers the keys that it last used.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from connserver import system
from connserver.errors import ClusterError
from connserver.util.files import replace_file

SCAN_TIMEOUT_S: Final = 20
_KEY: Final = re.compile(r"(?:ssh|ecdsa)-\S+ AAAA[\w+/=]+")
_RSA_ALGORITHMS: Final = "rsa-sha2-512 rsa-sha2-256 ssh-rsa"


class Remote(NamedTuple):
    """A section of rclone's configuration, with the options that environment variables set."""

    name: str
    options: Mapping[str, str]

    @property
    def needs_pin(self) -> bool:
        """Whether this is an SFTP remote whose owner has not set up another check of its server."""
        is_checked = self.options.get("known_hosts_file") or self.options.get("ssh")
        return self.options.get("type") == "sftp" and not is_checked

    @property
    def host(self) -> str:
        """The server's name or address."""
        return self.options.get("host", "").strip("[]")

    @property
    def port(self) -> str:
        """The server's SSH port."""
        return self.options.get("port") or "22"

    @property
    def pinned_keys(self) -> list[str]:
        """The public keys in `host_key`."""
        return _KEY.findall(self.options.get("host_key", ""))

    def require_authentication(self) -> None:
        """Raise ClusterError if the server cannot be authenticated, as far as that shows without contact."""
        options = self.options
        if options.get("type") == "ftp" and not {"tls", "explicit_tls"} & options.keys():
            raise ClusterError(
                f"the remote {self.name} would send its password and the backups in plain text; under "
                f"[{self.name}] in rclone.secret, add explicit_tls = true, or tls = false if you trust the "
                "network"
            )
        has_proxy = options.get("socks_proxy") or options.get("http_proxy")
        if self.needs_pin and not self.pinned_keys and (has_proxy or not shutil.which("ssh-keyscan")):
            raise self.unpinned("ssh-keyscan is not installed, or cannot use its proxy")

    def unpinned(self, reason: str, keys: Sequence[str] = ()) -> ClusterError:
        """Return the error that asks for the server's key."""
        value = ", ".join(keys) or "<the server's /etc/ssh/ssh_host_ed25519_key.pub>"
        return ClusterError(
            f"the host key of {self.host} is not pinned, and {reason}; under [{self.name}] in rclone.secret, "
            f"add the line: host_key = {value}"
        )


def remotes_behind(location: str, sections: Mapping[str, Mapping[str, str]]) -> Iterator[Remote]:
    """Yield the remote of a location, and those that it wraps, as `crypt` and `union` do."""
    locations = [location]
    seen = set[str]()
    while locations:
        name, colon, _ = locations.pop().partition(":")
        if not colon or name in seen:
            continue
        seen.add(name)
        own = _variables(_prefix(name))
        options = {**sections.get(name, {}), **own}
        options |= _variables(f"RCLONE_{options.get('type', '').upper()}_") | own
        yield Remote(name, options)
        locations.append(options.get("remote", ""))
        # An upstream of `combine` is FOLDER=LOCATION, and one with spaces is quoted.
        locations += re.findall(r'(?<=["=])\w[^"=:]*:|[^\s"=:]+:', options.get("upstreams", ""))


def scan_keys(remote: Remote) -> list[str]:
    """Ask the server for its public keys. Raises ClusterError."""
    command = ["ssh-keyscan", "-T", str(SCAN_TIMEOUT_S), "-p", remote.port, "--", remote.host]
    result = subprocess.run(command, input=b"", capture_output=True, check=False)
    if keys := _KEY.findall(result.stdout.decode(errors="replace")):
        return sorted(keys)
    raise ClusterError(
        f"no SSH server answers at {remote.host} port {remote.port}; check the firewall, and `host` and "
        f"`port` under [{remote.name}] in rclone.secret"
    )


def remembered_keys(remote: Remote, folders: Sequence[Path]) -> list[str]:
    """Return the keys that `verifying_variables` has written into the first folder that has any."""
    for folder in folders:
        with suppress(OSError):
            return _KEY.findall(system.read_file(_known_hosts(remote, folder)).decode(errors="replace"))
    return []


def verifying_variables(remote: Remote, keys: Sequence[str], folder: Path) -> dict[str, str]:
    """Write the keys into a folder, and return the variables with which rclone accepts no others."""
    file = _known_hosts(remote, folder)
    if remembered_keys(remote, [folder]) != keys:
        try:
            folder.mkdir(parents=True, exist_ok=True)
            replace_file(file, "".join(f"[{remote.host}]:{remote.port} {key}\n" for key in keys))
        except OSError as error:
            raise ClusterError(f"cannot write {file} ({error.strerror}); make it writable") from None
    # Otherwise the server may present a key of another type, which rclone would take for a changed one.
    types = " ".join(key.split()[0] for key in keys).replace("ssh-rsa", _RSA_ALGORITHMS)
    return {
        f"{_prefix(remote.name)}KNOWN_HOSTS_FILE": str(file.absolute()),
        f"{_prefix(remote.name)}HOST_KEY_ALGORITHMS": remote.options.get("host_key_algorithms") or types,
    }


def _known_hosts(remote: Remote, folder: Path) -> Path:
    return folder / re.sub(r"[^\w.-]", "_", f"known_hosts-{remote.host}-{remote.port}")


def _prefix(name: str) -> str:
    return f"RCLONE_CONFIG_{name.upper()}_"


def _variables(prefix: str) -> dict[str, str]:
    names = (name for name in os.environ if name.startswith(prefix))
    return {name.removeprefix(prefix).lower(): os.environ[name] for name in names}
