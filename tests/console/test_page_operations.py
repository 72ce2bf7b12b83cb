"""The console's pages name only operations that exist. A misspelt one would silently hide its button."""

import re
from pathlib import Path

import connserver.console
from connserver.console.operations import OPERATIONS

PAGES = Path(connserver.console.__file__).with_name("page")


def test_the_pages_name_only_declared_operations():
    named = {
        name for page in PAGES.glob("*.js") for name in re.findall(r'operation="([^"]+)"', page.read_text())
    }
    assert "backup" in named
    assert named - OPERATIONS.keys() == set()
