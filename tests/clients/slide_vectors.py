"""Records `TileMap.slide` for the client libraries, which must reproduce it (docs/reference/netcode.md).

Run `python -m tests.clients.slide_vectors` to rewrite slide_vectors.json.
"""

from __future__ import annotations

import json
from itertools import product
from pathlib import Path
from random import Random

from connserver.world.maps import TileMap

FILE = Path(__file__).with_suffix(".json")
COLUMNS, ROWS = 40, 36  # several chunks, of which some are partly outside the map


def render() -> str:
    """Return the file's contents: the map as rows and as chunks, and cases with their routes."""
    random = Random(1).random  # the only method whose results are the same in every version of Python
    rows = ["".join("#" if random() < 0.22 else "." for _ in range(COLUMNS)) for _ in range(ROWS)]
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
    chunks = [{"cx": cx, "cy": cy, "solid": tiles.chunk(cx, cy)["solid"]} for cx in (0, 1) for cy in (0, 1)]
    sections = (
        f'"{name}": [\n' + ",\n".join(map(json.dumps, items)) + "\n]"
        for name, items in (("rows", rows), ("chunks", chunks), ("cases", cases))
    )
    return "{\n" + ",\n".join(sections) + "\n}\n"


if __name__ == "__main__":
    FILE.write_text(render())
