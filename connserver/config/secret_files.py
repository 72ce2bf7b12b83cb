"""Lists the secret files that a configuration needs, for the commands that copy, keep or protect them."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from connserver.config.schema import ClusterConfig

_RCLONE_FILE: Final = re.compile(
    r"^[ \t]*(?:key|pubkey|known_hosts|service_account|service_principal|shared_credentials)_file"
    r"[ \t]*=[ \t]*(.*\S)",
    re.MULTILINE,
)


def secret_files(config: ClusterConfig) -> list[Path]:
    """Return the secrets and certificates that the settings name, whether or not they exist, and the existing
    files that rclone's configuration names in the game's directory. The cluster secret is not among them."""
    files = (
        config.storage.dsn_file,
        config.auth.secret_file if config.auth.provider in ("hmac", "jwt") else None,
        config.gateway.tls_certificate_file,
        config.gateway.tls_key_file,
        config.backup.rclone_config_file,
        *_rclone_files(config),
        *config.alerts.files,
    )
    return list(dict.fromkeys(filter(None, files)))


def _rclone_files(config: ClusterConfig) -> list[Path]:
    """rclone runs in the game's directory. Other files may belong to a remote that is not used."""
    file = config.backup.rclone_config_file
    try:
        text = file.read_text("utf-8", "replace") if file and file.is_file() else ""
    except OSError:
        return []  # the checks of that file report it
    paths = (config.file.parent / name for name in _RCLONE_FILE.findall(text) if ".." not in Path(name).parts)
    return [path for path in filter(os.path.isfile, paths) if path.is_relative_to(config.file.parent)]
