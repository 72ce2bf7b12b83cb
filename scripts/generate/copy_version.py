"""Copy `connserver.__version__` and the licence into the clients, which are installed without the server.

    .venv/bin/python scripts/generate/copy_version.py

A test fails while a copy is out of date.
"""

from __future__ import annotations

import re
from pathlib import Path

from connserver import __version__

ROOT = Path(__file__).resolve().parents[2]
COPIES = {
    "clients/cpp/connserver.hpp": r"(?<=^// Version )[^,]+",
    "clients/godot/addons/connserver/plugin.cfg": r'(?<=^version=")[^"]*',
    "clients/javascript/package.json": r'(?<=^  "version": ")[^"]+',
    "clients/javascript/README.md": r"(?<=connserver-)\S+(?=\.tgz)",
    "clients/python/pyproject.toml": r'(?<=^version = ")[^"]+',
    "clients/unity/package.json": r'(?<=^  "version": ")[^"]+',
}
"""Each file, with a pattern that matches the version in it."""
LICENCES = ("clients/cpp/LICENSE", "clients/godot/addons/connserver/LICENSE", "clients/unity/LICENSE.md")
"""These clients are copied as folders. The other packages get the file when they are built."""


def with_current_version(name: str) -> str:
    """Return the text that a file of `COPIES` must have."""
    text = (ROOT / name).read_text(encoding="utf-8")
    text, count = re.subn(COPIES[name], __version__, text, flags=re.MULTILINE)
    if not count:
        raise ValueError(f"{name} has no version; update COPIES in scripts/generate/copy_version.py")
    return text


if __name__ == "__main__":
    for copy in COPIES:
        (ROOT / copy).write_text(with_current_version(copy), encoding="utf-8", newline="\n")
    for licence in LICENCES:
        (ROOT / licence).write_bytes((ROOT / "LICENSE").read_bytes())
