"""Numbers the failures of plugins, and lists the methods that failed recently.

A client receives only the incident number; the traceback goes to the log under the same number.
"""

from __future__ import annotations

import linecache
import traceback
from collections.abc import Callable

from connserver.errors import ClientError
from connserver.limits import TRACEBACK_CHARS
from connserver.telemetry.lines import scrub
from partition.kernel.handlers.log_attribution import log_as
from partition.kernel.handlers.methods import Method

MAX_FAILING_METHODS = 8
"""The maximum length of the list of failing methods. The most recent failures are kept."""
FAILING_S = 600.0
"""A method is listed as failing for this time after its last failure."""
MESSAGE_CHARS = 4_000
"""The maximum length of an exception's message in a traceback."""

_DIGITS = "0123456789abcdefghijkmnpqrstuvwxyz"
"""Without l and o, which are easily mistaken for 1 and 0."""


class Incidents:
    """The incidents of one `Dispatcher`. `seed` makes the numbers of different dispatchers different."""

    def __init__(
        self, prefix: str, seed: int, on_incident: Callable[[str, str], None], clock: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._failing: dict[tuple[str, str, str], tuple[str, float]] = {}
        self._prefix = f"{prefix}-{_short(seed % len(_DIGITS) ** 4)}"
        self._count = 0
        self._on_incident = on_incident

    def report(self, method: Method, error: BaseException) -> ClientError:
        """Give a failure a number and report its traceback; returns the error for the client."""
        incident = self._next()
        self._add_failing(method, incident)
        # A long message, such as a player's input, must not displace the frames and the exception's type.
        # It is redacted before the final cut, which could leave an unrecognizable part of a key.
        parts = (scrub(part[:TRACEBACK_CHARS]) for part in _traceback(method, error))
        text = "".join(part if len(part) <= MESSAGE_CHARS else f"{part[:MESSAGE_CHARS]}…\n" for part in parts)
        if len(text) > TRACEBACK_CHARS:
            text = "…" + text[-TRACEBACK_CHARS:]
        where = f"{method.name} of plugin {method.plugin} {method.version}"
        with log_as(method.plugin, method.version):
            self._on_incident(incident, f"{where} failed; the call was rolled back\n{text}")
        return ClientError("plugin_error", f"{method.name} failed; incident {incident}", incident=incident)

    def report_unheard(self, text: str) -> str:
        """Report an error that no caller receives, and return its incident number."""
        incident = self._next()
        self._on_incident(incident, scrub(text))
        return incident

    def _next(self) -> str:
        self._count += 1
        return f"{self._prefix}-{self._count}"

    def clear_failing(self) -> None:
        """Empty the list of failing methods, because the plugins were changed."""
        self._failing.clear()

    def _add_failing(self, method: Method, incident: str) -> None:
        key = method.plugin, method.version, method.name
        first, _ = self._failing.pop(key, (incident, 0.0))
        self._failing[key] = first, self._clock()
        if len(self._failing) > MAX_FAILING_METHODS:
            del self._failing[next(iter(self._failing))]

    def failing(self) -> list[dict[str, str]]:
        """Methods that failed recently, each with its first incident, for the worker's report."""
        since = self._clock() - FAILING_S
        self._failing = {key: row for key, row in self._failing.items() if row[1] > since}
        return [
            {"plugin": plugin, "version": version, "method": name, "incident": incident}
            for (plugin, version, name), (incident, _) in sorted(self._failing.items())
        ]


def _traceback(method: Method, error: BaseException) -> list[str]:
    """Format the traceback. If it has no frame of the method, as after invalid changes, add its
    declaration.
    """
    lines = traceback.format_exception(error, chain=True)
    source = method.source
    if all(frame.f_code.co_filename != source.file for frame, _ in traceback.walk_tb(error.__traceback__)):
        code = linecache.getline(source.file, source.line).strip()
        frame = f'  File "{source.file}", line {source.line}, in {method.name}\n    {code}\n'
        lines.insert(-len(traceback.format_exception_only(error)), frame)
    return lines


def _short(number: int) -> str:
    text = ""
    while number:
        number, digit = divmod(number, len(_DIGITS))
        text = _DIGITS[digit] + text
    return text or "0"
