"""A stand-in for a rented server: Debian with systemd and SSH in QEMU, on 127.0.0.1. Needs root.

The guest reaches this machine at HOST, and package registries through it.
"""

from __future__ import annotations

import os
import shutil
import ssl
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

HOST: Final = "10.0.2.2"
SUITE: Final = "trixie"
PACKAGES: Final = "systemd-sysv udev dbus kmod iproute2 openssh-server sudo ca-certificates python3"
"""Roughly what a provider's image has."""
KERNEL: Final = "linux-image-cloud-amd64"
KERNEL_OPTIONS: Final = (
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet mitigations=off no_timer_check panic=1"
)
"""With emulated processors, a kernel can crash while it patches itself at boot; it then boots again."""
USER: Final = "admin"
BOOT_S: Final = 600
FILES: Final = {
    "etc/hostname": "server\n",
    "etc/hosts": "127.0.0.1 localhost server\n",
    "etc/initramfs-tools/conf.d/small": "MODULES=list\n",
    "etc/sudoers.d/admin": f"{USER} ALL=(ALL) NOPASSWD: ALL\n",
    # By driver, or systemd would also take the interfaces of containers out of Docker's bridge.
    "etc/systemd/network/wired.network": "[Match]\nDriver=virtio_net\n[Network]\nDHCP=ipv4\n",
    "usr/sbin/policy-rc.d": "#!/bin/sh\nexit 101\n",
}


def build_system(root: Path) -> None:
    """Install Debian into a directory, unless that is done. It is the template of every disk."""
    if (root / "vmlinuz").is_symlink():
        return
    shutil.rmtree(root, ignore_errors=True)
    subprocess.run(["debootstrap", "--variant=minbase", SUITE, root], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["tar", "-C", root, "-cf", root.with_name("minimal.tar"), "."], check=True)
    for name, text in FILES.items():
        _write(root / name, text)
    (root / "usr/sbin/policy-rc.d").chmod(0o755)
    install = ["apt-get", "install", "-qqy", "-oDpkg::Options::=--force-unsafe-io", "--no-install-recommends"]
    _inside(root, *install, *PACKAGES.split())
    _inside(root, "useradd", "--create-home", "--password=*", "--shell=/bin/bash", USER)
    _inside(root, "systemctl", "enable", "systemd-networkd")
    _inside(root, "systemctl", "mask", "apt-daily.timer", "apt-daily-upgrade.timer")
    _inside(root, *install, KERNEL)
    _inside(root, "apt-get", "clean")
    (root / "usr/sbin/policy-rc.d").unlink()
    _write(root / "etc/resolv.conf", "nameserver 10.0.2.3\n")


def trust(root: Path, public_key: Path, authority: Path) -> None:
    """Admit an SSH key, and trust a certificate authority along with those of this machine."""
    _write(root / f"home/{USER}/.ssh/authorized_keys", public_key.read_text("ascii"))
    bundle = Path(ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt")
    _write(root / "usr/local/share/ca-certificates/host.crt", bundle.read_text("utf-8"))
    _write(root / "usr/local/share/ca-certificates/authority.crt", authority.read_text("ascii"))
    _inside(root, "update-ca-certificates", "--fresh")


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, "utf-8")


def _inside(root: Path, *command: str) -> None:
    environment = {"PATH": "/usr/sbin:/usr/bin", "DEBIAN_FRONTEND": "noninteractive"}
    enter = ["unshare", "--mount", "--pid", "--fork", "--kill-child", f"--root={root}", "--mount-proc"]
    result = subprocess.run([*enter, *command], env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RuntimeError(f"{' '.join(command)}:\n{result.stdout}{result.stderr}")


class VirtualServer:
    """A machine with a new disk in `folder`. `ports` maps its TCP ports to those on 127.0.0.1."""

    def __init__(self, folder: Path, root: Path, key: Path, ports: Mapping[int, int]) -> None:
        self._folder, self._root, self._ports = folder, root, ports
        self._process: subprocess.Popen[bytes] | None = None
        shutil.rmtree(folder, ignore_errors=True)
        self.ssh_config = folder / "ssh_config"
        _write(
            self.ssh_config,
            f"HostName 127.0.0.1\nPort {ports[22]}\nIdentityFile {key}\nIdentitiesOnly yes\nBatchMode yes\n"
            f"UserKnownHostsFile {folder}/known_hosts\nStrictHostKeyChecking accept-new\nLogLevel ERROR\n",
        )
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", root, folder / "disk", "12G"], check=True)

    def start(self) -> None:
        """Boot, and wait for SSH. Without KVM, the processor is emulated, and about ten times slower."""
        forwards = "".join(f",hostfwd=tcp:127.0.0.1:{outer}-:{inner}" for inner, outer in self._ports.items())
        has_kvm = os.access("/dev/kvm", os.W_OK)
        command = [
            *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "2048", "-smp", "2"),
            *(("-accel", "kvm", "-cpu", "host") if has_kvm else ("-accel", "tcg", "-cpu", "Nehalem,+rdrand")),
            *("-kernel", f"{self._root}/vmlinuz", "-serial", f"file:{self._folder}/console.log"),
            *("-append", KERNEL_OPTIONS),
            *("-drive", f"file={self._folder}/disk,format=raw,if=none,id=disk,cache=unsafe"),
            *("-device", "nvme,drive=disk,serial=1"),
            *("-netdev", f"user,id=net,ipv6=off{forwards}", "-device", "virtio-net-pci,netdev=net,romfile="),
        ]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        self.wait_for_boot()

    def wait_for_boot(self, previous: str = "") -> str:
        """Wait until SSH works after a boot with another id than `previous`, and return the new id."""
        deadline = time.monotonic() + BOOT_S
        while time.monotonic() < deadline and self._process and self._process.poll() is None:
            command = self.command(["-oConnectTimeout=20"], "cat /proc/sys/kernel/random/boot_id")
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            if not result.returncode and result.stdout != previous:
                return result.stdout
            time.sleep(2)
        raise RuntimeError(f"the guest has not booted; see {self._folder}/console.log")

    def command(self, options: Sequence[str], line: str) -> list[str]:
        """The command that runs a line of shell in the guest."""
        return ["ssh", "-F", str(self.ssh_config), *options, f"{USER}@server", line]

    def cut_power(self) -> None:
        """Stop at once. What the guest has not written to its disk is lost."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
