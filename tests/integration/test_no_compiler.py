"""Without a compiler, everything works except plugins in C++, whose errors say what to install."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import ROOT, Cluster, new_cluster
from tests.support.native import sample
from tests.support.voices import login

pytestmark = pytest.mark.integration

COMPILERS = re.compile(r"(.*-)?(cc|gcc|g\+\+|c\+\+|clang|clang\+\+|c89|c99|tcc|icx|icpx)(-[\d.]+)?")


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with all programs of PATH except compilers."""
    folder = tmp_path_factory.mktemp("programs")
    for place in filter(os.path.isdir, os.environ["PATH"].split(os.pathsep)):
        for program in Path(place).glob("*"):
            if not COMPILERS.fullmatch(program.name) and not (folder / program.name).is_symlink():
                (folder / program.name).symlink_to(program)
    assert not any(shutil.which(name, path=str(folder)) for name in ("cc", "gcc", "g++", "clang"))
    return folder


@pytest.fixture(scope="module")
def cluster(programs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The samples in Python, with an empty cache of compiled files."""
    nothing = tmp_path_factory.mktemp("cache")
    with new_cluster(nodes=1, groups=1) as created:
        created.environment = {"PATH": str(programs), "CS_NATIVE_CACHE": str(nothing), "CC": "", "CXX": ""}
        created.up()
        yield created
        assert created.down() == 0


def test_plugins_in_python_work(cluster: Cluster) -> None:
    with login(cluster.gateways[0], "ann") as voice:
        voice.good("world.look")


def test_building_a_cpp_plugin_reports_what_to_install(cluster: Cluster, tmp_path: Path) -> None:
    source = shutil.copytree(
        ROOT / "plugins" / "world_native", tmp_path / "native", ignore=shutil.ignore_patterns("*.so")
    )
    built = cluster.cli("plugin", "build", str(source))
    assert built.returncode == 1
    assert "there is no compiler for C++" in built.stderr and "apt-get install g++" in built.stderr
    assert "Traceback" not in built.stderr


def test_a_plugin_built_elsewhere_still_needs_a_c_compiler(cluster: Cluster) -> None:
    refused = cluster.cli("plugin", "attach", str(sample("bots_native")))
    assert refused.returncode == 1
    assert "plugins in C++ need a C compiler once" in refused.stderr and "apt-get install" in refused.stderr
    assert cluster.serves()
