"""Draws each workload's latency distribution and its throughput over time.

The chart is a self-contained SVG whose colours follow the reader's light or dark mode.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from html import escape
from typing import Final

from connserver.devtools.bench.histogram import lower_bound
from connserver.devtools.bench.report import explanation, rows, short
from connserver.devtools.bench.result import Result

WIDTH: Final = 880
MARGIN_TOP: Final = 24
ROW_HEIGHT: Final = 232
PLOT_TOP: Final = 64
"""Upper edge of a plot in its row."""
PLOT_HEIGHT: Final = 118
LEFT: Final = (56, 496)
"""Left edges of both plots."""
PLOT_WIDTH: Final = 336
PER_OCTAVE: Final = 4
"""Bars for each doubling of the latency."""

STYLE: Final = """
svg, body { --surface: #fcfcfb; --ink: #22211f; --soft: #6c6a65; --line: #e4e2dd; --mark: #2f6fd0; }
@media (prefers-color-scheme: dark) {
  svg, body { --surface: #1a1a19; --ink: #eceae6; --soft: #a3a19b; --line: #363531; --mark: #6ea4f4; }
}
text { font: 12px system-ui, sans-serif; fill: var(--soft); font-variant-numeric: tabular-nums; }
.title { font-size: 15px; font-weight: 600; fill: var(--ink); }
.value { fill: var(--ink); }
.surface { fill: var(--surface); }
.grid { stroke: var(--line); }
.quantile { stroke: var(--ink); stroke-dasharray: 3 3; }
.bar { fill: var(--mark); }
.area { fill: var(--mark); fill-opacity: 0.15; }
.curve { fill: none; stroke: var(--mark); stroke-width: 2; stroke-linejoin: round; }
"""
PAGE: Final = """
body { margin: 0 auto; padding: 24px; max-width: 880px; background: var(--surface); color: var(--ink);
  font: 14px/1.5 system-ui, sans-serif; }
svg { width: 100%; height: auto; }
div { overflow-x: auto; }
table { border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { padding: 4px 7px; border-bottom: 1px solid var(--line); text-align: right; white-space: nowrap; }
th:first-child, td:first-child { padding-left: 0; text-align: left; }
th { color: var(--soft); font-weight: 500; }
"""


CHART_LABEL: Final = "Latency and throughput of a ConnServer cluster"
"""Also identifies a file that a later benchmark may replace."""


def html(results: Sequence[Result]) -> str:
    """A page with the chart and the table."""
    columns, cells = rows(results)
    lines = ["".join(f"<td>{escape(cell)}</td>" for cell in row) for row in cells]
    return (
        '<!doctype html>\n<html lang="en">\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width">\n'
        '<meta name="color-scheme" content="light dark">\n'
        f"<title>cs-cluster bench</title>\n<style>{PAGE}</style>\n<body>\n{svg(results)}\n<div><table>\n"
        f"<tr>{''.join(f'<th>{escape(column)}</th>' for column in columns)}</tr>\n"
        + "\n".join(f"<tr>{line}</tr>" for line in lines)
        + f"\n</table></div>\n<p>{'<br>'.join(map(escape, explanation(results)))}</p>\n</body>\n</html>\n"
    )


def svg(results: Sequence[Result]) -> str:
    """The chart."""
    height = MARGIN_TOP + ROW_HEIGHT * len(results)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" '
        f'aria-label="{CHART_LABEL}">\n<style>{STYLE}</style>',
        f'<rect class="surface" width="{WIDTH}" height="{height}"/>',
    ]
    for number, result in enumerate(results):
        parts.append(f'<g transform="translate(0 {MARGIN_TOP + number * ROW_HEIGHT})">')
        pace = f"{result.rate:,.0f} requests/s" if result.rate else "as fast as possible"
        parts.append(
            f'<text class="title" x="{LEFT[0]}" y="14">{escape(result.title)}'
            f'<tspan dx="10" font-size="12" font-weight="400">{result.clients} clients, {pace}</tspan></text>'
        )
        parts += [*_latency(result, LEFT[0]), *_throughput(result, LEFT[1]), "</g>"]
    return "\n".join([*parts, "</svg>"])


def _latency(result: Result, left: float) -> list[str]:
    """Bars over a logarithmic axis, with lines at p50 and p99."""
    bars: Counter[int] = Counter()
    for number, count in result.latencies.items():
        bars[math.floor(math.log2(max(lower_bound(number), 1)) * PER_OCTAVE)] += count
    first, last = min(bars, default=0) - 1, max(bars, default=0) + 2
    last += (last - first) // 4  # room for the text at p99
    width = PLOT_WIDTH / (last - first)

    def x_of(us: float) -> float:
        return left + (math.log2(max(us, 1)) * PER_OCTAVE - first) * width

    max_count = max(bars.values(), default=1)
    parts = [
        _caption(left, "latency in ms"),
        _line("grid", left, PLOT_TOP + PLOT_HEIGHT, left + PLOT_WIDTH, PLOT_TOP + PLOT_HEIGHT),
    ]
    for index, count in sorted(bars.items()):
        height = max(count / max_count * PLOT_HEIGHT, 1)
        gap = min(2.0, width / 4)
        x, y = left + (index - first) * width + gap / 2, PLOT_TOP + PLOT_HEIGHT - height
        geometry = f'x="{x:.1f}" y="{y:.1f}" width="{width - gap:.1f}" height="{height:.1f}"'
        parts.append(f'<rect class="bar" {geometry}/>')
    ticks = [
        us for power in range(1, 9) for us in (10**power, 10**power * 3) if 0 <= x_of(us) - left <= PLOT_WIDTH
    ]
    parts += [_text(x_of(us), PLOT_TOP + PLOT_HEIGHT + 18, f"{us / 1000:g}", "middle") for us in ticks]
    for name, share, anchor, offset in (("p50", 0.5, "end", -5), ("p99", 0.99, "start", 5)):
        value = result.latency_ms(share)
        x = x_of(value * 1000)
        parts.append(_line("quantile", x, PLOT_TOP - 14, x, PLOT_TOP + PLOT_HEIGHT))
        parts.append(_text(x + offset, PLOT_TOP - 5, f"{name} {short(value)}", anchor, "value"))
    return parts


def _throughput(result: Result, left: float) -> list[str]:
    """Messages per second in each interval."""
    values = result.timeline
    top = axis_maximum(max(values, default=1))
    parts = [_caption(left, "messages per second")]
    for share in (0, 0.5, 1):
        y = PLOT_TOP + PLOT_HEIGHT * (1 - share)
        parts.append(_line("grid", left, y, left + PLOT_WIDTH, y))
        parts.append(_text(left - 8, y + 4, f"{top * share:,.0f}", "end"))
    # An interval is drawn at its middle, and the first and last ones up to the edges.
    step = PLOT_WIDTH / max(len(values), 1)
    points = [(left + (number + 0.5) * step, value) for number, value in enumerate(values)]
    points = [(left, values[0]), *points, (left + PLOT_WIDTH, values[-1])]
    path = " ".join(f"{x:.1f},{PLOT_TOP + PLOT_HEIGHT * (1 - value / top):.1f}" for x, value in points)
    floor = PLOT_TOP + PLOT_HEIGHT
    parts.append(f'<polygon class="area" points="{left},{floor} {path} {left + PLOT_WIDTH},{floor}"/>')
    parts.append(f'<polyline class="curve" points="{path}"/>')
    parts.append(_text(left, PLOT_TOP + PLOT_HEIGHT + 18, "0 s", "start"))
    parts.append(_text(left + PLOT_WIDTH, PLOT_TOP + PLOT_HEIGHT + 18, f"{result.seconds:.0f} s", "end"))
    parts.append(_text(left + PLOT_WIDTH, PLOT_TOP - 22, f"average {result.per_s:,.0f}", "end", "value"))
    return parts


def axis_maximum(value: float) -> float:
    """Round a value up to a convenient end for an axis."""
    power: float = 10.0 ** math.floor(math.log10(max(value, 1)))
    return next(step * power for step in (1, 1.5, 2, 3, 4, 5, 6, 8, 10) if step * power >= value)


def _caption(left: float, text: str) -> str:
    return _text(left, PLOT_TOP - 22, text, "start")


def _text(x: float, y: float, text: str, anchor: str, kind: str = "") -> str:
    return f'<text class="{kind}" x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(text)}</text>'


def _line(kind: str, x1: float, y1: float, x2: float, y2: float) -> str:
    return f'<line class="{kind}" x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}"/>'
