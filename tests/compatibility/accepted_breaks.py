"""Reads changed_results.toml: the ways in which the current code may break the last release's programs."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec

FILE = Path(__file__).with_name("changed_results.toml")


class Break(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One line of the changelog, and what it excuses. The file's header describes the fields."""

    step: str
    surface: tuple[str, ...] = ()
    tests: tuple[str, ...] = ()


class _File(msgspec.Struct, forbid_unknown_fields=True):
    breaks: list[Break] = []


def accepted_breaks() -> list[Break]:
    return msgspec.toml.decode(FILE.read_bytes(), type=_File).breaks


def bold_leads(changelog: str, version: str) -> set[str]:
    """Return the bold text with which each bullet in a release's section begins, on one line."""
    sections = re.split(r"^## ", changelog, flags=re.MULTILINE)[1:]
    (section,) = (text for text in sections if text.split()[0] == version)
    leads = re.findall(r"^\* \*\*(.+?)\*\*", section, re.MULTILINE | re.DOTALL)
    return {" ".join(lead.split()) for lead in leads}
