"""A cluster that serves a template's page."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from connserver.devtools import scaffold
from tests.integration.client_gate import GATE
from tests.integration.pages.games import Game
from tests.support.cluster import PATIENT, Cluster, new_cluster
from tests.support.templates import edit_plugin, log_in_by_name


class Server(NamedTuple):
    cluster: Cluster
    folder: Path


@contextmanager
def serve(kind: type[Game], folder: Path) -> Iterator[Server]:
    scaffold.scaffold(scaffold.Game(name="game", gateway_port=9000), folder, kind.template)
    log_in_by_name(folder)
    for old, new in kind.edits.items():
        edit_plugin(folder, old, new)
    main = folder / "plugin/main.py"
    main.write_text(main.read_text() + GATE + kind.addition)
    settings = f'{PATIENT}[gateway]\nfiles = "{folder / "web"}"\n[auth]\nprovider = "{kind.logins}"\n'
    with new_cluster(nodes=1, groups=1, plugins=[folder / "plugin"], more=settings) as cluster:
        yield Server(cluster.up(), folder)
        assert cluster.down() == 0
