"""Write the lock files in connserver/storage, which pin the packages of PostgreSQL, rclone and Python.

    .venv/bin/python scripts/generate/lock_programs.py [PACKAGE...]

It pins the newest conda-forge packages. A platform that has none in the index is left out, and resolves its
packages at install time. Run the tests before you commit the new file.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from rattler import BuildString, Gateway, GenericVirtualPackage, PackageName, Subdir, Version
from rattler.exceptions import SolverError

from connserver.storage import conda
from connserver.storage.downloads import DOWNLOADS

SPECS = {name: download.spec for name, download in DOWNLOADS.items()} | {"python": conda.PYTHON}
PLATFORMS = {
    "linux-64": {"__unix": "0", "__glibc": "2.28"},
    "linux-aarch64": {"__unix": "0", "__glibc": "2.28"},
    "osx-64": {"__unix": "0", "__osx": "13.0"},
    "osx-arm64": {"__unix": "0", "__osx": "13.0"},
    "win-64": {"__win": "10"},
}
"""The oldest systems on which the packages must run."""


async def lines(spec: str, platform: str) -> list[str]:
    """The lines of a platform: its name, then file, size and SHA-256 of a package."""
    packages = await conda.newest_packages(
        spec,
        Gateway(),
        Subdir(platform),
        [
            GenericVirtualPackage(PackageName(name), Version(version), BuildString("0"))
            for name, version in PLATFORMS[platform].items()
        ],
    )
    found = []
    for package in packages:
        assert package.sha256 is not None
        found.append(
            f"{platform} {package.subdir}/{package.file_name} {package.size} {package.sha256.hex()}\n"
        )
    return sorted(found)


async def write_lock(name: str) -> None:
    """Write the file."""
    text = ""
    for platform in PLATFORMS:
        if name == "python" and not platform.startswith("linux"):
            continue  # only servers download it
        try:
            text += "".join(await lines(SPECS[name], platform))
        except SolverError as error:
            print(f"{platform} is left out: {error}", file=sys.stderr)
    Path(conda.__file__).with_name(f"{name}.lock").write_text(text, "ascii", newline="\n")


for name in sys.argv[1:] or SPECS:
    asyncio.run(write_lock(name))
