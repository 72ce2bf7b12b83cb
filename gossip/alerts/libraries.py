"""The alerts about the libraries that plugins import. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from textwrap import shorten

from connserver.cluster.messages import WorkerRecord
from gossip.alerts.registry import Alert

MAX_LIST_CHARS = 200


def _first_difference(reports: list[tuple[str, dict[str, str]]]) -> str:
    for library in dict.fromkeys(library for _, versions in reports for library in versions):
        nodes: dict[str, set[str]] = defaultdict(set)
        for node, versions in reports:
            nodes[versions.get(library, "none")].add(node)
        if len(nodes) > 1:
            places = (f"{version} on {' '.join(sorted(nodes[version]))}" for version in sorted(nodes))
            return shorten(f"{library}: {', '.join(places)}", MAX_LIST_CHARS)
    return ""


def library_alerts(workers: Iterable[tuple[str, WorkerRecord]]) -> Iterator[Alert]:
    """Compare the workers, each given with its node, with each other and with their nodes' files."""
    reports: dict[tuple[str, str], list[tuple[str, dict[str, str]]]] = defaultdict(list)
    outdated: dict[str, set[str]] = defaultdict(set)
    for node, worker in workers:
        if worker.state == "gone":
            continue
        for plugin in worker.plugins:
            if "libraries" in plugin:
                pins = (pin.partition("==") for pin in str(plugin["libraries"]).split())
                versions = {library: version for library, _, version in pins}
                reports[str(plugin.get("name")), str(plugin.get("digest"))].append((node, versions))
            for library in str(plugin.get("outdated_libraries", "")).split():
                outdated[node].add(library)
    differences = {name: text for (name, _), each in reports.items() if (text := _first_difference(each))}
    for name, difference in differences.items():
        text = (
            f"The workers of plugin {name} run different versions of {difference}. Pin it in "
            "requirements.txt, and run `cs-cluster install` and `cs-cluster upgrade` on each "
            "machine."
        )
        yield Alert("libraries-differ", f"plugin:{name}", text)
    for node, libraries in outdated.items():
        names = shorten(", ".join(sorted(libraries)), MAX_LIST_CHARS)
        text = (
            f"Workers on {node} run another version of {names} than is installed, so "
            "a restart of one would change the game. Run `cs-cluster upgrade` on that machine."
        )
        yield Alert("libraries-outdated", f"node:{node}", text)
