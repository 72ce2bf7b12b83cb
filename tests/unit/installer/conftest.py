from __future__ import annotations

from pathlib import Path

import pytest

from scripts.installer.environment import Environment


@pytest.fixture
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Environment:
    """The environment of an empty clone, which is the working directory."""
    clone = tmp_path / "Zoë & [co]"
    (clone / "requirements").mkdir(parents=True)
    for name in ("pyproject.toml", "requirements/base.lock", "cluster.toml"):
        (clone / name).touch()
    monkeypatch.chdir(clone)
    for name in ("CS_CLUSTER", "PYTHON"):
        monkeypatch.delenv(name, raising=False)
    return Environment(clone)
