"""Backs up a test cluster and starts another one from the file, as described in docs/backups.md."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psycopg
from psycopg.conninfo import make_conninfo

from connserver.admin.cluster_secret import create_secret_file
from connserver.config import find_secret_file
from tests.failures.nodes import GATEWAY_PORT, Node, World

NODE: Final = """
[[nodes]]
name = "n1"
gateways = ["{address}:{port}"]
"""


def dump(world: World, file: Path) -> None:
    """Write a backup of the running cluster."""
    _succeed(world.nodes["n1"], "backup", str(file))


@contextlib.contextmanager
def restored(world: World, file: Path) -> Iterator[World]:
    """A cluster with one node and a database of its own that begins from this backup."""
    name = file.stem
    dsn = make_conninfo(world.database.dsn, dbname=name)
    folder = world.folder / name
    folder.mkdir(mode=0o711)
    config_text = world.file.read_text().replace(world.database.dsn, dsn)
    address = world.network.outside
    cluster = folder / "cluster.toml"
    cluster.write_text(
        config_text.partition("[[nodes]]")[0] + NODE.format(address=address, port=GATEWAY_PORT)
    )
    create_secret_file(find_secret_file(cluster, {}), ["a-secret-of-the-restored-cluster"])
    node = Node("n1", address, folder, cluster, [], ("connserver.cli",), {"CS_RUNS_AS": "production"})
    restored_world = World(folder, world.groups, world.network, world.database, {"n1": node})
    with psycopg.connect(world.database.dsn, autocommit=True) as connection:
        connection.execute(f'CREATE DATABASE "{name}"')
        try:
            node.start("--from", str(file))
            node.wait_up()
            yield restored_world
        finally:
            node.kill()
            connection.execute(f'DROP DATABASE "{name}" WITH (FORCE)')
            shutil.rmtree(folder)


def _succeed(node: Node, *arguments: str) -> None:
    done = node.run(*arguments)
    assert done.returncode == 0, f"{arguments}: {done.stderr}"
