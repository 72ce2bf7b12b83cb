"""Writes the plugin of the world benchmarks, with its map."""

import random
import shutil
from pathlib import Path

TILES, MONSTERS = 512, 2_500


def draw_map(size: int) -> str:
    """Return a map of which rocks of up to 4 × 4 tiles cover a tenth, with monsters at the same density."""
    generator, rows = random.Random(1), [bytearray(b"." * size) for _ in range(size)]
    for _ in range(size * size // 60):
        x, y = generator.randrange(size - 3), generator.randrange(size - 3)
        width, height = generator.randint(1, 4), generator.randint(1, 4)
        for row in rows[y : y + height]:
            row[x : x + width] = b"#" * width
    missing = round(MONSTERS * (size / TILES) ** 2)
    while missing:
        row, x = generator.choice(rows), generator.randrange(size)
        if row[x] == ord("."):
            row[x], missing = ord("m"), missing - 1
    return b"\n".join(rows).decode()


def write_plugin(folder: Path, size: int, has_monsters: bool = True) -> None:
    """Create the plugin's folder."""
    shutil.copytree(Path(__file__).with_name("plugin"), folder)
    (folder / "map.txt").write_text(draw_map(size).replace("m", "m" if has_monsters else "."))
