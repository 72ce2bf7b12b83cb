"""The result of one load, computed from the reports of the generator processes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from connserver.devtools.bench.histogram import quantile
from connserver.devtools.bench.job import Job

BUSY_CORE_SHARE: Final = 0.85
"""A generator process that uses more than this share of a core may be the bottleneck."""
NEAR_LIMIT_SHARE: Final = 0.9
"""A client that reaches this share of its rate limit is considered throttled."""
LATE_MS: Final = 20.0

# The target is a server of any release, and the generators count its refusals by their text.
CONNECTION_LIMIT_TEXT: Final = "too many connections"
ADDRESS_LIMIT_TEXT: Final = "from this address; try again"
GAME_FULL_REMEDY: Final = "raise the limit on online players with `cs-cluster user limit`"
GAME_FULL_TEXT: Final = "the game is full"


@dataclass(slots=True)
class Result:
    """The measurements of one workload. `seconds` excludes the warm-up.

    `latencies` is a histogram, and `timeline` has the messages per second of each interval. `cpu_s` is the
    cluster's CPU time by process role, or empty if unknown. `generator_cores` is the busiest generator's
    load.
    """

    load: str
    title: str = ""
    clients: int = 0
    rate: float = 0.0  # the requests per second to send; 0 for a closed loop
    seconds: float = 0.0
    messages: int = 0
    skipped: int = 0  # requests that were due while their client was still busy
    expected: int = 0  # deliveries of room messages, including those outside the measured time
    received: int = 0  # like `messages`, but including those outside the measured time
    max_us: int = 0  # the highest latency
    late_us: int = 0  # how far a generator fell behind its schedule at most
    generators: int = 1
    generator_cores: float = 0.0
    latencies: Counter[int] = field(default_factory=Counter)
    timeline: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    cpu_s: dict[str, float] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    @property
    def per_s(self) -> float:
        """Messages per second."""
        return self.messages / self.seconds if self.seconds else 0.0

    def latency_ms(self, share: float) -> float:
        """A quantile of the latency."""
        return min(quantile(self.latencies, share), self.max_us) / 1000

    def cpu_us(self) -> dict[str, float]:
        """CPU time per message in microseconds, by kind of process."""
        if not self.messages:
            return {}
        return {kind: seconds * 1e6 / self.messages for kind, seconds in self.cpu_s.items()}

    @property
    def cpu_cores(self) -> float:
        """How many CPU cores the cluster has used, or 0 if that is unknown."""
        return sum(self.cpu_s.values()) / self.seconds if self.seconds else 0.0

    def document(self) -> dict[str, Any]:
        """Return the result as `--json` prints it."""
        return {
            "load": self.load,
            "clients": self.clients,
            "rate": self.rate,
            "seconds": round(self.seconds, 2),
            "messages": self.messages,
            "messages_per_s": round(self.per_s, 1),
            "latency_ms": {
                name: round(value, 3)
                for name, value in (
                    ("p50", self.latency_ms(0.5)),
                    ("p99", self.latency_ms(0.99)),
                    ("max", self.max_us / 1000),
                )
            },
            "errors": dict(self.errors),
            "cpu_us": {kind: round(value, 1) for kind, value in self.cpu_us().items()},
            "cpu_cores": round(self.cpu_cores, 3),
            "generator_cores": round(self.generator_cores, 2),
            "notes": self.notes,
        }


def notes(result: Result, job: Job, limits: Mapping[str, Any], request_bytes: int) -> list[str]:
    """Describe each bottleneck that distorted the result, and the setting that removes it.

    `limits` comes from the gateway's reply to `hello`.
    """
    lines = []
    per_client = result.per_s / max(result.clients, 1)
    if job.load == "rooms":
        per_client /= max(job.members, 1)
    per_client = max(per_client, result.rate / max(result.clients, 1))
    if job.load != "logins":
        max_messages = limits.get("messages_per_s", 0)
        max_bytes = limits.get("bytes_per_s", 0)
        if max_messages and per_client >= NEAR_LIMIT_SHARE * max_messages:
            lines.append(
                f"each client may send {max_messages} messages a second: raise messages_per_s in [limits]"
            )
        if max_bytes and per_client * request_bytes >= NEAR_LIMIT_SHARE * max_bytes:
            lines.append(f"each client may send {max_bytes} bytes a second: raise bytes_per_s in [limits]")
    if any(CONNECTION_LIMIT_TEXT in error for error in result.errors):
        lines.append(
            "a gateway refused clients: raise connections_per_address (or connections) in [limits], "
            "or use fewer --clients"
        )
    if any(GAME_FULL_TEXT in error for error in result.errors):
        lines.append(f"only some clients got in: {GAME_FULL_REMEDY}")
    if any(ADDRESS_LIMIT_TEXT in error for error in result.errors):
        lines.append(
            "this machine has reached a limit for its address: raise logins_per_minute and "
            "new_users_per_hour in [limits], or set them to 0"
        )
    elif any(error.startswith("rate_limited") for error in result.errors):
        lines.append(f"{job.method or job.load}: the method's own rate_hz refused calls")
    if result.generator_cores > BUSY_CORE_SHARE:
        lines.append(
            f"the load generator was the bottleneck: one of its processes used {result.generator_cores:.0%} "
            f"of a core; use --processes {result.generators + 1} or more, or another machine"
        )
    elif result.rate and result.late_us / 1000 > LATE_MS:
        lines.append(
            f"the load generator was up to {result.late_us / 1000:.0f} ms late, because this machine is busy"
        )
    if result.skipped:
        lines.append(f"the cluster could not keep up: {result.skipped} requests were skipped")
    return lines


def add(result: Result, reports: Sequence[Mapping[str, Any]], *, measured: bool) -> None:
    """Add all generators' reports for one interval to the result.

    Outside the measured time, only errors and room deliveries are counted.
    """
    done = sum(report["done"] for report in reports)
    for report in reports:
        result.errors.update(report["failed"])
        result.expected += report["expected"]
        if measured:
            result.latencies.update({int(number): n for number, n in report["latencies"].items()})
            result.max_us = max(result.max_us, report["max_us"])
            result.late_us = max(result.late_us, report["late_us"])
            result.skipped += report["skipped"]
    result.received += done
    if measured:
        seconds = sum(report["seconds"] for report in reports) / len(reports)
        result.seconds += seconds
        result.messages += done
        result.timeline.append(done / max(seconds, 0.001))
