"""Converts what a callback or a background function returns into the fields of a reply."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from connserver.cluster.feature_levels import FeatureLevel
from connserver.plugin.http import HttpResponse
from connserver.plugin.values import outgoing, outgoing_fields, outgoing_map, unreserved
from connserver.protocol.model import Message
from connserver.protocol.plain_values import is_value_class, plain_outer
from partition.kernel.handlers.http_results import http_result


def reply_fields_of(value: Any, is_http: bool, level: int) -> Message:
    """The result for a returned value, at a feature level; ValueError if it cannot be sent."""
    if type(value) is not dict and is_value_class(type(value)):
        value = plain_outer(value)
    if is_http:
        return http_result(value)
    if isinstance(value, HttpResponse):
        value = value.to_message()
    if isinstance(value, (dict, Mapping)) and type(next(iter(value), "")) is str:
        if level < FeatureLevel.SAFE_RULES:  # an older worker would let the keys replace a reply's own fields
            return unreserved(outgoing_fields(value, "the returned map"), "the returned map")
        return outgoing_map(value)
    return {"result": outgoing(value)}
