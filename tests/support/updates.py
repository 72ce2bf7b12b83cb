"""Versions of a game as source text, for tests of updates."""

from __future__ import annotations

import sys
import warnings
from textwrap import dedent
from types import ModuleType
from typing import Any

from connserver.errors import PluginLoadError
from connserver.testing import TestWorld

IMPORTS = """
from collections import Counter
from dataclasses import dataclass, field
from datetime import date
from enum import Enum, Flag, StrEnum, auto
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from msgspec import Meta
from connserver import *
from connserver.protocol.ids import named_id
plugin = Plugin("game", "1")
"""


def version(*sources: str, **names: Any) -> ModuleType:
    """Import a version, which has these further global names."""
    module = ModuleType("game_version")
    vars(module).update(names)
    code = compile("\n".join(map(dedent, (IMPORTS, *sources))), "game.py", "exec", dont_inherit=True)
    sys.modules[module.__name__] = module  # for dataclasses
    exec(code, vars(module))
    return module


def update(world: TestWorld, *sources: str, **consent: bool) -> str:
    """Reload, and return the warnings."""
    with warnings.catch_warnings(record=True, action="always") as caught:
        world.use([version(*sources).plugin], **consent)
    return "\n".join(str(each.message) for each in caught)


def refusal(world: TestWorld, *sources: str, **consent: bool) -> str:
    """Try a reload, and return why it has stopped, or "" if it has gone ahead."""
    try:
        update(world, *sources, **consent)
    except PluginLoadError as error:
        return str(error)
    return ""
