"""Records `TileMap.slide` for the client libraries, which must reproduce it (docs/reference/netcode.md).

Run `python -m tests.clients.slide_vectors` to rewrite slide_vectors.json.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import product
from math import hypot
from pathlib import Path
from random import Random
from typing import Any

from connserver.protocol.headings import to_heading
from connserver.world.maps import TileMap

FILE = Path(__file__).with_suffix(".json")
COLUMNS, ROWS = 40, 36  # several chunks, of which some are partly outside the map
SLANTED_ROWS = 56


def slanted_rows(random: Callable[[], float]) -> list[str]:
    """Walls at several angles around a round pillar, with a few solid tiles between them."""

    def is_solid(i: int, j: int) -> bool:
        outline = 9 * j < i + 9 or 2 * i < j - 30 or 7 * i + 5 * j > 440 or j - i > 36 or 5 * i > 180 + j
        return outline or hypot(i - 21, j - 24) < 6.3 or random() < 0.015

    return ["".join("#" if is_solid(i, j) else "." for i in range(COLUMNS)) for j in range(SLANTED_ROWS)]


def heading_cases(random: Callable[[], float], tiles: TileMap, count: int) -> list[dict[str, Any]]:
    """Cases at any angle, of which many are shallow or start at the edge of a tile."""
    cases: list[dict[str, Any]] = []
    while len(cases) < count:
        x, y = (int(random() * size) + int(random() ** 2 * 100) / 100 for size in (tiles.width, tiles.height))
        dx, dy = to_heading((random() - 0.5) ** 3, (random() - 0.5) ** 3)
        case = {"x": round(x, 2), "y": round(y, 2), "dx": dx, "dy": dy, "distance": int(random() * 250) / 10}
        if tiles.is_free(x, y):
            cases.append({**case, "route": tiles.slide(**case)})
    return cases


def render() -> str:
    """Return the file's contents: the map as rows and as chunks, and cases with their routes."""
    random = Random(1).random  # the only method whose results are the same in every version of Python
    rows = ["".join("#" if random() < 0.22 else "." for _ in range(COLUMNS)) for _ in range(ROWS)]
    rows += ["#" * COLUMNS, *slanted_rows(Random(2).random)]
    tiles = TileMap.from_text("\n".join(rows))
    fractions, distances = (0, 0.1, 0.25, 0.5, 0.75, 0.99, 0.125, 0.997), (0, 0.005, 0.29, 1, 4.5, 12, 12, 60)
    cases = []
    for _, dx, dy in product(range(40), (-1, 0, 1), (-1, 0, 1)):
        x = int(random() * (COLUMNS + 1)) - 1 + fractions[int(random() * 8)]
        y = int(random() * (ROWS + 1)) - 1 + fractions[int(random() * 8)]
        case = {
            "x": round(x, 3),
            "y": round(y, 3),
            "dx": dx,
            "dy": dy,
            "distance": distances[int(random() * 8)],
        }
        cases.append({**case, "route": tiles.slide(**case)})
    cases += heading_cases(random, tiles, 600)
    chunks = [{"cx": cx, "cy": cy, "solid": tiles.chunk(cx, cy)["solid"]} for cx in (0, 1) for cy in range(3)]
    sections = (
        f'"{name}": [\n' + ",\n".join(map(json.dumps, items)) + "\n]"
        for name, items in (("rows", rows), ("chunks", chunks), ("cases", cases))
    )
    return "{\n" + ",\n".join(sections) + "\n}\n"


if __name__ == "__main__":
    FILE.write_text(render())
