"""Installs a wheel that pip would reject, although it works: `python -I orjson_wheel.py LOCK`.

orjson's wheels for Python 3.15 are tagged for glibc 2.39, but use nothing newer than 2.17. The hash is
checked as usual, and an import lets the dynamic linker check the versions of all symbols.

Invariant: it needs only the standard library, because `./cs` and environment.sh run it before all else.
"""

from __future__ import annotations

import platform
import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

TAGGED_GLIBC: Final = (2, 39)
PIP: Final = (sys.executable, "-I", "-m", "pip", "-q", "--disable-pip-version-check")


def main(lock: Path) -> None:
    """Do nothing where pip needs no help."""
    libc, version = platform.libc_ver()
    if libc != "glibc" or tuple(map(int, version.split(".")[:2])) >= TAGGED_GLIBC:
        return
    site = Path(sysconfig.get_path("platlib"))
    tag = f"manylinux_{TAGGED_GLIBC[0]}_{TAGGED_GLIBC[1]}_{platform.machine()}"
    lines = lock.read_text("utf-8").replace("\\\n", "").splitlines()
    with TemporaryDirectory() as folder:
        pin = Path(folder, "orjson.txt")
        pin.write_text(next(line for line in lines if line.startswith("orjson==")), "utf-8")
        options = ["--only-binary=:all:", "--platform", tag, "--require-hashes", "--root-user-action=ignore"]
        if subprocess.call([*PIP, "install", *options, "--target", site, "-r", pin]):
            sys.exit("orjson cannot be installed; correct what pip reports above, and try again")
    if subprocess.call([sys.executable, "-I", "-c", "import orjson"]):
        subprocess.call([*PIP, "uninstall", "-y", "orjson"])
        sys.exit(f"the wheel of orjson does not work with glibc {version}; use a newer system")
    for file in site.glob("orjson-*.dist-info/WHEEL"):  # for `pip check`
        file.write_bytes(file.read_bytes().replace(tag.encode(), f"linux_{platform.machine()}".encode()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
