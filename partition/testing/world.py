"""`TestWorld`, the interface for tests of plugins.

A test has the same result every time: the clock is virtual, random numbers depend on a seed, and a worker
crashes only where the test says so.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import count
from pathlib import Path
from typing import Any

from connserver.auth.player_keys import player_of
from connserver.client.reading import error_of
from connserver.cluster.messages import HttpCall, Image
from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.plugin import Object, Plugin
from connserver.plugin.context import Target
from connserver.plugin.http import CALLS
from connserver.plugin.http_answers import HttpAnswer, answer_of
from connserver.protocol.ids import format_oid, named_id, object_id, parse_oid
from connserver.protocol.model import Message, pack
from connserver.protocol.routes import read_route
from connserver.world import Entity
from connserver.world.places import split_place
from partition.callbacks.assembly import assemble
from partition.callbacks.loader import load_plugin
from partition.callbacks.plugin_table import PluginTable
from partition.group.worlds.records import Locator, locator_id
from partition.objects.references import oid_of
from partition.testing.client import Client, as_sent
from partition.testing.cluster import Cluster, Crash
from partition.testing.gateway_checks import check_request, read_http_arguments
from partition.testing.steps import Step

Source = str | Path | Plugin
"""A plugin to load: the path of its directory, or the `Plugin` itself."""


class TestWorld:
    """A deterministic in-memory cluster with a fake clock, for testing plugins.

    Users, rooms and named objects are distributed over the partition groups by name; `client.group` is the
    group of a client's user.

    * `plugins`: plugin directories or `Plugin` instances.
    * `partitions`: the number of partition groups.
    * `seed`: the random seed.
    * `now`: the initial time, in Unix seconds.
    * `open_rooms`: the `[rooms] open` setting of `cluster.toml`.
    * `check_logins=False`: lets any name log in, even if a plugin has a `@plugin.login` handler.
    * `secrets`: the values that `connserver.secret` returns, by name. Change them later in `world.secrets`.
    * `limits`: the `[limits]` settings for the size, fields and nesting of messages.

    Example:

        world = TestWorld(["plugins/world"])
        ann = world.login("ann")
        bob = world.login("bob", apart_from=ann)
        world.put(ann, gold=10)
        for step in world.steps_of(lambda: ann.call("trade.buy", seller=bob.oid, thing="sword", price=5)):
            assert world.fields(ann)["gold"] + world.fields(bob)["gold"] == 10, step
    """

    __test__ = False

    def __init__(
        self,
        plugins: Iterable[Source],
        partitions: int = 2,
        *,
        seed: int = 1,
        now: float = 1e9,
        open_rooms: bool = True,
        check_logins: bool = True,
        secrets: Mapping[str, str] | None = None,
        limits: Mapping[str, int] | None = None,
    ) -> None:
        if partitions < 1:
            raise ValueError(f"`partitions` must be at least 1, not {partitions}")
        self._cluster = Cluster(
            _table(plugins), partitions, seed, now, open_rooms=open_rooms, check_logins=check_logins
        )
        self._cluster.limits = Limits(**limits or {})
        self.secrets.update(secrets or {})

    # --- state ---

    @property
    def secrets(self) -> dict[str, str]:
        """The plugin secrets, by name. Changes to this dict take effect at once."""
        return self._cluster.plugin_secrets

    @property
    def now(self) -> float:
        """The current time on the fake clock, in Unix seconds."""
        return self._cluster.now

    @property
    def steps(self) -> tuple[Step, ...]:
        """All commits so far."""
        return tuple(self._cluster.steps)

    @property
    def crashed(self) -> Step | None:
        """The commit after which a worker last crashed, or None if none has crashed."""
        return self._cluster.crashed

    @property
    def incidents(self) -> dict[str, str]:
        """The traceback of every failed handler, by incident ID."""
        return self._cluster.incidents

    @property
    def logged(self) -> list[tuple[str, str, dict[str, Any]]]:
        """The entries that plugins have logged, as `(level, text, facts)` tuples."""
        return self._cluster.logged

    # --- clients ---

    def login(
        self,
        user: str = "",
        roles: Iterable[str] = (),
        *,
        apart_from: Client | None = None,
        address: str = "",
        **proof: Any,
    ) -> Client:
        """Log a user in on a new connection. Raises `ClientError` if the login is rejected.

        * `user`: the login name. It can be omitted if `token` is a device key; see `TestWorld.guest`.
        * `apart_from`: a client whose partition group the new user must not share. The group depends on the
          name, so if `user` falls in the same group, `user-2`, `user-3` and so on are tried instead. Read the
          resulting name from the client's `user` attribute.
        * `address`: the client's IP address, for `ctx.address`.
        * `proof`: additional login fields. They are passed to the `@plugin.login` handler, which then
          determines the roles. Without such a handler, they stand in for token claims (`ctx.claims`).
        """
        user = user or player_of(proof.get("token"))
        if not user:
            raise ValueError("login needs a user name, or a device key as `token`; for a guest, use guest()")
        if apart_from is not None:
            user = self._apart(user, apart_from)
        check_request({**as_sent(proof), "msg": "login", "user": user}, self._cluster.limits)
        client, answer = self._cluster.login(user, list(roles), as_sent(proof), address)
        if answer["status"] != 0:
            raise error_of(answer)
        return client

    def guest(self, device: str, *, user: str = "", address: str = "") -> Client:
        """Log in with a device key, like a client that opens with `keep` in a game with `Accounts`.

        * `device`: any label. The same label gives the same key, and therefore the same player.
        * `user`: the player's login name, if the device has signed in to another account.
        * `address`: the client's IP address, for `ctx.address`.

        Example:

            phone = world.guest("phone")
            assert world.guest("phone").user == phone.user != world.guest("tablet").user
        """
        return self.login(user, address=address, token=f"key-{sha256(device.encode()).hexdigest()}")

    def _apart(self, user: str, client: Client) -> str:
        if len(self._cluster.groups) == 1:
            raise ValueError("`apart_from` needs two partition groups; create the world with partitions=2")
        names = (user if number == 1 else f"{user}-{number}" for number in count(1))
        return next(
            name for name in names if self._cluster.group_of(int(named_id("user", name))) != client.group
        )

    def call(self, client: Client, msg: str, /, **fields: Any) -> Message:
        """Equivalent to `client.call(msg, **fields)`."""
        return client.call(msg, **fields)

    def events(self, client: Client) -> list[Message]:
        """Equivalent to `client.events()`."""
        return client.events()

    def drop(self, client: Client) -> None:
        """Drop the client's connection. The session expires after two minutes unless it is resumed."""
        self._cluster.drop(client)

    def resume(self, client: Client) -> None:
        """Resume the client's session on a new connection, and deliver the events it missed.

        Raises `ClientError` with the error `session_expired` if the client was disconnected for too long and
        has to log in again.
        """
        self._cluster.resume(client)
        if client.closed:
            raise ClientError(client.closed, "the session has ended; log in again")

    def http(
        self,
        method: str,
        target: str,
        *,
        body: object = b"",
        headers: Mapping[str, str] | None = None,
        user: Client | str = "",
        address: str = "",
    ) -> HttpAnswer:
        """Send an HTTP request as if through a gateway, and return the response.

        * `target`: the path, with an optional query string.
        * `body`: a string, bytes, or any other value, which is sent as JSON.
        * `user`: the user as whom the request is authenticated.
        * `address`: the sender's IP address, for `ctx.address`.
        """
        data = body if isinstance(body, bytes) else str(body).encode()
        if not isinstance(body, str | bytes):
            data = json.dumps(body).encode()
        login: dict[str, Any] = {}
        if user:
            login = {"user": str(user)} if isinstance(user, str) else {"user": user.user, "roles": user.roles}
            login["address"] = address
        call = target.removeprefix(CALLS) if target.startswith(CALLS) else ""
        try:
            arguments = read_http_arguments(data, self._cluster.limits, is_call=bool(call))
        except ClientError as error:
            return answer_of({**error.fields()})
        http_call = HttpCall(
            method=method,
            target=target,
            headers={name.lower(): value for name, value in (headers or {}).items()},
            body=data,
            login=login,
            call=call,
            address=address,
            arguments=arguments,
        )
        return answer_of(self._cluster.http.ask(http_call))

    # --- time and crashes ---

    def advance(self, seconds: float) -> None:
        """Advance the clock, running whatever falls due: timers, ticks, state sync and session expiry."""
        self._cluster.advance(seconds)

    def restart(self, seconds: float) -> None:
        """Stop the whole cluster and restart it `seconds` later. All clients reconnect immediately.

        Example:

            ann.join("lobby")
            world.restart(seconds=30)
            assert ann.call("room.send", room="lobby", text="still here")["status"] == 0
        """
        self._cluster.restart(seconds)

    def crash_after(self, step: int | str, *, gateway: bool = False) -> None:
        """Arrange for a worker to crash immediately after a future commit.

        An integer `step` counts commits from now, so 1 is the next commit. A string selects the next commit
        with that cause: a handler (`"trade.buy"`, `"world.hand_over"`) or another operation (`"login"`,
        `"room.send"`). `TestWorld.steps` shows the names.

        The crash happens before the commit's outputs are sent. Another worker takes over from the committed
        state, sends those outputs, and receives the unanswered requests again. With `gateway=True`, the
        gateway crashes at the same moment, as when a whole node fails: the outputs are lost, and the clients
        resume through another gateway.
        """
        if isinstance(step, str):
            self._cluster.crash = Crash(lambda seen: step in seen.causes, gateway)
            return
        if step < 1:
            raise ValueError(f"`step` must be at least 1, the next commit, not {step}")
        last = len(self._cluster.steps) + step
        self._cluster.crash = Crash(lambda seen: seen.number == last, gateway)

    def steps_of(self, action: Callable[[], object], *, gateway: bool = False) -> Iterator[Step]:
        """Run `action` once for each commit it makes, crashing the worker after a different commit each time.

        Every run starts from the current state of the world, including objects, transient fields, sessions
        and clients; only rate limits and the volatile values of rooms are reset. The loop body sees the world
        after `action` has run with that crash, and after the loop the world stays as the last run left it.

        The `number` of each yielded `Step` counts the commits of `action` from 1. For `gateway`, see
        `TestWorld.crash_after`.
        """
        cluster = self._cluster
        start = cluster.checkpoint()
        cluster.restore(start)
        action()
        action_steps = [
            Step(number, step.group, step.causes)
            for number, step in enumerate(cluster.steps[start.steps :], start=1)
        ]
        for step in action_steps:
            cluster.restore(start)
            self.crash_after(step.number, gateway=gateway)
            try:
                action()
            except BaseException as error:
                error.add_note(f"after a crash at {step}")
                raise
            if cluster.crash is not None:
                raise RuntimeError(f"the action made fewer commits than at first: there was no {step}")
            yield step

    # --- objects and plugins ---

    def fields(self, target: Target | Client) -> dict[str, Any]:
        """Return all fields of an object, including transient ones. Raises `KeyError` if it is missing.

        An entity also has `x`, `y`, `map` and `instance`.
        """
        oid = self._stored_id(target)
        live = self._cluster.store(oid).live(oid)
        if live is None:
            raise KeyError(f"there is no object {oid:016x}")
        if not isinstance(live, Entity):
            return dict(live.__dict__)
        (x, y), (map_name, instance) = read_route(live.route).position(self.now), split_place(live.place)
        return {**live.__dict__, "x": x, "y": y, "map": map_name, "instance": instance}

    def _stored_id(self, target: Target | Client) -> int:
        oid = _oid(target)
        locator = self._cluster.groups[self._cluster.group_of(oid)].system_objects.get(
            locator_id(oid), Locator
        )
        return oid if locator is None else locator.body

    def all(self, kind: type[Object] | str) -> dict[str, dict[str, Any]]:
        """Return the fields of every object of a kind (given as a class or a name), by object ID."""
        name = self._kind(kind)
        oids = [image.oid for group in self._cluster.groups for image in group.store.images(name)]
        objects = {oid: self.fields(oid) for oid in oids}
        return {str(fields.get("entity_id") or format_oid(oid)): fields for oid, fields in objects.items()}

    def put(self, target: Target | Client, /, **fields: Any) -> None:
        """Set fields of an object, as an operator would. Raises `ClientError` if a value is invalid."""
        oid = self._stored_id(target)
        image = self._cluster.store(oid).image(oid)
        if image is None:
            raise KeyError(f"there is no object {oid:016x}")
        kind = self._cluster.plugins.kinds.of_image(image)
        name = kind.name if kind else image.kind
        self._cluster.write(oid, lambda run: run.admin_put(oid, name, as_sent(fields)))

    def create(self, kind: type[Object] | str, /, *, near: Target | Client | int = 0, **fields: Any) -> str:
        """Create an object, as an operator would, and return its ID.

        `near` selects the partition: either an object in it, or the partition's number.
        """
        name = self._kind(kind)
        place = object_id(near, 0) if type(near) is int and near < 1 << 16 else _oid(near)
        outcome = self._cluster.write(
            place, lambda run: run.admin_put(None, name, as_sent(fields), near=place)
        )
        assert isinstance(outcome.result, dict)
        return str(outcome.result["oid"])

    def overwrite(self, target: Target | Client, kind: str, schema: int, fields: dict[str, Any]) -> None:
        """Replace an object's stored data, for example with an older schema to test a migration."""
        oid = _oid(target)
        self._cluster.store(oid).put(Image(oid, kind, schema, pack(fields)))

    def schemas(self, kind: type[Object] | str) -> set[int]:
        """Return the schema versions in which objects of a kind are currently stored.

        An object is rewritten in the new schema when it next changes.
        """
        name = self._kind(kind)
        return {image.schema for group in self._cluster.groups for image in group.store.images(name)}

    def use(self, plugins: Iterable[Source]) -> None:
        """Replace the plugins, as a reload would. Pass all of them, including the unchanged ones.

        Raises `PluginLoadError`, and changes nothing, if the plugins are incompatible, cannot read a stored
        object, or move an HTTP route without its idempotency keys. For each stored field that they no longer
        declare, a warning explains how to rename or drop it.
        """
        for invisible in self._cluster.use(_table(plugins)):
            warnings.warn(str(invisible), stacklevel=2)

    def check(self) -> None:
        """Assert that no handler has failed and that the state is consistent.

        The `AssertionError` contains the traceback of each failed handler.
        """
        for group in self._cluster.groups:
            group.check_invariants()
        assert not self.incidents, "\n\n".join(self.incidents.values())

    def _kind(self, kind: type[Object] | str) -> str:
        return kind if isinstance(kind, str) else self._cluster.plugins.kinds.of_class(kind).name


def _table(plugins: Iterable[Source]) -> PluginTable:
    return assemble(plugin if isinstance(plugin, Plugin) else load_plugin(Path(plugin)) for plugin in plugins)


def _oid(target: Target | Client) -> int:
    return parse_oid(target.oid) if isinstance(target, Client) else oid_of(target)
