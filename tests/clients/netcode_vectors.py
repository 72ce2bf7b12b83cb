"""Loads netcode_vectors.json (see docs/reference/netcode.md), and compares a library's results with it."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

PATH = Path(__file__).with_suffix(".json")
VECTORS: dict[str, list[dict[str, Any]]] = json.loads(PATH.read_text())
TOLERANCE = 0.001
RESULTS = ("now", "rtt", "expect", "render_time", "number", "state", "sent", "warnings")


def is_close(actual: Any, expected: Any) -> bool:
    if isinstance(actual, dict) and isinstance(expected, dict):
        return actual.keys() == expected.keys() and all(
            is_close(actual[key], expected[key]) for key in actual
        )
    if isinstance(actual, list) and isinstance(expected, list):
        return len(actual) == len(expected) and all(map(is_close, actual, expected))
    if isinstance(actual, (int, float)) and isinstance(expected, (int, float)):
        return abs(actual - expected) <= TOLERANCE
    return bool(actual == expected)


def check_step(name: str, step: dict[str, Any], actual: dict[str, Any]) -> None:
    """Assert that a step of the named scenario has produced all its results, and no others."""
    expected = {key: step[key] for key in RESULTS if key in step}
    assert is_close(actual, expected), f"{name}, at {step['at']}: {actual} instead of {expected}"


def check_vectors(command: Sequence[str], unsupported: Collection[str] = ()) -> None:
    """Run a program that reads the vectors, and prints the results of each step as a line of JSON.

    The results of steps that have one of the `unsupported` fields are not compared.
    """
    done = subprocess.run(command, input=PATH.read_text(), stdout=subprocess.PIPE, text=True, check=True)
    scenarios = [*VECTORS["clock"], *VECTORS["rooms"]]
    steps = [(scenario["name"], step) for scenario in scenarios for step in scenario["steps"]]
    for (name, step), line in zip(steps, done.stdout.splitlines(), strict=True):
        if step.keys().isdisjoint(unsupported):
            check_step(name, step, json.loads(line))
