"""Decides how HTTP requests are answered: with a file, by the worker of a plugin's object, or with an error.

A gateway does not know which paths plugins serve. It asks a worker, which either responds or names the group
that has the object (`partition.features.http.requests`). Until the reply arrives, the request is one of the
connection's unanswered requests, so it is resent to the next worker after a failover.
"""

from __future__ import annotations

import errno
from base64 import b64decode
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from http import HTTPStatus
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

from websockets.datastructures import MultipleValuesError

from connserver.auth.identity import Undecided
from connserver.cluster.messages import HttpCall
from connserver.errors import ClientError
from connserver.plugin.http import CALLS, JSON, path_of
from connserver.plugin.http_answers import TEXT, HttpAnswer, answer_of
from connserver.protocol.encodings import Encoding, decode
from connserver.protocol.ids import object_id
from connserver.protocol.model import Message
from connserver.protocol.records import pack_record, replace
from connserver.runtime.acme_challenge import challenge_answer
from connserver.runtime.overlay_files import OverlayFiles
from connserver.runtime.web_files import GATEWAYS, SCRIPT
from connserver.runtime.web_files.mirror import FileMirror
from connserver.runtime.web_files.problems import site_problem
from connserver.runtime.web_files.site import FileRequest, FileResponse, Site
from gateway.connection import forwarded, http, origins
from gateway.connection.before_login import login_of
from gateway.connection.connection_machine import LOGIN_RETRY_S
from gateway.connection.exchange import Exchange
from gateway.connection.http_client import HttpClient
from gateway.file_threads import FileThreads, Responder
from gateway.overlay.service import OVERLAY_PATHS, OVERLAY_SCRIPT, OverlayService
from gateway.page_addresses import PageAddresses
from gateway.routing import home_of_connection, home_of_user

if TYPE_CHECKING:
    from connserver.config import ClusterConfig
    from gateway.server import Gateway

MAX_HOPS: Final = 8
"""Maximum number of groups that a request visits. More hops mean that its plugin is being replaced and the
versions disagree.
"""
KEYS_TIMEOUT_S: Final = 4.0
"""How long a request waits for the keys of an identity provider."""
PREFLIGHT_MAX_AGE_S: Final = 600


class HttpService:
    """Answers HTTP requests. `connections`: the numbers of HTTP connections, which do not count as players.

    `certificate`: the file of the certificate that this host obtains from an authority.
    """

    def __init__(
        self,
        gateway: Gateway,
        config: ClusterConfig,
        node: str,
        *,
        joined: bool = False,
        certificate: Path | None = None,
    ) -> None:
        self.connections: set[int] = set()
        self.threads = FileThreads(gateway.loop)
        self._gateway = gateway
        self._limits = config.limits
        self._site = Site(config.gateway.files, config) if config.gateway.files is not None else None
        page_files = config.local.page_files
        self._dev_site = Site(page_files, config, SCRIPT + OVERLAY_SCRIPT) if page_files else None
        overlay_files = OverlayFiles(config.local.state_dir / config.cluster.name)
        self._overlay = OverlayService(gateway.loop, overlay_files, config.cluster.name)
        self._settings = config.gateway
        self._node = node
        self._mirror = FileMirror(config, node) if joined and self._site else None
        self._first_mirror = self._mirror
        """Only a mirror from the start can delay serving. One that `reconfigure` adds must not."""
        self._addresses = PageAddresses(config, node, joined=joined)
        self._certificate = certificate
        self._numbers = count(1)

    @property
    def starting(self) -> str:
        """What a joined gateway that has just started lacks to serve the page, or an empty string."""
        return self._first_mirror.starting if self._first_mirror is not None else ""

    @property
    def problem(self) -> str:
        """What an operator must fix about the static files, or an empty string."""
        if self._mirror is not None:
            return self._mirror.problem
        return site_problem(self._site) if self._site is not None else ""

    def reconfigure(self, config: ClusterConfig) -> None:
        """Adopt changed settings for static files, in a joined gateway."""
        if config.gateway == self._settings:
            return
        self._settings = config.gateway
        if config.gateway.files is not None:
            self._site = Site(config.gateway.files, config)
            if self._mirror is None:
                self._mirror = FileMirror(config, self._node)
        elif self._mirror is not None:
            self._mirror.close()
            self._site = self._mirror = self._first_mirror = None

    def close(self) -> None:
        """End the threads that read and copy files."""
        self.threads.close()
        if self._mirror is not None:
            self._mirror.close()

    def answer(self, client: HttpClient, exchange: Exchange) -> None:
        """Answer a request of a client, now or later."""
        try:
            is_foreign = self._is_foreign(exchange)
        except MultipleValuesError, ValueError:
            client.refuse(ClientError("bad_message", "a header of this request is invalid"))
            return
        ask_worker = partial(self._ask, client, exchange, is_foreign)
        site = self._site_of(exchange)
        if exchange.method == "GET" and (proof := challenge_answer(exchange.target, self._certificate)):
            client.respond(HttpAnswer(HTTPStatus.OK, {"content-type": TEXT}, proof))
        elif site is None or exchange.method not in ("GET", "HEAD"):
            ask_worker()
        elif path_of(exchange.target) == GATEWAYS:
            script = self._addresses.script(exchange.headers, is_dev_page=exchange.pages.is_dev_page)
            client.respond(HttpAnswer(HTTPStatus.OK, {"content-type": "text/javascript"}, script))
        elif exchange.pages.is_dev_page and path_of(exchange.target) in OVERLAY_PATHS:
            self._overlay.answer(client, exchange)
        else:
            self._send_file(client, exchange, site.answer, otherwise=ask_worker)

    @staticmethod
    def _continue(client: HttpClient, step: Callable[..., None], *arguments: object) -> None:
        """Continue a request from a callback. An error closes only its connection."""
        try:
            step(client, *arguments)
        except Exception:
            client.connection.failed("an HTTP request")

    # --- static files ---

    def _site_of(self, exchange: Exchange) -> Site | None:
        return self._dev_site if exchange.pages.is_dev_page else self._site

    def _send_file(
        self, client: HttpClient, exchange: Exchange, responder: Responder, otherwise: Callable[[], None]
    ) -> None:
        """Send the response that `responder` computes in a thread, or call `otherwise` if it has none."""

        def send(client: HttpClient, done: Future[FileResponse | None]) -> None:
            if client.exchange is not exchange:
                return
            try:
                response = done.result()
            except OSError as error:
                code = "unavailable" if error.errno == errno.ESTALE else "plugin_error"
                refusal = ClientError(code, f"the file cannot be read: {error.strerror}")
                self._refuse_file(client, exchange, answer_of({**refusal.fields()}))
                return
            if response is None:
                otherwise()
            else:
                client.respond_with(response.status, response.headers, response.body)

        request = FileRequest(exchange.method, exchange.target, exchange.plain_headers())
        self.threads.answer(responder, request, partial(self._continue, client, send))

    def _refuse_file(self, client: HttpClient, exchange: Exchange, answer: HttpAnswer) -> None:
        """Send an error with `file_headers`. Without CORS headers, a script could not read its status."""
        site = self._site_of(exchange)
        configured = site.error_headers(exchange.target) if site is not None else {}
        headers = {**configured, **answer.headers}
        client.respond(HttpAnswer(answer.status, headers, answer.body))

    # --- pages of other sites ---

    def _is_foreign(self, exchange: Exchange) -> bool:
        """Whether the request comes from a web page that may not connect. ValueError if its origin is
        invalid."""
        headers = exchange.headers
        origin = headers.get("Origin")
        if origin is None:
            return False
        hosts = forwarded.hosts(headers)
        is_proxied = forwarded.is_proxied(headers)
        if not exchange.pages.include(origin, hosts, is_proxied=is_proxied):
            return True
        exchange.page = origin
        return False

    def _refuse_page(self, client: HttpClient, exchange: Exchange) -> None:
        origin = exchange.headers["Origin"]
        advice = origins.advice(origin)
        self._gateway.connection_problems.add(origin, advice, self._gateway.loop.time())
        client.refuse(ClientError("forbidden", advice))

    # --- plugins and calls ---

    def _ask(self, client: HttpClient, exchange: Exchange, is_foreign: bool) -> None:
        """Forward a request to a worker, unless the gateway can answer or must refuse it."""
        if is_foreign:
            self._refuse_page(client, exchange)
        elif exchange.method == "OPTIONS":  # a CORS preflight request
            requested = exchange.plain_headers().get("access-control-request-headers", "")
            allowed = {
                "access-control-allow-methods": http.METHODS,
                "access-control-allow-headers": requested,
                "access-control-max-age": str(PREFLIGHT_MAX_AGE_S),
            }
            client.respond(HttpAnswer(HTTPStatus.NO_CONTENT, allowed))
        elif self._gateway.problem:
            client.refuse(ClientError("unavailable", "this gateway is not serving now; try again"))
        else:
            try:
                call = replace(self._call(exchange), address=client.address_of(exchange.headers))
                if "authorization" in call.headers:
                    client.check_login()
            except ClientError as error:
                client.refuse(error)
                return
            self._log_in(client, exchange, call, self._gateway.loop.time() + KEYS_TIMEOUT_S)

    def _call(self, exchange: Exchange) -> HttpCall:
        """The request for a worker, without the user. ClientError if it cannot be read."""
        headers = exchange.plain_headers()
        method = exchange.method
        path = path_of(exchange.target)
        if not path.startswith(CALLS):
            return HttpCall(
                method="GET" if method == "HEAD" else method,
                target=exchange.target,
                headers=headers,
                body=exchange.body,
            )
        if method != "POST":
            raise ClientError("bad_message", f"call methods with POST, not with {method}")
        arguments = decode(Encoding.JSON, exchange.body or b"{}", self._limits, False)
        name = path.removeprefix(CALLS)
        return HttpCall(method=method, target=path, headers=headers, call=name, arguments=arguments)

    def _log_in(self, client: HttpClient, exchange: Exchange, call: HttpCall, until: float) -> None:
        """Authenticate the credentials of a request, if it has any, and forward it."""
        gateway = self._gateway
        authorization = call.headers.get("authorization", "")
        if client.exchange is not exchange:
            return
        if authorization:
            try:
                identity = gateway.context.authenticator.identify(
                    _credentials(authorization), gateway.context.wall()
                )
                call = replace(call, login=login_of(identity, call.address).fields())
            except Undecided:
                if gateway.loop.time() < until:
                    again = (client, self._log_in, exchange, call, until)
                    gateway.loop.call_later(LOGIN_RETRY_S, self._continue, *again)
                    return
                client.refuse(ClientError("unavailable", "the keys for this token cannot be fetched now"))
                return
            except ClientError as error:  # the credentials may be meant for a plugin
                call = replace(call, refusal=error.reason)
        groups = gateway.context.groups
        login = call.identity()
        if login is None:
            home = home_of_connection(client.connection.number, groups)
        else:
            home = home_of_user(login.user, groups)
        self._send(client, exchange, call, home)

    def _send(self, client: HttpClient, exchange: Exchange, call: HttpCall, group: int) -> None:
        if not call.number:
            call = replace(call, number=next(self._numbers))
        exchange.call = call
        exchange.hops += 1
        self._gateway.ask(client.connection, group, pack_record(call))

    def replied(self, client: HttpClient, reply: Message) -> None:
        """Handle a worker's reply: either the response, or a redirect to another group."""
        exchange = client.exchange
        if exchange is None or exchange.call is None:
            return
        call = exchange.call
        elsewhere = reply.get("elsewhere")
        self._gateway.answered(client.connection)
        if "authorization" in call.headers:
            client.count_login(reply)
        if isinstance(elsewhere, int) and exchange.hops < MAX_HOPS:
            groups = self._gateway.context.groups
            if reply.get("other_name") and (login := call.identity()):
                login = login.under_next_name()  # the user may be stored under another Unicode spelling
                call = replace(call, login=login.fields())
                elsewhere = home_of_user(login.user, groups)
            elif "partition" in reply:  # the worker may know a new group that has no link here yet
                elsewhere = groups.of(object_id(int(str(reply["partition"])), 0))
            self._send(client, exchange, call, elsewhere)
        elif elsewhere is not None:
            client.refuse(
                ClientError("unavailable", "the plugin that handles this request is being reloaded")
            )
        elif reply.get("error") == "unknown_method" and not call.call:
            self._respond_without_plugin(client, exchange, answer_of(reply))
        else:
            client.respond(answer_of(reply))

    def _respond_without_plugin(self, client: HttpClient, exchange: Exchange, answer: HttpAnswer) -> None:
        """Neither a file nor a plugin answers this path. It can be a deep link, and a browser that opens a
        gateway without files is told what the port is for."""
        site = self._site_of(exchange)
        is_read = exchange.method in ("GET", "HEAD")
        if path_of(exchange.target) == http.HEALTH:
            allowed = {"content-type": TEXT, "allow": http.HEALTH_METHODS}
            client.respond(HttpAnswer(HTTPStatus.METHOD_NOT_ALLOWED, allowed, b""))
        elif path_of(exchange.target).endswith(http.REFUSAL):
            body = http.refusal(exchange.headers, exchange.pages).encode()
            client.respond(HttpAnswer(HTTPStatus.OK, {"content-type": JSON}, body))
        elif is_read and site is None:
            headers = {"content-type": TEXT, "connection": "close, upgrade", "upgrade": "websocket"}
            client.respond(HttpAnswer(HTTPStatus.UPGRADE_REQUIRED, headers, http.CONNECT.encode()))
        elif is_read and site is not None and site.fallback_page:
            refuse = partial(self._refuse_file, client, exchange, answer)
            self._send_file(client, exchange, site.answer_deep_link, refuse)
        elif is_read:
            self._refuse_file(client, exchange, answer)
        else:
            client.respond(answer)


def _credentials(authorization: str) -> Message:
    """The fields of a `login` for the header `Authorization`."""
    scheme, _, value = authorization.strip().partition(" ")
    if scheme.lower() != "basic":
        return {"token": value.strip()}
    try:
        user, _, password = b64decode(value, validate=True).decode().partition(":")
    except ValueError:
        raise ClientError("unauthorized", "the header `Authorization` is not valid") from None
    return {"user": user, "password": password}
