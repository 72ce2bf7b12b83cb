"""Formats messages for Discord, Slack and ntfy, and delivers them and heartbeats.

Invariant: no error quotes any part of a URL, or a response, which may echo it.
"""

from __future__ import annotations

import html
import json
import re
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from connserver import __version__
from connserver.admin.notifier.machine import Change
from connserver.cluster.states import AlertName
from connserver.errors import ClusterError
from connserver.runtime.http_client import Request, TooLarge, Unreachable, find_proxy, send
from connserver.util.text_file import decode_text, unquoted

TIMEOUT_S: Final = 10.0
MAX_REPLY_BYTES: Final = 65_536
MAX_RETRY_AFTER_S: Final = 3_600.0
TEXT_BYTES: Final = 1_900
"""Leaves room for the title. Discord takes 2,000 characters, ntfy 4,096 bytes, and Slack more."""
MIN_LINE_BYTES: Final = 28
"""Room for the name of an alert, which a long first line leaves to each other line."""
FIRST_LINE_BYTES: Final = 600
"""The first line gets at least this much, unless the others would lose their names."""
FIRST_ALERTS: Final[tuple[AlertName, ...]] = ("game-down", "archive-incomplete")
"""They warn against repairs that the other alerts suggest."""
MAX_WORD_CHARS: Final = 40
"""A longer word is cut rather than dropped."""
MAX_SUBJECTS: Final = 5
SUPPRESS_EMBEDS: Final = 1 << 2
URGENT, NORMAL, QUIET = 5, 3, 2
"""The priorities of ntfy."""

_SERVICE: Final = re.compile(
    r"(?P<Discord>/api(/v\d+)?/webhooks/\d+/[\w-]+)|(?P<Slack>/services(/\w+){3})|(?P<ntfy>/[\w-]{1,64})"
)
"""Matches the path, because ntfy can run on any host."""
_DISCORD_VERSION: Final = re.compile(r"/api(/v\d)?/webhooks/")
"""The URLs that Discord hands out reach version 6 of its API, whose Retry-After is in milliseconds."""
UNKNOWN_CHECK: Final = b"OK (not found)"
"""Healthchecks.io sends this with the status 200."""


class NotDelivered(ClusterError):
    """A request was not sent or not accepted. `retry_after_s` is how long the service asks to wait, or 0."""

    def __init__(self, reason: str, status: int = 0, retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.status = status
        self.retry_after_s = retry_after_s


class Message(NamedTuple):
    """Plain text. Only `lines` may contain what players have written."""

    title: str
    lines: list[str]
    priority: int


def compose(cluster: str, changes: Sequence[Change]) -> Message:
    """Describe changes with a line for each name: critical alerts, then warnings, then resolved ones."""
    lines = []
    for begun, ended, notice in sorted(changes, key=_position):
        if begun:
            subjects = _listed([alert.about for alert in begun])
            priority = URGENT if notice.severity == "critical" else NORMAL
            lines.append((priority, f"{notice.severity.upper()} {notice.name} ({subjects}): {begun[0].text}"))
        if ended:
            lines.append((QUIET, f"RESOLVED {notice.name} ({_listed(ended)})"))
    lines.sort(key=lambda line: -line[0])
    return Message(cluster, [text for _, text in lines], lines[0][0])


def _position(change: Change) -> list[bool]:
    """A sort key that puts FIRST_ALERTS before all others, in their order."""
    return [change.notice.name != name for name in FIRST_ALERTS]


def _listed(subjects: Sequence[str]) -> str:
    more = len(subjects) - MAX_SUBJECTS
    return ", ".join(subjects[:MAX_SUBJECTS]) + (f" and {more} more" if more > 0 else "")


def _plain(line: str, max_bytes: int) -> str:
    """Shorten a line, and keep it from forging another, closing a code block or containing a URL."""
    printable = "".join(character if character.isprintable() else " " for character in line)
    data = printable.replace("`", "'").replace("://", "[:]//").encode()
    if len(data) <= max_bytes:
        return data.decode()
    return re.sub(rf" \S{{0,{MAX_WORD_CHARS}}}$", "", data[: max_bytes - 3].decode(errors="ignore")) + "…"


def _fit(lines: Sequence[str]) -> str:
    """Join lines within TEXT_BYTES. Each gets an equal share of what the earlier ones have left."""
    first_bytes = min(FIRST_LINE_BYTES, TEXT_BYTES - MIN_LINE_BYTES * (len(lines) - 1))
    text = _plain(lines[0], max(first_bytes, TEXT_BYTES // len(lines)))
    for index, line in enumerate(lines[1:], 1):
        text += "\n" + _plain(line, (TEXT_BYTES - len(text.encode())) // (len(lines) - index) - 1)
    return text


class Webhook:
    """The webhook whose URL is in a file. Raises NotDelivered."""

    def __init__(self, file: Path) -> None:
        address, mark, query = read_url(file).partition("?")
        self._file, self._url = file, address.rstrip("/") + mark + query
        if not (match := _SERVICE.fullmatch(urlsplit(self._url).path)):
            raise NotDelivered(
                f"the URL in {file} is not a webhook of Discord or Slack, or a topic of ntfy; copy it again"
            )
        self.service = str(match.lastgroup)

    def post(self, message: Message) -> None:
        """Send a message without mentions, markup or link previews."""
        text = _fit(message.lines)
        url = self._url
        headers = {"Content-Type": "application/json"}
        if self.service == "Discord":
            url = _DISCORD_VERSION.sub("/api/v10/webhooks/", url, count=1)
            url += "&wait=true" if "?" in url else "?wait=true"  # or a lost message returns no error
            headers["User-Agent"] = f"DiscordBot (ConnServer, {__version__})"
            content = f"{message.title}\n```\n{text}\n```"
            body = json.dumps(
                {"content": content, "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS}
            )
        elif self.service == "Slack":
            options = dict.fromkeys(("mrkdwn", "link_names", "unfurl_links", "unfurl_media"), False)
            body = json.dumps({"text": html.escape(f"{message.title}\n{text}", quote=False), **options})
        else:
            headers = {"Title": message.title, "Priority": str(message.priority)}
            body = text
        _request(self._file, url, headers, body.encode())


def send_heartbeat(file: Path) -> None:
    """Request the URL in a file. Raises NotDelivered."""
    if _request(file, read_url(file), {}, None).strip() == UNKNOWN_CHECK:
        raise NotDelivered(
            f"the monitor does not know the URL in {file}; copy it again", HTTPStatus.NOT_FOUND
        )


def read_url(file: Path) -> str:
    """Read a secret URL. Raises NotDelivered."""
    try:
        with suppress(ValueError):
            url = unquoted(decode_text(file.read_bytes()))
            parts = urlsplit(url)
            is_safe = parts.scheme == "https" or (parts.scheme == "http" and _is_private(url))
            has_address = bool(parts.hostname) and parts.port != 0
            is_printable_ascii = re.fullmatch("[!-~]+", url) is not None
            if is_safe and has_address and is_printable_ascii:
                return url.partition("#")[0]
    except OSError as error:
        raise NotDelivered(f"{file} cannot be read: {error.strerror}; save the URL in it") from None
    raise NotDelivered(f"{file} must contain only an https URL, or an http URL with a private IP address")


def _is_private(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        return not ip_address(host).is_global
    except ValueError:
        return host == "localhost"


def _request(file: Path, url: str, headers: dict[str, str], body: bytes | None) -> bytes:
    try:
        proxy = None if _is_private(url) else find_proxy(url, "https", "all")
        method = "POST" if body else "GET"
        response = send(Request(method, url, headers, TIMEOUT_S, MAX_REPLY_BYTES, body=body, proxy=proxy))
    except TooLarge as error:
        response = error.response
    except (Unreachable, ValueError) as error:
        raise NotDelivered(f"the URL in {file} is unreachable: {error}; check it and the network") from None
    if (status := response.status_code) >= 300:
        wait = response.headers.get("Retry-After", "")
        wait_s = min(float(wait), MAX_RETRY_AFTER_S) if re.fullmatch(r"\d+(\.\d+)?", wait) else 0.0
        remedy = "wait for the service" if status == 429 or status >= 500 else "check that it is still valid"
        if status == HTTPStatus.BAD_REQUEST and "/webhooks/" in url:
            remedy = "for a forum channel of Discord, append ?thread_id= and the ID of a post"
        raise NotDelivered(f"the URL in {file} returned HTTP status {status}; {remedy}", status, wait_s)
    return response.content
