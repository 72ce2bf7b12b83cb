"""Static files of a web client, as gateways serve them (docs/web-files.md).

Start at `site.py`, which turns a request into a response without touching a socket. `lookup.py` maps URLs to
files, `private.py` says which files are never served, `negotiation.py` reads the request's headers,
`content.py` opens files, and `variants.py` hashes, compresses and decodes them. `published.py` stores
the version from `cs-cluster files publish`, and `peers.py` fetches it from other nodes. A standalone gateway
copies with `mirror.py` what a node lists with `served.py`.

WhiteNoise and ServeStatic cannot take this job: their ETags come from a file's modification time and size,
which reproducible builds keep constant, and they neither honour `If-Range` nor compress on demand.
"""

from __future__ import annotations

from typing import Final

from connserver.runtime.web_files.lookup import find
from connserver.runtime.web_files.media_types import TYPES, media_type

__all__ = ["GATEWAYS", "SCRIPT", "TYPES", "find", "media_type"]

GATEWAYS: Final = "/.connserver/gateways.js"
"""The path of the script that sets `window.GATEWAYS`. It cannot collide with a file, because it is hidden."""
SCRIPT: Final = f'\n<script src="{GATEWAYS}"></script>\n'.encode()
"""Appended to every HTML page. It runs before the page's modules."""
