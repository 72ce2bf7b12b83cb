"""Uploads single files through one lasting rclone process.

Starting rclone every ten seconds would cost more CPU time than the rest of a continuous backup, and a login
for each file, which some services limit or bill. The process listens on a loopback port, and needs a random
password, which other accounts cannot see because it is passed in the environment.
"""

from __future__ import annotations

import base64
import json
import re
import secrets
import subprocess
import threading
from collections import deque
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import IO, Final

from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.remote_errors import rclone_error
from connserver.storage.account import death_signal_program

HOST: Final = "127.0.0.1"
USER: Final = "connserver"
ONE_REQUEST: Final = ("--no-check-dest", "--s3-no-check-bucket")
"""An upload is then a single PUT, whose checksum the bucket verifies."""
TIMEOUT_S: Final = 90.0
MIN_BYTES_PER_S: Final = 10_000
"""rclone itself can hang, so it is replaced after TIMEOUT_S plus the file's transfer time at this rate."""
_ADDRESS: Final = re.compile(r"Serving remote control on .*127\.0\.0\.1:(\d+)")


class RcloneServer:
    """Starts rclone when it is needed. Not thread-safe."""

    def __init__(self, remote: RemoteCopy) -> None:
        self._remote = remote
        self._process: subprocess.Popen[str] | None = None
        self._port = 0
        self._password = ""
        self._config_version: object = None

    def upload(self, name: str, directory: Path) -> None:
        """Copy a new file of a directory. Raises ClusterError."""
        if (version := self._remote.config_version) != self._config_version:
            self._config_version = version
            self.close()  # it would keep uploading to the former account
        if self._process is None or self._process.poll() is not None:
            self._start()
        request = {
            "srcFs": str(directory),
            "srcRemote": name,
            "dstFs": self._remote.location,
            "dstRemote": name,
        }
        timeout_s = TIMEOUT_S + (directory / name).stat().st_size / MIN_BYTES_PER_S
        if problem := self._call("operations/copyfile", request, timeout_s):
            self.close()  # the next process reads the configuration again, which may have been corrected
            raise rclone_error("copy", problem, is_upload=True)

    def close(self) -> None:
        """End the process, if it runs."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def _start(self) -> None:
        self._password = secrets.token_urlsafe()
        command = self._remote.command("rcd", f"--rc-addr={HOST}:0", "--timeout=20s", *ONE_REQUEST)
        if setpriv := death_signal_program():
            command = [setpriv, "--pdeathsig=KILL", "--", *command]
        self._process = subprocess.Popen(
            command,
            env={**self._remote.environment(), "RCLONE_RC_USER": USER, "RCLONE_RC_PASS": self._password},
            cwd=self._remote.working_directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
        )
        log = self._process.stderr
        assert log is not None
        line = ""
        for line in log:
            if address := _ADDRESS.search(line):
                self._port = int(address[1])
                threading.Thread(target=_discard, args=(log,), daemon=True).start()
                return
        log.close()
        self.close()
        raise rclone_error("rcd", line)

    def _call(self, method: str, request: dict[str, str], timeout_s: float) -> str:
        """Return the error, or ""."""
        credentials = base64.b64encode(f"{USER}:{self._password}".encode()).decode()
        headers = {"Authorization": f"Basic {credentials}", "Content-Type": "application/json"}
        # Without a group, rclone would keep statistics for each request.
        body = json.dumps({**request, "_group": USER}).encode()
        try:
            with closing(HTTPConnection(HOST, self._port, timeout=timeout_s)) as connection:
                connection.request("POST", f"/{method}", body, headers)
                response = connection.getresponse()
                if response.status == HTTPStatus.OK:
                    return ""
                return str(json.load(response).get("error") or response.status)
        except (OSError, HTTPException, ValueError) as error:
            return repr(error)


def _discard(log: IO[str]) -> None:
    with log:
        deque(log, maxlen=0)
