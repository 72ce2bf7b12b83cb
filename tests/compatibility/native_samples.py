"""Replaces `tests/support/native.py` for the tests of a release, without using any internal module.

The release's own file imports internal modules, which can move. The samples are built before the tests run.
"""

from __future__ import annotations

from pathlib import Path
from typing import NoReturn

import pytest

PLUGINS = Path(__file__).resolve().parents[2] / "plugins"


def loaded(name: str) -> Path:
    """The folder of a sample for `TestWorld`. Skips the test if the sample is in C++ and was not built."""
    folder = PLUGINS / name
    if 'language = "c++"' in (folder / "plugin.toml").read_text() and not list(folder.glob("*.so")):
        pytest.skip("there is no C++ compiler")
    return folder


def compiler() -> NoReturn:
    """A C++ compiler, for tests that compile sources without ConnServer."""
    pytest.skip("this tests nothing of ConnServer")
