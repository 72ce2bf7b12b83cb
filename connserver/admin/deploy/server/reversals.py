"""Keeps a deployment from bringing back a version of a plugin that an operator has taken back.

A rollback or a restore changes what runs, but leaves the bad version in the game's directory, and usually in
the developer's too.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from connserver.admin.client import Admin
from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.plugins.consent import Risks
from connserver.admin.plugins.folders import plugin_name
from connserver.admin.plugins.survey import Survey
from connserver.cluster.findings import Finding
from connserver.config import ClusterConfig, Locations
from connserver.config.load import load_for_other_host
from connserver.config.plugin_manifest import read_manifest
from connserver.errors import ConnServerError
from connserver.plugin.package import folder_digest


class Source(Struct, frozen=True):
    """A plugin's folder. The digest of one that `is_compiled` can differ between machines."""

    digest: str
    is_compiled: bool


class Reversals(Struct, frozen=True):
    """`digests` were taken back. `kept` has the digests that run in place of a deployed plugin's."""

    digests: set[str] = set()
    kept: dict[str, set[str]] = {}

    def risks(self, staged: Path) -> Risks:
        """Return a finding for each plugin of this game that would return."""
        texts = [
            f"This would bring back the version of the plugin {name} that a rollback, a restore or a reload "
            "on the server has replaced. Correct the plugin, or check out the version that runs."
            for name, source in read_sources(staged).items()
            if source.digest in self.digests
        ]
        return Risks([Finding("warning", "harm", text) for text in texts])


def read_sources(game: Path) -> dict[str, Source]:
    """Return the plugins in a game's directory; none if it is damaged, which a deployment may repair."""
    with suppress(ConnServerError):
        return {
            plugin_name(each.path): Source(
                folder_digest(each.path), read_manifest(each.path, built=False).language == "c++"
            )
            for each in load_for_other_host(game / SETTINGS).plugins
        }
    return {}


def find_reversals(config: ClusterConfig, deployed: Mapping[str, Source], *, was_complete: bool) -> Reversals:
    """Compare what runs with the plugins in the game's directory. `was_complete`: of the last deployment."""
    reversals = Reversals()
    with Admin(config, Locations(config)) as admin:
        for name, source in deployed.items():
            survey = Survey(admin, name, (), is_urgent=True)
            running = set(survey.digests.values())
            replaced = {
                each.was_digest for each in survey.records.applied.values() if each.action == "rollback"
            }
            if not was_complete:
                replaced &= {source.digest}  # a deployment that rolls itself back also restores the files
            elif running and not source.is_compiled:
                replaced.add(source.digest)  # a restore leaves no record
            if running == {source.digest}:
                replaced.discard(source.digest)
            reversals.digests.update(replaced)
            if source.digest in replaced:
                reversals.kept[name] = running
    return reversals
