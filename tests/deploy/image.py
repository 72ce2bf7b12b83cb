"""Builds the image without Docker and runs a cluster in it: `scripts/trials/try-image`.

The steps of the Dockerfile are executed in root folders that begin with the packages of Debian's image.
The container is a process in namespaces of its own, with the image's user, which has no name there. Needs
root and Debian's package mmdebstrap; takes some minutes. With `--keep FOLDER` the root folders stay.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import psutil

from tests.deploy.dockerfile import DOCKERFILE, ROOT, Stage, is_ignored, stages

MIRROR = "http://deb.debian.org/debian"
NATIVE_PLUGIN = "plugins/world_native"
START_S = 300.0
"""The longest start of a cluster on a busy machine."""
STOP_S = 45.0
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
FOR_DOWNLOADS = {
    "/etc/resolv.conf": "/etc/resolv.conf",
    "/etc/pip.conf": "/etc/pip.conf",
    "/etc/xdg/pip": "/etc/xdg/pip",
    CERTIFICATES: "/run/certificates",
}
"""What pip and the client of conda-forge need to reach them on this machine, and where it is in the root
folders."""


def run(*command: str | Path, **options: object) -> str:
    """Run a command; returns its output."""
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options)  # type: ignore[call-overload]
    return str(done.stdout)


class Builder:
    """Executes the steps of a Dockerfile. Each stage is a subfolder of `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.roots: dict[str, Path] = {}
        self.environment: dict[str, str] = {}
        """The variables of the image that the stages begin with."""

    def build(self, stage: Stage) -> Path:
        """The root folder of a stage."""
        root = self.folder / (stage.name or "image")
        if stage.base in self.roots:
            run("cp", "-a", "--reflink=auto", self.roots[stage.base], root)
        else:
            suite = stage.base.partition(":")[2].removesuffix("-slim")
            run("mmdebstrap", "--variant=minbase", "--quiet", suite, root, MIRROR)
        self.roots[stage.name] = root
        place = Path("/")
        for step in stage.steps:
            if step.word == "RUN":
                print(f"{root.name}: {step.text[:100]}", flush=True)
                self.run(root, place, step.text)
            elif step.word == "WORKDIR":
                place = Path(step.text)
                (root / step.text[1:]).mkdir(parents=True, exist_ok=True)
            elif step.word == "COPY":
                self.copy(root, place, step.words)
        return root

    def run(self, root: Path, place: Path, command: str) -> None:
        """A RUN step, with this machine's settings for downloads."""
        mounts = []
        for source, name in FOR_DOWNLOADS.items():
            target = root / name[1:]
            if Path(source).is_dir():
                target.mkdir(parents=True, exist_ok=True)
            elif Path(source).exists():
                target.touch()
            else:
                continue
            mounts.append(f"mount --bind {source} {target}")
        mounts += [f"mount -t proc proc {root}/proc", f"mount --rbind /dev {root}/dev"]
        variables = {name: value for name, value in os.environ.items() if name.startswith("PIP_")}
        variables |= dict.fromkeys(("PIP_CERT", "SSL_CERT_FILE"), FOR_DOWNLOADS[CERTIFICATES])
        variables["DEBIAN_FRONTEND"] = "noninteractive"
        inside = f"chroot {root} /bin/sh -c 'cd {place}; eval \"$STEP\"'"
        run(
            *("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec"),
            "\n".join([*mounts, inside]),
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "STEP": command, **variables, **self.environment},
        )

    def copy(self, root: Path, place: Path, words: list[str]) -> None:
        """A COPY step, from the source's files in git or from another stage."""
        origin = ROOT
        if words[0].startswith("--from="):
            origin = self.roots[words.pop(0).removeprefix("--from=")]
        source, target = words
        to = root / str(place / target)[1:]
        if origin != ROOT:
            to.parent.mkdir(parents=True, exist_ok=True)
            run("cp", "-a", origin / source[1:], to)
            return
        if source == "plugin":  # of the game in the manual's recipes
            source = NATIVE_PLUGIN
        files = run("git", "-C", ROOT, "ls-files", "-z", "--", source).split("\0")[:-1]
        files = [file for file in files if not is_ignored(file)]
        assert files, f"there is no {source}"
        for file in files:
            below = to if file == source else to / Path(file).relative_to(source)
            below.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / file, below)


class Container:
    """The image's program as process 1 of new namespaces, where only the loopback network exists."""

    def __init__(self, root: Path, image: Stage) -> None:
        self.uid = image.last("USER").text
        self.environment = image.environment
        command = [*image.last("ENTRYPOINT").words, *image.last("CMD").words]
        start = f'ip link set lo up; mount -t proc proc {root}/proc; mount --rbind /dev {root}/dev; exec "$@"'
        chroot = shutil.which("chroot") or "chroot"  # not in the PATH of the image
        self.process = subprocess.Popen(
            [
                *("unshare", "--mount", "--pid", "--net", "--ipc", "--fork", "--kill-child"),
                *("sh", "-ec", start, "sh", chroot, f"--userspec={self.uid}:0", root),
                *command,
            ],
            env=self.environment,
        )

    @property
    def pid(self) -> int:
        """Process 1, as seen from here."""
        while not (children := psutil.Process(self.process.pid).children()):
            time.sleep(0.01)  # `unshare` has not forked yet
        return children[0].pid

    def kill(self) -> None:
        """End all processes of the container."""
        if self.process.poll() is None:
            os.kill(self.pid, signal.SIGKILL)
            self.process.wait()

    def call(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container, as `docker exec` does."""
        inside = f"nsenter --target={self.pid} --mount --pid --net --ipc --root --wd"
        return subprocess.run(
            [*inside.split(), f"--setuid={self.uid}", "--setgid=0", "--", *command],
            capture_output=True,
            text=True,
            env=self.environment,
            check=False,
        )

    def wait_for(self, *command: str) -> str:
        """Repeat a command until it succeeds; returns its output."""
        until = time.monotonic() + START_S
        while self.process.poll() is None:
            done = self.call(*command)
            if not done.returncode:
                return done.stdout
            assert time.monotonic() < until, done.stdout + done.stderr
            time.sleep(1)
        raise AssertionError("the container has ended")

    def zombies(self) -> list[str]:
        """Processes that have exited and that process 1 has not reaped."""
        script = "import psutil; print(*(p.name() for p in psutil.process_iter() if p.status() == 'zombie'))"
        return self.call("/opt/connserver/bin/python", "-c", script).stdout.split()


def check(container: Container, health: Sequence[str], state: Path) -> None:
    """Check that the container starts, serves, leaves no zombies and shuts down gracefully."""
    script = f"login token=key-{secrets.token_urlsafe(32)}\nchat.join room=tea"
    printed = container.wait_for("sh", "-c", 'echo "$0" | cs-cluster client', script)
    (reply,) = (line for line in map(json.loads, printed.splitlines()) if line["msg"] == "chat.join")
    assert reply["status"] == 0, printed
    print("a client was served:", reply)
    container.wait_for(*health)
    print("the health check succeeds")
    print(container.wait_for("cs-cluster", "rclone", "version").splitlines()[0], "runs without a network")
    assert container.call("sh", "-c", "sleep 0.1 & exit").returncode == 0
    container.wait_for("sh", "-c", "! grep -qs '^sleep$' /proc/[0-9]*/comm")
    print("an orphan was reaped; zombies:", container.zombies())
    os.kill(container.pid, signal.SIGTERM)
    assert container.process.wait(STOP_S) == 0
    assert list(state.glob("*/n1/log/clean")), "the log was not marked complete"
    print("the container has stopped in order")


def check_native_recipe(root: Path, image: Stage) -> None:
    """Build the manual's image for a C++ plugin, and start it with that plugin."""
    manual = (ROOT / "docs/reference/servers.md").read_text()
    (recipe,) = (text for text in re.findall(r"(?s)```dockerfile\n(.*?)```", manual) if "g++" in text)
    with tempfile.TemporaryDirectory(dir=root.parent) as folder:
        builder = Builder(Path(folder))
        builder.roots["connserver"] = root
        builder.environment = image.environment
        *_, game = map(builder.build, stages(recipe))
        shutil.rmtree(game / image.environment["CS_STATE_DIR"][1:] / "demo")  # of the first container
        settings = game / image.environment["CS_CLUSTER"][1:]
        settings.write_text(settings.read_text().replace("plugins/world", "plugin"))
        container = Container(game, image)
        try:
            container.wait_for("sh", "-c", "grep -qs 'host-.*[.]so' /proc/[0-9]*/maps")
            print(container.wait_for("cs-cluster", "plugin", "list"))
        finally:
            container.kill()


def main() -> None:
    """Build the image and try it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="keep the image there, and use it if it exists"
    )
    keep_folder = parser.parse_args().keep
    if os.geteuid() != 0 or shutil.which("mmdebstrap") is None:
        sys.exit("try-image: run this as root, after: apt-get install mmdebstrap")
    folder = keep_folder or Path(tempfile.mkdtemp(prefix="connserver-image-"))
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)
    try:
        all_stages = stages(DOCKERFILE.read_text())
        image, root = all_stages[-1], folder / "image"
        if not root.exists():
            builder = Builder(folder)
            for stage in all_stages:
                builder.build(stage)
        health = image.last("HEALTHCHECK").text.partition("CMD ")[2]
        container = Container(root, image)
        try:
            state = root / image.environment["CS_STATE_DIR"][1:]
            check(container, json.loads(health), state)
        finally:
            container.kill()
        check_native_recipe(root, image)
    finally:
        if keep_folder is None:
            shutil.rmtree(folder)


if __name__ == "__main__":
    main()
