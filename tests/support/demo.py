"""Starts the repository's demo cluster and plays its page, for its test and for the README's recording."""

from __future__ import annotations

import re
import shlex

from tests.console.page.tab import Tab
from tests.support.cluster import ROOT, Cluster
from tests.support.shared import give_database

PILOT = """setInterval(() => {
  const pawn = room.shared.pawns[room.key], box = field.getBoundingClientRect();
  const distance = gem => Math.hypot(gem.x - pawn.x, gem.y - pawn.y);
  const [{ x, y }] = room.shared.gems.toSorted((a, b) => distance(a) - distance(b));
  field.dispatchEvent(new PointerEvent("pointermove", {
    clientX: box.left + box.width * x / 100, clientY: box.top + box.height * y / 100,
  }));
}, 200)"""
"""Keeps pointing at the nearest gem."""


def start_demo(cluster: Cluster, *, suspicion_ms: int | None = None) -> str:
    """Start the demo on free ports, and return the address that `up` prints."""
    text = (ROOT / "cluster.toml").read_text()
    text = re.sub(r":900([012])\b", lambda match: f":{cluster.ports[int(match[1])]}", text)
    if suspicion_ms:
        text += f"\n[replication]\nsuspicion_ms = {suspicion_ms}\n"
    cluster.file.write_text(text)
    (cluster.folder / "plugins").symlink_to(ROOT / "plugins")
    give_database(cluster.folder / "state" / "demo" / "storage")
    started = cluster.cli("up", "--detach")
    assert started.returncode == 0, started.stderr
    (address,) = re.findall(r"http://\S+", started.stdout)
    return str(address)


def open_game(tab: Tab, address: str) -> None:
    """Open the page, wait until it plays, and give scripts its `room`."""
    tab.open(address)
    tab.until("document.querySelector('#nodes .primary')")
    tab.run("import('./demo.js').then(demo => { window.room = demo.room; })")


def shown_command(tab: Tab) -> list[str]:
    """The arguments of the command that the page tells its visitor to run."""
    program, *arguments = shlex.split(tab.run("kill.textContent"))
    assert program == "./cs"
    return arguments
