"""What `deploy` sends and refuses, and how the server exchanges files. See also tests/deploy."""

from __future__ import annotations

import ast
import errno
import re
import signal
import subprocess
import sys
import zipfile
from base64 import b64encode
from contextlib import nullcontext
from hashlib import sha256
from importlib import metadata, resources
from io import BytesIO
from pathlib import Path
from unittest.mock import MagicMock, Mock

import msgspec
import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from connserver import system
from connserver.admin.backup.attachments import append_attachments
from connserver.admin.backup.extract import extract_backup
from connserver.admin.deploy import plan as planning
from connserver.admin.deploy import upload
from connserver.admin.deploy.backup_source import RestoreRequest
from connserver.admin.deploy.game_files import game_files
from connserver.admin.deploy.layout import BACKUP, RECORD, Manifest, Provenance, Record
from connserver.admin.deploy.order import Facts
from connserver.admin.deploy.plan import describe_plan
from connserver.admin.deploy.scripts import script
from connserver.admin.deploy.server import preparation, restoring
from connserver.admin.deploy.server.commands import Commands
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.membership import with_cluster_nodes
from connserver.admin.deploy.server.preparation import COMPLETE, remove_other_environments
from connserver.admin.deploy.ssh import Server
from connserver.admin.deploy.survey import OLDEST_PYTHON
from connserver.admin.deploy.wheel import LOCKS, build_wheel, installed_files, locked_versions
from connserver.admin.host.checks.production_settings import setting_advice
from connserver.admin.operations import ignore
from connserver.admin.restore.fetched import Fetched
from connserver.admin.restore.source import Selection
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.plugins import ClusterPlugins, WorkerPlugin
from connserver.cluster.feature_levels import KNOWN
from connserver.config.load import load_for_other_host
from connserver.errors import ClusterError
from connserver.plugin.package import folder_digest
from connserver.plugin.requirements import applies
from tests.support.deployment import plan_deployment
from tests.support.status import cluster_status

SETTINGS = """\
[cluster]
name = "vale"
[gateway]
files = "web"
[auth]
provider = "hmac"
secret_file = "web/login.key"
[rooms]
open = false
[https]
domain = "game.test"
[[plugins]]
path = "plugin"
"""
GAME = {
    "cluster.toml": SETTINGS,
    "plugin/plugin.toml": 'name = "vale"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n',
    "plugin/main.py": "",
    "web/index.html": "",
    "web/login.key": "k" * 40,
}
FRESH = {"system": "Debian", "apt": "/usr/bin/apt-get", "systemd": "yes", "python": "Python 3.13.5"}
FRESH |= dict.fromkeys(("command", "data", "environments", "record", "services", "listening"), "")
HTTPS = "   0: 00000000:01BB 00000000:0000 0A 00000000:00000000 00:00000000 00000000   999  0 4711 1"
OTHER_GAME = "/etc/systemd/system/connserver-dale.service"


def write(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text.encode())
    return folder


def read(folder: Path) -> dict[str, str]:
    return {
        file.relative_to(folder).as_posix(): file.read_text() for file in folder.rglob("*") if file.is_file()
    }


class SurveyedServer(Server):
    def __init__(self, **fields: str) -> None:
        super().__init__("root@server")
        self.fields = FRESH | fields

    def read(self, script: str, *arguments: str) -> bytes:
        return "".join(f"{key}={value}\0" for key, value in self.fields.items()).encode()


@pytest.fixture
def plan(tmp_path, monkeypatch):
    monkeypatch.setattr(planning, "installed_files", lambda: {"connserver/__init__.py": b""})

    def plan(files: dict[str, str] | None = None, **fields: str):
        config = load_for_other_host(write(tmp_path, GAME | (files or {})) / "cluster.toml")
        return plan_deployment(config, SurveyedServer(**fields), None, force=False, show=ignore)

    return plan


@pytest.mark.parametrize(
    ("name", "is_current", "expected"),
    [
        ("vale", True, []),
        ("vale", False, ["Switch the plugin vale from 0"]),
        ("dale", False, ["Detach the plugin dale.", "Attach the plugin vale."]),
    ],
)
def test_the_plan_compares_plugins_with_those_that_run(plan, tmp_path, name, is_current, expected):
    digest = folder_digest(write(tmp_path, GAME) / "plugin") if is_current else "earlier"
    row = WorkerPlugin(
        name, "0", digest, "attached", "", "", "/opt/connserver-vale/game/plugin", "n1", 0, True
    )
    status = to_document(cluster_status()) | to_document(ClusterPlugins([row], more=False))
    planned = plan(
        {"cluster.toml": SETTINGS.replace("[gateway]", "partition_groups = 1\n[gateway]")},
        command="python up /opt/connserver-vale/game/cluster.toml --service",
        status=msgspec.json.encode(status).decode(),
    )
    steps = [step.partition(" (")[0] for step in describe_plan(planned) if "the plugin" in step]
    assert steps == expected


def test_only_what_the_server_needs_is_sent_and_secrets_are_set_apart(tmp_path):
    private = ["local.toml", ".env", "notes.txt", "plugin/.env", "plugin/__pycache__/a.pyc", "web/ann.player"]
    libraries = {
        "requirements.txt": "-r more.txt\nvendor/own.whl\n",
        "more.txt": "chess",
        "vendor/own.whl": "",
    }
    write(tmp_path, GAME | dict.fromkeys(private, "private") | libraries)
    files = game_files(load_for_other_host(tmp_path / "cluster.toml"))
    assert files.public.keys() == {*GAME, *libraries} - {"web/login.key"}
    assert (files.libraries, [*files.secrets]) == (sorted(libraries), ["web/login.key"])


@pytest.mark.parametrize(
    ("old", "new", "fields", "message"),
    [
        ('"hmac"', '"anonymous"', {}, "anyone can log in"),
        ('"web"', '"dist"', {}, "there is no directory"),
        (
            'path = "plugin"',
            'path = "plugin"\n[[nodes]]\nname = "a"\nhost = "10.0.0.1"',
            {},
            "several machines",
        ),
        ("web/login.key", "lost.key", {}, "neither here nor on the server"),
        ("", "", {"python": "Python 3.10.12"}, "Python 3.10 is too old"),
        ("", "", {"systemd": ""}, "without apt or systemd"),
        ("", "", {"command": "python --cluster /etc/connserver/cluster.toml up"}, "installed by hand"),
        ("", "", {"listening": HTTPS}, "already uses port 443. Stop the program"),
        ("", "", {"listening": HTTPS, "services": OTHER_GAME}, "It runs dale.* change it back"),
    ],
)
def test_a_deployment_that_cannot_work_is_refused_before_any_upload(plan, old, new, fields, message):
    with pytest.raises(ClusterError, match=message):
        plan({"cluster.toml": SETTINGS.replace(old, new)}, **fields)


def test_a_cluster_secret_never_joins_existing_game_data(plan):
    assert "cluster.secret" in plan().secrets
    assert "cluster.secret" not in plan({"cluster.secret": "s" * 40}, data="n1/placement").secrets


def test_the_plan_mentions_another_game_and_a_different_cluster_secret(plan):
    server = {"services": OTHER_GAME, f"{'0' * 64}  ./cluster.secret\0": ""}
    steps = " ".join(describe_plan(plan({"cluster.secret": "s" * 40}, **server)))
    assert "vale would be a separate game" in steps
    assert "download /opt/connserver-vale/game/cluster.secret" in steps


@pytest.mark.posix("creates symbolic links")
def test_links_among_the_web_files_neither_loop_nor_vanish_silently(plan, tmp_path):
    write(tmp_path, {"web/a/one": "", "web/b/two": "", "art/tree.png": ""})
    for name, target in {"a/b": "../b", "b/a": "../a", "a/top": "..", "art": "../art"}.items():
        (tmp_path / "web" / name).symlink_to(target)
    planned = plan()
    web = {name.removeprefix("web/") for name in planned.digests if name.startswith("web/")}
    assert web == {"index.html", "a/one", "a/b/two", "b/two", "b/a/one"}
    assert "art (a link that leads outside the directory)" in " ".join(describe_plan(planned))


def test_only_new_libraries_need_a_new_environment(plan):
    first = plan()
    assert "on the server only" in [*describe_plan(first)][-1]
    built = f"/opt/connserver-vale/environments/{first.environment}/.complete"
    assert not plan({"plugin/main.py": "# edited"}, environments=built).connserver
    assert plan({"requirements.txt": "chess"}, environments=built).connserver


@pytest.mark.parametrize("destination", ["-oProxyCommand=x", "root@a b", ""])
def test_a_destination_is_never_an_option(destination):
    with pytest.raises(ClusterError, match="not a destination"):
        Server(destination)


@pytest.mark.slow
def test_the_wheel_has_the_code_and_the_requirements():
    wheel = zipfile.Path(BytesIO(build_wheel(installed_files())))
    packed = metadata.PathDistribution(next(path for path in wheel.iterdir() if "dist-info" in path.name))
    assert packed.requires == metadata.requires("connserver")
    assert {"gateway/server.py", "connserver/admin/deploy/install.sh"} <= {*map(str, packed.files)}
    assert all((wheel / "connserver/admin/deploy" / name).exists() for name in LOCKS)


def test_the_locks_have_all_that_a_server_needs():
    needed = [Requirement(line) for line in metadata.requires("connserver")]
    locked = locked_versions()
    for each in (each for each in needed if applies(each, ["world", "providers"])):
        assert locked[canonicalize_name(each.name)] in each.specifier


def test_several_machines_cannot_be_interrupted_while_they_are_stopped():
    protected = set()

    def run(stage, *arguments, prefix):
        if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
            protected.add(msgspec.json.decode(arguments[0])[0])
        return "true"

    machine = Mock(facts=Facts(old_runs_in_new=False, new_runs_in_old=False), run=run)
    inherited = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert upload.activate([machine] * 3, Mock())
    finally:
        signal.signal(signal.SIGINT, inherited)
    assert protected == {"stop", "check", "start", "await"}


def test_a_closed_pipe_on_windows_is_not_blamed_on_the_files():
    pipe = Mock(write=Mock(side_effect=OSError(errno.EINVAL, "Invalid argument")))
    with pytest.raises(BrokenPipeError):
        upload._send([("name", b"content", 0o644)], Mock(), pipe)


@pytest.mark.posix("servers run Linux")
class TestGameDirectory:
    OLD = {"cluster.toml": "1", "web/same": "=", "web/a": "a file", "web/b/c": "in a directory"}
    NEW = {"cluster.toml": "2", "web/same": "=", "web/a/c": "in a directory", "web/b": "a file"}

    @pytest.fixture(autouse=True)
    def home(self, tmp_path, monkeypatch):
        monkeypatch.setattr(system, "sync_disks", lambda: None)
        self.home, self.uploads = tmp_path, 0
        first = self.staged(self.OLD, secret="old")
        first.switch()
        first.commit()
        write(tmp_path / "game", {"local.toml": "own"})

    def staged(self, files: dict[str, str], secret: str = "new", **options) -> GameDirectory:
        self.uploads += 1
        present = read(self.home / "game")
        digests = {name: sha256(text.encode()).hexdigest() for name, text in files.items()}
        manifest = msgspec.json.encode(
            Manifest(files=digests, secrets=["key"], allow_deletion=False, **options)
        )
        changed = {f"game/{name}": text for name, text in files.items() if present.get(name) != text}
        upload = {"manifest.json": manifest.decode(), "game/key": secret, **changed}
        game = GameDirectory(write(self.home / "uploads" / str(self.uploads), upload))
        game.stage()
        return game

    def test_a_switch_and_its_undoing_leave_the_servers_own_files(self):
        game, own = self.staged(self.NEW), {"key": "old", "local.toml": "own"}
        with game.with_own_files():
            assert read(game.staged)["local.toml"] == "own"
        game.switch()
        assert read(game.path) == self.NEW | own
        GameDirectory(game.upload).restore()  # each step can have a process of its own
        assert read(game.path) == self.OLD | own and not game.is_switched
        GameDirectory(game.upload).switch()
        assert read(game.path) == self.NEW | own and game.is_switched

    def test_a_deployment_after_a_power_failure_removes_the_files_of_both_versions(self):
        self.staged(self.NEW).switch()
        game = self.staged({"cluster.toml": "3"})
        game.switch()
        assert read(game.path) == {"cluster.toml": "3", "key": "old", "local.toml": "own"}

    def test_a_replaced_secret_keeps_its_mode_and_returns_with_the_previous_version(self):
        key = self.home / "game/key"
        key.chmod(0o640)
        game = self.staged(self.NEW, replaced_secrets=("key",))
        game.switch()
        assert key.read_text() == "new"
        assert key.stat().st_mode & 0o777 == 0o640
        game.restore()
        assert key.read_text() == "old"
        game.switch()
        game.commit()
        self.staged(self.OLD, secret="other").switch()
        assert key.read_text() == "new"

    def test_a_deployment_since_the_plan_is_not_overwritten_unless_it_was_undone(self):
        anns = Provenance(time="noon", checkout="ann@laptop:/vale")
        game = self.staged(self.NEW, provenance=anns)
        game.switch()
        game.record_requirements({})
        self.staged(self.OLD, follows=anns)
        with pytest.raises(ClusterError, match="just deployed at noon from ann@laptop"):
            self.staged(self.OLD)
        game.restore()
        self.staged(self.OLD)

    def test_a_file_that_changes_meanwhile_is_noticed(self):
        game = self.staged(self.NEW)
        (game.path / "web/same").write_text("edited")
        with pytest.raises(ClusterError, match="web/same has changed"):
            game.stage()


def test_failed_deployments_leave_only_one_environment_behind(tmp_path: Path) -> None:
    for name in ("serving", "failed", "failed again", "serving"):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / COMPLETE).touch()
        (tmp_path / "half built").mkdir()
        remove_other_environments(tmp_path, tmp_path / name / "bin/python", tmp_path / "serving/bin/python")
    assert {path.name for path in tmp_path.iterdir()} == {"serving", "failed again"}


def test_the_environment_of_the_last_release_is_kept_until_the_next_change(tmp_path: Path) -> None:
    write(tmp_path, {"former/.complete-3.11": "", f"serving/{COMPLETE}": ""})
    serving = tmp_path / "serving/bin/python"
    remove_other_environments(tmp_path, serving, serving)
    assert (tmp_path / "former/.complete-3.11").exists()
    remove_other_environments(tmp_path, tmp_path / "next/bin/python", serving)
    assert {path.name for path in tmp_path.iterdir()} == {"serving"}


@pytest.mark.parametrize(
    "name", ["storage/conda.py", "admin/deploy/server/status_probe.py", "admin/plugins/probe.py"]
)
def test_scripts_for_the_servers_own_python_have_its_syntax(name: str) -> None:
    """The probes run there while 0.9.0 is serving."""
    ast.parse((resources.files("connserver") / name).read_text("utf-8"), feature_version=OLDEST_PYTHON)


@pytest.mark.linux("a server with a domain")
def test_a_release_that_lacks_a_library_is_refused_with_the_reason(tmp_path, capsys):
    write(tmp_path, GAME | {"plugin/main.py": "import nosuchlib"})
    (tmp_path / "web/login.key").chmod(0o600)
    with pytest.raises(ClusterError):
        Commands(Path(sys.executable), tmp_path).run("check", "--production")
    assert "list libraries in requirements.txt, and deploy again" in capsys.readouterr().out


@pytest.mark.parametrize("machines", [1, 3])
def test_a_deployment_to_three_machines_does_not_advise_three(tmp_path, monkeypatch, capsys, machines):
    for name in (
        *("with_cluster_nodes", "service_of", "remove_other_environments", "_complete_environment"),
        *("_compile_plugins", "load_cluster", "deletions_at_start"),
    ):
        monkeypatch.setattr(preparation, name, Mock(return_value=None))
    staged = write(tmp_path / "a/game", GAME)
    advice = [each.message for each in setting_advice(load_for_other_host(staged / "cluster.toml"))]
    monkeypatch.setattr(Commands, "_start", Mock(return_value=nullcontext(Mock(stdout=advice, returncode=0))))
    manifest = Manifest(files={}, secrets=[], allow_deletion=False, machines=machines)
    preparation.prepare(MagicMock(upload=staged.parent, staged=staged, manifest=manifest))
    assert ("grow to three" in capsys.readouterr().out) == (machines == 1)


@pytest.mark.parametrize(("level", "is_final"), [(KNOWN, False), (KNOWN - 1, True), (None, True)])
def test_the_plan_says_that_an_upgrade_is_final(plan, level, is_final):
    status = msgspec.json.encode(to_document(cluster_status(level=level))).decode() if level else ""
    planned = plan(command="python up /opt/connserver-vale/game/cluster.toml --service", status=status)
    assert ("is final. That backup is the only way back" in " ".join(describe_plan(planned))) == is_final


def test_the_plan_announces_no_pause_for_three_machines(plan):
    home = "/opt/connserver-vale"
    command = f"{home}/environments/old/bin/python --cluster {home}/game/cluster.toml up"
    steps = " ".join(describe_plan(plan(command=command)))
    assert "With fewer than three machines, players wait" in steps


@pytest.mark.posix("runs a shell")
def test_libraries_that_need_no_download_are_not_counted_as_none():
    function = re.search(r"(?s)summarize_pip\(\).*?\n}", script("install.sh"))[0]
    pip = b"Processing /wheels/chess.whl\nInstalling collected packages: chess\n"
    assert (
        subprocess.check_output(["sh", "-c", f"{function}; summarize_pip"], input=pip)
        == b"  unpacking the libraries\n"
    )


def test_a_restore_learns_the_libraries_of_versions_that_were_rolled_back(tmp_path, monkeypatch):
    former = {"two": ["dice==1"], "three": ["dice==1"]}
    write(tmp_path, {RECORD: msgspec.json.encode(Record(requirements=former)).decode(), COMPLETE: ""})
    file = write(tmp_path / "game", GAME) / "cluster.toml"
    backup = write(tmp_path / "uploads/a", {BACKUP: "PGDMP"}) / BACKUP
    with backup.open("r+b") as stream:
        append_attachments(stream, load_for_other_host(file), Mock(), web_files=False)
    assert not extract_backup(backup, file, progress := Mock(), adapt=True).written
    assert "may still need dice==1, for" in progress.say.call_args.args[0]

    for name in ("with_cluster_nodes", "service_of", "remove_other_environments", "_complete_environment"):
        monkeypatch.setattr(preparation, name, Mock(return_value=None))
    monkeypatch.setattr(preparation, "receive_backup", Mock())
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    preparation.prepare(game := Mock(upload=backup.parent, home=tmp_path, record=Record()))
    game.record_requirements.assert_called_once_with(former)
    preparation._complete_environment.assert_called_once()


def test_a_repeated_restore_skips_only_the_backup_that_is_loaded(monkeypatch):
    def is_skipped(loaded, request):
        order = Mock(new_from=str(loaded.selection), leave_out=loaded.leave_out, source=loaded.fetched)
        monkeypatch.setattr(restoring, "read_journal", Mock(return_value=Mock(order=order)))
        try:
            restoring._require_restored(Mock(), request)
        except ClusterError:
            return False
        return True

    def file(time):
        return RestoreRequest(Selection("game.backup"), fetched=Fetched("game.backup", time))

    def remote(time, at="", leave_out=()):
        return RestoreRequest(Selection("offsite:", at), leave_out, Fetched("offsite:", time, "0123abcd"))

    assert is_skipped(file(1), file(1))
    assert not is_skipped(file(1), file(2))
    assert is_skipped(remote(1), remote(2))
    assert not is_skipped(remote(1), remote(1, at="2h"))
    assert not is_skipped(remote(1), remote(1, leave_out=("all",)))


def test_the_extracted_settings_of_several_machines_are_restored_on_one(plan, tmp_path):
    text = SETTINGS + "".join(
        f'[[nodes]]\nname = "n{n}"\nhost = "10.0.0.{n}"\ngateways = []\n' for n in (2, 3)
    )
    config = load_for_other_host(
        write(tmp_path, GAME | {"cluster.toml": text, BACKUP: "PGDMP"}) / "cluster.toml"
    )
    assert plan_deployment(config, SurveyedServer(), tmp_path / BACKUP, force=False, show=ignore).drops_nodes
    with_cluster_nodes(Mock(staged=tmp_path, path=tmp_path / "none", manifest=Mock(drops_nodes=True)))
    staged = load_for_other_host(config.file)
    assert [node.host for node in staged.nodes] == ["127.0.0.1"] and staged.https == config.https
    assert plan({"cluster.toml": text}, settings=b64encode(config.file.read_bytes()).decode()).drops_nodes
