"""The documentation in an installed package: it needs no web server and no other host.

Its pages are built for the package, and broken links let that fail.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path
from urllib.parse import unquote, urlencode, urlsplit

import pytest

from tests.integration.browser import CHROMIUM, FLAGS, PAGE_S
from tests.integration.test_packages import packages

pytestmark = pytest.mark.integration

LOADED = re.compile(r"<(?:script|link|img|iframe|source)\b[^>]*?\b(?:src|href)=[\"']?([^\"' >]+)")
IN_STYLES = re.compile(r"(?:@import\s+|url\()[\"']?([^\"')]+)")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of the pages, as `cs-cluster docs` says it."""
    installed = tmp_path_factory.mktemp("installed")
    for package in packages():
        with zipfile.ZipFile(package) as archive:
            archive.extractall(installed)
    environment = {name: value for name, value in os.environ.items() if "DISPLAY" not in name}
    command = [sys.executable, "-m", "connserver.cli", "docs"]
    done = subprocess.run(
        command,
        cwd=installed,
        env={**environment, "PYTHONPATH": str(installed)},
        capture_output=True,
        text=True,
        check=True,
    )
    folder = Path(unquote(urlsplit(done.stdout.strip()).path)).parent
    assert folder == installed / "connserver" / "site"
    return folder


def test_pages_load_nothing_from_other_hosts(site: Path) -> None:
    pages = {path: LOADED.findall(path.read_text()) for path in site.rglob("*.html")}
    styles = {path: IN_STYLES.findall(path.read_text()) for path in site.rglob("*.css")}
    assert len(pages) > 60 and any(styles.values())
    loaded = {(path.name, link) for path, links in [*pages.items(), *styles.items()] for link in links}
    assert not [one for one in loaded if re.match(r"(?!data:)\w+:|//", one[1])]


def test_pages_of_names_link_to_each_other(site: Path) -> None:
    pages = {path.stem: path.read_text() for path in (site / "docs" / "api").iterdir()}
    room = pages["connserver.client.Room"]
    for name in ("client.Client.join", "client.RoomGap", "client.SessionOver", "model.Value"):
        assert f'title="connserver.{name}"' in room
    assert 'title="connserver.client.RoomGap"' in pages["connserver.client.RoomEvent"]


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
@pytest.mark.parametrize(
    ("words", "first"),
    [
        ("leaderboard", "docs/seasons.html#which-leaderboard"),
        ("failover", "docs/operations.html#failover-and-drills"),
        ("adding nodes", "docs/several-machines.html#adding-and-removing-nodes"),
    ],
)
def test_the_search_finds_the_best_section_from_the_folder(
    site: Path, tmp_path: Path, words: str, first: str
) -> None:
    address = f"{(site / 'search.html').as_uri()}?{urlencode({'q': words})}"
    flags = [*FLAGS, f"--user-data-dir={tmp_path}", "--virtual-time-budget=20000", "--dump-dom"]
    done = subprocess.run(
        [str(CHROMIUM), *flags, address], capture_output=True, text=True, timeout=PAGE_S, check=True
    )
    results = done.stdout.partition('<ul role="list" class="search">')[2]
    found = re.findall(r'<li><a href="([^"]+)">', results)
    assert found[0] == first and len(found) == len(set(found))
