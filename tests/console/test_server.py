"""The server of the console: who may log in, from where, and what each role may do. No cluster runs."""

from __future__ import annotations

import http.client
import json
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from connserver.admin.roles import MODERATOR, OPERATOR, ROLES, VIEWER, Operator
from connserver.config import ClusterConfig, Endpoint, GatewayConfig, Locations
from connserver.console.access import PASS_LIFETIME_S, TOKEN_LIFETIME_S, Access
from connserver.console.caller import Console
from connserver.console.operations import OPERATIONS
from connserver.console.server import ConsoleServer
from connserver.errors import StateChanged
from gateway.certificate import server_context
from tests.support.certificates import issue

KEY = "k" * 64


class Browser:
    """A page of the console, with the pass that it got."""

    def __init__(self, server: ConsoleServer) -> None:
        self.address = f"127.0.0.1:{server.server_port}"
        self.pass_ = ""

    def request(
        self, method: str, path: str, content: str = "", **headers: str
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        """Status, headers and content. `headers`: others than a browser sends from the page."""
        usual = {
            "Host": self.address,
            "Origin": f"http://{self.address}",
            "Content-Type": "application/json",
            "Content-Length": str(len(content)),
            "Authorization": self.pass_ and f"Bearer {self.pass_}",
        }
        other = {name.replace("_", "-"): text for name, text in headers.items()}
        connection = http.client.HTTPConnection(self.address, timeout=60)
        connection.putrequest(method, path, skip_host=True)
        for name, text in {**usual, **other}.items():
            if text:
                connection.putheader(name, text)
        connection.endheaders(content.encode())
        response = connection.getresponse()
        result = response.status, response.msg, response.read()
        connection.close()
        return result

    def call(self, name: str, given: Any = None, **headers: str) -> tuple[int, Any]:
        """Status and answer of an operation."""
        status, sent, content = self.request("POST", f"/api/{name}", json.dumps(given or {}), **headers)
        assert "Set-Cookie" not in sent, "other servers on this machine would get it"
        answer = json.loads(content)
        if name == "login" and status == 200:
            self.pass_ = answer["result"]["pass"]
        return status, answer


class Clock:
    now = 1_000_000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def server(tmp_path: Path, clock: Clock) -> Iterator[ConsoleServer]:
    config = ClusterConfig()
    config = replace(config, local=replace(config.local, state_dir=tmp_path))
    console_server = ConsoleServer(
        Endpoint("127.0.0.1", 0), Console(config, Locations(config)), Access(KEY, clock)
    )
    console_server.start()
    yield console_server
    console_server.close()


def logged_in(server: ConsoleServer, role: str) -> Browser:
    browser = Browser(server)
    status, answer = browser.call("login", {"token": server.access.token(Operator("anna", role))})
    assert (status, answer["result"]["role"]) == (200, role)
    return browser


@pytest.mark.parametrize("name", sorted(OPERATIONS))
def test_each_operation_needs_its_role(server: ConsoleServer, name: str) -> None:
    needed = ROLES.index(OPERATIONS[name].role)
    for number, role in enumerate(ROLES):
        # The role is checked before the arguments, so invalid arguments ensure that nothing is executed.
        status, answer = logged_in(server, role).call(name, {"no such argument": 1})
        assert (status, answer["code"]) == ((400, "bad_argument") if number >= needed else (403, "forbidden"))


def test_a_viewer_cannot_change_anything() -> None:
    harmless = {name for name, operation in OPERATIONS.items() if operation.role == VIEWER}
    assert not any(OPERATIONS[name].harms for name in harmless)
    others = {name for name, operation in OPERATIONS.items() if operation.role == MODERATOR}
    others.remove("ledger.list")  # it finds a buyer
    assert all(name.startswith(("user.", "session.")) for name in others), "moderators act on players only"


def test_the_page_is_told_the_permissions_of_its_operator(server: ConsoleServer) -> None:
    _, answer = logged_in(server, MODERATOR).call("operations")
    rows = {row["name"]: row for row in answer["result"]["operations"]}
    kick = {"name": "session.kick", "harms": True, "is_audited": True, "arguments": ["user"]}
    assert rows["session.kick"] == kick
    assert not rows["room.list"]["is_audited"]
    assert "object.put" not in rows
    assert (answer["result"]["operator"], answer["result"]["cluster"]) == (
        "anna",
        ClusterConfig().cluster.name,
    )


def test_a_token_is_single_use_and_expires(server: ConsoleServer, clock: Clock) -> None:
    once, late = (server.access.token(Operator("anna", OPERATOR)) for _ in range(2))
    assert Browser(server).call("login", {"token": once})[0] == 200
    status, answer = Browser(server).call("login", {"token": once})
    assert (status, answer["code"]) == (401, "login") and "already been used" in answer["error"]
    clock.now += TOKEN_LIFETIME_S
    status, answer = Browser(server).call("login", {"token": late})
    assert status == 401 and "has expired" in answer["error"]


def test_a_restarted_console_accepts_earlier_passes_but_not_earlier_tokens(clock: Clock) -> None:
    first = Access(KEY, clock)
    token = first.token(Operator("anna", VIEWER))
    _, given = first.log_in(token)
    clock.now += 1
    second = Access(KEY, clock)
    assert second.operator_of(given) == Operator("anna", VIEWER)
    with pytest.raises(Exception, match="already been used"):
        second.log_in(token)


def test_a_login_expires(server: ConsoleServer, clock: Clock) -> None:
    browser = logged_in(server, OPERATOR)
    assert browser.call("operations")[0] == 200
    clock.now += PASS_LIFETIME_S
    status, answer = browser.call("operations")
    assert status == 401 and "expired" in answer["error"] and "cs-cluster console" in answer["error"]


def test_passes_cannot_be_forged(server: ConsoleServer) -> None:
    browser = logged_in(server, VIEWER)
    value = browser.pass_
    foreign = Access("x" * 64).token(Operator("anna", OPERATOR))
    token = server.access.token(Operator("anna", OPERATOR))
    for wrong in ("", value[:-4], foreign, token, "é"):
        browser.pass_ = wrong
        assert browser.call("operations")[0] == 401


def test_no_other_site_can_use_the_console(server: ConsoleServer) -> None:
    browser = logged_in(server, OPERATOR)
    port = browser.address.rpartition(":")[2]
    others = (
        "https://evil.example",
        "http://127.0.0.1:1",
        f"https://{browser.address}",
        f"http://localhost:{port}",
    )
    for origin in (*others, "null", ""):
        assert browser.call("operations", Origin=origin)[0] == 403, origin
    name = f"evil.example:{port}"  # it resolves to this machine
    assert browser.call("operations", Host=name, Origin=f"http://{name}")[0] == 403
    assert browser.request("GET", "/", Host=name)[0] == 421
    assert browser.call("operations", Content_Type="text/plain")[0] == 415, "forms can send that"
    assert browser.call("operations", Host=f"localhost:{port}", Origin=f"http://localhost:{port}")[0] == 200


def test_the_page_can_load_nothing_from_elsewhere(server: ConsoleServer) -> None:
    status, headers, content = Browser(server).request("GET", "/")
    assert status == 200 and b"<!doctype html>" in content.lower()
    policy = headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'") and "unsafe" not in policy and "http" not in policy
    assert Browser(server).request("GET", "/../server.py")[0] == 404
    assert Browser(server).request("GET", "/main.js")[1]["Content-Type"].startswith("text/javascript")


def test_the_audit_log_omits_field_values(server: ConsoleServer) -> None:
    browser = logged_in(server, OPERATOR)
    arguments = {"oid": "0:1", "kind": "player", "fields": {"diary": "hidden"}}
    status, answer = browser.call("object.put", arguments)
    assert (status, answer["code"]) == (409, "refused") and "is not running" in answer["error"]
    _, answer = browser.call("operator.history")
    newest, login = answer["result"]["operations"]
    assert (newest["operator"], newest["operation"]) == ("anna", "object.put")
    assert newest["arguments"] == {"oid": "0:1", "kind": "player", "fields": ["diary"]}
    assert "is not running" in newest["error"] and login["operation"] == "login"


@pytest.mark.parametrize(
    ("name", "given", "words"),
    [
        ("session.list", {"limit": 0}, "limit"),
        ("session.kick", {}, "`user` is required"),
        ("session.kick", {"user": 7}, "user"),
        ("backup", {"file": ""}, "`file` must be a string of 1 to 4096 characters"),
        ("user.ban", {"user": "ben", "for_s": -1}, "`for_s` must be a number above 0"),
        ("user.ban", {"user": "ben", "based_on": {"by": "x"}}, "`based_on` must be a valid ActivePenalty"),
        ("failover", {"group": -1}, "`group` must be an integer of at least 0"),
        ("object.put", {"oid": "0:1", "kind": "toy", "fields": []}, "`fields` must be a map"),
        ("backup", {"file": "world.backup"}, "absolute path"),
        ("undo.plan", {"user": "ben"}, "`user` and `since`"),
        ("undo.plan", {"user": "ben", "since": "soon"}, "is not a valid time"),
        ("drill", {"kill": "cat"}, "kill"),
    ],
)
def test_invalid_arguments_are_named(server: ConsoleServer, name: str, given: Any, words: str) -> None:
    status, answer = logged_in(server, OPERATOR).call(name, given)
    assert status == 400 and words in answer["error"], answer


def test_an_outdated_change_is_stale_and_its_values_stay_out_of_the_audit_log(
    server: ConsoleServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(caller: object, /, **arguments: object) -> None:
        raise StateChanged('the field diary is now "dear diary"')

    monkeypatch.setitem(OPERATIONS, "object.put", replace(OPERATIONS["object.put"], run=refuse))
    browser = logged_in(server, OPERATOR)
    given = {"oid": "0:1", "kind": "player", "fields": {"diary": ""}, "based_on": {"diary": "dear me"}}
    status, answer = browser.call("object.put", given)
    assert (status, answer["code"]) == (409, "stale") and "dear diary" in answer["error"]
    assert "dear" not in json.dumps(browser.call("operator.history")[1])
    assert browser.call("undo.run", {"plan": 1})[1]["code"] == "stale"


def test_a_body_that_is_not_a_json_object_is_rejected(server: ConsoleServer) -> None:
    browser = logged_in(server, OPERATOR)
    for content, status in (("[]", 400), ("{", 400), ('{"a":1,"a":2}', 400)):
        assert browser.request("POST", "/api/status", content)[0] == status
    assert browser.request("POST", "/api/status", Content_Length="9999999999")[0] == 413
    assert browser.call("no.such")[1]["code"] == "unknown_operation"


def test_remote_access_uses_tls(tmp_path: Path) -> None:
    issue(tmp_path, "game.example")
    tls = GatewayConfig(tls_certificate_file=tmp_path / "cert", tls_key_file=tmp_path / "key")
    config = ClusterConfig()
    config = replace(config, local=replace(config.local, state_dir=tmp_path))
    server = ConsoleServer(
        Endpoint("127.0.0.1", 0),
        Console(config, Locations(config)),
        Access(KEY),
        tls=lambda: server_context(tls),
    )
    server.start()
    trusting = ssl.create_default_context(cafile=str(tmp_path / "cert"))
    trusting.check_hostname = False
    name = f"game.example:{server.server_port}"
    headers = {"Host": name, "Origin": f"https://{name}", "Content-Type": "application/json"}
    connection = http.client.HTTPSConnection("127.0.0.1", server.server_port, context=trusting, timeout=60)
    try:
        for attempt in range(2):  # on the same connection
            token = server.access.token(Operator("anna", VIEWER))
            connection.request("POST", "/api/login", json.dumps({"token": token}), headers)
            response = connection.getresponse()
            assert (response.status, json.loads(response.read())["result"]["role"]) == (200, VIEWER), attempt
        connection.request("POST", "/api/operations", "{}", {**headers, "Origin": f"http://{name}"})
        assert connection.getresponse().status == 403
    finally:
        connection.close()
        server.close()


def test_the_playground_is_absent_in_production(server: ConsoleServer) -> None:
    browser = logged_in(server, OPERATOR)
    assert browser.call("playground")[0] == 404
    assert "playground" not in str(browser.call("operations"))
    for path in ("/playground/page.js", "/%70layground/page.js", "/.connserver/connserver.min.js"):
        assert browser.request("GET", path)[0] == 404
    assert "connect-src 'self';" in browser.request("GET", "/")[1]["Content-Security-Policy"]
