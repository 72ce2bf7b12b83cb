"""Maps as users get them: the extra, files in a plugin's package, and the manual's examples."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from connserver.errors import PluginLoadError
from connserver.plugin.package import pack
from connserver.util.extras import install_command
from connserver.world.maps import TileMap, extra
from partition.loading.loader import load_manifest
from partition.versions.staging import StagingFolder
from tests.support.docs import python_blocks


def test_the_libraries_are_imported_with_the_first_map() -> None:
    code = """
import os, sys
os.environ.pop("OPENBLAS_NUM_THREADS", None)
from connserver.world.maps import TileMap
assert "numpy" not in sys.modules
tiles = TileMap.from_text(".#.\\n...")
before = set(sys.modules)
assert tiles.find_path(0, 0, 2, 0) and tiles.chunk(0, 0) and tiles.describe()
assert set(sys.modules) == before
import psutil
assert psutil.Process().num_threads() == 1
"""
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_missing_extra_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "tcod.path", None)
    monkeypatch.setattr("connserver.util.extras._missing", {})
    with pytest.raises(PluginLoadError, match=r"connserver\[world\].* run: "):
        TileMap.empty(1, 1)


@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        (".made-1-2", r"'?.+/cs(\.cmd)?'? --install-world"),
        ("pipx_metadata.json", r"pipx inject connserver .*'numpy.*'tcod[^;]*"),
        ("pyvenv.cfg", r"uv pip install --python .+/.venv/(bin/python|Scripts/python\.exe)'? .*'tcod[^;]*"),
        ("other", r".*python.* -m pip install .*'tcod[^;]*"),
    ],
)
def test_the_command_fits_the_installation(tmp_path: Path, file: str, pattern: str) -> None:
    (tmp_path / ".venv").mkdir()
    (tmp_path / ".venv" / file).write_text("home = /usr/bin\nuv = 0.9.0\n")
    command = install_command("world", tmp_path / ".venv")
    assert re.fullmatch(pattern, command.replace(os.sep, "/").replace('"', "'"))


def test_a_map_is_deployed_with_its_plugin(tmp_path: Path) -> None:
    folder = tmp_path / "realm"
    folder.mkdir()
    (folder / "plugin.toml").write_text(
        'name = "realm"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (folder / "main.py").write_text(
        "from pathlib import Path\nfrom connserver import Plugin\nfrom connserver.world.maps import TileMap\n"
        'plugin = Plugin("realm", version="1")\nTileMap.load(Path(__file__).with_name("realm.tmx"))\n'
    )
    text = '<map orientation="{}" width="1" height="1" tilewidth="8" tileheight="8"/>'
    staged = []
    for orientation in ("orthogonal", "hexagonal"):
        (folder / "realm.tmx").write_text(text.format(orientation))
        staged.append(StagingFolder(tmp_path / "node").add(pack(folder).data, str(folder)))
    assert load_manifest(staged[0].manifest).name == "realm"
    with pytest.raises(PluginLoadError, match=r"main.py:5: MapError: .*realm.tmx: the map is hexagonal"):
        load_manifest(staged[1].manifest)


def test_the_manual_is_right() -> None:
    example, *_ = python_blocks("maps.md")
    exec(example, {})


def test_a_retry_does_not_import_a_half_installed_library(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("connserver.util.extras._missing", {})
    monkeypatch.setattr(extra, "LIBRARIES", ("arriving",))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(sys, "attempts", [], raising=False)
    once_per_process = (
        "import sys\nattempts = getattr(sys, 'attempts', [])\nassert not attempts\nattempts += [1]\n"
    )
    for name, source in (("arriving", f"{once_per_process}import arriving_core"), ("arriving_core", "")):
        with pytest.raises(PluginLoadError, match="not installed"):
            extra.import_libraries()
        (tmp_path / f"{name}.py").write_text(source)
    extra.import_libraries()
    assert sys.modules.pop("arriving").arriving_core is sys.modules.pop("arriving_core")
