"""Edge cases of the JavaScript client, with a fake WebSocket that disconnects at awkward moments."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.client_drivers import HERE, LIBRARY

NODE = shutil.which("node")


@pytest.mark.skipif(NODE is None, reason="no node in PATH")
@pytest.mark.parametrize("stories", ["client_corners.mjs", "client_memberships.mjs"])
def test_the_client_recovers_from_interrupted_connections(stories: str, tmp_path: Path) -> None:
    assert NODE is not None
    shutil.copy(LIBRARY, tmp_path / "connserver.mjs")
    shutil.copy(HERE / stories, tmp_path)
    ran = subprocess.run([NODE, tmp_path / stories], capture_output=True, text=True, timeout=180)
    assert ran.returncode == 0, ran.stdout + ran.stderr
