"""`cs-cluster docs`: the rendered manual, the rendering rules on small examples, and the cache."""

from __future__ import annotations

import json
import os
import posixpath
import re
import stat
from concurrent.futures import ThreadPoolExecutor
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from click.testing import CliRunner

from connserver.cli.development.manual import docs_command
from connserver.devtools.docs.cache import KEPT_SITES, cache_directory, cached_site
from connserver.devtools.docs.site import Site
from connserver.devtools.docs.sources import find_sources
from connserver.errors import ClusterError

ROOT = Path(__file__).parents[4]
GROUPS = [
    "Get started",
    "Gameplay",
    "Worlds",
    "Players",
    "Development",
    "Clients",
    "Operate",
    "Reference",
    "Internals",
]
FILES = {"index.html": b"home", "docs/page.html": b"page"}
FINGERPRINT = "0123456789abcdef"
HIGHLIGHTING = re.compile(r'<span class="[\w -]*">|</span>')
"""Most of the manual's tags. They have neither anchors nor URLs, and are slow to parse."""


class Html(HTMLParser):
    """The anchors of a page, the URLs that it links to, and the URLs that it loads."""

    def __init__(self, content: bytes) -> None:
        super().__init__()
        self.ids: list[str] = []
        self.links: list[str] = []
        self.loads: list[str] = []
        self.feed(HIGHLIGHTING.sub("", content.decode()))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if name == "id":
                self.ids.append(value or "")
            elif name in ("href", "src", "action"):
                (self.links if tag == "a" else self.loads).append(value or "")


# --- the real manual ---


@pytest.fixture(scope="module")
def manual() -> dict[str, bytes]:
    return Site(find_sources()).render()


@pytest.fixture(scope="module")
def pages(manual: dict[str, bytes]) -> dict[str, Html]:
    return {name: Html(content) for name, content in manual.items() if name.endswith(".html")}


@pytest.mark.slow
def test_every_link_and_anchor_resolves(manual: dict[str, bytes], pages: dict[str, Html]) -> None:
    sections = json.loads(manual["static/sections.js"].partition(b"=")[2].rstrip(b";\n"))
    references = {(name, url) for name, page in pages.items() for url in page.links + page.loads}
    references |= {("search.html", url) for _, url, _, _ in sections}

    def resolves(origin: str, url: str) -> bool:
        scheme, _, path, _, anchor = map(unquote, urlsplit(url))
        if scheme:
            return scheme != "file" or Path(path).exists()
        target = posixpath.normpath(posixpath.join(posixpath.dirname(origin), path)) if path else origin
        return target in manual and (not anchor or anchor in pages[target].ids)

    assert len(pages) > 25 and len(sections) > 300
    assert sorted(reference for reference in references if not resolves(*reference)) == []
    assert [name for name, page in pages.items() if len(page.ids) != len(set(page.ids))] == []


@pytest.mark.slow
@pytest.mark.ci
def test_the_sidebar_lists_every_guide_in_groups(manual: dict[str, bytes]) -> None:
    sidebar = manual["index.html"].partition(b'<nav aria-label="Pages">')[2].partition(b"</nav>")[0]
    assert re.findall(r"<h2>(.+?)</h2>", sidebar.decode()) == GROUPS
    sources = [*ROOT.glob("docs/*.md"), *ROOT.glob("clients/*/README.md")]
    expected = {path.relative_to(ROOT).with_suffix(".html").as_posix() for path in sources}
    assert expected - set(Html(sidebar).links) == {"docs/README.html"}, "only the index itself is missing"


@pytest.mark.slow
@pytest.mark.ci
def test_nothing_is_loaded_from_other_hosts(manual: dict[str, bytes], pages: dict[str, Html]) -> None:
    loaded = {url for page in pages.values() for url in page.loads}
    assert "static/site.css" in loaded
    assert [url for url in loaded if re.match(r"(?!data:)\w+:|//", url)] == []
    for name in ("site.css", "site.js", "search.js"):
        assert not re.search(rb"@import|url\(|https?:", manual[f"static/{name}"]), name


@pytest.mark.slow
@pytest.mark.ci
def test_types_in_signatures_link_to_the_reference(manual: dict[str, bytes]) -> None:
    signature = manual["docs/reference/api.html"].partition(b'id="resultof"')[2].partition(b"</pre>")[0]
    assert Html(signature).links == ["#resultof", "client-api.html#value", "#clienterror", "#result"]


@pytest.mark.parametrize(
    ("path", "code", "url"),
    [
        ("docs/guide.md", "ctx.call", "reference/api.html#contextcall"),
        ("docs/guide.md", "ctx.objects.where(Tree)", "reference/api.html#objectswhere"),
        ("docs/guide.md", "@plugin.room", "reference/api.html#pluginroom"),
        ("docs/guide.md", "shared(…)", "reference/api.html#shared"),
        ("docs/guide.md", "shared", None),
        ("docs/guide.md", "plugin.toml", None),
        ("docs/guide.md", "Room", "reference/api.html#room"),
        ("docs/guide.md", "Client", "reference/client-api.html#client"),
        ("docs/clients.md", "Room", "reference/client-api.html#room"),
        ("docs/reference/javascript-api.md", "Room", None),
        ("docs/reference/javascript-api.md", "ctx.tell", "api.html#contexttell"),
    ],
)
def test_public_names_link_to_the_reference(tmp_path: Path, path: str, code: str, url: str | None) -> None:
    files = {path: f"`{code}`"}
    for name in ("docs/reference/api.md", "docs/reference/client-api.md"):
        headings = re.findall(r"^###.*\n", (ROOT / name).read_text(encoding="utf-8"), re.MULTILINE)
        files[name] = "".join(headings)
    html = article(install(tmp_path, files), path.replace(".md", ".html"))
    assert Html(html.encode()).links == ([url] if url else [])


# --- small manuals, laid out as in an installed package ---


def install(directory: Path, files: dict[str, str]) -> Site:
    """Write these files into `connserver/manual`, and parse them."""
    for name, text in {"README.md": "# Home", "docs/other.md": "# Other", **files}.items():
        path = directory / "connserver" / "manual" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
    return Site(find_sources(directory / "connserver"))


def article(site: Site, url: str = "docs/page.html") -> str:
    return site.render()[url].decode().partition("<article>")[2].partition("<nav")[0].strip()


def test_links_in_an_installed_package(tmp_path: Path) -> None:
    (tmp_path / "gateway").mkdir()
    (tmp_path / "gateway" / "main.py").write_text("import os\n")
    (tmp_path / "connserver").mkdir()
    (tmp_path / "connserver" / "outside.txt").write_text("")
    text = (
        "[home](../README.md#home) [code](../gateway/main.py) [client](../clients/c) [deploy](/deploy) "
        "[*not* shipped](../tests/test.py) [outside](../../outside.txt) [web](https://example.org/) "
        "![picture](<a b.png>)"
    )
    files = {"docs/page.md": text, "docs/a b.png": "PNG", "clients/c/README.md": "# C", "deploy/file": ""}
    site = install(tmp_path, files)
    html, rendered = article(site), site.render()
    assert Html(html.encode()).links == [
        "../index.html#home",
        "../source/gateway/main.py.html",
        "../clients/c/README.html",
        (tmp_path / "connserver" / "manual" / "deploy").as_uri(),
        "https://example.org/",
    ]
    assert "</a> <em>not</em> shipped outside <a" in html
    assert Html(html.encode()).loads == ["a%20b.png"] and rendered["docs/a b.png"] == b"PNG"
    assert b'<span class="kn">import</span>' in rendered["source/gateway/main.py.html"]
    assert "clients/c/README.html" in rendered


def test_remote_images_and_raw_html_load_nothing(tmp_path: Path) -> None:
    text = '![badge](https://example.org/a.svg) a<br>b <img src="//example.org/b.png">\n\n<!-- hidden -->'
    html = article(install(tmp_path, {"docs/page.md": text}))
    assert html.startswith("<p>badge a<br>b &lt;img") and "hidden" not in html


def test_headings_get_the_anchors_of_github(tmp_path: Path) -> None:
    text = "# Title\n## C++ & `ctx.on_join`, über\n## Limits\n### Limits\n#### [Limits](other.md)"
    site = install(tmp_path, {"docs/page.md": text})
    anchors = ["title", "c--ctxon_join-über", "limits", "limits-1", "limits-2"]
    assert Html(article(site).encode()).ids == anchors
    contents = site.render()["docs/page.html"].partition(b"On this page</summary>")[2].partition(b"</ul>")[0]
    assert Html(contents).links == [f"#{anchor}" for anchor in anchors[1:4]]


def test_code_is_highlighted_whatever_the_fence_options(tmp_path: Path) -> None:
    text = "```sh timeout=300\necho hi\n```\n```unknown\n<b>\n```\n```\nplain\n```"
    html = article(install(tmp_path, {"docs/page.md": text}))
    assert '<span class="nb">echo</span>' in html and "timeout" not in html
    assert "&lt;b&gt;" in html and "plain" in html


@pytest.mark.parametrize(
    "changed", ["docs/page.md", "docs/reference/new.md", "docs/image.png", "cluster.toml"]
)
def test_the_fingerprint_follows_the_content(tmp_path: Path, changed: str) -> None:
    files = {
        "docs/page.md": "![](image.png) [file](../cluster.toml)",
        "docs/image.png": "",
        "cluster.toml": "",
    }
    original = install(tmp_path / "a", files).fingerprint()
    assert install(tmp_path / "b", files).fingerprint() == original
    assert install(tmp_path / "b", {**files, changed: "changed"}).fingerprint() != original


def test_a_missing_manual_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"the manual is missing from .*; reinstall"):
        find_sources(tmp_path / "connserver")


# --- the cache ---


def entries(cache: Path) -> list[str]:
    return sorted(path.name for path in cache.iterdir() if path.name != "lock")


def must_not_render() -> dict[str, bytes]:
    raise AssertionError("the site was rendered again")


@pytest.mark.slow
def test_the_command_prints_the_url_of_the_cached_site(tmp_path: Path) -> None:
    environment = {"XDG_CACHE_HOME": str(tmp_path), "DISPLAY": None, "WAYLAND_DISPLAY": None}
    result = CliRunner().invoke(docs_command, env=environment, catch_exceptions=False)
    (home,) = tmp_path.glob("connserver/docs/*/index.html")
    assert result.output == f"{home.as_uri()}\n"
    assert stat.S_IMODE((tmp_path / "connserver").stat().st_mode) == 0o700  # or native plugins refuse it


@pytest.mark.parametrize("value", ["", "relative"])
@pytest.mark.posix("Windows has no ~/.cache")
def test_the_default_cache_is_in_the_home_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", value)
    assert cache_directory() == tmp_path / ".cache" / "connserver" / "docs"


def test_a_site_is_rendered_again_only_if_it_is_damaged(tmp_path: Path) -> None:
    site = cached_site(tmp_path, FINGERPRINT, lambda: FILES)
    assert cached_site(tmp_path, FINGERPRINT, must_not_render) == site
    (site / "index.html").unlink()
    assert (cached_site(tmp_path, FINGERPRINT, lambda: FILES) / "index.html").read_bytes() == b"home"


def test_only_the_most_recently_used_sites_are_kept(tmp_path: Path) -> None:
    cached_site(tmp_path, FINGERPRINT, lambda: FILES)
    for number in range(KEPT_SITES + 2):
        for entry in tmp_path.iterdir():  # a minute passes
            os.utime(entry, (0, entry.stat().st_mtime - 60))
        cached_site(tmp_path, FINGERPRINT, must_not_render)
        newest = cached_site(tmp_path, f"{number:016x}", lambda: FILES)
    assert len(entries(tmp_path)) == KEPT_SITES
    assert {FINGERPRINT, newest.name} <= set(entries(tmp_path))


def test_an_interrupted_run_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt_at_second_file(path: Path, content: bytes) -> None:
        if content == b"page":
            raise KeyboardInterrupt
        path.touch()

    monkeypatch.setattr(Path, "write_bytes", interrupt_at_second_file)
    with pytest.raises(KeyboardInterrupt):
        cached_site(tmp_path, FINGERPRINT, lambda: FILES)
    assert entries(tmp_path) == []


def test_the_remains_of_a_killed_run_are_not_published(tmp_path: Path) -> None:
    (tmp_path / "scratch").mkdir()
    (tmp_path / "scratch" / "stale.html").touch()
    assert entries(cached_site(tmp_path, FINGERPRINT, lambda: FILES)) == ["docs", "index.html"]


def test_a_concurrent_run_waits_and_reuses_the_site(tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as pool:
        second = []

        def render_while_another_run_starts() -> dict[str, bytes]:
            second.append(pool.submit(cached_site, tmp_path, FINGERPRINT, must_not_render))
            with pytest.raises(TimeoutError):
                second[0].result(timeout=0.2)
            return FILES

        assert cached_site(tmp_path, FINGERPRINT, render_while_another_run_starts) == second[0].result()


def test_an_unwritable_cache_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").touch()  # permissions would not stop root
    with pytest.raises(ClusterError, match=r"cannot write .*file.connserver.docs: .*set XDG_CACHE_HOME"):
        cached_site(tmp_path / "file" / "connserver" / "docs", FINGERPRINT, lambda: FILES)
