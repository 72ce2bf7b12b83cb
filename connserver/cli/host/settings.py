"""Changes the settings of the running cluster, and shows how its nodes restart with them.

The nodes do that by themselves (`gossip.settings.rollout`): it continues if the command ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from connserver.admin.client import Admin
from connserver.cli.host.rolling import (
    ANSWER_S,
    BACK_S,
    NO_ANSWER,
    POLL_INTERVAL_S,
    SHOWN_S,
    lacks,
    processes_of,
)
from connserver.config import is_one_machine
from connserver.config.differences import Difference, differences
from connserver.config.in_force import stored_settings
from connserver.config.shared import digest_of, nodes_in, read_at_start, shared_text, with_shared
from connserver.errors import ClusterError
from connserver.supervisor.node_settings import read_settings, write_settings

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

BEGIN_S: Final = 60.0
"""Longest time without any progress before a node has restarted, for example because another one is away."""
CONTINUES: Final = "The change stays in force, and the nodes continue by themselves when that is repaired"

Status = Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """Other settings for a running cluster, and what they mean.

    `config`: the new configuration of this host, and `text`: its shared settings, which replace those with
    the number `replaces` on all machines. `found`: the differences. `nodes`: those that must restart, and
    `of_host`: of them those for which settings of this host change. `older_files`: nodes with another
    cluster.toml.
    """

    config: ClusterConfig
    text: str
    replaces: int
    found: list[Difference]
    nodes: list[str]
    of_host: list[str]
    older_files: list[str]

    @classmethod
    def to(
        cls, config: ClusterConfig, running: Mapping[str, ClusterConfig], settings: Mapping[str, Any]
    ) -> Change:
        """The change to `config`. `running`: the configuration of each node of this host. `settings`: of the
        cluster, see `RunningSettings.status`. ClusterError if it is impossible without a full stop."""
        text, first = shared_text(config), next(iter(running.values()))
        if is_one_machine(first.nodes) != is_one_machine(config.nodes):
            raise ClusterError(
                "nodes.host: a change between one machine and several needs a full stop. Nothing was changed"
            )
        in_force = settings["text"] or shared_text(first)
        rows = [differences(with_shared(old, in_force), config) for old in running.values()]
        of_host = [node for node, old in running.items() if differences(with_shared(old, text), config)]
        digest, uses, named = digest_of(text), settings["nodes"], nodes_in(text)
        is_followed = read_at_start(config) == read_at_start(with_shared(config, in_force))
        fitting = {digest, settings["digest"]} if is_followed else {digest}
        return cls(
            config=config,
            text=text,
            replaces=settings["number"],
            found=list({str(each): each for found in rows for each in found}.values()),
            nodes=[
                node
                for node, use in uses.items()
                if node in of_host or (node in named and use["running"] not in fitting)
            ],
            of_host=of_host,
            older_files=[node for node, use in uses.items() if use["file"] != digest],
        )


class RunningSettings:
    """`config`: of a command on this host. `say` gets a line for each step."""

    def __init__(self, config: ClusterConfig, locations: Locations, say: Callable[[str], None]) -> None:
        self._config = config
        self._locations = locations
        self._say = say

    def status(self) -> Status:
        """The detailed status, with the settings in force and what each node uses as `settings`."""
        with Admin(self._config, self._locations) as cluster:
            found: dict[str, Any] = cluster.ask_within(ANSWER_S, "status", verbose=True)
            return {**found, "settings": cluster.ask_within(ANSWER_S, "settings")}

    def propose(self, change: Change, before: Status, file: str = "") -> int:
        """Let the cluster use other settings, and return their number.

        `before`: the status from which the change was made. `file`: the shared settings that cluster.toml has
        now, which this host's nodes then do not take for a later change when they start again.
        ClusterError, and nothing has changed, if another command was faster.
        """
        folder, number = self._locations.cluster_dir, change.replaces
        running = read_settings(folder)
        # This host's part comes first, because its nodes can restart as soon as the cluster has the change.
        with ExitStack() as on_refusal:
            for node in running if file else ():
                on_refusal.callback(self._tell_file, node, stored_settings(folder / node).file)
                self._tell_file(node, file)
            if change.of_host:
                on_refusal.callback(write_settings, folder, running)
                write_settings(folder, dict.fromkeys(running, change.config))
            if change.text != before["settings"]["text"]:
                with Admin(self._config, self._locations) as cluster:
                    number = cluster.ask("settings.propose", text=change.text, number=number)["number"]
            on_refusal.pop_all()
        return number

    def _tell_file(self, node: str, text: str) -> None:
        alone = replace(self._config, local=replace(self._config.local, node=node))
        with suppress(ClusterError), Admin(alone, self._locations) as cluster:
            cluster.ask("settings.file", text=text)

    def follow(self, change: Change, before: Status, number: int) -> None:
        """Wait until the nodes have restarted since `before`, and are complete with the proposed settings.

        ClusterError if one fails, if another change came into force, or if nothing happens for too long.
        """
        rank = number, digest_of(change.text)
        left, begun = list(change.nodes), dict[str, float]()
        last, since, is_shown = ("", 0, 0), time.monotonic(), False
        while left:
            status, now = self._look(), time.monotonic()
            what = NO_ANSWER
            if status is not None and not is_behind(status, rank):
                what = ""
                for node in [*left]:
                    if node not in begun and has_restarted(before, status, node):
                        begun[node] = now
                        self._say(f"{node}: restarting")
                    missing = not_complete(status, node) if node in begun else waits(status, node)
                    if node in begun and not missing:
                        left.remove(node)
                        self._say(f"{node}: runs with the new settings, after {now - begun[node]:.1f} s")
                    what = what or missing
            if (progress := (what, len(begun), len(left))) != last:
                last, since, is_shown = progress, now, False
            elif now - since >= (BACK_S if begun.keys() & {*left} else BEGIN_S):
                raise ClusterError(f"{what or 'no node restarts'}. {CONTINUES}")
            elif now - since >= SHOWN_S and what and not is_shown:
                self._say(what)
                is_shown = True
            time.sleep(POLL_INTERVAL_S)

    def _look(self) -> Status | None:
        """The status; None while no process answers."""
        try:
            return self.status()
        except ClusterError:
            return None


# --- what `status` says; pure ----------------------------------------------------------------------------


def is_behind(status: Status, rank: tuple[int, str]) -> bool:
    """Whether the node that has answered does not know these settings yet. ClusterError if others are in
    force than those of this command."""
    found = status["settings"]["number"], status["settings"]["digest"]
    if found > rank:
        raise ClusterError(
            "another change of the settings came into force at the same time, and counts instead of this "
            "one. Look at the difference, and run `cs-cluster apply` again"
        )
    return bool(found < rank)


def waits(status: Status, node: str) -> str:
    """Why a node has not restarted yet, or ""."""
    why = status["settings"]["nodes"].get(node, {}).get("waits", "")
    return f"{node} waits: {why}" if why else ""


def has_restarted(before: Status, now: Status, node: str) -> bool:
    """Whether all processes of a node have started again since `before`. A worker that was not wanted for a
    moment counts its restarts anew."""
    starts = {(row["name"], row["pid"], row["restarts"]) for row in processes_of(before, node)}
    rows = {(row["name"], row["pid"], row["restarts"]) for row in processes_of(now, node)}
    return bool(rows) and not rows & starts


def not_complete(status: Status, node: str) -> str:
    """What a restarted node lacks to work with the settings in force, or "". ClusterError if waiting cannot
    help."""
    settings = status["settings"]
    use = settings["nodes"].get(node)
    rows = processes_of(status, node)
    failed = [f"{row['name']} {row['reason']}" for row in rows if row["state"] == "failed"]
    if use is not None and use["turn"] == "failed":
        failed = ["it could not start with them, and uses the former ones"]
    if failed:
        raise ClusterError(
            f"{node} is not complete again: {failed[0]}. The nodes after it keep their settings. Correct "
            "cluster.toml and run `cs-cluster apply`, or run `cs-cluster apply --undo`"
        )
    if use is None or use["running"] != settings["digest"]:
        return f"{node} has not restarted yet"
    return lacks(status, node) or (f"{node} gets its groups back" if use["turn"] else "")
