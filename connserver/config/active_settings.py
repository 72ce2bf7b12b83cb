"""The cluster's active settings: the shared settings that all nodes use, with a version number.

Each node stores them in its directory, together with the contents of its cluster.toml at the last start. This
distinguishes a file that was edited from one that is merely older than the active settings.

An edit takes effect at once if this host runs the whole cluster. Otherwise the nodes compare their files
(`gossip.settings.tracker`), and the active settings stay until all files ask for the same change.

Invariant: a file changes only the settings that were edited in it (`merge`), so a stale one reverts nothing.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from connserver import system
from connserver.config.merge import merge
from connserver.config.schema import ClusterConfig
from connserver.config.shared import digest_of, with_shared
from connserver.util.files import replace_file

FILE: Final = "settings"
"""The file in a node's directory: JSON with `format` 1 and the fields of NodeSettings."""
FORMAT: Final = 1
MAX_FILE_BYTES: Final = 1 << 24


@dataclass(frozen=True)
class InForce:
    """One version of the active settings.

    `number` is 0 until the nodes have agreed on settings; until then each uses its own file. `text` is their
    serialized form (see `shared`), and `former` the previous one, for `cs-cluster apply --undo`.
    """

    number: int = 0
    text: str = ""
    former: str = ""

    @cached_property
    def digest(self) -> str:
        """A hash of `text`."""
        return digest_of(self.text)

    @property
    def rank(self) -> tuple[int, str]:
        """The sort key of versions. The greater one wins on all nodes."""
        return self.number, self.digest

    def followed_by(self, text: str) -> InForce:
        """Return the next version, with these settings."""
        return InForce(self.number + 1, text, self.text)


@dataclass(frozen=True)
class NodeSettings:
    """A node's stored state of the settings.

    * `file`: the shared settings in its cluster.toml.
    * `is_edited`: the file has changed since the settings became active.
    * `led`: the groups whose primary it was when it restarted for new settings.
    * `is_failed`: its gossip process could not start with the active settings, so it uses the previous ones.
    * `is_removed`: earlier settings listed the node, and the active ones do not.
    * `base`: the last `file` whose edits took effect, or "" if that is unknown.
    """

    in_force: InForce = InForce()
    file: str = ""
    is_edited: bool = False
    led: tuple[int, ...] = ()
    is_failed: bool = False
    is_removed: bool = False
    base: str = ""

    @cached_property
    def wanted(self) -> str:
        """The settings that the file asks for: the active ones, with the edits that are not applied yet."""
        return merge(self.base, self.file, self.in_force.text)

    def wanted_by(self, file: str) -> str:
        """Return the settings that the file asks for if it now has this content."""
        return merge(self._merge_base, file, self.in_force.text)

    @property
    def _merge_base(self) -> str:
        """The content of the file before its pending edits, or "" if that is unknown."""
        if self.base:
            return self.base
        return "" if self.is_edited else self.file

    def adopt(self, newer: InForce) -> NodeSettings:
        """Return the state with newer active settings, which supersede any edit of the file."""
        includes_own_edits = newer.text in (self.file, self.wanted)
        base = self.file if includes_own_edits else self.base
        return replace(self, in_force=newer, is_edited=False, is_failed=False, base=base)

    @property
    def text(self) -> str:
        """The settings that the node starts with, or "" if it must use its cluster.toml."""
        return self.in_force.former if self.is_failed else self.in_force.text

    def start(self, file: str) -> NodeSettings:
        """Return the state after the node starts with these contents of cluster.toml."""
        is_first_start = not self.file
        asks_for_change = self.wanted_by(file) != self.in_force.text
        if asks_for_change:
            has_changed = not is_first_start and file != self.file
            return replace(self, file=file, is_edited=self.is_edited or has_changed, base=self._merge_base)
        if is_first_start and file != self.in_force.text:
            return replace(self, file=file, is_edited=False, base=self._merge_base)
        # All that the file asks for is active, so later edits are measured from this content.
        return replace(self, file=file, is_edited=False, base=file)


def begin(stored: Mapping[str, NodeSettings], file: str, *, is_alone: bool) -> dict[str, NodeSettings]:
    """Return the state of a host's nodes after a start with this file. `is_alone`: it is the only host."""
    newest = max((node.in_force for node in stored.values()), key=lambda settings: settings.rank)
    nodes = {name: (node if node.in_force == newest else node.adopt(newest)) for name, node in stored.items()}
    nodes = {name: node.start(file) for name, node in nodes.items()}
    edited = [node for node in nodes.values() if node.is_edited or not newest.number]
    if is_alone and edited:
        next_version = newest.followed_by(edited[0].wanted)
        nodes = {name: node.adopt(next_version) for name, node in nodes.items()}
    return nodes


def stored_settings(folder: Path) -> NodeSettings:
    """Read a node's stored settings. If they are unusable, the node gets them from the other nodes."""
    try:
        with open(folder / FILE, "rb", opener=system.open_descriptor) as file:
            document = json.loads(file.read(MAX_FILE_BYTES))
        active = document["in_force"]  # a later release can have more
        in_force = InForce(active["number"], active["text"], active["former"])
        with_shared(ClusterConfig(), in_force.text or document["file"])
        settings = NodeSettings(in_force, document["file"], document["is_edited"], tuple(document["led"]))
        is_failed, is_removed = document.get("is_failed", False), document.get("is_removed", False)
        return replace(settings, is_failed=is_failed, is_removed=is_removed, base=document.get("base", ""))
    except OSError, ValueError, TypeError, KeyError:
        return NodeSettings()


def active_config(config: ClusterConfig) -> ClusterConfig:
    """Return the configuration with the newest settings known on this host, even before a restart."""
    folder = config.local.state_dir / config.cluster.name
    known = (stored_settings(folder / node.name).in_force for node in config.host_nodes)
    text = max(known, key=lambda settings: settings.rank).text
    is_dev = config.local.open_login
    if is_dev or not text:
        return config
    return with_shared(config, text)


def store_settings(folder: Path, settings: NodeSettings) -> None:
    """Replace the node's settings file atomically. Raises OSError."""
    document: dict[str, Any] = {"format": FORMAT, **asdict(settings)}
    replace_file(folder / FILE, json.dumps(document, indent=1) + "\n")
