"""The table of results."""

from __future__ import annotations

from collections.abc import Sequence

from connserver.devtools.bench.cost import KINDS
from connserver.devtools.bench.result import Result


def rows(results: Sequence[Result]) -> tuple[list[str], list[list[str]]]:
    """Return the column titles and the rows. The CPU columns are omitted if the CPU time is unknown."""
    kinds = [kind for kind in KINDS if any(kind in result.cpu_s for result in results)]
    columns = ["load", "clients", "messages/s", "p50 ms", "p99 ms", "max ms", "errors"]
    columns += [*(["CPU µs"] if kinds else []), *kinds, "bench"]
    cells = []
    for result in results:
        cpu = result.cpu_us()
        row = [result.title, str(result.clients), f"{result.per_s:,.0f}"]
        row += [
            short(value) for value in (result.latency_ms(0.5), result.latency_ms(0.99), result.max_us / 1000)
        ]
        row += [f"{sum(result.errors.values()):,}"]
        row += [short(sum(cpu.values()))] if kinds else []
        cells.append([*row, *(short(cpu.get(kind, 0.0)) for kind in kinds), f"{result.generator_cores:.0%}"])
    return columns, cells


def short(number: float) -> str:
    """Format a number with about three significant digits."""
    if number >= 100:
        return f"{number:,.0f}"
    return f"{number:.1f}" if number >= 1 else f"{number:.2f}"


def explanation(results: Sequence[Result]) -> list[str]:
    """Return the table's legend, followed by the errors and notes of each result."""
    lines = []
    if any(result.cpu_s for result in results):
        lines.append("CPU µs: of the cluster's processes per message, in total and by kind.")
    lines.append("bench: how much of a core the busiest process of the load generator used.")
    for result in results:
        if result.load == "script" and result.cpu_s:
            lines.append(
                f"{result.title}: the cluster used {result.cpu_cores:.2f} CPU cores, which is "
                f"{short(result.cpu_cores / result.clients * 1000)} ms per bot and second"
            )
        lines += [f"{result.title}: {count} × {error}" for error, count in result.errors.most_common(5)]
        lines += [f"{result.title}: {note}" for note in result.notes]
    return lines
