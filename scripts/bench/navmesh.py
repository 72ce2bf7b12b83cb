"""Compares the paths on imported navigation meshes with those of Godot's own navigation.

    GODOT=~/godot/godot .venv/bin/python scripts/bench/navmesh.py [--pairs 500] [--keep DIR] [--level SCENE]

navmesh.gd bakes the scenes, or exports a scene from a copy of its project. Lengths are measured from above,
and times are CPU time.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import dist
from pathlib import Path
from time import process_time

import numpy as np

from connserver.protocol.routes import read_route
from connserver.world.maps import MapError, MapWarning, Marker, TileMap
from connserver.world.maps.navmesh.reader import read_mesh
from connserver.world.maps.navmesh.surface import Floats
from connserver.world.maps.scene import RESOLUTIONS

COLUMNS = (
    "Scene | Resolution | Floors | Reachable in Godot | Only in Godot | Only here | Length: min | "
    "median | p95 | max | Off the mesh: max | Height error: p99 | Path: mean | Load"
)
ADDON = Path(__file__).resolve().parents[2] / "clients/godot/addons/connserver"
MIN_LENGTH = 5
"""The ratio of shorter paths mostly shows how their ends were moved onto tiles."""


def bake(folder: Path, pairs: int, level: Path | None) -> None:
    """Let Godot write a mesh and its paths for each scene."""
    godot = shutil.which(os.environ.get("GODOT") or "godot")
    if godot is None:
        sys.exit("Godot was not found; set GODOT to Godot 4.5+, from `scripts/toolchains/fetch-godot DIR`")
    folder.mkdir(parents=True, exist_ok=True)
    script = Path(__file__).resolve().with_suffix(".gd")
    with tempfile.TemporaryDirectory() as project:
        command, arguments = [godot, "--headless", "--path", project], [str(folder), str(pairs)]
        if level is None:
            Path(project, "project.godot").touch()  # without a project, the navigation server does not run
        else:
            original = next((each for each in level.parents if (each / "project.godot").exists()), None)
            if original is None:
                sys.exit(f"{level} is not in a Godot project; pass a scene that is")
            shutil.copytree(original, project, dirs_exist_ok=True)
            shutil.copytree(ADDON, Path(project, "addons/connserver"), dirs_exist_ok=True)
            subprocess.run([*command, "--import"], check=True, stdout=subprocess.DEVNULL)
            arguments.append(f"res://{level.relative_to(original).as_posix()}")
        subprocess.run([*command, "-s", str(script), "--", *arguments], check=True, stdout=sys.stderr)


def ground_at(tiles: TileMap, point: Sequence[float], *, snaps: bool = True) -> tuple[float, float] | None:
    """Return where a point of the mesh is on the map, or None if it was dropped, like a roof.

    An unreachable point must not snap to the nearest tile, which is beside its island.
    """
    floor = tiles.floor_at(position := tiles.from_scene(*point))
    near = floor.nearest_free(*position, 1.5 / tiles.resolution if snaps else 0)
    return near if near and abs(floor.to_scene(*near)[1] - point[1]) < 0.7 else None


def length(points: Iterable[Sequence[float]]) -> float:
    """Return the length of a polyline."""
    return sum(dist(*leg) for leg in pairwise(points))


def distance_off_mesh(triangles: Floats, tiles: TileMap, path: Sequence[float]) -> float:
    """Return how far a route strays, seen from above, from the triangles at its height."""
    route = read_route(tiles._pack_route(0, 1, path))
    points = map(route.position, np.linspace(0, route.end, int(route.end * 4) + 2).tolist())
    samples = np.array([tiles.floor_at(point).to_scene(*point) for point in points])
    low, high = triangles.min(axis=1) - (1, 0.3, 1), triangles.max(axis=1) + np.array((1, 0.3, 1))
    near = np.flatnonzero(((low <= samples.max(axis=0)) & (samples.min(axis=0) <= high)).all(axis=1))
    sample, index = np.nonzero(
        ((low[near] <= samples[:, None]) & (samples[:, None] <= high[near])).all(axis=2)
    )
    corners = (triangles[near[index]] - samples[sample, None]) @ (1, 0, 1j)  # x + iz, around the sample
    edges = np.roll(corners, 1, axis=1) - corners
    along = -corners / np.where(edges == 0, 1, edges)
    is_inside = (along.imag > 0).all(axis=1) | (along.imag < 0).all(axis=1)
    distances = np.full(len(samples), np.inf)
    np.minimum.at(distances, sample, abs(corners + edges * along.real.clip(0, 1)).min(axis=1) * ~is_inside)
    return float(distances.max())


def compare(mesh: Path, resolution: int) -> str:
    """Return the results for a row of the table."""
    start, pairs = json.loads(mesh.with_suffix(".json").read_text())
    began = process_time()
    with warnings.catch_warnings(action="ignore", category=MapWarning):  # about the roofs
        tiles = TileMap.load(mesh, resolution=resolution, markers=[Marker("start", start)])
    load_s = process_time() - began
    ratios, errors, times, missing, extra = [], [], [], 0, 0
    triangles, off_mesh = read_mesh(mesh).triangles, 0.0
    for source, target, expected in pairs:
        origin, goal, route = ground_at(tiles, source), ground_at(tiles, target, snaps=bool(expected)), None
        if origin and goal:
            began = process_time()
            route = tiles.path_between(origin, goal)
            times.append(process_time() - began)
            errors.append(abs(tiles.floor_at(origin).to_scene(*origin)[1] - source[1]))
        missing += bool(expected and not route)
        extra += bool(route and not expected)
        if origin and route and (expected_length := length(point[::2] for point in expected)) >= MIN_LENGTH:
            points = list(zip(route[::2], route[1::2], strict=True))
            ratios.append(length(points) / expected_length)
            off_mesh = max(off_mesh, distance_off_mesh(triangles, tiles.floor_at(origin), route))
    lengths = " | ".join(f"{ratio:.2f}" for ratio in np.percentile(ratios, [0, 50, 95, 100]))
    return (
        f"{tiles.describe()['scene'].get('floors', 1)} | "
        f"{sum(bool(path) for *_, path in pairs)} of {len(pairs)} | {missing} | {extra} | {lengths} | "
        f"{off_mesh:.2f} | {np.percentile(errors, 99):.2f} | {np.mean(times) * 1000:.2f} ms | {load_s:.2f} s"
    )


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description="Compare paths on navigation meshes with Godot's.")
    parser.add_argument("--pairs", type=int, default=500, help="pairs of points for each scene")
    parser.add_argument("--keep", type=Path, help="keep Godot's results in this directory, and reuse them")
    parser.add_argument("--level", type=Path, help="compare this scene of a Godot project instead")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(options.keep or temporary).resolve()
        if not any(folder.glob("*.json")):
            bake(folder, options.pairs, options.level and options.level.resolve())
        print(f"| {COLUMNS} |\n{'|---' * len(COLUMNS.split('|'))}|")
        for mesh in sorted([*folder.glob("*.tres"), *folder.glob("*.tscn")]):
            for resolution in RESOLUTIONS:
                try:
                    row = compare(mesh, resolution)
                except MapError as error:
                    row = str(error).removeprefix(f"{mesh}: ")
                print(f"| {mesh.stem} | {resolution} | {row} |", flush=True)


if __name__ == "__main__":
    main()
