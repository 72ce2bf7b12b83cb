"""The pytest plugin of `cs-cluster test`: after the tests have passed, it loads the plugins as workers do.

A `TestWorld` runs the plugins that a test names, in their own directories. Workers run copies of all plugins
in cluster.toml, under its settings. The check comes last, because the tests may build a plugin or set its
environment variables.
"""

from __future__ import annotations

import sys
from collections.abc import Generator

import pytest

from connserver.admin.plugins.check import plugin_problem
from connserver.config.load import load_for_other_host
from connserver.errors import ConfigError


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    """Fail a successful run if the game's cluster would not load its plugins."""
    status = yield
    files = (folder / "cluster.toml" for folder in (config.invocation_params.dir, config.rootpath))
    file = next((each for each in files if each.is_file()), None)
    is_xdist_worker = hasattr(config, "workerinput")
    if status != pytest.ExitCode.OK or file is None or is_xdist_worker:
        return status
    try:
        problem = plugin_problem(load_for_other_host(file))
    except ConfigError as error:
        problem = str(error)
    if problem is None:
        return status
    print(f"FAILED: the tests pass, but a cluster would not start: {problem}", file=sys.stderr)
    return pytest.ExitCode.TESTS_FAILED
