"""The parent of all plugins' packages; see `connserver.plugin.imports`.

This file runs when a child of `multiprocessing` looks up a plugin's function by its name.
"""

from connserver.plugin.imports import hooks as _hooks
from connserver.plugin.imports import packages as _packages

_hooks.install()
_packages.adopt_from_parent()
