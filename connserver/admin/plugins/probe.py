"""`python probe.py SUBJECT NAME...` succeeds if that Python can use these plugins, libraries or settings.

Invariant: it works with the previous release too, because the running version's environment executes it.
"""

from __future__ import annotations

import os
import sys
from importlib import metadata
from pathlib import Path

if __name__ == "__main__":
    subject, *names = sys.argv[1:]
    for name in names:
        if subject == "plugins":
            from partition.interface.plugins import load_plugin

            load_plugin(Path(name))
        elif subject == "settings":
            from connserver.config.load import load_for_other_host

            load_for_other_host(Path(name))
        else:
            metadata.distribution(name)
    os._exit(0)  # also ends threads that a plugin has started
