"""A primary's plugin commands, with the real dry run, on a group of a `TestWorld`."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import msgpack

from connserver.cluster.admin_api.plugins import STILL_CHECKING
from connserver.cluster.messages import AdminReply, AdminRequest, Image
from connserver.config import load_cluster
from connserver.errors import ClusterError
from connserver.plugin.package import pack
from connserver.testing import TestWorld
from partition.process.plugin_commands import PluginCommands
from partition.versions.version_manager import new_version_manager
from tests.support.plugin_folders import plugin_folder

CHECK, PRELOAD, SWITCH = "replica.plugin.check", "replica.plugin.preload", "worker.plugin.set"


class Worker:
    """The primary of group 0, which has the player `ann`."""

    def __init__(self, folder: Path, loop: asyncio.AbstractEventLoop, source: str) -> None:
        self.folder, self.run, self.replies = folder, loop.run_until_complete, asyncio.Queue()
        self.world = TestWorld([plugin_folder(folder / "mine", "mine", source)], groups=2)
        (folder / "cluster.toml").write_text('[[nodes]]\nname = "n1"\n[[plugins]]\npath = "mine"\n')
        group = self.group = self.world._cluster.groups[0]
        self.versions = self.restarted()
        self.versions.store_plugin_set(group.store, group.system_objects)
        self.name, self.ann = next(
            (name, player) for name in "abcdefgh" if (player := self.world.login(name)).group == 0
        )
        primary = Mock(group=group, run_command=self._run_command)
        self.commands = PluginCommands(
            loop,
            self.versions,
            backup=lambda: group,
            active=lambda: Mock(primary=primary, use=lambda new: group.use(new.table)),
            reply=self.replies.put_nowait,
            refused=Mock(),
            changed=Mock(),
            level=lambda: group.dispatcher.level,
        )

    def restarted(self):
        versions = new_version_manager(load_cluster(self.folder / "cluster.toml"), self.folder / "n1", 0)
        versions.load_from(self.group.store)
        return versions

    def image_with(self, fields):
        """Return a dormant player's stored form, with exactly these fields."""
        return Image(1 << 20, "player", 1, msgpack.packb(fields))

    def _run_command(self, number, operate):
        try:
            self.replies.put_nowait(AdminReply(number, operate(), ""))
        except ClusterError as error:
            self.replies.put_nowait(AdminReply.failure(number, error))

    def ask_once(self, command, code, action="reload", **more):
        arguments = {"action": action, "name": "mine", "group": 0, **more}
        if code:
            arguments["code"] = pack(plugin_folder(self.folder / "next", "mine", code, version="2")).data
        self.commands.execute(
            AdminRequest(1, command, arguments | ({} if command == SWITCH else {"node": "n1"}))
        )
        return self.run(self.replies.get())

    def ask(self, *request, **more):
        while STILL_CHECKING in (reply := self.ask_once(*request, **more)).error:
            pass
        return reply
