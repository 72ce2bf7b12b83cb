"""Relates this host's cluster.toml to the active settings, which are the source of truth."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import TypeAlias

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, operation
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.topology import ActiveSettings, GetActiveSettings
from connserver.config import ClusterConfig
from connserver.config.active_settings import InForce, stored_settings
from connserver.config.differences import Difference
from connserver.config.shared import changes, shared_text
from connserver.supervisor.interface.settings import read_settings
from connserver.util.text_file import decode_text
lazy from connserver.config.editing import with_settings, with_values
lazy from connserver.config.node_tables import with_groups

ConfigLoader: TypeAlias = Callable[[str | None], "ClusterConfig"]
"""Loads this host's configuration from cluster.toml, or from the given text in its place."""


@dataclass(frozen=True, slots=True)
class FileState:
    """Serialized settings: those `written` in cluster.toml, the `active` ones, and those that are `wanted`,
    which are the active ones with the file's edits."""

    written: str
    active: str
    wanted: str

    @property
    def edits(self) -> list[Difference]:
        """The file's changes that have not been applied."""
        return changes(self.active, self.wanted)

    @property
    def missing(self) -> list[Difference]:
        """The newer settings that the file lacks. It is stale if there are any."""
        return changes(self.written, self.wanted)

    def stale_note(self, name: str) -> str:
        """Return a note if the file, which has this name, is stale; else ""."""
        if self.written == self.wanted:
            return ""
        return "\n".join(
            [
                f"{name} is stale. These newer settings of the cluster stay in effect:",
                *(f"  {difference}" for difference in self.missing),
                "`cs-cluster config pull` updates the file.",
            ]
        )


class SettingsDocument(AdminRecord):
    """The active settings as a cluster.toml, and how this host's file differs from them."""

    number: int
    toml: str
    missing: list[str]
    edits: list[str]


def file_state(
    admin: Admin, settings: ActiveSettings, running: Mapping[str, ClusterConfig] | None = None
) -> FileState:
    """Compare the cluster.toml of `admin` with the active `settings`. `running`: see `read_settings`."""
    node, first = next(iter((running or read_settings(admin.locations.cluster_dir)).items()))
    stored = stored_settings(admin.locations.node_dir(node))
    written = shared_text(admin.config)
    wanted = replace(stored, in_force=InForce(settings.number, settings.text)).wanted_by(written)
    return FileState(written, settings.text or shared_text(first), wanted)


def file_text(config: ClusterConfig, settings: str) -> str:
    """Return the text of the cluster.toml of `config`, changed to have these shared settings."""
    return with_settings(decode_text(config.file.read_bytes()), shared_text(config), settings)


def active_text(admin: Admin, state: FileState) -> str:
    """Return this host's cluster.toml as it would be if it had exactly the settings that are in effect."""
    config = admin.config
    running = next(iter(read_settings(admin.locations.cluster_dir).values()))
    text = file_text(config, state.active)
    # These are not shared, and change only with a full stop.
    if config.cluster.insecure_network != running.cluster.insecure_network:
        text = with_values(text, "cluster", {"insecure_network": running.cluster.insecure_network})
    if config.cluster.partition_groups != running.cluster.partition_groups:
        text = with_values(text, "cluster", {"partition_groups": running.cluster.partition_groups})
    if config.storage.dsn_file is None and config.storage.dsn != running.storage.dsn:
        text = with_values(text, "storage", {"dsn": running.storage.dsn or None})
    return with_groups(text, running.cluster.partition_groups) if config.cluster_secret_file else text


@operation("config.show", OPERATOR, Effect.READS, in_console=False)
def show_settings(admin: Admin) -> SettingsDocument:
    """Return the active settings."""
    settings = admin.call(GetActiveSettings())
    state = file_state(admin, settings)
    return SettingsDocument(
        number=settings.number,
        toml=active_text(admin, state),
        missing=[str(difference) for difference in state.missing],
        edits=[str(difference) for difference in state.edits],
    )
