"""The request and response types of HTTP handlers (`@plugin.http`)."""

from __future__ import annotations

import hmac
import json
import re
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import isfinite
from typing import Any, Final, TypeAlias
from urllib.parse import parse_qsl, unquote

from connserver.errors import ClientError, Refused
from connserver.plugin.declarations import checked_callback
from connserver.plugin.http_paths import is_exact_path, is_route_path, parameters_in
from connserver.plugin.source_lines import SourceLine, source_of
from connserver.plugin.values import outgoing
from connserver.protocol.model import Message, Value

RESPONSE: Final = "http_response"
"""The field of a handler's result that holds an encoded `HttpResponse`."""
KEY_HEADER: Final = "idempotency-key"
"""The header that carries the idempotency key, for routes without a `key` function."""
CALLS: Final = "/call/"
"""The path prefix under which HTTP clients with a token can call client methods."""
FORGED: Final = "forged"
"""The code with which a request is refused that is not authentic."""
TEXT: Final = "text/plain; charset=utf-8"
JSON: Final = "application/json"

METHODS: Final = ("GET", "POST", "PUT", "PATCH", "DELETE")
_is_header: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+\Z").match
_split_signatures: Final = re.compile(r"[,; \t]+").split
_RESERVED_PATHS: Final = ("/healthz", "/.connserver")
_RESERVED_HEADERS: Final = frozenset(
    {"connection", "content-length", "date", "keep-alive", "trailer", "transfer-encoding", "upgrade"}
)


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request, as passed to a `@plugin.http` handler.

    * `target`: the path and query string, exactly as sent.
    * `headers`: the request headers, with lowercase names.
    * `body`: the raw body.
    * `is_replay`: the [ledger](ledger.md#webhooks) repeats this request. It skips `verify` for that.
    * `path_params`: the route's [parameters](http.md#path-parameters) as strings, for `verify` and `on`.

    Example:

        def verify(request: HttpRequest) -> None:
            request.verify_hmac(secret("NEWS_SECRET"), "X-Signature")

        @plugin.http("POST", "/news", verify=verify)
        def news(ctx: Context, request: HttpRequest) -> None:
            ctx.room("lobby").send(text=request.json()["text"], page=request.query.get("page", "1"))
    """

    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict, hash=False)
    body: bytes = b""
    is_replay: bool = False
    path_params: Mapping[str, str] = field(default_factory=dict, hash=False, kw_only=True)

    @property
    def path(self) -> str:
        """The URL-decoded path, without the query string."""
        return path_of(self.target)

    @property
    def query(self) -> dict[str, str]:
        """The query parameters. If a parameter is repeated, the last value wins."""
        query = self.target.partition("#")[0].partition("?")[2]
        return dict(parse_qsl(query, keep_blank_values=True))

    def json(self) -> Any:
        """Parse the body as JSON. Invalid JSON raises `ClientError` with `bad_message` (status 400)."""
        return self._parse_json(None)

    def _parse_json(self, make_object: Callable[[dict[str, Any]], Any] | None) -> Any:
        try:
            return json.loads(
                self.body, object_hook=make_object, parse_constant=_parse_finite, parse_float=_parse_finite
            )
        except ValueError, RecursionError:
            raise ClientError("bad_message", "the body is not valid JSON") from None

    def verify_hmac(
        self,
        key: str | bytes,
        header: str,
        *,
        prefix: str = "",
        digest: str = "sha256",
        message: bytes | None = None,
    ) -> None:
        """Raise `Refused` with the code `forged` (status 403) unless a header has the HMAC of the body.

        The signature can be hexadecimal or Base64, and is compared in constant time. If the header lists
        several, separated by commas, semicolons or spaces, one must match.

        * `prefix`: what precedes the signature in the header, such as `"sha256="` or `"v1="`.
        * `digest`: the name of the hash function, as in `hashlib`.
        * `message`: what was signed, if it is not just the body.
        """
        if not key:
            raise ValueError("verify_hmac: the key is empty, so anybody could sign; pass secret(NAME)")
        data = self.body if message is None else message
        expected = hmac.digest(key.encode() if isinstance(key, str) else key, data, digest)
        spellings = (expected.hex(), expected.hex().upper(), b64encode(expected).decode())
        # A prefix such as "v1," or "HMAC " contains a separator, so only its end stays with the signature.
        prefix = _split_signatures(prefix)[-1]
        for item in _split_signatures(self.headers.get(header.lower(), "")):
            # compare_digest raises TypeError for non-ASCII strings.
            if item.isascii() and any(hmac.compare_digest(item, prefix + text) for text in spellings):
                return
        raise Refused(FORGED, f"the header {header} does not have a valid signature")


def _parse_finite(text: str) -> float:
    """Parse a float. Python's JSON parser also accepts NaN and infinity, which no field can store."""
    if not isfinite(number := float(text)):
        raise ValueError(f"{text} is not a finite number")
    return number


class Envelope(dict[str, Value]):
    """A result that wraps what a handler returned: `{"result": value}`, or an encoded `HttpResponse`.

    The type distinguishes it from a dict with the same keys that a handler returns as its JSON body.
    """


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response with an explicit status or headers, returned from a `@plugin.http` handler.

    A `body` other than a string or bytes is sent as JSON. Raises `ValueError` if the response cannot be sent,
    for example because the status is outside 200 to 599 or a header is invalid.

    Example:

        @plugin.http("GET", "/hall-of-fame.csv")
        def hall_of_fame(ctx: Context, request: HttpRequest) -> HttpResponse:
            return HttpResponse("ann;12\\n", headers={"Content-Type": "text/csv"})
    """

    body: Any = None
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict, hash=False)

    def __post_init__(self) -> None:
        if not isinstance(self.status, int) or not 200 <= self.status <= 599:
            raise ValueError(f"`status` must be an HTTP status from 200 to 599, not {self.status!r}")
        for name, value in self.headers.items():
            if not isinstance(value, str):
                raise ValueError(f"the header {name!r} must be a string, not {value!r}")
            if not _is_header(name) or not (
                value.isprintable() and value.isascii() and value == value.strip()
            ):
                raise ValueError(
                    f"the header {name!r}: {value!r} cannot be sent; use ASCII, without leading or trailing "
                    "whitespace"
                )
            if name.lower() in _RESERVED_HEADERS:
                raise ValueError(f"the gateway sets the header {name} itself; omit it")

    def to_message(self) -> Message:
        """Return the response encoded as a handler result, the form in which it is passed through calls."""
        headers: dict[str, Value] = {**self.headers}
        try:
            body = outgoing(self.body)
        except ValueError as error:
            content_type, body = _serialize(self.body, error)
            headers = {"content-type": content_type, **headers}
        return Envelope({RESPONSE: {"status": int(self.status), "headers": headers, "body": body}})


def _serialize(body: Any, error: ValueError) -> tuple[str, Value]:
    """Return the content type and bytes of a body that a message cannot carry, such as a 64-bit integer.

    Raises `error` if it is not JSON either.
    """
    try:
        if isinstance(body, str):
            return TEXT, outgoing(body.encode())
        return JSON, outgoing(json.dumps(body, allow_nan=False, separators=(",", ":")).encode())
    except TypeError, ValueError:
        raise error from None


Verifier: TypeAlias = Callable[[HttpRequest], HttpResponse | bool | None]
"""The `verify` function of a route."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpDeclaration:
    """An HTTP endpoint: `@plugin.http`."""

    method: str
    path: str
    on: Callable[[HttpRequest], str | int] | str | None
    key: Callable[[HttpRequest], str | int] | None
    key_scope: str
    """The route whose idempotency keys this one shares, such as `POST /pay`; empty if none was declared."""
    create: bool
    verify: Verifier | None
    merge: bool
    name: str
    function: Callable[..., Any]
    source: SourceLine


def declare_http(
    function: Callable[..., Any],
    plugin: str,
    method: str,
    path: str,
    source: SourceLine,
    *,
    on: Callable[[HttpRequest], str | int] | str | None,
    key: Callable[[HttpRequest], str | int] | None,
    key_scope: str,
    create: bool,
    verify: Verifier | None,
    merge: bool,
) -> HttpDeclaration:
    """Return the declaration of an endpoint. Raises `PluginLoadError` if the route is invalid or reserved."""
    name = f"{plugin}.{function.__name__}"
    if method not in METHODS:
        source.refuse(f"{name}: {method!r} is not supported; use one of {', '.join(METHODS)}")
    if not isinstance(path, str) or not is_route_path(path):
        source.refuse(
            f"{name}: {path!r} is not a valid request path; use an ASCII path such as '/pay', or "
            "'/players/{name}' with the handler (ctx, request, name: str). A parameter is one whole segment "
            "after the first; there are no wildcards, converters or regular expressions"
        )
    if key is not None and parameters_in(path):
        source.refuse(f"{name}: a route with a `key` cannot have parameters; use the body or the query")
    if path.startswith((*_RESERVED_PATHS, CALLS)) or path.endswith("/refusal"):
        source.refuse(f"{name}: {path} is reserved by the gateway; choose another path")
    if verify is not None and not callable(verify):
        source.refuse(f"{name}: `verify` must be a function that takes the request")
    if merge and key is None:
        source.refuse(f"{name}: `merge` applies to the requests with one `key`; add that function")
    if key_scope:
        key_scope = f"{method} {key_scope}" if str(key_scope).startswith("/") else str(key_scope)
        scope_method, _, scope_path = key_scope.partition(" ")
        if scope_method not in METHODS or not is_exact_path(scope_path):
            source.refuse(f"{name}: `key_scope` must name a route; write it like '/pay' or 'POST /pay'")
    return HttpDeclaration(
        method=method,
        path=path,
        on=on,
        key=key,
        key_scope=key_scope,
        create=create,
        verify=verify,
        merge=merge,
        name=name,
        function=checked_callback(function, name),
        source=source_of(function),
    )


def path_of(target: str) -> str:
    """Return the URL-decoded path of a request target, without the query string."""
    return unquote(target.partition("?")[0])
