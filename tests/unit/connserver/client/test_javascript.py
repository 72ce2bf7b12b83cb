"""The JavaScript client. The minified file is small, and built from the source beside it."""

from __future__ import annotations

import gzip
import hashlib
from importlib.resources import files

from scripts.generate.bundle_javascript import bundle

SOURCE = files("connserver.client").joinpath("connserver.js").read_bytes()
SHIPPED = files("connserver.client").joinpath("connserver.min.js").read_bytes()


def test_the_single_file_is_built_from_the_modules() -> None:
    assert SOURCE.decode() == bundle(), "run scripts/generate/minify"


def test_the_minified_file_is_built_from_the_source() -> None:
    digest = hashlib.sha256(SOURCE).hexdigest()[:16]
    assert SHIPPED.startswith(f"// connserver.js {digest},".encode()), "run scripts/generate/minify"


def test_the_minified_file_is_small() -> None:
    assert len(gzip.compress(SHIPPED, mtime=0)) < 21 * 1024
    assert len(SHIPPED) < 50 * 1024
