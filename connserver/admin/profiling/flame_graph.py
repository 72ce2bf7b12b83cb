"""Draws a call tree as a flame graph in SVG.

py-spy's own graph covers one process, names the worker's copies of the plugins, and would need a second
recording, because py-spy writes one format per run.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from html import escape
from typing import Final

MARKER: Final = "<!-- Written by cs-cluster profile -->"
ROW_PX: Final = 20
MIN_PERCENT: Final = 0.05
"""Narrower boxes would be invisible."""
STYLE: Final = (
    "text { font: 12px sans-serif; fill: #1b2333 } rect { fill: #c5d3e8; stroke: white } "
    ".game { fill: #ffb366 } svg svg:hover rect { fill: #ffe680 }"
)


@dataclass
class Box:
    """A call, whose `samples` include those of its callees."""

    label: str
    is_game: bool = False
    samples: int = 0
    callees: dict[str, Box] = field(default_factory=dict)

    def add(self, calls: Iterable[tuple[str, bool]], samples: int) -> None:
        """Count a chain of calls below this box, each given as its `label` and `is_game`."""
        box = self
        box.samples += samples
        for label, is_game in calls:
            box = box.callees.setdefault(label, Box(label, is_game))
            box.samples += samples


def render(root: Box) -> bytes:
    """Return the graph, with callers above their callees. It fills the width of a browser's window."""
    elements = []
    rows = 0
    pending = [(root, 0, 0.0)]
    while pending:
        box, row, left = pending.pop()
        width = 100 * box.samples / root.samples if root.samples else 100
        if width < MIN_PERCENT:
            continue
        # XML forbids control characters, which a stack that changed while it was read can contain.
        label = escape("".join(filter(str.isprintable, box.label)))
        elements.append(  # a nested <svg> clips its text
            f'<svg x="{left:.3f}%" y="{row * ROW_PX}" width="{width:.3f}%" height="{ROW_PX}">'
            f"<title>{label}: {box.samples} samples, {width:.1f}%</title>"
            f'<rect class="{"game" if box.is_game else "other"}" width="100%" height="100%"/>'
            f'<text x="4" y="14">{label}</text></svg>\n'
        )
        rows = max(rows, row + 1)
        for callee in sorted(box.callees.values(), key=lambda callee: -callee.samples):
            pending.append((callee, row + 1, left))
            left += 100 * callee.samples / root.samples
    return (
        f'{MARKER}\n<svg xmlns="http://www.w3.org/2000/svg" width="100%" height="{rows * ROW_PX}">\n'
        f"<style>{STYLE}</style>\n{''.join(elements)}</svg>\n"
    ).encode()
