"""Worlds that share their plugin's table, because assembling a large game takes longer than most tests."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import pytest

from connserver import Plugin
from partition.declared.plugin_table import PluginTable
from partition.loading.assembly import assemble
from partition.testing import TestWorld, deployment


@lru_cache(maxsize=64)
def _table_of(*plugins: Plugin) -> PluginTable:
    return assemble(plugins)


def assembled_world(plugins: list[Plugin], *positional: Any, **named: Any) -> TestWorld:
    """Return a `TestWorld` for plugins that no test modifies. A reload assembles them again, as usual."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(deployment, "assemble", lambda plugins, newer, **_: _table_of(*plugins))
        return TestWorld(plugins, *positional, **{"open_rooms": True, **named})
