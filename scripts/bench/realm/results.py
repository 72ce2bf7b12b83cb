"""Collects the figures of several runs and source trees, and formats them as Markdown."""

from __future__ import annotations

from math import inf, isnan, nan
from statistics import median

Figures = dict[str, float | str]


class Results:
    """One table per scenario, with a row per figure and a column per tree."""

    def __init__(self) -> None:
        self._tables: dict[str, dict[str, list[Figures]]] = {}

    def add(self, title: str, tree: str, figures: Figures) -> None:
        """Add one sample of a scenario."""
        self._tables.setdefault(title, {}).setdefault(tree, []).append(figures)

    def format(self) -> str:
        """Return the tables. Those with two trees also have the ratio of the medians."""
        lines = []
        for title, trees in self._tables.items():
            head = [title, *trees, "Ratio"] if len(trees) == 2 else [title, *trees]
            rows = [head, ["---"] * len(head)]
            for name in {name: None for runs in trees.values() for run in runs for name in run}:
                cells = [_summarize([run.get(name, nan) for run in runs]) for runs in trees.values()]
                ours, theirs = cells[0][0], cells[-1][0]
                ratio = f"{ours / theirs:.2f}" if ours < inf and 0 < theirs < inf else ""
                rows.append([name, *(text for _, text in cells), ratio][: len(head)])
            lines += ["", *(f"| {' | '.join(row)} |" for row in rows)]
        return "\n".join(lines)


def _summarize(values: list[float | str]) -> tuple[float, str]:
    """Return the median, and the text of a cell."""
    numbers = [value for value in values if not isinstance(value, str) and not isnan(value)]
    if not numbers:
        return nan, " / ".join({value or "none": None for value in values if isinstance(value, str)}) or "–"
    middle, least, most = (_format(pick(numbers)) for pick in (median, min, max))
    return median(numbers), middle if least == most else f"{middle} ({least}–{most})"


def _format(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{round(value, 2):.3g}"
