"""`dev` notices saved files also where no events of the file system arrive, at a small cost."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from connserver.devtools import saved_files
from connserver.devtools.saved_files import SavedFiles, snapshot
from connserver.limits import PLUGIN_FILES


def names_after(folder: Path, *steps: Callable[[], object]) -> list[str]:
    """What is reported if the next look sees the first step, the one after it the second and so on."""
    left = list(steps)

    async def pause(seconds: float) -> None:
        left.pop(0)() if left else None

    async def run() -> list[str]:
        saved = SavedFiles([folder])
        return await saved.next()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(saved_files.asyncio, "sleep", pause)
        return asyncio.run(run())


def test_saved_new_and_deleted_files_are_named_together(tmp_path: Path) -> None:
    main, old, temporary = tmp_path / "main.py", tmp_path / "old.py", tmp_path / "main.py~"
    main.write_text("one")
    old.write_text("two")

    def replace() -> None:
        temporary.write_text("three")
        temporary.replace(main)

    def new() -> None:
        (tmp_path / "levels").mkdir()
        (tmp_path / "levels" / "1.tmx").write_text("<map/>")

    assert names_after(tmp_path, lambda: None, replace, new, old.unlink) == ["1.tmx", "main.py", "old.py"]


@pytest.mark.parametrize("modified_at", [1000.5, 900.0], ids=["in the same second", "an older copy"])
def test_any_other_modification_time_is_a_save(tmp_path: Path, modified_at: float) -> None:
    main, later = tmp_path / "main.py", tmp_path / "later.py"
    main.touch()
    os.utime(main, (1000.25, 1000.25))
    assert "main.py" in names_after(tmp_path, lambda: os.utime(main, (modified_at, modified_at)), later.touch)


def test_a_temporary_file_does_not_trigger_a_reload(tmp_path: Path) -> None:
    file, later = tmp_path / "a.py", tmp_path / "b.py"
    assert names_after(tmp_path, file.touch, file.unlink, lambda: None, later.touch) == ["b.py"]


@pytest.mark.parametrize(
    ("clock", "pause_s"), [("thread_time", saved_files.CPU_TIME_FACTOR), ("perf_counter", 1)]
)
def test_polling_slows_down_for_many_files_or_a_slow_drive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock: str, pause_s: float
) -> None:
    """So `dev` needs at most a fiftieth of a processor core. A look also takes long on a busy machine, where
    saves must be noticed soon."""
    for number in range(PLUGIN_FILES):
        (tmp_path / f"{number}.py").touch()
    pauses: list[float] = []
    seconds = iter(range(100))

    async def pause(seconds: float) -> None:
        if not pauses:
            (tmp_path / "0.py").write_text("saved")
        pauses.append(seconds)

    monkeypatch.setattr(saved_files.asyncio, "sleep", pause)
    other = {"thread_time": "perf_counter", "perf_counter": "thread_time"}[clock]
    monkeypatch.setattr(saved_files.time, clock, lambda: next(seconds))
    monkeypatch.setattr(saved_files.time, other, lambda: 0.0)
    assert asyncio.run(SavedFiles([tmp_path]).next()) == ["0.py"]
    assert pauses[0] == pause_s


@pytest.mark.parametrize(
    ("path", "is_watched"),
    [
        ("main.py", True),
        ("plugin.toml", True),
        (".main.py.swp", False),
        ("main.py~", False),
        ("4913", False),
        ("levels/1.tmx", True),
        ("__pycache__/main.cpython-311.py", False),
    ],
)
def test_only_a_plugins_own_files_reload_it(tmp_path: Path, path: str, is_watched: bool) -> None:
    file = tmp_path / path
    file.parent.mkdir(exist_ok=True)
    file.touch()
    assert (str(file) in snapshot([tmp_path])) is is_watched
