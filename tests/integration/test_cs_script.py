"""The `cs` script: when it creates .venv, and that an interrupted installation does not count.

Most tests use a fake Python, which is fast. One installs everything, in a path with a space, with only PATH
in the environment, if the tree's own installation does not show that already.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts.installer import REQUIRED_PYTHON
from scripts.installer.environment import Environment
from scripts.installer.pythons import describe
from tests.support.plugin_folders import write_files

pytestmark = [pytest.mark.integration, pytest.mark.posix("the fake Python is a shell script")]

ROOT = Path(__file__).resolve().parents[2]
TREE = (
    "cs",
    "pyproject.toml",
    "requirements",
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "cluster.toml",
    "connserver",
    "connserver_plugins.py",
    "gateway",
    "partition",
    "gossip",
    "docs",
    "scripts/installer",
    "SECURITY.md",
)
WAIT_S = 60

# A fake Python for `cs`. It runs the real installer, but only pretends to create a virtual environment. Files
# beside the script control it: `no-venv` (the venv module is missing), `pip-fails`, `pip-hangs` (a pipe).
FAKE_PYTHON = """#!/bin/sh
here={here}
case "$*" in
  "-c "*) ;;
  "-I -c "*)
    if [ -e "$here/no-venv" ]; then venv=false; else venv=true; fi
    printf '{"path":"%s","version":[3,15],"platform":"linux-x86_64","glibc":[],"has_venv":%s}' "$0" $venv ;;
  "-I -m venv "*)
    echo "$*" >>"$here/calls"
    mkdir -p "$4/bin"
    cp "$0" "$4/python" && mv "$4/python" "$4/bin/python"  # a concurrent `cs` would run half a copy
    printf '#!/bin/sh\\nprintf "%%s\\\\n" "$PWD" "$@"\\n' >"$4/bin/cs-cluster"
    chmod +x "$4/bin/cs-cluster" ;;
  *" -m pip "*)
    echo "$*" >>"$here/calls"
    if [ -p "$here/pip-hangs" ]; then read -r _ <"$here/pip-hangs"; fi
    [ ! -e "$here/pip-fails" ] ;;
  "-m pytest"*) printf '%s\\n' "$PWD" "$@" ;;
  *) exec {python} -S "$@" ;;
esac
"""


class Tree:
    """A source tree with `cs` and a fake Python."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "a tree with spaces"
        self.tools = folder / "tools"
        self.root.mkdir()
        self.tools.mkdir()
        for name in ("cs", "pyproject.toml"):
            shutil.copy(ROOT / name, self.root / name)
        shutil.copytree(ROOT / "requirements", self.root / "requirements")
        (self.root / "scripts").symlink_to(ROOT / "scripts")
        python = self.tools / "fake-python"
        python.write_text(
            FAKE_PYTHON.replace("{here}", f"'{self.tools}'").replace("{python}", f"'{sys.executable}'")
        )
        python.chmod(0o755)
        self.started: list[subprocess.Popen[str]] = []

    def start(
        self, *arguments: str, cwd: Path | None = None, path: str = "/usr/bin:/bin", **environment: str
    ) -> subprocess.Popen[str]:
        """Start `cs` in its own process group."""
        process = subprocess.Popen(
            ["sh", str(self.root / "cs"), *arguments],
            env={"PATH": path, "PYTHON": str(self.tools / "fake-python"), **environment},
            cwd=cwd or self.root,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.started.append(process)
        return process

    def run(
        self, *arguments: str, cwd: Path | None = None, path: str = "/usr/bin:/bin", **environment: str
    ) -> tuple[int, str, str]:
        """Run `cs`; returns status, standard output and standard error."""
        process = self.start(*arguments, cwd=cwd, path=path, **environment)
        out, errors = process.communicate(timeout=WAIT_S)
        return process.returncode, out, errors

    def calls(self, what: str) -> int:
        """How often the fake Python was called for this."""
        calls = self.tools / "calls"
        return calls.read_text().count(what) if calls.exists() else 0

    def hang_pip(self) -> Path:
        """Let pip wait until something is written to the returned pipe."""
        pipe = self.tools / "pip-hangs"
        os.mkfifo(pipe)
        return pipe

    def pretend_to_run(self) -> subprocess.Popen[bytes]:
        """Start a process that looks like one of a cluster from this tree."""
        words = [str(self.root / ".venv/bin/python"), "-c", "input()", "connserver.supervisor.forkserver"]
        return subprocess.Popen(words, executable=sys.executable, stdin=subprocess.PIPE)

    def stop(self) -> None:
        """End the processes that a failed test has left."""
        for process in self.started:
            try:
                os.killpg(process.pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
            process.communicate(timeout=WAIT_S)


@pytest.fixture
def tree(tmp_path: Path) -> Iterator[Tree]:
    created = Tree(tmp_path)
    yield created
    created.stop()


def wait_for_line(process: subprocess.Popen[str], word: str) -> str:
    """Read the output of a process up to the line with this word."""
    assert process.stderr is not None
    for line in process.stderr:
        if word in line:
            return line
    raise AssertionError(f"{word!r} was never said")


def test_only_the_first_call_installs(tree: Tree) -> None:
    status, out, errors = tree.run("status", "--json", "two words")
    assert status == 0, errors
    assert out.splitlines() == [str(tree.root), "status", "--json", "two words"]
    assert "installing into" in errors
    status, out, errors = tree.run("status")
    assert (status, errors) == (0, "")
    assert tree.calls("-m venv") == 1
    assert tree.calls("-m pip") == 2


def test_packages_are_checked_by_the_hashes_of_the_lock_file(tree: Tree) -> None:
    tree.run("status")
    calls = (tree.tools / "calls").read_text().splitlines()
    assert any("--require-hashes" in call and "requirements/base.lock" in call for call in calls)


def test_relative_paths_resolve_against_the_working_directory(tree: Tree, tmp_path: Path) -> None:
    status, out, errors = tree.run("check", "cluster.toml", cwd=tmp_path)
    assert status == 0, errors
    assert out.splitlines() == [str(tmp_path), "check", "cluster.toml"]


def test_test_runs_pytest_in_the_tree(tree: Tree, tmp_path: Path) -> None:
    status, out, errors = tree.run("test", "-k", "a or b", cwd=tmp_path)
    assert status == 0, errors
    assert out.splitlines() == [str(tree.root), "-m", "pytest", "-k", "a or b"]


def test_test_in_a_game_runs_the_games_tests(tree: Tree) -> None:
    game = tree.root / "gems"
    game.mkdir()
    (game / "cluster.toml").touch()
    (tree.root / "cluster.toml").touch()
    assert tree.run("test", "-x", cwd=game)[1].splitlines() == [str(game), "test", "-x"]
    assert not tree.calls("requirements/dev.lock")
    assert tree.run("test")[1].splitlines() == [str(tree.root), "-m", "pytest"]


def test_a_newer_python_is_found_if_python3_is_too_old(tree: Tree) -> None:
    (tree.tools / "python3").symlink_to("/usr/bin/false")
    (tree.tools / "python3.15").symlink_to(tree.tools / "fake-python")
    status, _, errors = tree.run("status", path=f"{tree.tools}:/usr/bin:/bin", PYTHON="")
    assert status == 0, errors
    assert tree.calls("-m venv") == 1


def test_git_bash_gives_the_py_launcher_a_windows_path(tree: Tree) -> None:
    for name, text in (("cygpath", "echo C:/clone"), ("py", 'echo "$1 $3"')):
        (tree.tools / name).write_text(f"#!/bin/sh\n{text}\n")
        (tree.tools / name).chmod(0o755)
    result = tree.run("status", path=f"{tree.tools}:/usr/bin:/bin", PYTHON="", OS="Windows_NT")
    assert result == (0, "C:/clone/scripts/installer status\n", "")


def test_the_extra_of_a_game_survives_a_new_installation(tree: Tree) -> None:
    write_files(tree.root / ".venv", {".world": "", ".made-1-2": ""})  # as version 0.5 left them
    assert tree.run("test")[0] == tree.run("status")[0] == 0
    assert tree.run("--install-world") == (0, "", "cs: connserver[world] is installed\n")
    assert (tree.calls("requirements/world.lock"), tree.calls("-m venv")) == (1, 1)


def test_libraries_are_compiled_only_on_request(tree: Tree) -> None:
    assert tree.run("--compile", "status")[1].splitlines() == [str(tree.root), "status"]
    assert tree.calls("--only-binary") == 0
    tree.run("--install-debug")
    assert tree.calls("--only-binary") == 1


@pytest.mark.parametrize(
    ("before", "package", "status"),
    [("status", "world", 0), ("--install-world", "providers", 0), ("--install-world", "parts", 1)],
)
def test_a_join_is_repeated_with_the_extra_of_its_game(
    tree: Tree, before: str, package: str, status: int
) -> None:
    tree.run(before)
    join = f'mkdir -p plugin; echo "import connserver.{package}" >plugin/main.py; test -e ../.venv/.{package}'
    (tree.root / ".venv/bin/cs-cluster").write_text(f"#!/bin/sh\n{join}\n")
    (tree.root / "empty").mkdir()
    assert tree.run("node", "join", "host:1", "token", cwd=tree.root / "empty")[0] == status


@pytest.mark.parametrize(
    ("command", "calls"),
    [("up", "install up"), ("status", "status"), ("node join host:1 token", "node install node install")],
)
def test_a_games_libraries_are_installed_when_it_is_loaded(tree: Tree, command: str, calls: str) -> None:
    tree.run("status")
    program = 'echo "$1" >>calls; [ -e done ] || { [ "$1" = install ] && echo installed | tee done; }'
    (tree.root / ".venv/bin/cs-cluster").write_text(f"#!/bin/sh\n{program}\n")
    game = write_files(tree.root / "game", {"plugin/plugin.toml": "", "requirements.txt": "dice"})
    tree.run(*command.split(), cwd=game)
    assert (game / "calls").read_text().split() == calls.split()


def test_test_dependencies_are_installed_on_first_use(tree: Tree) -> None:
    """This also works while a cluster runs, because nothing that the cluster uses changes."""
    tree.run("status")
    running = tree.pretend_to_run()
    try:
        assert "requirements/dev.lock" not in (tree.tools / "calls").read_text()
        for _ in range(2):
            status, _, errors = tree.run("test")
            assert status == 0, errors
            assert tree.calls("requirements/dev.lock") == 1
        with (tree.root / "requirements/dev.lock").open("a") as lock:
            lock.write("# changed\n")
        assert tree.run("status")[0] == tree.run("test")[0] == 0
        assert (tree.calls("requirements/dev.lock"), tree.calls("-m venv")) == (2, 1)
    finally:
        running.kill()
        running.communicate()


def test_bytecode_is_cached(tree: Tree) -> None:
    """Even if the caller's environment disables caching, as many containers do."""
    tree.run("status")
    (tree.root / ".venv/bin/cs-cluster").write_text('#!/bin/sh\necho "${PYTHONDONTWRITEBYTECODE-kept}"\n')
    assert tree.run("status", PYTHONDONTWRITEBYTECODE="1") == (0, "kept\n", "")


@pytest.mark.parametrize("name", ["requirements/base.lock", "pyproject.toml"])
def test_a_changed_lock_file_triggers_a_reinstall(tree: Tree, name: str) -> None:
    before = (tree.root / name).read_text()
    tree.run("status")
    (tree.root / name).write_text(before + "\n# changed\n")
    tree.run("status")
    (tree.root / name).write_text(before)
    tree.run("status")
    assert tree.calls("-m venv") == 3


def test_a_moved_tree_triggers_a_reinstall(tree: Tree) -> None:
    tree.run("status")
    tree.root = tree.root.rename(tree.root.with_name("elsewhere"))
    status, out, _ = tree.run("status")
    assert (status, out.splitlines()[0]) == (0, str(tree.root))
    assert tree.calls("-m venv") == 2


def test_a_deleted_python_triggers_a_reinstall(tree: Tree) -> None:
    tree.run("status")
    (tree.root / ".venv/bin/python").unlink()
    assert tree.run("status")[0] == 0
    assert tree.calls("-m venv") == 2


def test_a_cluster_can_be_stopped_if_the_installation_fails(tree: Tree) -> None:
    tree.run("status")
    (tree.root / "requirements/base.lock").write_text("# changed\n")
    (tree.tools / "pip-fails").touch()
    assert tree.run("--cluster", "cluster.toml", "down")[0] == 0
    assert tree.calls("-m venv") == 1
    assert tree.run("status")[0] != 0


@pytest.mark.linux("elsewhere a cluster is recognized by the libraries that it has loaded")
def test_the_files_of_a_running_cluster_are_not_replaced(tree: Tree) -> None:
    tree.run("status")
    with (tree.root / "requirements/base.lock").open("a") as lock:
        lock.write("# changed\n")
    running = tree.pretend_to_run()
    try:
        status, _, errors = tree.run("status")
        assert status == 1 and "run `./cs upgrade` there" in errors
    finally:
        running.kill()
        running.communicate()
    assert tree.run("status")[0] == 0
    assert tree.calls("-m venv") == 2


@pytest.fixture
def outdated_tree(tree: Tree) -> Tree:
    """A tree that looks completely installed, but with a Python that is too old."""
    python = describe("/usr/bin/python3")
    if python is None or python.version >= REQUIRED_PYTHON:
        pytest.skip("not applicable: the system has no older Python")
    environment = Environment(tree.root)
    subprocess.run([python.path, "-m", "venv", "--without-pip", environment.path], check=True)
    environment.cs_cluster.touch()
    environment.stamp().touch()
    return tree


def test_an_older_python_is_replaced_only_if_there_is_a_new_one(outdated_tree: Tree) -> None:
    tree = outdated_tree
    status, _, errors = tree.run("status", PYTHON="/usr/bin/python3")
    assert status == 1 and "which is too old; install Python 3.15" in errors
    assert Environment(tree.root).is_installed()
    assert tree.run("status")[0] == 0
    assert tree.calls("-m venv") == 1


@pytest.mark.linux("elsewhere a cluster is recognized by the libraries that it has loaded")
def test_a_cluster_on_an_older_python_is_not_stopped_with_the_new_source(outdated_tree: Tree) -> None:
    running = outdated_tree.pretend_to_run()
    try:
        status, _, errors = outdated_tree.run("down")
    finally:
        running.kill()
        running.communicate()
    assert status == 1 and "check out its version" in errors
    assert not outdated_tree.calls("-m venv")


def test_a_failed_install_is_retried(tree: Tree) -> None:
    (tree.tools / "pip-fails").touch()
    status, out, _ = tree.run("status")
    assert (status != 0, out) == (True, "")
    (tree.tools / "pip-fails").unlink()
    assert tree.run("status")[0] == 0
    assert tree.calls("-m venv") == 2


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_install_is_retried(tree: Tree, number: signal.Signals) -> None:
    tree.run("status")
    with (tree.root / "requirements/base.lock").open("a") as lock:
        lock.write("# changed\n")
    pipe = tree.hang_pip()
    process = tree.start("status")
    wait_for_line(process, "installing into")
    with pipe.open("w"):  # opens when pip reads, so the environment is incomplete
        os.killpg(process.pid, number)
        process.communicate(timeout=WAIT_S)
    assert process.returncode != 0
    pipe.unlink()
    shutil.copy(ROOT / "requirements/base.lock", tree.root / "requirements/base.lock")
    assert tree.run("status")[0] == 0
    assert tree.calls("-m venv") == 3, "the environment from before the interrupted call was used again"


def test_concurrent_first_calls_install_once(tree: Tree) -> None:
    pipe = tree.hang_pip()
    first = tree.start("status", "first")
    wait_for_line(first, "installing into")
    second = tree.start("status", "second")
    wait_for_line(second, "waiting for it")
    pipe_out = pipe.open("w")
    pipe.unlink()
    pipe_out.write("go on\n")
    pipe_out.close()
    for process, word in ((first, "first"), (second, "second")):
        out, errors = process.communicate(timeout=WAIT_S)
        assert process.returncode == 0, errors
        assert out.splitlines()[-1] == word
    assert tree.calls("-m venv") == 1


def test_a_missing_venv_module_of_debian_is_installed_or_explained(tree: Tree) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can install packages")
    (tree.tools / "no-venv").touch()
    apt_get = tree.tools / "apt-get"
    apt_get.write_text(f"#!/bin/sh\necho \"apt-get $*\" >>'{tree.tools}/calls'\nexit 1\n")
    apt_get.chmod(0o755)
    path = f"{tree.tools}:/usr/bin:/bin"
    status, _, errors = tree.run("status", path=path)
    assert status == 1
    assert (
        errors.splitlines()[-1] == "cs: the installation failed; run as root: apt-get install python3.15-venv"
    )
    apt_get.write_text(
        f"#!/bin/sh\necho \"apt-get $*\" >>'{tree.tools}/calls'\nrm -f '{tree.tools}/no-venv'\n"
    )
    status, out, errors = tree.run("status", path=path)
    assert status == 0, errors
    assert out.splitlines() == [str(tree.root), "status"], (
        "the output of apt-get must not be on standard output"
    )
    assert tree.calls("apt-get install -yq --no-install-recommends python3.15-venv") == 1


def test_a_missing_python_is_an_error(tree: Tree) -> None:
    (tree.tools / "dirname").symlink_to("/usr/bin/dirname")
    (tree.tools / "sh").symlink_to("/bin/sh")
    status, _, errors = tree.run("status", path=str(tree.tools), PYTHON="")
    assert status == 1 and "install Python 3.15" in errors
    assert not (tree.root / ".venv").exists()


def test_an_installed_tree_starts_only_one_interpreter(tree: Tree) -> None:
    environment = Environment(tree.root)
    venv.create(environment.path, symlinks=True)  # it has no bin/cs-cluster to start
    environment.stamp().touch()
    program = "import os, sys\ndef main(): print(os.environ['CONNSERVER_CALLED_AS'], sys.argv[1:]); exit(3)"
    (site,) = environment.path.glob("lib/*/site-packages")
    write_files(site, {"connserver/cli.py": program})
    assert tree.run("status", "a b") == (3, f"{tree.root}/cs ['status', 'a b']\n", "")


def is_installed() -> bool:
    """Whether the current installer has installed the environment of this tree, from the current lock."""
    stamp = Environment(ROOT).stamp()
    sources = ROOT.glob("scripts/installer/*.py")
    return stamp.exists() and all(stamp.stat().st_mtime > file.stat().st_mtime for file in sources)


@pytest.mark.timeout(900)
def test_everything_installs_with_only_path_in_the_environment(tmp_path: Path) -> None:
    """Usually `cs` has just done that for these tests; then only the result is checked."""
    if is_installed():
        check_installation(ROOT, tmp_path)
        return
    root = tmp_path / "from nothing é"
    root.mkdir()
    for name in TREE:
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, root / name)
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    done = subprocess.run(
        ["sh", "./cs", "test", "--version"],
        cwd=root,
        env=environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=880,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("pytest ")
    check_installation(root, tmp_path)


def check_installation(root: Path, elsewhere: Path) -> None:
    """The lock file has everything that the packages need, and the source tree is installed."""
    python = root / ".venv/bin/python"
    check = subprocess.run([python, "-m", "pip", "check"], capture_output=True, text=True, timeout=240)
    assert not check.returncode, f"requirements/base.lock is not complete:\n{check.stdout}"
    where = subprocess.run(
        [python, "-P", "-c", "import connserver; print(connserver.__file__)"],
        cwd=elsewhere,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        timeout=240,
    )
    assert where.stdout.strip() == str(root / "connserver/__init__.py"), where.stderr
