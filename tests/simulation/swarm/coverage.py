"""Measures which lines in the functions of `partition/` run. Lines that run on import do not count."""

from __future__ import annotations

from collections import Counter
from inspect import CO_OPTIMIZED
from pathlib import Path
from sys import monitoring
from types import CodeType

import partition

ROOT = Path(partition.__file__).parent
EXCLUDED = ("testing", "native", "debugging")
"""These are no part of a production worker with Python plugins."""


def _own_lines(code: CodeType) -> set[int]:
    if not code.co_flags & CO_OPTIMIZED:
        return set()
    return {line for _, _, line in code.co_lines() if line and line != code.co_firstlineno}


def _all_lines(code: CodeType) -> set[int]:
    return _own_lines(code).union(
        *(_all_lines(each) for each in code.co_consts if isinstance(each, CodeType))
    )


class Coverage:
    """Measures from its creation on."""

    def __init__(self) -> None:
        paths = [path for path in ROOT.rglob("*.py") if path.relative_to(ROOT).parts[0] not in EXCLUDED]
        self.missed = {str(path): _all_lines(compile(path.read_bytes(), path, "exec")) for path in paths}
        self._totals = {file: len(lines) for file, lines in self.missed.items()}
        monitoring.use_tool_id(monitoring.COVERAGE_ID, "swarm")
        monitoring.register_callback(monitoring.COVERAGE_ID, monitoring.events.LINE, self._on_line)
        monitoring.set_events(monitoring.COVERAGE_ID, monitoring.events.LINE)

    def _on_line(self, code: CodeType, line: int) -> object:
        self.missed.get(code.co_filename, set()).discard(line)
        return monitoring.DISABLE

    def report(self) -> list[str]:
        """Return a line for each folder, and one for the total."""
        totals, executed = Counter[str](), Counter[str]()
        for file, total in self._totals.items():
            folder = "/".join(Path(file).relative_to(ROOT.parent).parts[:-1][:3])
            for name in (folder, "total"):
                totals[name] += total
                executed[name] += total - len(self.missed[file])
        return [
            f"  {name:40s} {executed[name] / total:6.1%} of {total} lines"
            for name, total in sorted((+totals).items())
        ]
