"""Gateways that must not serve: without a link to a group's worker, and of a node with an old cluster.toml.

Both tests use one cluster that demands tokens. The old cluster.toml accepts every name.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from connserver.admin.players.tokens import sign_tokens
from connserver.client import Client, RoomMessage
from connserver.client.blocking import Client as Line
from connserver.errors import ClusterError
from connserver.protocol.encodings import Encoding
from tests.failures.nodes import GATEWAY_PORT, START_S, World, new_world
from tests.support.cluster import PATIENT, wait_for
from tests.support.network import possible
from tests.support.ports import free_port

pytestmark = pytest.mark.integration

MESSAGES = 20


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    """A cluster with one group and with tokens. With `old.toml`, everyone could log in."""
    if not possible():
        pytest.skip("needs network namespaces, which only root may make")
    with new_world(groups=1, more=PATIENT) as created:
        file = created.nodes["n1"].file
        (created.folder / "secret").write_text("0123456789abcdef" * 4)
        (created.folder / "secret").chmod(0o600)
        secret = 'secret_file = "secret"'
        (created.folder / "old.toml").write_text(file.read_text().replace("[auth]", f"[auth]\n{secret}"))
        tokens = f'provider = "hmac"\n{secret}'
        file.write_text(file.read_text().replace("allow_anonymous = true", tokens))
        yield created.up()


def address(world: World, node: str) -> str:
    return f"{world.nodes[node].address}:{GATEWAY_PORT}"


def client(world: World, user: str, *nodes: str) -> Client:
    """A client that tries the gateways of these nodes in turn."""
    gateways = [address(world, node) for node in nodes]
    return Client(*gateways, token=token(world, user), patience_s=START_S)


def token(world: World, user: str) -> str:
    return sign_tokens(world.nodes["n1"].config().auth, [user], 3600)[0]


def line_to(world: World, node: str) -> Line:
    """A client that stays at a gateway until that closes the connection."""
    return Line(world.nodes[node].address, GATEWAY_PORT, Encoding.JSON, timeout_s=START_S)


def is_redirected(line: Line) -> bool:
    """Whether the next message tells the client to connect elsewhere."""
    until = time.monotonic() + START_S
    while (received := line.receive(until - time.monotonic())) is not None:
        if received.message["msg"] != "keepalive":
            return received.message.get("code") == 1012
    return False


def health(world: World, node: str) -> tuple[int, str]:
    """What a load balancer is told."""
    with contextlib.closing(http.client.HTTPConnection(address(world, node), timeout=START_S)) as line:
        line.request("GET", "/healthz")
        answer = line.getresponse()
        return answer.status, answer.read().decode()


def test_a_gateway_cut_off_from_a_worker_redirects_its_clients(world: World) -> None:
    """The clients lose nothing, and the gateway accepts clients again when the link is back. Gossip processes
    stay connected throughout.
    """
    found = world.status()
    assert found is not None
    (group,) = found["groups"]
    cut_off, other = (node for node in world.nodes if node != group["primary"])
    link = cut_off, group["primary"], int(group["endpoint"].rpartition(":")[2])

    async def story() -> None:
        async with client(world, "mover", cut_off, other) as mover, client(world, "talker", other) as talker:
            heard = (await mover.join("hall")).events()
            hall = await talker.join("hall")
            assert (await mover.call("count.add"))["value"] == 1
            world.network.block(*link)
            in_flight_kinds = asyncio.create_task(mover.call("count.add"))
            for number in range(MESSAGES):
                await hall.send(number=number)
            assert (await in_flight_kinds)["value"] == 2
            for number in range(MESSAGES):
                event = await anext(heard)
                assert isinstance(event, RoomMessage) and event.fields["number"] == number, event

    with line_to(world, cut_off) as idle:
        idle.send({"msg": "login", "token": token(world, "idle")})
        assert idle.reply(START_S)[0].message["status"] == 0
        asyncio.run(story())
        assert is_redirected(idle)
    status, reason = health(world, cut_off)
    assert status == 503 and "partition groups 0" in reason
    assert health(world, other) == (200, "ok")
    wait_for("an alert", lambda: f"process:gw-{cut_off}-0" in str(world.status(other)))
    world.network.unblock(*link)
    wait_for("the gateway", lambda: health(world, cut_off) == (200, "ok"), START_S)

    async def back() -> None:
        async with client(world, "mover", cut_off) as mover:
            assert (await mover.call("count.get"))["value"] == 2

    asyncio.run(back())


def test_sessions_survive_while_gateways_come_and_go(world: World) -> None:
    """One gateway joins from a machine that has only the cluster's secret, another is added to a host."""
    node = world.nodes["n1"]
    port = free_port()
    joined, added = f"127.0.0.1:{port}", f"{node.address}:{GATEWAY_PORT + 1}"
    program = [sys.executable, "-P", "-m", "connserver.cli"]
    on_host = [*node.inside, *program, "--cluster", str(node.file), "--state-dir", str(node.state)]
    on_host += ["--node", node.name, "gateway"]
    join = ["gateway", "--join", node.address, "--listen", joined]
    join += ["--secret", str(node.config().cluster_secret_file)]

    def clients_at(gateway: str) -> int:
        rows = (world.status() or {"gateways": []})["gateways"]
        return sum(row["clients"] for row in rows if row["endpoint"] == gateway)

    async def story(gateway: subprocess.Popen[bytes]) -> None:
        is_over = False

        async def count(first: str) -> None:
            user = f"at {first}"
            gateways = first, address(world, "n2")
            async with Client(*gateways, token=token(world, user), patience_s=START_S) as client:
                session, expected = client.oid, 0
                while not is_over:
                    expected += 1
                    assert (await client.call("count.add"))["value"] == expected
                assert client.oid == session

        load = [asyncio.create_task(count(first)) for first in (joined, added)]
        for first in (joined, added):
            await asyncio.to_thread(wait_for, "a client", lambda first=first: clients_at(first))
        gateway.terminate()
        await asyncio.to_thread(subprocess.run, [*on_host, "remove", added], check=True)
        await asyncio.to_thread(wait_for, "both clients", lambda: clients_at(address(world, "n2")) == 2)
        is_over = True
        await asyncio.gather(*load)

    with subprocess.Popen([*program, *join], cwd=world.folder, stderr=subprocess.DEVNULL) as gateway:
        try:
            subprocess.run([*on_host, "add", "--listen", added], check=True)
            wait_for("the joined gateway", lambda: joined in str(world.status()), START_S)
            asyncio.run(story(gateway))
            assert gateway.wait(START_S) == 0
        finally:
            gateway.kill()


def test_a_node_with_an_outdated_file_uses_the_active_settings(world: World) -> None:
    node = world.nodes["n3"]
    node.kill()
    node.file = world.folder / "old.toml"
    node.start()

    def connected() -> Line | None:
        with contextlib.suppress(ClusterError):
            return line_to(world, "n3")
        return None

    with wait_for("the gateway", connected, START_S) as admin:
        admin.send({"msg": "login", "user": "admin"})
        assert admin.reply(START_S)[0].message["error"] == "unauthorized"
    wait_for("health", lambda: health(world, "n3")[0] == 200)
