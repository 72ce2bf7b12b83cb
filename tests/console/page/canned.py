"""A server for the console's page that returns canned responses, with the same headers as the real one."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import connserver.console
from tests.console.page.answers import ANSWERS, Json, status
from tests.console.page.tab import Tab

PAGE = Path(connserver.console.__file__).parent / "page"
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
TYPES = {".html": "text/html", ".js": "text/javascript", ".mjs": "text/javascript", ".css": "text/css"}
PASS = "anna's"
HARMFUL = (
    *("user.reset-password", "ledger.assign"),
    *("session.kick", "object.put", "object.delete", "object.call", "room.close", "undo.run", "failover"),
    *("plugin.reload", "plugin.rollback", "plugin.detach", "plugin.attach", "drill", "user.mute", "user.ban"),
    *("call.abandon", "call.abandon_waiting"),
)
HARMLESS = (
    *("user.role", "user.unmute", "user.unban", "user.dismiss", "plugin.release", "call.retry", "balance"),
    "backup",
)


def go(tab: Tab, address: str) -> None:
    tab.run(f"location.hash = {json.dumps(address)}")


class CannedConsole:
    """Serves the page on loopback. Tests change `status`, `jobs`, `role`, `answers` and `refusals`, and read
    `calls`. `refusals`: operation → code and text of its error. `failing`: files that fail to load once."""

    def __init__(self) -> None:
        self._commits = 0
        self.reset()
        console = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                name = self.path.partition("?")[0].lstrip("/") or "index.html"
                path, code = PAGE / name, 200
                if name in console.failing:
                    console.failing.remove(name)
                    code = 503
                elif not path.is_file():
                    code = 404
                content = path.read_bytes() if code == 200 else b""
                self.answer(code, TYPES.get(path.suffix, "image/svg+xml"), content)

            def do_POST(self) -> None:
                given = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                has_pass = self.headers["Authorization"] == f"Bearer {PASS}"
                code, answer = console.answer(self.path.removeprefix("/api/"), given, has_pass=has_pass)
                self.answer(code, "application/json", json.dumps(answer).encode())

            def answer(self, code: int, kind: str, body: bytes) -> None:
                self.send_response(code)
                self.send_header("Content-Type", f"{kind}; charset=utf-8")
                self.send_header("Content-Length", str(len(body)))
                self.send_header("Content-Security-Policy", POLICY)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *arguments: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}/"
        Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def reset(self) -> None:
        """Reset the state, keeping the current login."""
        self.status, self.role, self.answers = status(), "operator", dict(ANSWERS)
        self.jobs: list[Json] = []
        self.refusals: dict[str, tuple[str, str]] = {}
        self.missing_consents: list[str] = []
        self.calls: list[tuple[str, Json]] = []
        self.failing: set[str] = set()
        self._tokens = {"once"}

    def answer(self, name: str, given: Json, *, has_pass: bool) -> tuple[int, Json]:
        """The status and the document for a call."""
        self.calls.append((name, given))
        if name == "login":
            has_pass = given["token"] in self._tokens
            self._tokens.discard(given["token"])
        if not has_pass:
            return 401, {"error": "this link was used already", "code": "login"}
        if name in self.refusals:
            code, text = self.refusals[name]
            return 401 if code == "login" else 409, {
                "error": text,
                "code": code,
                "consents": self.missing_consents,
            }
        self.status["groups"][0]["commit"] = self._commits
        who = {"operator": "anna", "role": self.role, "cluster": "gems"}
        own = {
            "login": {**who, "pass": PASS},
            "operations": {**who, "operations": self._operations()},
            "live": {"status": self.status, "jobs": self.jobs},
        }
        return 200, {"result": own[name] if name in own else self.answers[name](given)}

    def sent(self, name: str) -> list[Json]:
        """The arguments of the calls of an operation."""
        return [given for called, given in self.calls if called == name]

    def commit(self) -> None:
        """Let the status show that the game data has changed."""
        self._commits += 1

    def _operations(self) -> list[Json]:
        """What the role may do."""
        changing = {"viewer": (), "moderator": ("session.kick",), "operator": (*HARMFUL, *HARMLESS)}[
            self.role
        ]
        viewing = [name for name in ANSWERS if name not in (*HARMFUL, *HARMLESS)]
        if self.role == "viewer":
            viewing.remove("ledger.list")
        return [
            {"name": name, "harms": name in HARMFUL, "is_audited": name == "ledger.list"}
            for name in (*viewing, *changing)
        ]

    def close(self) -> None:
        """Stop serving."""
        self._server.shutdown()
        self._server.server_close()
