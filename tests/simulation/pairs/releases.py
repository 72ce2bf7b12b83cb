"""The versions of the game, and a second plugin to attach and detach."""

from __future__ import annotations

from pathlib import Path

from tests.support import shared

GAME = "game"
ADDON = "addon"
PAY_INTERVAL_S = 0.2

UNITS = {"0": "gold", "1": "gold", "2": "cents", "3": "mills"}
"""By version. Both 2 and 3 are successors of 1, so neither can read the other's payments."""
PER_GOLD = {"gold": 1, "cents": 100, "mills": 1000}


def game_folder(version: str) -> str:
    unit = UNITS[version]
    source = (Path(__file__).parent / "game" / "main.py").read_text()
    constants = {
        "VERSION": version,
        "UNIT": unit,
        "PER_GOLD": PER_GOLD[unit],
        "PAY_INTERVAL_S": PAY_INTERVAL_S,
    }
    release = "".join(f"{name} = {value!r}\n" for name, value in constants.items())
    return _folder(GAME, version, {"main.py": source.replace("AMOUNT", unit), "release.py": release})


def addon_folder() -> str:
    return _folder(ADDON, "1", {"main.py": f"from connserver import Plugin\nplugin = Plugin({ADDON!r}, '1')"})


def _folder(plugin: str, version: str, sources: dict[str, str]) -> str:
    manifest = f'name = "{plugin}"\nversion = "{version}"\nlanguage = "python"\nentry = "main.py"\n'

    def write(folder: Path) -> None:
        (folder / "plugin.toml").write_text(manifest)
        for name, source in sources.items():
            (folder / name).write_text(source)

    return str(shared.once(f"pairs-{plugin}-{version}", write))
