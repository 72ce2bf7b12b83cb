"""A real S3 server on loopback, which enforces the policies of keys and the quotas of buckets."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.cluster import wait_for
from tests.support.ports import free_port

PROGRAMS = Path(__file__).parents[2] / ".venv/minio/bin"
SECRET = "only-for-tests"


class Minio:
    def __init__(self, folder):
        self.folder = folder
        self.address = f"127.0.0.1:{free_port()}"
        self.environment = {
            "PATH": os.defpath,
            "HOME": str(folder),
            "MINIO_ROOT_USER": "root",
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_BROWSER": "off",
            "MINIO_CALLHOME_ENABLE": "off",
            "MINIO_UPDATE": "off",
            "MC_UPDATE": "off",
            "MC_CONFIG_DIR": str(folder / "mc"),
            "MC_HOST_test": f"http://root:{SECRET}@{self.address}",
        }

    def is_ready(self):
        with suppress(OSError), closing(HTTPConnection(self.address)) as connection:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        return False

    def mc(self, *words):
        subprocess.run([PROGRAMS / "mc", *words], env=self.environment, check=True)

    def add_key(self, name, bucket, prefix, verbs):
        """The key can list one prefix, and use these verbs on its objects."""
        resource = f"arn:aws:s3:::{bucket}"
        listing = {"Action": ["s3:ListBucket"], "Resource": [resource]}
        if prefix:
            listing["Condition"] = {"StringLike": {"s3:prefix": [f"{prefix}*"]}}
        objects = {"Action": [f"s3:{verb}Object" for verb in verbs], "Resource": [f"{resource}/{prefix}*"]}
        statements = [{"Effect": "Allow", **each} for each in (listing, objects)]
        policy = self.folder / "policy.json"
        policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        options = f"--access-key={name}", f"--secret-key={SECRET}", f"--policy={policy}"
        self.mc("admin", "user", "svcacct", "add", "test", "root", *options)

    def remote(self, key):
        """A section of rclone's configuration, named like its key."""
        return (
            f"[{key}]\ntype = s3\nprovider = Minio\nenv_auth = false\nregion = us-east-1\n"
            f"access_key_id = {key}\nsecret_access_key = {SECRET}\nendpoint = http://{self.address}\n"
        )


@contextmanager
def running_minio(folder):
    if not shutil.which("minio", path=PROGRAMS):
        pytest.skip("needs MinIO in .venv/minio, which `.ci/run --release` installs")
    minio = Minio(folder)
    command = [PROGRAMS / "minio", "server", "--quiet", "--address", minio.address, folder / "data"]
    with subprocess.Popen(command, env=minio.environment) as process:
        try:
            wait_for("MinIO", minio.is_ready)
            yield minio
        finally:
            process.kill()
