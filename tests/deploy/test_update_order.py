"""Releases that follow each other on a real server, whose environments have different libraries."""

from __future__ import annotations

import json
import sysconfig
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.compatibility.releases import Release
from tests.deploy import test_deploy_command as harness
from tests.deploy.server import install
from tests.deploy.test_deploy_command import Machine, machine  # noqa: F401 - a fixture

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

PLUGIN = """
from connserver import Object, Plugin
plugin = Plugin("{name}", "1")
@plugin.kind("{name}", schema={schema})
class Thing(Object):
    f{schema}: {type} = {type}()
@plugin.internal(create=True)
def add(ctx, me: Thing):
    me.f{schema} += 1
    return [{library}, {schema}, me.f{schema}]
@plugin.http("POST", "/{name}")
def post(ctx, request):
    return ctx.call(ctx.objects.named(Thing, "first"), add)
for to in range(2, {schema} + 1):
    plugin.migrate(Thing, to=to, renamed={{f"f{{to - 1}}": f"f{{to}}"}})
"""
FAILS_IN_WORKERS = "assert '/var/lib/' not in __file__\n"
FAILS_AT_START = "import os\nassert os.getuid() == 0 or 'CS_STATE_DIR' not in os.environ\n"
UNCHANGED, UNDONE = "Nothing that runs was changed", "The previous version is serving"


class Version(NamedTuple):
    """A release of a game with two plugins. Versions of the `library` are incompatible; 0 is none."""

    library: int = 0
    schema: int = 1
    guild_type: str = "int"
    guild_code: str = ""
    storage: str = ""


class Game:
    """Deploys versions, and checks after each that no call was lost."""

    def __init__(self, server: Machine) -> None:
        self.server, self.calls = server, 0
        self.wanted = self.serving = Version()

    def install(self, folder: Path) -> Path:
        python = install(folder)
        if library := self.wanted.library:
            (site,) = folder.glob("lib/python*/site-packages")
            (site / "dice.py").write_text(f"roll{library} = print\n")
            (site / f"dice-{library}.dist-info").mkdir()
            (site / f"dice-{library}.dist-info/METADATA").write_text(f"Name: dice\nVersion: {library}\n")
        return python

    def deploy(self, version: Version, *expected: str) -> None:
        """The output must have the `expected` texts in this order."""
        self.wanted, server, library = version, self.server, version.library
        settings = harness.SETTINGS.replace("[storage]", f"[storage]\n{version.storage}")
        server.write("cluster.toml", f'{settings}[[plugins]]\npath = "guild"\n')
        server.write("requirements.txt", f"dice=={library}" if library else "")
        vale = PLUGIN.format(name="vale", schema=version.schema, type="int", library=library)
        server.write("plugin/main.py", vale + (f"from dice import roll{library}" if library else ""))
        guild = PLUGIN.format(name="guild", schema=1, type=version.guild_type, library=0)
        server.write("guild/main.py", guild + version.guild_code)
        server.write(
            "guild/plugin.toml", (server.game / "plugin/plugin.toml").read_text().replace("vale", "guild")
        )
        fails = UNCHANGED in expected or UNDONE in expected
        print(output := server.deploy(status=int(fails)))
        for text in expected:
            _, found, output = output.partition(text)
            assert found, text
        self.serving, self.calls = self.serving if fails else version, self.calls + 1
        assert self._call("vale") == [self.serving.library, self.serving.schema, self.calls]
        assert self._call("guild") == [0, 1, self.calls]

    def _call(self, name: str) -> object:
        return json.loads(self.server.run(f"curl -sS -X POST http://127.0.0.1:9000/{name}"))


@pytest.fixture
def game(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Game:
    game = Game(request.getfixturevalue("machine"))
    monkeypatch.setattr(harness, "install", game.install)
    return game


TABLES = {
    "live": [
        (Version(1),),
        (Version(storage="idle_s = 600"), "Applying the settings", "Reloading", "Restarting"),
        (Version(1, 2, guild_type="str"), "--allow-harm", UNCHANGED),
        (Version(1, 2, guild_code=FAILS_IN_WORKERS), "Restarting", "Reloading", "Returning", UNDONE),
        (Version(1, 2), "Reloading"),
        (Version(1, 3), "Reloading"),
        (Version(), "This is skipped if", "Reloading", "Keeping the environment"),
        (Version(0, 3), "Reloading", "Restarting"),
    ],
    "stop": [
        (Version(1),),
        (Version(2, guild_type="str"), "--allow-harm", UNCHANGED),
        (Version(2, 2, guild_code=FAILS_AT_START), "Stopping", "Returning", UNDONE),
        (Version(2, 2, storage="idle_s = 600"), "STOP the game", "Taking a backup", "Stopping"),
        (Version(1), "down=True", "declare them in this version", UNCHANGED),
    ],
}


@pytest.mark.parametrize("table", TABLES)
def test_releases_follow_each_other(game, table):
    for row in TABLES[table]:
        game.deploy(*row)


def test_a_server_of_release_0_6_0_gets_a_new_setting_while_a_library_is_removed(game):
    server = game.server
    source = Release.unpacked("0.6.0", server.folder / "release").folder
    game.deploy(Version(1))
    # Start over with the same files, in an environment that has the release.
    server.run("cs-cluster service remove && rm -r /var/lib/connserver")
    (paths,) = server.home.glob("environments/*/lib/*/site-packages/source.pth")
    paths.write_text(f"{source}\n{sysconfig.get_path('purelib')}\n")
    server.run(f"cd {harness.HOME}/game && cs-cluster service install --yes")
    game.calls, setting = 0, "history_max_bytes = 5000000000"
    game.deploy(Version(0, 2, guild_code=FAILS_IN_WORKERS, storage=setting), "Reloading", UNDONE)
    game.deploy(Version(0, 2, storage=setting), "Reloading", "Restarting", "Applying the settings")
    assert setting in server.run("cs-cluster config show")
