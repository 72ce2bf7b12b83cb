"""No input of a client is slow, raises an incident or parks a call, in any part, template or sample.

The methods, rooms and HTTP routes are discovered. For each, the test searches `Stage.plausible` for arguments
with which the call succeeds, and then replaces one argument at a time by the values of `hostile_values.py`.
If it finds no such arguments for a new method, prepare the state or the values in `hostile_games.py`.
"""

from __future__ import annotations

import gc
import inspect
import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from itertools import islice, product
from pathlib import Path
from typing import Any, Final

import pytest
from cryptography.hazmat.primitives.kdf import argon2

from connserver import ClientError, RoomObject, parts
from connserver.protocol.annotations import read_annotation
from connserver.protocol.encodings import Encoding
from connserver.protocol.ids import even_groups
from connserver.protocol.model import Message, unpack
from gateway.authentication import Anonymous, ByPlugin
from gateway.connection.before_login import FirstRequests, GatewayContext, handle_before_login
from partition.features.sessions.builtins import BUILTINS
from partition.kernel.handlers.arguments import Parameter
from partition.kernel.handlers.deadline import Deadline
from partition.testing import Client
from partition.testing.invariants import TrackingStore
from tests.plugins.declared_replies import check_deferred_reply
from tests.plugins.hostile_games import STAGES, Stage, every_part
from tests.plugins.hostile_values import ANYTHING, LIMITS, SPACE, TEXTS, accents, hostile_values
from tests.support.identity_provider import IdentityProvider
from tests.support.tracing import paused_collector

SLOW_S: Final = 0.1
"""CPU time of this thread. Linear work on the largest message takes a fraction of it."""
SLOW_COPIES: Final = 5
"""On a slower machine, the limit is the time in which it copies the largest message this many times."""

NEVER_SUCCEED: Final = dict.fromkeys(
    ("trade", "world", "survival"), frozenset({"account.connect", "account.disconnect"})
)
"""Methods that a game declares but cannot serve: these have no identity provider."""
NEVER_SUCCEED["survival"] |= {"wilds.chunk"}  # an editable world sends its tiles in frames

FULL_GAME: Final = "parts"
"""The game in which the built-in methods and those of parts get all hostile values."""
PARTS: Final = Path(parts.__file__).parent

BEFORE_SESSION: Final = {"login", "session.resume"}

SAMPLE_STRIDE: Final = 7
"""The first player whose call succeeds sends all hostile values, and the other one only a sample."""


@dataclass(frozen=True)
class Target:
    """A message that clients can send. `fixed`: fields that select it. `rest`: it takes unknown fields.

    `is_sampled`: it is a part's method, which gets all hostile values, from both players, in another game.
    """

    msg: str
    parameters: tuple[Parameter, ...]
    rest: bool = False
    fixed: tuple[tuple[str, Any], ...] = ()
    is_sampled: bool = False


@paused_collector()
def copying_s() -> float:
    """Measure the machine's present speed, which on a shared host varies by more than a factor of two."""
    largest, began = [[] for _ in range(SPACE // len("[],"))], time.thread_time()
    deepcopy(largest)
    return time.thread_time() - began


class Attack:
    """Runs actions from one prepared state, and collects the harm that they do."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.harm: list[str] = []
        self.accepted: list[Callable[[], bool]] = []
        """Hostile actions that have succeeded."""
        self._functions = {
            method.name: method.unbound if method.callee else method.function
            for method in stage.cluster.plugins.client_methods()
        }
        self._start = stage.cluster.checkpoint()
        self._objects = self._game_objects()
        self._is_pristine = False
        """Whether the game is still in the prepared state. Restoring that costs more than most calls."""
        self._started = 0.0
        self._deadline = Deadline(SLOW_S, self._is_endless)

    def _game_objects(self) -> dict[int, bytes | None]:
        """The plugin's objects, without the server's, which even a refused call changes."""
        images = (image for group in self.stage.cluster.groups for image in group.store.images())
        return {image.oid: image.data for image in images if not image.kind.startswith("cs.")}

    def _is_endless(self) -> bool:
        is_running = any(group.dispatcher.running for group in self.stage.cluster.groups)
        return is_running and time.thread_time() - self._started > 10 * SLOW_S

    @paused_collector()  # each reset discards a world
    def timed(self, action: Callable[[], bool]) -> tuple[bool, float]:
        """Whether an action succeeds, and its CPU time. A handler that does not end is interrupted."""
        self._is_pristine, self._started = False, time.thread_time()
        with self._deadline:
            return action(), time.thread_time() - self._started

    def reset(self) -> None:
        """Return to the prepared state."""
        if not self._is_pristine:
            self.stage.cluster.restore(self._start)
            self._is_pristine = True
        self.stage.forget_rates()

    def run(self, what: str, action: Callable[[], bool]) -> bool:
        """Run an action that returns whether it has succeeded."""
        self.reset()
        return self._run(what, action)

    def run_next(self, what: str, action: Callable[[], bool]) -> bool:
        """Run a variation of the previous action after it, and from the prepared state if that fails."""
        if self._is_pristine:
            return self.run(what, action)
        self.stage.forget_rates()
        return self._run(what, action) or self.run(what, action)

    def _run(self, what: str, action: Callable[[], bool]) -> bool:
        harm_before, was_pristine = len(self.harm), self._is_pristine
        succeeded, cpu_s = self.timed(action)
        if cpu_s >= SLOW_S:  # the first use of a module or a word list loads it
            self.reset()
            succeeded, cpu_s = self.timed(action)
        if cpu_s >= SLOW_S and cpu_s >= SLOW_COPIES * copying_s():
            self.harm.append(f"{what}: took {cpu_s * 1000:.0f} ms")
        if succeeded:
            self.stage.world.advance(0.05)
        self.inspect(what)
        is_refused = was_pristine and not succeeded and len(self.harm) == harm_before
        is_connected = all(player.connected for player in self.stage.players)
        self._is_pristine = is_refused and is_connected and self._game_objects() == self._objects
        return succeeded

    def inspect(self, what: str) -> None:
        """Note incidents and parked calls. A signed webhook that fails is meant to be parked."""
        incidents = self.stage.world.incidents
        self.harm += [f"{what}: {text.splitlines()[-1][:200]}" for text in incidents.values()]
        incidents.clear()
        rows = [row for group in self.stage.cluster.groups for row in group.retries.describe()]
        is_signed = "X_Signature" not in what
        if any(row.kind != "payment" or not is_signed for row in rows):
            self.harm.append(f"{what}: parked a call")

    def call(self, client: Client, msg: str, fields: Message) -> bool:
        """Send a message, and return whether it has succeeded."""
        if not client.connected:
            return False
        reply = client.call(msg, **fields)
        if reply.get("error") == "plugin_error" and not self.stage.world.incidents:
            self.harm.append(f"{msg}: a background function failed: {str(reply.get('incident'))[:200]}")
        if reply["status"] == 0 and msg in self._functions:
            check_deferred_reply(self._functions[msg], reply)
        return reply["status"] == 0

    def plausible_call(self, client: Client, target: Target) -> Message | None:
        """Arguments with which a call succeeds, with as many of the optional ones as possible."""
        plausible = self.stage.plausible
        options = [
            [
                *plausible[parameter.name],
                *plausible[parameter.type.partition(" or ")[0]],
                *(() if parameter.required else (...,)),
            ]
            for parameter in target.parameters
        ]
        for values in product(*options):
            pairs = zip(target.parameters, values, strict=True)
            fields = {**dict(target.fixed), **{one.name: value for one, value in pairs if value is not ...}}
            if self.run(f"{target.msg} {_shown(fields)}", partial(self.call, client, target.msg, fields)):
                return fields
        return None

    def mutate(self, client: Client, target: Target, fields: Message, stride: int) -> None:
        """Send the call with one hostile argument at a time; with a `stride`, only a sample of them."""
        self.reset()
        for name, value in islice(_hostile_arguments(target, fields), 0, None, stride):
            action = partial(self.call, client, target.msg, {**fields, name: value})
            if self.run_next(f"{target.msg} {name}={_shown(value)}", action):
                self.accepted.append(action)


def _hostile_arguments(target: Target, fields: Message) -> Iterator[tuple[str, Any]]:
    for parameter in target.parameters:
        for value in hostile_values(read_annotation(parameter.annotation), fields.get(parameter.name)):
            yield parameter.name, value
    if target.rest:  # the names are those of the server's own parameters, and of what games often read
        yield from product(("text", "mode", "room", "to"), (*ANYTHING, "\ufb2c" * 128))
        yield from product(("self", "ctx", "me", "then", "name", "user", "history", "watch"), ("", 1))


def _shown(value: Any) -> str:
    text = ascii(value[:100] if isinstance(value, str | bytes | list) else value)
    return text if len(text) <= 80 else f"{text[:60]}… ({len(value)})"


def targets_of(game: str, stage: Stage) -> Iterator[Target]:
    """Every method, and the join of every kind of room."""
    plugins = stage.cluster.plugins
    for method in plugins.client_methods():
        rooms = [room for room in stage.plausible["room"] if plugins.room_kind(room).name == method.room]
        rooms = [method.room] if method.room in plugins.worlds else rooms
        fixed = (("room", rooms[0] if rooms else ""),) if method.room else ()
        fixed += (*stage.undeclared.get(method.name, {}).items(),)
        handler = inspect.unwrap((method.callee or method).function).__code__
        is_sampled = game != FULL_GAME and Path(handler.co_filename).is_relative_to(PARTS)
        yield Target(method.name, method.signature.parameters, method.signature.rest, fixed, is_sampled)
    for kind in plugins.rooms.values():
        if kind.declared.open and kind.join is not None:
            parameters = (*kind.by, *kind.join.signature.parameters)
            rooms = [room for room in stage.plausible["room"] if plugins.room_kind(room) is kind]
            room = kind.name if kind.declared.max_members or not rooms else rooms[0]
            yield Target("room.join", parameters, rest=True, fixed=(("room", room),))
    for name, builtin in BUILTINS.items() if game == FULL_GAME else ():
        if name not in BEFORE_SESSION:
            yield Target(name, builtin.arguments, builtin.rest)


def attack_methods(game: str, attack: Attack) -> list[Callable[[], bool]]:
    """Returns a plausible call of each method."""
    stage, calls = attack.stage, list[Callable[[], bool]]()
    targets, succeeded = list(targets_of(game, stage)), set(NEVER_SUCCEED.get(game, ()))
    for target in targets:
        calls_by_client = {
            client: attack.plausible_call(client, target) for client in (stage.guest, stage.staff)
        }
        able = {client: fields for client, fields in calls_by_client.items() if fields is not None}
        first, usual = next(iter(able.items()), (stage.guest, dict(target.fixed)))
        for client in (first,) if target.is_sampled else calls_by_client:
            stride = 1 if client is first and not target.is_sampled else SAMPLE_STRIDE
            attack.mutate(client, target, able.get(client, usual), stride)
        calls += [partial(attack.call, client, target.msg, fields) for client, fields in able.items()]
        succeeded |= {target.msg} if able else set()
    for msg in sorted({target.msg for target in targets} - succeeded):
        attack.harm.append(f"{msg}: no plausible call succeeds; extend hostile_games.py")
    return calls


def attack_rooms(attack: Attack) -> None:
    """Join each kind of room under odd names, which creates rooms."""
    for kind in attack.stage.cluster.plugins.rooms:
        for suffix in ("", ":", " ", accents(100), "\ufb2c" * 100):
            room = f"{kind}:{suffix}"
            attack.run(
                f"room.join room={_shown(room)}",
                partial(attack.call, attack.stage.guest, "room.join", {"room": room}),
            )


def attack_logins(attack: Attack) -> None:
    """Log in and resume through a gateway's checks, and enter every room under the name that results."""
    stage = attack.stage
    provider = ByPlugin() if stage.cluster.plugins.login else Anonymous(lambda: "0")
    context = GatewayContext(LIMITS, even_groups(2), 30_000, provider, time.time)

    def log_in(message: Message) -> bool:
        with suppress(ClientError):
            step = handle_before_login(message, 1, "", Encoding.JSON, context)
            assert isinstance(step, FirstRequests)
            login: Any = unpack(step.items[0][1])
            if message["msg"] == "login":
                name = login.get("other_names", [login["user"]])[-1]
                client, reply = stage.cluster.login(name, login["roles"], login.get("proof"))
                for room in stage.plausible["room"] if reply["status"] == 0 else ():
                    client.call("room.join", room=room.partition(":")[0])
                return reply["status"] == 0
        return False

    attack.reset()
    values = (*TEXTS, *ANYTHING, "\ufb2c" * 255, accents(254))
    for name, value in product(("user", "token"), values):
        message = {"msg": "login", "user": stage.guest.user, name: value}
        attack.run_next(f"login {name}={_shown(value)}", partial(log_in, message))
    for name, value in product(("resume", "n", "rooms"), values):
        message = {"msg": "session.resume", "resume": stage.guest.token, name: value}
        attack.run(f"session.resume {name}={_shown(value)}", partial(log_in, message))


def attack_routes(attack: Attack) -> None:
    """Send each HTTP route odd headers, queries and bodies, signed and not."""
    stage = attack.stage
    for method, path in stage.cluster.plugins.http_routes:

        def send(
            body: bytes, query: str = "", route: tuple[str, str] = (method, path), **headers: str
        ) -> bool:
            all_headers = {
                **stage.signed(body),
                **{name.replace("_", "-"): text for name, text in headers.items()},
            }
            return stage.world.http(route[0], route[1] + query, body=body, headers=all_headers).status < 300

        valid = stage.requests[method, path]
        body = json.dumps(valid).encode()
        assert attack.run(path, partial(send, body)), f"{path}: the valid request fails"
        for name, text in product(("X_Signature", "Idempotency_Key", "Content_Type"), ("", "é", "a" * 8_000)):
            attack.run(f"{path} {name}: {_shown(text)}", partial(send, body, **{name: text}))
        for query in ("?", "?%ff=%", "?" + "a&" * 4_000):
            attack.run(f"{path}{_shown(query)}", partial(send, body, query))
        bodies = [
            b"",
            b"\xff",
            b"[]",
            b"{}",
            b"1" * SPACE,
            b"[" * SPACE,
            b'{"gold":NaN}',
            b'{"player":"\\ud800"}',
        ]
        for name, value in product(valid, (*ANYTHING, -1, 10**30, "\ud800", "\0")):
            bodies.append(json.dumps({**valid, name: value}, default=repr, ensure_ascii=True).encode())
        for odd in bodies:
            attack.run(f"{path} {_shown(odd)}", partial(send, odd))
            attack.run(f"{path} unsigned {_shown(odd)}", partial(send, odd, X_Signature=""))


@pytest.fixture(scope="module")
def provider() -> Iterator[IdentityProvider]:
    with IdentityProvider() as provider:
        yield provider


@pytest.fixture(autouse=True)
def _measurable(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Leave out costs that do not depend on the input: Argon2's work factor, the checks of a `TestWorld`,
    and garbage collection of other tests' objects."""
    monkeypatch.setattr(TrackingStore, "check_event", lambda store, group: None)
    cheap = {"iterations": 1, "lanes": 1, "memory_cost": 8}
    monkeypatch.setattr(argon2, "Argon2id", lambda real=argon2.Argon2id, **options: real(**options | cheap))
    alarm = getattr(signal, "SIGALRM", signal.SIGTERM)  # the signal of `Deadline`
    handler = signal.getsignal(alarm)
    gc.collect()
    gc.freeze()  # for good, because `unfreeze` would also undo that of tests/conftest.py
    yield
    signal.signal(alarm, handler)


@pytest.mark.slow
@pytest.mark.parametrize("game", STAGES)
def test_hostile_input_does_no_harm(game: str, tmp_path: Path, provider: IdentityProvider) -> None:
    attack = Attack(STAGES[game](tmp_path, provider))
    plausible_calls = attack_methods(game, attack)
    attack_rooms(attack)
    attack_logins(attack)
    attack_routes(attack)

    # What was accepted may do its harm later, or only together with the rest.
    attack.reset()
    for action in (*attack.accepted, *plausible_calls):
        attack.stage.forget_rates()
        attack.timed(action)
    attack.stage.world.advance(3)
    attack.inspect("everything that was accepted, together")
    if attack.harm:
        pytest.fail("\n".join(dict.fromkeys(attack.harm)), pytrace=False)


def test_every_part_is_attacked(provider: IdentityProvider) -> None:
    _, used = every_part(provider)
    classes = [exported for name in parts.__all__ if isinstance(exported := getattr(parts, name), type)]
    covered = {base for part in used for base in (part if isinstance(part, type) else type(part)).__mro__}
    missing = [
        cls.__name__ for cls in classes if issubclass(cls, (parts.Part, RoomObject)) and cls not in covered
    ]
    assert not missing, "add them to `every_part` in hostile_games.py"
