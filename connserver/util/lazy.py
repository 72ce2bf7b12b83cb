"""Lazy re-exports, so that commands and short-lived processes import only the modules that they use."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from importlib import import_module
from typing import Any


def importer(package: str, names: Collection[str], modules: Collection[str]) -> Callable[[str], Any]:
    """Return a package `__getattr__` that imports each of `names` from the first of `modules` that has it."""

    def find(name: str) -> Any:
        if name in names:
            for module in modules:
                namespace = vars(import_module(f"{package}.{module}"))
                if name in namespace:
                    setattr(sys.modules[package], name, namespace[name])
                    return namespace[name]
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return find
