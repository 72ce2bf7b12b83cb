"""The worker's classes, functions and constants by name, wherever the measured source tree defines them.

Benchmarks that compare releases use `from any_release import Dispatcher`, because modules move between them.
"""

import re
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

import partition

PACKAGE = Path(partition.__file__).parent


@cache
def _sources() -> dict[Path, str]:
    return {file: file.read_text(encoding="utf-8") for file in PACKAGE.rglob("*.py")}


def __getattr__(name: str) -> Any:
    definition = re.compile(rf"^(class |def )?{name}(\(|:| =)", re.MULTILINE)
    files = [file for file, text in _sources().items() if name in text and definition.search(text)]
    if len(files) != 1:
        raise AttributeError(f"{PACKAGE} defines {name} in {len(files)} modules, and not in one")
    module = ".".join(files[0].relative_to(PACKAGE.parent).with_suffix("").parts)
    return getattr(import_module(module), name)
