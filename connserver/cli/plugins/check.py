"""Checks that the plugins of a configuration can be loaded, for `cs-cluster dev` and `check`.

`dev` runs this as a separate process, because loading a plugin runs its code. It first compiles plugins in
C++ whose sources are newer than their library. A problem is the last line of its log, with exit status 1.
"""

from __future__ import annotations

import signal
import sys

from connserver.config import ClusterConfig
from connserver.errors import PluginLoadError
from connserver.native.build import build_plugin, is_stale
from connserver.runtime.process import ProcessOptions, run_spawned
from partition.callbacks.loader import load_plugins
from partition.callbacks.manifest import read_manifest


def problem_of(config: ClusterConfig) -> str:
    """Load all plugins together, as a worker does; returns the error in one line, or ""."""
    try:
        table = load_plugins([plugin.path for plugin in config.plugins])
        if config.auth.provider == "plugin":
            table.require_login()
    except PluginLoadError as error:
        return shortened(str(error))
    return ""


def compile_problem_of(config: ClusterConfig) -> str:
    """Compile plugins whose sources are newer than their library; returns the error in one line, or ""."""
    try:
        for plugin in config.plugins:
            manifest = read_manifest(plugin.path, built=False)
            if manifest.language == "c++" and is_stale(manifest.folder, manifest.entry):
                build_plugin(manifest.folder, manifest.entry)
    except PluginLoadError as error:
        return shortened(str(error))
    return ""


def main(options: ProcessOptions) -> int:
    """Check the plugins; returns the exit status of the process."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})  # a Lifeline does it in other processes
    problem = compile_problem_of(options.config) or problem_of(options.config)
    if problem:
        print(problem, file=sys.stderr)
    return 1 if problem else 0


def shortened(message: str) -> str:
    """An error message in one line; of a compiler's output, the first error."""
    errors = [line for line in message.splitlines() if "error: " in line or "undefined reference" in line]
    return errors[0].strip() if errors else message.replace("\n", " ")


if __name__ == "__main__":
    run_spawned(main)
