"""Uploads with the real rclone, and a key that can use one S3 bucket but create none."""

from __future__ import annotations

import shutil
from hashlib import md5
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import urlsplit

import pytest

from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.config import BackupConfig

pytestmark = [pytest.mark.integration, pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone")]

REMOTE = """
[offsite]
type = s3
provider = Other
env_auth = false
access_key_id = test
secret_access_key = test
region = us-east-1
endpoint = http://127.0.0.1:{port}
"""


class EmptyBucket(BaseHTTPRequestHandler):
    def do_HEAD(self) -> None:
        self._reply(404)

    def do_GET(self) -> None:
        self._reply(200, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")

    def do_PUT(self) -> None:
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = urlsplit(self.path).path
        if path == "/bucket":
            self._reply(403, b"<Error><Code>AccessDenied</Code></Error>")
            return
        self.server.uploads[path] = data
        self._reply(200, etag=md5(data, usedforsecurity=False).hexdigest())

    def _reply(self, status: int, body: bytes = b"", etag: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", f'"{etag}"')
        self.end_headers()
        self.wfile.write(body)


def test_a_key_for_one_bucket_can_upload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    (tmp_path / "first.backup").write_bytes(b"gold")
    secret = tmp_path / "rclone.secret"
    remote = RemoteCopy(BackupConfig(copy_to="offsite:bucket/game", rclone_config_file=secret), tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyBucket) as server:
        server.uploads = {}
        secret.write_text(REMOTE.format(port=server.server_port))
        Thread(target=server.serve_forever).start()
        try:
            remote.upload(["first.backup"], tmp_path)
        finally:
            server.shutdown()
    assert server.uploads == {"/bucket/game/first.backup": b"gold"}
