"""For packages whose modules are imported when one of their names is needed first.

So commands and short processes start fast, which need only some of them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from importlib import import_module
from typing import Any


def importer(package: str, names: Collection[str], modules: Collection[str]) -> Callable[[str], Any]:
    """The `__getattr__` of a package that offers `names`. `modules` are searched in this order."""

    def find(name: str) -> Any:
        if name in names:
            for module in modules:
                found = vars(import_module(f"{package}.{module}"))
                if name in found:
                    setattr(sys.modules[package], name, found[name])
                    return found[name]
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return find
