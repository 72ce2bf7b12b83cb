"""Locates the manual's files, in a checkout or in an installed package.

Files are identified by their POSIX path relative to the repository root, such as `docs/rooms.md`.
"""

from __future__ import annotations

import posixpath
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import quote

from connserver.errors import ClusterError

HOME_PAGE: Final = "README.md"
HOME_URL: Final = "index.html"
PACKAGE_DIRECTORY: Final = Path(__file__).resolve().parents[2]
PACKAGES: Final = frozenset({"connserver", "gateway", "gossip", "partition"})


@dataclass(frozen=True, slots=True)
class Sources:
    """`manual` mirrors the repository root, except for the Python packages, which are in `packages`."""

    manual: Path
    packages: Path

    def locate(self, path: str) -> Path | None:
        """Return the file or directory with this normalised path, or None if it is not available here."""
        top = path.partition("/")[0]
        if top in ("", ".."):
            return None
        location = (self.packages if top in PACKAGES else self.manual) / path
        return location if location.exists() else None

    def read(self, path: str) -> bytes:
        location = self.locate(path)
        try:
            return (location or self.manual / path).read_bytes()
        except OSError as error:
            raise ClusterError(f"cannot read the manual's file {error.filename}: {error.strerror}") from None

    def main_pages(self) -> list[str]:
        """Return the pages that are rendered even if nothing links to them."""
        pages = self.manual.glob("docs/**/[!.]*.md")
        return [HOME_PAGE, *sorted(page.relative_to(self.manual).as_posix() for page in pages)]


def find_sources(package: Path = PACKAGE_DIRECTORY) -> Sources:
    """Return the sources that belong to the `connserver` package in this directory."""
    for manual in (package / "manual", package.parent):
        if (manual / HOME_PAGE).is_file() and (manual / "docs").is_dir():
            return Sources(manual, package.parent)
    raise ClusterError(
        f"the manual is missing from {package / 'manual'}; reinstall the connserver package, or on a server "
        "that `deploy` has set up, read it on your own machine"
    )


def page_url(path: str) -> str:
    """Return the location of a Markdown page within the site."""
    return HOME_URL if path == HOME_PAGE else f"{path.removesuffix('.md')}.html"


def relative_url(target: str, origin: str) -> str:
    """Return the URL by which the site's file `origin` refers to its file `target`."""
    return quote(posixpath.relpath(f"/{target}", posixpath.dirname(f"/{origin}")))
