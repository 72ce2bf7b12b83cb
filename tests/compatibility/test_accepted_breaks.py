"""Each accepted break has its line in the changelog, and still excuses something.

`test_surface.py` also fails for a listed change that has not happened, and `released_tests.py` for a listed
test that passes.
"""

from __future__ import annotations

from connserver import __version__
from tests.compatibility.accepted_breaks import accepted_breaks, bold_leads
from tests.compatibility.released_tests import FOLDERS
from tests.compatibility.releases import Release
from tests.support.commits import CHANGELOG


def test_each_break_names_a_line_of_this_releases_changelog() -> None:
    steps = {each.step for each in accepted_breaks()}
    assert steps - bold_leads(CHANGELOG, __version__) == set()


def test_each_break_excuses_something() -> None:
    assert [each.step for each in accepted_breaks() if not each.surface and not each.tests] == []


def test_each_excused_test_is_one_of_the_last_release(last_release: Release) -> None:
    files = [file for folder in FOLDERS for file in (last_release.folder / folder).rglob("test_*.py")]

    def exists(test: str) -> bool:
        # In place of its file, the name of a method has its class.
        owner, _, name = test.partition("::")
        candidates = [file for file in files if file.stem == owner or owner.startswith("Test")]
        return any(f"def {name}(" in file.read_text(encoding="utf-8") for file in candidates)

    assert [test for each in accepted_breaks() for test in each.tests if not exists(test)] == []


def test_only_the_leads_of_the_releases_own_bullets_count() -> None:
    changelog = (
        "# Changelog\n\n## 2.0 (unreleased)\n\n* **A gain.** More.\n\n### Upgrade steps\n\n"
        "* **Rename\n  `a`**, and **not this**.\n\n## 1.0\n\n* **An old step.**\n"
    )
    assert bold_leads(changelog, "2.0") == {"A gain.", "Rename `a`"}
