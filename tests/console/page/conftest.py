"""The console's page in a browser, with canned responses.

After each test, the browser must have reported no error, such as a style that the page's policy refuses, and
no request to another host.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.console.page.canned import CannedConsole, go
from tests.console.page.tab import Tab


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tab]:
    tab = Tab(tmp_path_factory.mktemp("profile"))
    yield tab
    tab.close()


@pytest.fixture(scope="module")
def server() -> Iterator[CannedConsole]:
    console = CannedConsole()
    yield console
    console.close()


@pytest.fixture
def console(server: CannedConsole) -> CannedConsole:
    server.reset()
    return server


@pytest.fixture
def tab(browser: Tab, console: CannedConsole) -> Iterator[Tab]:
    """Logged in as an operator, at the first page. It is loaded again only if the last test has left it."""
    browser.problems.clear()
    browser.look(width=1280, height=900)
    if browser.run("document.querySelector('.who small')?.innerText") != "operator":
        browser.open(f"{console.url}#token=once")
    browser.until("document.querySelector('.who')")
    go(browser, "#/")
    browser.run("getSelection().empty(); document.querySelectorAll('.notice button').forEach(t.press)")
    browser.sees("Cluster is healthy")
    console.calls.clear()
    yield browser
    browser.run("1")  # receives what the browser has reported
    assert not browser.problems
    assert not [
        url for url in browser.requests if not url.startswith(("http://127.0.0.1:", "about:", "data:"))
    ]
