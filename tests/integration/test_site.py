"""The search of `cs-cluster docs` works in a browser, from a `file://` URL.

The checks that need no browser are in tests/unit/connserver/devtools/test_docs.py.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlencode, urljoin

import pytest

from tests.support.browser import CHROMIUM, FLAGS, PAGE_S

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]


@pytest.fixture(scope="module")
def home_url(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The URL that `cs-cluster docs` prints."""
    environment = {name: value for name, value in os.environ.items() if "DISPLAY" not in name}
    environment["XDG_CACHE_HOME"] = str(tmp_path_factory.mktemp("cache"))
    command = [sys.executable, "-m", "connserver.cli", "docs"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.parametrize(
    ("query", "best_page"),
    [
        ("leaderboard", "docs/seasons.html"),
        ("plugins", "docs/plugins.html"),
        ("upgrade", "docs/upgrades.html"),
        ("https", "docs/servers.html"),
        ("failover", "docs/operations.html"),
        ("adding nodes", "docs/several-machines.html"),
        ("ctx.objects.create_named", "docs/reference/api.html"),
        ("xyzzy", None),
    ],
)
def test_search_ranks_the_best_page_first(
    home_url: str, tmp_path: Path, query: str, best_page: str | None
) -> None:
    url = urljoin(home_url, f"search.html?{urlencode({'q': query})}")
    flags = [*FLAGS, f"--user-data-dir={tmp_path}", "--virtual-time-budget=20000", "--dump-dom"]
    dom = subprocess.run(
        [str(CHROMIUM), *flags, url], capture_output=True, text=True, timeout=PAGE_S, check=True
    ).stdout
    assert f"“{query}”" in dom, "the search script did not finish"
    results = re.findall(r'<li><a href="([^"]+)">', dom.partition('<ul id="results">')[2])
    assert (results[0].partition("#")[0] if results else None) == best_page
    assert len(results) == len(set(results))
