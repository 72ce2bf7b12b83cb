"""A login waits for a real web service, through a failover, and its token reaches no file."""

from __future__ import annotations

import socket
from base64 import b64encode
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from connserver.limits import BACKGROUND_THREADS
from tests.support.cluster import new_cluster, wait_for
from tests.support.voices import Voice

pytestmark = pytest.mark.integration

TICKET = "ticket-5f1c09a7"

PLUGIN = """
from http.client import HTTPConnection
from connserver import Context, Login, Object, Plugin, Reply

plugin = Plugin("door", version="1.0.0")

@plugin.login
def login(ctx: Context, user: str, password: str) -> Reply:
    return ctx.background(verify, token=password)

@plugin.background
def verify(token: str) -> Login | None:
    service = HTTPConnection("127.0.0.1", PORT)
    service.request("GET", "/" + token)
    status = service.getresponse().status
    if status == 500:
        raise LookupError("server error for /" + token)
    return Login() if status == 200 else None

@plugin.method("door.name")
def name(ctx: Context, me: Object) -> str:
    return me.named
"""


def test_logins_wait_for_a_web_service(tmp_path: Path) -> None:
    with ExitStack() as stack:
        service = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        service.settimeout(30)

        def serve(status: int | None) -> None:
            """Accept the next request, and answer it unless `status` is None."""
            request = stack.enter_context(service.accept()[0])
            assert TICKET.encode() in request.recv(4096)
            if status is not None:
                request.sendall(f"HTTP/1.0 {status} X\r\n\r\n".encode())

        def log_in(status: int | None) -> Voice:
            voice = stack.enter_context(Voice(cluster.gateways[0]))
            voice.send("login", user="ann", password=TICKET)
            voice.send("door.name")
            serve(status)
            return voice

        (tmp_path / "main.py").write_text(PLUGIN.replace("PORT", str(service.getsockname()[1])))
        (tmp_path / "plugin.toml").write_text(
            'name = "door"\nversion = "1.0.0"\nlanguage = "python"\nentry = "main.py"\n'
        )
        settings = '[auth]\nprovider = "plugin"\n'
        cluster = stack.enter_context(new_cluster(groups=1, plugins=[tmp_path], more=settings)).up()
        wait_for("all replicas", cluster.in_full, 30)

        hanging = [log_in(None) for _ in range(BACKGROUND_THREADS)]
        assert log_in(200).reply()["status"] == 0
        assert log_in(403).reply()["error"] == "unauthorized"
        assert log_in(500).reply()["error"] == "plugin_error"
        assert [hanging[0].reply(30)["error"] for _ in range(2)] == ["unavailable", "unauthorized"]
        assert {voice.reply(30)["error"] for voice in hanging[1:]} == {"unavailable"}

        web = stack.enter_context(closing(HTTPConnection(*cluster.gateways[0], timeout=30)))
        credentials = b64encode(f"ann:{TICKET}".encode()).decode()
        web.request("POST", "/call/door.name", "{}", {"Authorization": f"Basic {credentials}"})
        serve(200)
        assert web.getresponse().status == 200

        interrupted = log_in(None)
        cluster.kill_primary(0)
        serve(200)
        assert interrupted.reply()["status"] == 0 and interrupted.reply()["result"] == "ann"

        cluster.down()
        files = [path for path in cluster.log_dir.parent.rglob("*") if path.is_file()]
        assert any(b"LookupError, whose message" in path.read_bytes() for path in files)
        assert not [path for path in files if TICKET.encode() in path.read_bytes()]
