"""Formats a host's metrics for Prometheus, and decides whether the host is healthy and ready. Pure.

Invariant: an answer of a process that does not fit the catalogue is left out; it cannot break the others.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from connserver.cluster.messages import ProcessRecord
from connserver.errors import WireError
from connserver.protocol.records import record_reader
from connserver.runtime.metric_catalogue import METRICS
from connserver.runtime.metrics import Answer, Sample, Value

OWN_LABELS = ("process", "node")
SERVING_ROLES = ("gossip", "gateway")
"""The roles that determine whether a host can accept clients."""


_read = record_reader(Answer)


def read_answer(payload: bytes) -> Answer | None:
    """Read the answer of a process; None if it is invalid."""
    try:
        answer = _read(payload)
    except WireError:
        return None
    return Answer(answer.problem, [sample for sample in answer.samples if _fits(*sample)])


def _fits(name: str, labels: tuple[str, ...], value: Value) -> bool:
    metric = METRICS.get(name)
    if metric is None or len(labels) != len(metric.labels):
        return False
    if isinstance(value, float):
        return metric.kind != "histogram"
    return metric.kind == "histogram" and len(value) == len(metric.bounds) + 2


def families(
    processes: Iterable[ProcessRecord], answers: Mapping[str, Answer], systems: Mapping[str, list[Metric]]
) -> list[Metric]:
    """Build a host's metric families. `answers` and `systems` (CPU, memory, files) are by process name."""
    by_name: dict[str, Metric] = {}
    for process in processes:
        own = (process.name, process.node)
        ready = float(process.state == "ready")
        samples: list[Sample] = [
            ("connserver_process_ready", (), ready),
            ("connserver_process_restarts_total", (), process.restarts),
        ]
        answer = answers.get(process.name)
        for name, labels, value in samples + (answer.samples if answer else []):
            _add(by_name, name, [*own, *labels], value)
        for metric in systems.get(process.name, ()):
            family = by_name.setdefault(metric.name, Metric(metric.name, metric.documentation, metric.type))
            for sample in metric.samples:
                family.add_sample(sample.name, dict(zip(OWN_LABELS, own, strict=True)), sample.value)
    return list(by_name.values())


def _add(by_name: dict[str, Metric], name: str, labels: list[str], value: Any) -> None:
    metric = METRICS[name]
    family = by_name.get(name)
    if family is None:
        kinds = {
            "counter": CounterMetricFamily,
            "gauge": GaugeMetricFamily,
            "histogram": HistogramMetricFamily,
        }
        names = [*OWN_LABELS, *metric.labels]
        family = by_name[name] = kinds[metric.kind](name, metric.help, labels=names)
    if isinstance(family, HistogramMetricFamily):
        total, *counts = value
        upto = 0
        buckets = []
        for bound, count in zip([*map(str, metric.bounds), "+Inf"], counts, strict=True):
            upto += count
            buckets.append((bound, upto))
        family.add_metric(labels, buckets, total)
    elif isinstance(family, CounterMetricFamily | GaugeMetricFamily):
        family.add_metric(labels, value)


def left_down(processes: Iterable[ProcessRecord]) -> list[str]:
    """Describe each process that has failed and will not be restarted soon, for /healthz."""
    return [f"{process.name} is down: {process.reason}" for process in processes if process.state == "failed"]


def why_not_ready(processes: Iterable[ProcessRecord], answers: Mapping[str, Answer]) -> list[str]:
    """Return the reasons why the host should not receive clients, for /readyz."""
    reasons = []
    for process in processes:
        if process.role not in SERVING_ROLES:
            continue
        answer = answers.get(process.name)
        problem = answer.problem if answer else process.reason or "it is not responding"
        if problem:
            reasons.append(f"{process.name}: {problem}")
    return reasons
