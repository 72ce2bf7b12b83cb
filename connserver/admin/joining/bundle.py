"""Lists the files that a new machine needs: secrets, plugins, lists of libraries and the web client."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from connserver.config import ClusterConfig
from connserver.config.load import SECRET_FILE
from connserver.config.secret_files import secret_files
from connserver.plugin.package import files_of
from connserver.plugin.requirements import requirements_of
from connserver.plugin.secret_cipher import key_file
from connserver.runtime.file_transfer import FileEntry, describe
from connserver.runtime.web_files.problems import public_files
from connserver.runtime.web_files.published import PublishedFiles

SECRET_NAMES: Final = {
    "dsn_file": "database.secret",
    "auth_secret_file": "auth.secret",
    "tls_certificate_file": "tls-certificate.pem",
    "tls_key_file": "tls-key.secret",
}
"""The names that secret files get if cluster.toml does not name them inside its own directory."""


class Bundle:
    """The files of the host with this configuration. Raises OSError or ConnServerError.

    `sources` maps the path of each entry to the local file. For the other attributes, see `Welcome`.
    """

    def __init__(self, config: ClusterConfig) -> None:
        self.entries: list[FileEntry] = []
        self.sources: dict[str, Path] = {}
        self.secret_paths: dict[str, str] = {}
        self.notes: list[str] = []
        self.cluster_secret = SECRET_FILE if key_file(config).exists() else ""
        self._folder = config.file.parent
        if self.cluster_secret:
            self._add(key_file(config), SECRET_FILE, is_secret=True)
        self._add_secrets(config)
        for plugin in config.plugins:
            if plugin.path.is_relative_to(self._folder):
                for file in files_of(plugin.path):
                    self._add(file, self._relative(file))
            else:
                self.notes.append(f"The plugin {plugin.path} is outside the game's directory and not copied.")
        folder = self._folder.resolve()
        for file in requirements_of(config).files:
            if file.is_file() and file.is_relative_to(folder):
                self._add(file, file.relative_to(folder).as_posix())
        self._add_web_files(config)

    def _add_secrets(self, config: ClusterConfig) -> None:
        files = {
            "dsn_file": config.storage.dsn_file,
            "auth_secret_file": config.auth.secret_file if config.auth.provider in ("hmac", "jwt") else None,
            "tls_certificate_file": config.gateway.tls_certificate_file,
            "tls_key_file": config.gateway.tls_key_file,
        }
        for key, file in files.items():
            if file is None:
                continue
            if file.is_relative_to(self._folder) and getattr(config.local.secrets, key) is None:
                self._add(file, self._relative(file), is_secret=True)
            else:
                self.secret_paths[key] = SECRET_NAMES[key]
                self._add(file, SECRET_NAMES[key], is_secret=True)
        for file in (file for file in secret_files(config) if file not in files.values()):
            if file.is_relative_to(self._folder) and file.is_file():
                self._add(file, self._relative(file), is_secret=True)
            else:
                self.notes.append(f"The secret {file} is not in the game's directory; copy it yourself.")
        if config.gateway.tls_certificate_file is not None:
            self.notes.append("The TLS certificate is a copy: renew it on this machine, too.")

    def _add_web_files(self, config: ClusterConfig) -> None:
        directory = config.gateway.files
        if directory is None:
            return
        if directory.is_relative_to(self._folder):
            if not directory.is_dir():
                return
            for path, file in public_files(directory, config).items():
                self._add(file, self._relative(directory / path))
        elif not PublishedFiles(config).manifest().files:  # a node downloads a published version by itself
            self.notes.append(
                f"The web files in {directory} are outside the game's directory and not copied. Run "
                "`cs-cluster files publish` on a machine that has them."
            )

    def _relative(self, file: Path) -> str:
        return file.relative_to(self._folder).as_posix()

    def _add(self, file: Path, path: str, *, is_secret: bool = False) -> None:
        if path not in self.sources:
            self.sources[path] = file
            self.entries.append(describe(file, path, is_secret=is_secret))
