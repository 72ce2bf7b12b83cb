"""A pytest plugin that makes results independent of who runs the tests, and of what ran before."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from connserver.config import load
from tests.support import shared

USER_SETTINGS = (
    "CS_", "CONNSERVER_", "PG", "NOTIFY_SOCKET", "PYTHONBREAKPOINT",
    "COLUMNS", "LINES", "NO_COLOR", "FORCE_COLOR", "EDITOR", "VISUAL",
)  # fmt: skip
"""Prefixes of the environment variables that change what ConnServer does or prints."""

# A shell starts background jobs with SIGINT ignored. Children inherit that, which breaks tests of Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Hypothesis's time limits would fail at random on a busy machine.
settings.register_profile(
    "random", derandomize=False, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("seeded", settings.get_profile("random"), derandomize=True)
settings.load_profile("seeded")
# During collection, Hypothesis parses all imported modules for literals. Despite the seed, a test's examples
# would then depend on which other tests were collected. It has no setting for this.
pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda path: False)


def pytest_configure() -> None:
    """Set the environment before the xdist workers start, so that they inherit it."""
    if sys.platform == "darwin":  # its default is too long for the path of a Unix socket
        os.environ["TMPDIR"] = tempfile.tempdir = os.path.realpath("/tmp")
    for name in [name for name in os.environ if name.startswith(USER_SETTINGS)]:
        del os.environ[name]
    os.environ["CS_STATE_DIR"] = str(shared.folder() / "state")


@pytest.fixture(scope="session", autouse=True)
def _isolate_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    state_dir = tmp_path_factory.mktemp("state")
    with shared.public_directory() as empty, pytest.MonkeyPatch.context() as patch:
        # Commands read cluster.toml, local.toml and cluster.secret from the working directory.
        patch.chdir(empty)
        # A test that passes its own `environ` bypasses CS_STATE_DIR.
        patch.setattr(load, "default_state_dir", lambda environ: state_dir)
        yield
