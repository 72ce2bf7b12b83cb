"""The console's HTTP server: the page's files, and `POST /api/NAME` for each operation.

To prevent cross-site request forgery, an API request must have a JSON body, and an `Origin` equal to the
address it was sent to. Without TLS, that address must be localhost or an IP address, to prevent DNS
rebinding.

The page keeps its pass in local storage and sends it in a header. A cookie would also be sent to every other
server on this machine, because cookies ignore ports.
"""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Callable, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from connserver import telemetry
from connserver.admin.operations import audited
from connserver.admin.plugins.consent import ConsentMissing
from connserver.admin.roles import VIEWER, Operator
from connserver.cluster.admin_api.base import json_default
from connserver.config import Endpoint
from connserver.console.access import Access, LoginNeeded
from connserver.console.caller import Caller, Console
from connserver.console.operations import DEV_OPERATIONS, OPERATIONS, ConsoleOperation
from connserver.console.playground import connect_sources
from connserver.errors import ConnServerError, FeatureOff, NotFound, StalePlan, StateChanged
from connserver.protocol.model import unique_map
from connserver.runtime.web_files import find, media_type
from connserver.runtime.web_files.site import LIBRARY, LIBRARY_FILE
from connserver.runtime.web_server import REQUEST_TIMEOUT_S, WebHandler, WebServer
from connserver.util.resolver import RESOLVER

PAGE: Final = Path(__file__).parent / "page"
PLAYGROUND: Final = (PAGE / "playground").resolve()
API: Final = "/api/"
JSON: Final = "application/json"
MAX_REQUEST_BYTES: Final = 1 << 20
USE_REPORT_INTERVAL_S: Final = 60.0
HEADERS: Final = {
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; "
    "connect-src {}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)

log = telemetry.get_logger(__name__)


class Refused(Exception):
    """A rejected request, with its HTTP status and error code."""

    def __init__(self, status: HTTPStatus, code: str, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.code = code


class ConsoleServer(WebServer):
    """Serves the console on `listen`, and calls `on_use` periodically while operators are active.

    `tls()` returns the context with the current certificate, or None for plain HTTP.
    """

    def __init__(
        self,
        listen: Endpoint,
        console: Console,
        access: Access,
        *,
        on_use: Callable[[], None] = lambda: None,
        tls: Callable[[], ssl.SSLContext | None] = lambda: None,
    ) -> None:
        self.console = console
        self.access = access
        self.is_secure = tls() is not None
        self._is_dev = console.config.local.open_login
        self.operations = DEV_OPERATIONS if self._is_dev else OPERATIONS
        sources = ["'self'"]
        if self._is_dev:
            sources += connect_sources(console.config)
        self.headers = HEADERS | {"Content-Security-Policy": POLICY.format(" ".join(sources))}
        self._tls = tls
        self._on_use = on_use
        self._used_at = float("-inf")
        super().__init__(RESOLVER.own_address(listen.host), listen.port, _Handler)

    def find_file(self, target: str) -> Path | None:
        """Return the file for a request. The playground and its client library exist only under `dev`."""
        path = find(PAGE, target)
        if self._is_dev:
            return LIBRARY_FILE if target == f"/{LIBRARY.as_posix()}" else path
        if path is not None and path.resolve().is_relative_to(PLAYGROUND):
            return None
        return path

    def record_use(self) -> None:
        """Note that an operator is active, which postpones the idle shutdown."""
        if time.monotonic() - self._used_at >= USE_REPORT_INTERVAL_S:
            self._used_at = time.monotonic()
            self._on_use()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Serve a connection, with TLS if there is a certificate."""
        context = self._tls() if self.is_secure else None
        if context is None:
            super().finish_request(request, client_address)
            return
        request.settimeout(REQUEST_TIMEOUT_S)
        with context.wrap_socket(request, server_side=True) as encrypted:
            super().finish_request(encrypted, client_address)


class _Handler(WebHandler):
    protocol_version = "HTTP/1.1"
    server: ConsoleServer

    @property
    def _has_trusted_host(self) -> bool:
        """Whether DNS rebinding is ruled out, by the certificate or by the form of the `Host` header."""
        return self.server.is_secure or self.is_for_this_machine

    def do_GET(self) -> None:
        if not self._has_trusted_host:
            self.send_error(HTTPStatus.MISDIRECTED_REQUEST)
            return
        path = self.server.find_file(self.path)
        if path is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        self.respond(HTTPStatus.OK, media_type(path), path.read_bytes(), self.server.headers)

    do_HEAD = do_GET

    def do_POST(self) -> None:
        status = HTTPStatus.OK
        try:
            arguments = self._read_arguments()
            self._check_origin()
            reply = {"result": self._call(self.path.removeprefix(API), arguments)}
        except Refused as refused:
            status, reply = refused.status, {"error": str(refused), "code": refused.code}
        except LoginNeeded as error:
            status, reply = HTTPStatus.UNAUTHORIZED, {"error": str(error), "code": "login"}
        except NotFound as error:
            status, reply = HTTPStatus.CONFLICT, {"error": str(error), "code": "not_found"}
        except FeatureOff as error:
            status, reply = HTTPStatus.CONFLICT, {"error": str(error), "code": "off"}
        except (StalePlan, StateChanged) as error:
            status, reply = HTTPStatus.CONFLICT, {"error": str(error), "code": "stale"}
        except ConsentMissing as error:
            status = HTTPStatus.CONFLICT
            reply = {"error": str(error), "code": "refused", "consents": error.arguments}
        except ConnServerError as error:
            status, reply = HTTPStatus.CONFLICT, {"error": str(error), "code": "refused"}
        except ValueError as error:
            status, reply = HTTPStatus.BAD_REQUEST, {"error": str(error), "code": "bad_argument"}
        except Exception as error:
            log.error("console.failed", path=self.path, **telemetry.describe(error))
            text = f"{type(error).__name__}: {error}; see `cs-cluster logs --process console`"
            status, reply = HTTPStatus.INTERNAL_SERVER_ERROR, {"error": text, "code": "failed"}
        content = json.dumps(reply, ensure_ascii=False, default=json_default).encode(
            "utf-8", "backslashreplace"
        )
        self.respond(status, JSON, content, self.server.headers)

    def _read_arguments(self) -> dict[str, Any]:
        """Parse the body. It is read even if the request is rejected, to keep the connection usable."""
        length = self.headers.get("Content-Length", "")
        is_number = length.isascii() and length.isdecimal()
        if not is_number or int(length) > MAX_REQUEST_BYTES:
            self.close_connection = True
            text = f"the request needs a Content-Length of at most {MAX_REQUEST_BYTES} bytes"
            raise Refused(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "bad_argument", text)
        content = self.rfile.read(int(length))
        if self.headers.get_content_type() != JSON:
            raise Refused(
                HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "bad_argument", f"the Content-Type must be {JSON}"
            )
        arguments = json.loads(content, object_pairs_hook=unique_map)
        if not isinstance(arguments, dict):
            raise ValueError("the arguments must be a JSON object")
        return arguments

    def _check_origin(self) -> None:
        scheme = "https" if self.server.is_secure else "http"
        own_origin = f"{scheme}://{self.headers.get('Host', '')}"
        is_same_origin = self.headers.get("Origin", "").lower() == own_origin.lower()
        if not self._has_trusted_host or not is_same_origin:
            text = "cross-origin requests to the console are not allowed"
            raise Refused(HTTPStatus.FORBIDDEN, "forbidden", text)

    def _call(self, name: str, arguments: Mapping[str, Any]) -> Any:
        """Handle a login, or authenticate the request and run its operation."""
        if name == "login":
            operator, session_pass = self.server.access.log_in(str(arguments.get("token", "")))
            self.server.console.log.add(operator.name, operator.role, "login", {}, "")
            return {**self._identity(operator), "pass": session_pass}
        session_pass = self.headers.get("Authorization", "").removeprefix("Bearer ")
        operator = self.server.access.operator_of(session_pass)
        self.server.record_use()
        operations = self.server.operations
        if name == "operations":
            return {**self._identity(operator), "operations": allowed_operations(operations, operator)}
        return run_operation(operations, Caller(self.server.console, operator), name, arguments)

    def _identity(self, operator: Operator) -> dict[str, str]:
        cluster = self.server.console.config.cluster.name
        return {"operator": operator.name, "role": operator.role, "cluster": cluster}


def allowed_operations(
    operations: Mapping[str, ConsoleOperation], operator: Operator
) -> list[dict[str, Any]]:
    """Describe the operations that an operator may use."""
    return [
        {
            "name": operation.name,
            "harms": operation.harms,
            "is_audited": operation.role != VIEWER,
            "arguments": operation.arguments,
        }
        for operation in operations.values()
        if operator.may(operation.role)
    ]


def run_operation(
    operations: Mapping[str, ConsoleOperation], caller: Caller, name: str, arguments: Mapping[str, Any]
) -> Any:
    """Check the operator's role, run an operation, and record it in the audit log."""
    operation = operations.get(name)
    if operation is None:
        raise Refused(HTTPStatus.NOT_FOUND, "unknown_operation", f"unknown operation {name[:60]!r}")
    if not caller.operator.may(operation.role):
        text = f"{name} requires the {operation.role} role; your role is {caller.operator.role}"
        raise Refused(HTTPStatus.FORBIDDEN, "forbidden", text)
    if operation.audits_itself:
        return operation.call(caller, arguments)
    with caller.cluster() as admin, audited(admin, name, operation.role, arguments):
        return operation.call(caller, arguments)
