"""`cs-cluster send` and `cs-cluster client`: game clients for the terminal."""

from __future__ import annotations

import json
import select
import sys
import time
from collections.abc import Mapping
from typing import Final

import click

from connserver import system
from connserver.cli.development.short_form import argument_types, has_json_values, short_form, with_types
from connserver.cli.find import load
from connserver.cli.output import at_terminal, echo, json_option, print_json
from connserver.errors import ClusterError
lazy from connserver.client.blocking import Client, Received, encoding_of
lazy from connserver.config import Endpoint
lazy from connserver.protocol.encodings import Encoding

REPLY_TIMEOUT_S: Final = 10.0
"""Longer than a full game holds a login before it refuses it. Also limits the wait after the input ends."""
ASCII_WHITESPACE: Final = " \t\r\n"
"""Only these are stripped from a message, because other white space can be part of its last value."""
MAX_LINE_BYTES: Final = 1 << 20

gateway_option = click.option(
    "--gateway",
    metavar="HOST:PORT",
    help="Gateway to connect to. Default: the first that accepts a connection, preferring this host.",
)


@click.command("send")
@click.argument("message", nargs=-1, required=True)
@gateway_option
@click.option(
    "--wait",
    type=float,
    default=0.0,
    metavar="SECONDS",
    help="After the reply, keep printing events for this long.",
)
@json_option
@click.pass_context
def send_command(
    context: click.Context, message: tuple[str, ...], gateway: str | None, wait: float, as_json: bool
) -> int:
    """Send one message to a gateway and print the reply.

    MESSAGE is JSON, XML or the classic encoding; classic fields can be passed as separate arguments. The
    reply uses the same encoding. The exit status is 1 if the reply is an error.

    \b
    Examples:
      cs-cluster send '{"msg":"ping","text":"hi"}'
      cs-cluster send '<msg method="chat.join" room="lobby"/>' --wait 10
      cs-cluster send msg:chat.say room:lobby text:hi
    """
    text = normalize_message("\n".join(message))
    if not text:
        raise click.BadArgumentUsage('the message is empty; write one, such as \'{"msg":"ping"}\'')
    if text.startswith("["):
        raise click.BadArgumentUsage(
            'a message must be an object, such as {"msg":"ping"}, not a list; send its items one by one'
        )
    with connect(context, gateway, encoding_of(text)) as client:
        client.send_raw(text.encode())
        reply, events = client.reply(REPLY_TIMEOUT_S)
        for received in [*events, reply]:
            show(received, as_json=as_json)
        deadline = time.monotonic() + wait
        while (event := client.receive(deadline - time.monotonic())) is not None:
            show(event, as_json=as_json)
    return int(reply.failed)


def normalize_message(text: str) -> str:
    """Remove a byte order mark, and put JSON on one line, because a gateway reads one message per line."""
    text = text.removeprefix("\ufeff").strip(ASCII_WHITESPACE)
    try:
        json.loads(text)
    except ValueError:
        return text  # another encoding, or a mistake, which the gateway explains
    return text.replace("\r", " ").replace("\n", " ")


def connect(context: click.Context, gateway: str | None, encoding: Encoding) -> Client:
    """Connect to `gateway`, or else to the first configured gateway that accepts the connection."""
    if gateway is not None:
        try:
            endpoints = [Endpoint.parse(gateway)]
        except ValueError as error:
            raise click.BadParameter(str(error), param_hint="--gateway") from None
    else:
        config = load(context)
        nodes = [*config.host_nodes, *(node for node in config.nodes if node not in config.host_nodes)]
        endpoints = [endpoint for node in nodes for endpoint in node.gateways]
    if not endpoints:
        raise ClusterError("the configuration has no gateway; name one with --gateway HOST:PORT")
    failures = []
    for endpoint in endpoints:
        try:
            return Client(endpoint.host, endpoint.port, encoding)
        except ClusterError as error:
            failures.append(str(error))
    raise ClusterError("\n".join([*failures, "`cs-cluster status` shows which gateways are running"]))


def show(received: Received, *, as_json: bool, prefix: str = "") -> None:
    """Print a message as it was received, or as JSON."""
    if as_json:
        print_json(received.message, pretty=False)
    else:
        text = received.raw.decode("utf-8", "replace").rstrip("\n")
        echo(prefix + text)


@click.command("client")
@gateway_option
@click.option(
    "--encoding",
    type=click.Choice(["json", "xml", "classic"]),
    default="json",
    show_default=True,
    help="Wire encoding of the connection.",
)
@json_option
@click.pass_context
def client_command(context: click.Context, gateway: str | None, encoding: str, as_json: bool) -> int:
    """Run an interactive client: send each input line as a message, and print everything received.

    A line is either `method field=value …` or a complete message in the connection's encoding (in the classic
    encoding, separate fields with \\n). Press Ctrl-D to exit.

    If the game's gate checks builds, begin with a line such as `hello build=12`.

    \b
    Examples:
      cs-cluster client
      cs-cluster client --encoding classic
      echo 'ping text=hi' | cs-cluster client
    """
    wire_encoding = Encoding[encoding.upper()]
    with connect(context, gateway, wire_encoding) as client:
        return Terminal(client, as_json=as_json).run()


class Terminal:
    """Sends lines of standard input to the gateway, and prints its messages."""

    def __init__(self, client: Client, *, as_json: bool) -> None:
        self._client = client
        self._as_json = as_json
        self._partial_line = b""
        self._types: dict[str, Mapping[str, str]] = {}
        """By method, the type of each argument."""
        self._failed = False

    def run(self) -> int:
        """Run until the input ends or the connection closes; returns 1 if a reply was an error."""
        if system.is_terminal(sys.stdin):
            echo("Type `method field=value …`, such as: ping text=hi", err=True)
        stdin = system.selectable_input()
        while True:
            while self._client.buffered:
                self._receive(0)
            readable, _, _ = select.select([stdin.fileno(), self._client.fileno()], [], [])
            if self._client.fileno() in readable and not self._receive(0.05) and self._client.closed:
                echo("the gateway has closed the connection", err=True)
                return 1
            if stdin.fileno() in readable and not self._send_lines(stdin.read(65_536) or b""):
                return self._finish()

    def _send_lines(self, data: bytes) -> bool:
        """Send the lines that `data` completes. Return False at the end of the input, when it is empty."""
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        if not data and self._partial_line:
            lines.append(self._partial_line)
        if len(self._partial_line) > MAX_LINE_BYTES:
            raise ClusterError(f"the line is longer than {MAX_LINE_BYTES} bytes")
        for line in lines:
            try:
                text = line.decode().removeprefix("\ufeff").strip(ASCII_WHITESPACE)
            except UnicodeDecodeError:
                echo(f"not sent: {line[:40]!r} is not UTF-8", err=True)
                continue
            if text:
                self._send(text)
        return bool(data)

    def _send(self, text: str) -> None:
        try:
            if text[0] not in "<{" and not text.startswith("msg:"):
                message = short_form(text)
                if self._client.encoding is Encoding.JSON:
                    types = self._types_of(str(message["msg"])) if has_json_values(message) else {}
                    message = with_types(message, types)
                self._client.send(message)
                return
        except ValueError as error:
            echo(f"not sent: {error}", err=True)
            return
        if encoding_of(text) is not self._client.encoding:
            used = self._client.encoding.name.lower()
            other = encoding_of(text).name.lower()
            echo(
                f"not sent: this connection uses {used}; for this message, start with --encoding {other}",
                err=True,
            )
            return
        self._client.send_raw(
            text.replace("\\n", "\n").encode() if text.startswith("msg:") else text.encode()
        )

    def _types_of(self, method: str) -> Mapping[str, str]:
        """Return a method's argument types according to the server, or an empty map if it is unknown."""
        if method not in self._types:
            self._client.send({"msg": "methods"})
            deadline = time.monotonic() + REPLY_TIMEOUT_S
            while (received := self._client.receive(deadline - time.monotonic())) is not None:
                if received.is_reply and received.message.get("msg") == "methods":
                    self._types.update(argument_types(received.message))
                    break
                self._show(received)
        return self._types.get(method, {})

    def _receive(self, timeout_s: float) -> bool:
        """Print the next message, and return whether one has arrived in time."""
        received = self._client.receive(max(timeout_s, 0.001))
        if received is None:
            return False
        self._show(received)
        return True

    def _show(self, received: Received) -> None:
        self._failed = self._failed or received.failed
        show(received, as_json=self._as_json, prefix="← " if at_terminal() else "")

    def _finish(self) -> int:
        self._client.finish()
        deadline = time.monotonic() + REPLY_TIMEOUT_S
        while not self._client.closed and (remaining_s := deadline - time.monotonic()) > 0:
            self._receive(remaining_s)
        return int(self._failed)
