"""Packs the running ConnServer as a wheel, so that a server gets exactly the version that deploys to it.

That works alike for a clone and for an installed wheel, and needs no build tools.
"""

from __future__ import annotations

import csv
import re
from base64 import urlsafe_b64encode
from collections.abc import Iterator, Mapping
from hashlib import sha256
from importlib import metadata
from io import BytesIO, StringIO
from pathlib import Path
from typing import Final
from zipfile import ZIP_DEFLATED, ZipFile

from packaging.requirements import Requirement

import connserver
from connserver.plugin.package import files_of
from connserver.plugin.requirements import applies

PACKAGES: Final = ("connserver", "gateway", "gossip", "partition")
MODULES: Final = ("connserver_plugins.py",)
WHEEL_NAME: Final = f"connserver-{connserver.__version__}-py3-none-any.whl"
LOCKS: Final = ("world.lock", "providers.lock")
_INFO: Final = f"connserver-{connserver.__version__}.dist-info"


def lock_files() -> dict[str, bytes]:
    """The locks of a server's libraries. A wheel has them in this package, a clone in requirements/."""
    here = Path(__file__).parent
    folder = here if (here / LOCKS[0]).exists() else Path(connserver.__file__).parents[1] / "requirements"
    return {name: (folder / name).read_bytes() for name in LOCKS}


def locked_versions() -> dict[str, str]:
    """The version of each library that the locks select for this Python."""
    lines = re.findall(r"(?m)^\w[^\\\n]*", b"\n".join(lock_files().values()).decode())
    return {each.name: str(each.specifier).lstrip("=") for each in map(Requirement, lines) if applies(each)}


def installed_files() -> dict[str, bytes]:
    """The contents of the wheel by name, except its RECORD."""
    root = Path(connserver.__file__).parents[1]
    files = {file.relative_to(root).as_posix(): file.read_bytes() for file in _source_files(root)}
    files |= {f"connserver/admin/deploy/{name}": content for name, content in lock_files().items()}
    requirements = "".join(f"Requires-Dist: {line}\n" for line in metadata.requires("connserver") or ())
    installed = metadata.metadata("connserver")
    extras = "".join(f"Provides-Extra: {name}\n" for name in installed.get_all("Provides-Extra", []))
    descriptions = {
        "METADATA": f"Metadata-Version: 2.1\nName: connserver\nVersion: {connserver.__version__}\n"
        f"Requires-Python: {installed['Requires-Python']}\n{extras}{requirements}",
        "WHEEL": "Wheel-Version: 1.0\nGenerator: connserver\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "entry_points.txt": "[console_scripts]\ncs-cluster = connserver.cli:main\n",
    }
    return files | {f"{_INFO}/{name}": text.encode() for name, text in descriptions.items()}


def _source_files(root: Path) -> Iterator[Path]:
    manual = root / "connserver" / "manual"  # only wheels have it, and no server reads it
    for package in PACKAGES:
        yield from (file for file in files_of(root / package) if not file.is_relative_to(manual))
    yield from (root / module for module in MODULES)


def build_wheel(files: Mapping[str, bytes]) -> bytes:
    """Return the wheel with these `installed_files`."""
    wheel = BytesIO()
    record = StringIO()
    rows = csv.writer(record)
    with ZipFile(wheel, "w", ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
            digest = urlsafe_b64encode(sha256(content).digest()).rstrip(b"=").decode()
            rows.writerow((name, f"sha256={digest}", len(content)))
        rows.writerow((f"{_INFO}/RECORD", "", ""))
        archive.writestr(f"{_INFO}/RECORD", record.getvalue())
    return wheel.getvalue()
