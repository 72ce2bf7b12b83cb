"""Devices and operators for the tests of `Accounts`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import pytest

from connserver.auth.player_keys import player_of
from connserver.errors import ClientError
from partition.testing import Client, TestWorld

DAY_S = 86_400
PASSWORD = "correct horse"


def key(device: str) -> str:
    return "key-" + device.ljust(43, "x")


def open_as(world: TestWorld, device: str, user: str = "", address: str = "") -> Client:
    """Log in as the client libraries do with `keep`: the first login names no user."""
    return world.login(user or player_of(key(device)), token=key(device), address=address)


def can_open(world: TestWorld, device: str, user: str) -> bool:
    try:
        open_as(world, device, user).call("logout")
    except ClientError as error:
        assert error.code == "signed_out"
        return False
    return True


def ask(world: TestWorld, client: Client, method: str, **fields: Any) -> dict[str, Any]:
    world.advance(5)  # past the method's rate limit
    return client.call(f"account.{method}", **fields)


def register(world: TestWorld, name: str) -> Client:
    """Register an account on the device with the same name."""
    client = open_as(world, name)
    assert ask(world, client, "register", name=name, password=PASSWORD)["status"] == 0
    return client


def enter(world: TestWorld, device: str, name: str, password: str = PASSWORD, address: str = "") -> str:
    """Sign a device in. Returns the user, or the code of the refusal."""
    guest = open_as(world, device, address=address)
    reply = guest.call("account.enter", name=name, password=password, switch=True)
    if reply.get("error") == "rate_limited":
        reply = ask(world, guest, "enter", name=name, password=password, switch=True)
    guest.call("logout")
    return outcome(reply)


def outcome(reply: dict[str, Any]) -> str:
    """The `user` of a reply, or "ok", or its code or error."""
    return str(reply.get("user", "ok") if reply["status"] == 0 else reply.get("code") or reply["error"])


@contextmanager
def in_flight(
    world: TestWorld, client: Client, method: str, until: bytes, **fields: Any
) -> Iterator[list[str]]:
    """Start a request, and stall the link that carries its message containing `until` during the block.

    Afterwards the list has the request's outcome, if the client is still there to receive it.
    """
    cluster, held, outcomes = world._cluster, list[tuple[int, int, int, bytes]](), list[str]()
    deliver = cluster._outbox_message

    def hold(source: int, target: int, outbox_message: int, body: bytes) -> None:
        if held[0][:2] == (source, target) if held else until in body:
            held.append((source, target, outbox_message, body))
        else:
            deliver(source, target, outbox_message, body)

    with patch.object(cluster, "_outbox_message", hold):
        with pytest.raises(TimeoutError):
            ask(world, client, method, **fields)
        number = client._last_id
        yield outcomes
    for outbox_message in held:
        deliver(*outbox_message)
    cluster.settle()
    if number in client.replies:
        outcomes.append(outcome(client.replies.pop(number)))


def stored_bytes(world: TestWorld) -> bytes:
    """All objects of all groups, including the server's own."""
    return b"\n".join(image.data or b"" for group in world._cluster.groups for image in group.store.images())
