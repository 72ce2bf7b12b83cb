"""Prepares the callbacks that answer HTTP requests, and runs their `verify`, `on` and `key` like one."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from connserver.errors import ClientError
from connserver.plugin.context import Context
from connserver.plugin.http import KEY_HEADER, HttpDeclaration, HttpRequest, HttpResponse, Verifier
from connserver.plugin.http_paths import are_ambiguous, parameters_in
from connserver.plugin.registry import Plugin
from connserver.plugin.rooms import RoomObject
from connserver.plugin.verdicts import raise_evident_refusal, require_authentic
from connserver.protocol.model import is_text
from connserver.protocol.objects import Object
from partition.declared.plugin_table import HttpRoute, PluginTable
from partition.features.http.bad_input import BY_ROUTE, MissingField, TrackedRequest, WatchedRequest
from partition.kernel.handlers.arguments import Signature
from partition.kernel.handlers.methods import Method
from partition.loading.kind_assembly import require_defaults
from partition.loading.signatures import read_http_signature

Selector = Callable[[HttpRequest], str | int]
"""The `on` or `key` function of a route."""

LOG_INTERVAL_S: Final = 10.0
"""Minimum time between two log lines about malformed requests to a route, which anybody can send."""


def add_http(declared: HttpDeclaration, plugin: Plugin, table: PluginTable) -> None:
    """Add a callback for HTTP requests; PluginLoadError if it does not fit."""
    name = declared.name
    source = declared.source
    for (http_method, path), other in table.http_routes.items():
        if http_method == declared.method and are_ambiguous(path, declared.path):
            source.refuse(
                f"{name}: {declared.method} {declared.path} is already handled by {other.run.name} of plugin "
                f"{other.run.plugin}, at {path}; choose another path"
            )
    signature = read_http_signature(declared.function, name, source, parameters_in(declared.path))
    _check_target(declared, signature.me, table)
    method = partial(Method, name=name, plugin=plugin.name, version=plugin.version, source=source)
    no_arguments = Signature(name, None, (), False, False, frozenset())
    table.http_routes[declared.method, declared.path] = HttpRoute(
        path=declared.path,
        run=method(
            function=declared.function,
            signature=signature,
            create=declared.create,
            payment=declared.key is not None,
        ),
        choose=method(function=_selector(declared), signature=no_arguments),
        runs_on_user=signature.me is not None and declared.on is None,
        key_scope=declared.key_scope or f"{declared.method} {declared.path}",
        declares_scope=bool(declared.key_scope),
        merges=declared.merge,
    )


def _check_target(declared: HttpDeclaration, cls: type[Object] | None, table: PluginTable) -> None:
    """Check `on` and `create` against the class of `me`, which is None if the handler has no `me`."""
    name = declared.name
    source = declared.source
    if cls is None and (declared.on is not None or declared.create):
        source.refuse(f"{name}: `on` and `create` apply to `me`; add this parameter: (ctx, me, request)")
    needs_token = cls is not None and declared.on is None
    if declared.verify is not None and needs_token:
        source.refuse(f"{name}: without `on`, a token authenticates this route; add `on`, or remove `verify`")
    if declared.key is not None and declared.verify is None and not needs_token:
        source.report(
            f"{name}: anybody could send this route a payment; check its signature in `verify`, as in "
            'verify=lambda request: request.verify_hmac(secret("PAY_SECRET"), "X-Signature")'
        )
    if declared.on == "":
        source.refuse(f"{name}: `on` is empty; give the name of the object")
    if cls is not None and issubclass(cls, RoomObject):
        source.refuse(f"{name}: `me` cannot be a room; call one of its members or an object that knows it")
    if declared.create:
        kind = table.kinds.by_class.get(cls) if cls is not None and declared.on is not None else None
        if kind is None:
            source.refuse(
                f"{name}: create=True needs `on`, which names the object, and its class as annotation of `me`"
            )
        require_defaults(kind, source, f"{name} creates objects of kind {kind.name}")
    if cls not in (None, Object) and not any(issubclass(kind, cls) for kind in table.kinds.by_class):
        source.refuse(f"{name}: `me` is annotated with {cls.__name__}: put @plugin.kind(…) before the class")


def _selector(declared: HttpDeclaration) -> Callable[[Context, TrackedRequest], dict[str, str]]:
    """Build the function that extracts `{key, header, name}` from a request, omitting what is absent.

    `key` or `header` identifies the request, and `name` is the name of its target object.
    """
    logged_at = -inf

    def run[T](ctx: Context, function: Callable[[HttpRequest], T], role: str, watched: WatchedRequest) -> T:
        nonlocal logged_at
        try:
            return function(watched)
        except Exception as error:
            if not watched.explains(error):
                raise
            if abs(ctx.now - logged_at) >= LOG_INTERVAL_S:  # a misspelled field name looks the same
                logged_at = ctx.now
                text = f"{declared.name} rejected a request that its `{role}` function could not read"
                ctx.log.warning(text, traceback="".join(traceback.format_exception(error, limit=-3)))
            problem = f"has no {error}" if isinstance(error, MissingField) else "has an invalid value"
            raise ClientError("bad_argument", f"the request {problem}") from None

    def verify(ctx: Context, verifier: Verifier, request: TrackedRequest) -> None:
        try:
            result = run(ctx, verifier, "verify", WatchedRequest.of(request))
            if isinstance(result, HttpResponse):
                result.to_message()  # here, so that a body that cannot be sent is the plugin's incident
                request.responses.append(result)
                return
            require_authentic(verifier, result, has_signature=bool(request.verified))
        except BaseException:
            request.verified.clear()  # a valid signature may have been too old
            raise
        request.verified.add(BY_ROUTE)

    def select(ctx: Context, selector: Selector, role: str, request: TrackedRequest) -> str:
        watched = WatchedRequest.of(request)
        value = run(ctx, selector, role, watched)
        if (identifier := _identifier(value)) is not None:
            return identifier
        if isinstance(value, str) or watched.contains(value):
            what = "the name of the object" if role == "on" else "the idempotency key"
            if isinstance(value, str) and value:
                invalid = next(character for character in value if not is_text(character))
                raise ClientError("bad_argument", f"{what} must not contain U+{ord(invalid):04X}")
            raise ClientError("bad_argument", f"{what} must be a number or a non-empty string")
        raise_evident_refusal(selector, value)
        raise TypeError(f"{declared.name}: `{role}` must return a string or a number, not {value!r}")

    def choose(ctx: Context, request: TrackedRequest) -> dict[str, str]:
        choice = request.selected
        if declared.verify is not None and not request.is_replay:
            verify(ctx, declared.verify, request)
            if request.responses:
                return choice
        if declared.key is not None:
            choice["key"] = select(ctx, declared.key, "key", request)
        elif request.method != "GET" and KEY_HEADER in request.headers:
            choice["header"] = request.headers[KEY_HEADER]
        if declared.on is not None:
            on = declared.on
            choice["name"] = on if isinstance(on, str) else select(ctx, on, "on", request)
        return choice

    return choose


def _identifier(value: object) -> str | None:
    """A key or name as a string, so that 7, 7.0 and "7" are the same; None if the value cannot be one."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        return None
    text = str(value)
    return text if text and is_text(text) else None
