"""Serializes a validated configuration, which the supervisor passes to the processes that it starts.

Invariant: all processes of a node run with the same configuration. Changes of the files take effect with
`cs-cluster apply`, or at the next `up`.
"""

from __future__ import annotations

import json
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from typing import Any, get_args, get_origin

from connserver.config.schema import ClusterConfig
from connserver.protocol.introspection import hints_of


def to_text(config: ClusterConfig) -> str:
    """One line of JSON. It contains the DSN with its password: keep it out of command lines and files."""
    return json.dumps(_plain(config))


def from_text(text: str) -> ClusterConfig:
    """Parse the output of `to_text`, from any release. Unknown keys are ignored, and missing ones default."""
    config: ClusterConfig = _build(ClusterConfig, json.loads(text))
    return config


def without_secrets(config: ClusterConfig) -> ClusterConfig:
    """Return the configuration without a DSN read from a file, which may contain a password."""
    if config.storage.dsn_file is None:
        return config
    return replace(config, storage=replace(config.storage, dsn=""))


def _plain(value: Any) -> Any:
    if is_dataclass(value):
        return {item.name: _plain(getattr(value, item.name)) for item in fields(value)}
    if isinstance(value, tuple):
        return [_plain(item) for item in value]
    return str(value) if isinstance(value, Path) else value


def _build(hint: Any, value: Any) -> Any:
    """Convert JSON to the value of a field with this annotation."""
    if is_dataclass(hint) and isinstance(hint, type):
        hints = hints_of(hint)
        return hint(**{name: _build(hints[name], item) for name, item in value.items() if name in hints})
    options = (hint, *get_args(hint))
    if isinstance(value, list):
        item_hint = next(get_args(option)[0] for option in options if get_origin(option) is tuple)
        return tuple(_build(item_hint, item) for item in value)
    return Path(value) if Path in options and value is not None else value
