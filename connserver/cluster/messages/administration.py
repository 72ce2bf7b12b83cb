"""Requests to gossip processes: of the command line, which they forward to workers in part, and of gateways
that join the cluster from other machines."""

from __future__ import annotations

from typing import Any

from connserver.errors import ClusterError
from connserver.protocol.records import Row


class AdminRequest(Row, tag=50):
    """Run `command` with these arguments. The reply has the same `number`."""

    number: int
    command: str
    arguments: dict[str, Any]


class AdminReply(Row, tag=51):
    """The result of a request. If `error` is not empty, it says what to do.

    `code`: the `ClusterError.code` of the error.
    """

    number: int
    result: Any
    error: str
    code: str = ""

    @classmethod
    def failure(cls, number: int, error: ClusterError) -> AdminReply:
        """Return the reply to a request that has failed."""
        return cls(number, None, str(error), error.code)


class GetConfiguration(Row, tag=52):
    """Request the Configuration, to run a gateway on a machine without cluster.toml. `version`: its
    `connserver.cluster.release`, and `level`: the highest one that it knows."""

    version: str
    level: int = 1


class Configuration(Row, tag=53):
    """The configuration of `node`, as `connserver.config.serialization` writes it, without the DSN.

    `files`: the contents of the secret files that a gateway needs, by the names in
    `connserver.config.SecretFiles`. If `error` is not empty, it says why there is no configuration.
    """

    node: str
    config: str
    files: dict[str, bytes]
    error: str = ""
