"""Reads the Dockerfile: its stages, and the steps of each."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = ROOT / "deploy" / "docker" / "Dockerfile"


@dataclass(frozen=True, slots=True)
class Step:
    """An instruction, such as RUN, and the text after it on one line."""

    word: str
    text: str

    @property
    def words(self) -> list[str]:
        """The text in its JSON form, or split at spaces."""
        return [str(word) for word in json.loads(self.text)] if self.text[0] == "[" else self.text.split()


@dataclass(slots=True)
class Stage:
    """A stage: the image or earlier stage that it begins with, and its steps."""

    name: str
    base: str
    steps: list[Step] = field(default_factory=list)

    def last(self, word: str) -> Step:
        """The last instruction of a kind."""
        return next(step for step in reversed(self.steps) if step.word == word)

    @property
    def environment(self) -> dict[str, str]:
        """The variables that ENV sets."""
        return dict(step.text.split("=", 1) for step in self.steps if step.word == "ENV")


def stages(text: str) -> list[Stage]:
    """The stages of a Dockerfile; the last one is the image."""
    lines = [line for line in text.splitlines() if line.strip() and not line.startswith("#")]
    parsed: list[Stage] = []
    for line in re.sub(r"\\\n\s*", "", "\n".join(lines)).splitlines():
        word, _, rest = line.partition(" ")
        if word == "FROM":
            base, _, name = rest.partition(" AS ")
            parsed.append(Stage(name, base))
        else:
            parsed[-1].steps.append(Step(word, rest))
    return parsed


def is_ignored(file: str) -> bool:
    """Whether Docker leaves this file of the source out of the build."""
    patterns = DOCKERFILE.with_name("Dockerfile.dockerignore").read_text().split()
    path = Path("/", file)
    return any(
        part.match(pattern.removeprefix("**/") if pattern.startswith("**/") else f"/{pattern}")
        for part in (path, *path.parents[:-1])
        for pattern in patterns
    )
