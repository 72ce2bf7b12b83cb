"""What the documents refer to is there: pages, headings, and paths of the source."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.docs import anchors, without_code

ROOT = Path(__file__).parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("clients/*/README.md")])
LINK = re.compile(r"\]\(([^)#\s]*)(#[^)\s]+)?\)")
SOURCE = re.compile(r"`((?:connserver|gateway|gossip|partition|plugins|scripts|tests)/[\w./-]*)`")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    for target, anchor in LINK.findall(without_code(page)):
        if "://" in target:
            continue
        linked = (page.parent / target).resolve() if target else page
        assert linked.exists(), target
        assert not anchor or anchor in anchors(linked), f"{target}{anchor}"


def test_every_page_is_within_two_clicks_of_the_readme() -> None:
    reached = {ROOT / "README.md"}
    for _ in range(2):
        for page in reached.intersection(PAGES):
            reached |= {(page.parent / target).resolve() for target, _ in LINK.findall(without_code(page))}
    assert set(PAGES) - reached == set()


def test_the_readme_quotes_the_present_figures() -> None:
    page = (ROOT / "docs" / "performance.md").read_text()
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in page.splitlines()]
    (writes,) = [row for row in rows if row[:1] == ["ConnServer"]]
    default_game, units = [row[3].split()[0] for row in rows if row[:2] == ["", "ConnServer"]]
    cells = {row[0]: row[1:] for row in rows if row}

    our_ms, etcd_ms = (cell.split("; ")[1].split()[0] for cell in (writes[2], cells["etcd"][1]))
    guests = cells["A million guests of the `trade` template"][0].split(" in all")[0]
    readme = " ".join((ROOT / "README.md").read_text().split())
    for quoted in (
        f"take {default_game} times as much CPU time as on Colyseus",
        f"per match, it is {units} times as much",
        f"carries 1,000 players on {cells['1,000'][0]} cores",
        f"resumes {cells['1,000'][-2]} after a worker is killed",
        f"in {our_ms} ms (median), and by etcd in {etcd_ms} ms",
        f"guests take {guests}",
    ):
        assert quoted in readme


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_paths_of_the_source_exist(page: Path) -> None:
    missing = [path for path in SOURCE.findall(without_code(page)) if not (ROOT / path).exists()]
    assert not missing


@pytest.mark.parametrize("script", [".ci/run", "scripts/trials/try-oldest"])
def test_the_tests_that_a_script_names_exist(script: str) -> None:
    """pytest runs nothing at all if one of its paths is missing."""
    paths = re.findall(r"\btests/[\w/]+(?:\.py)?(?![\w/{])", (ROOT / script).read_text())
    assert paths
    assert not [path for path in paths if not (ROOT / path).exists()]
