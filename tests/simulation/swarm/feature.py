"""The base class of what joins the swarm."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any

from connserver.admin.client import Admin
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Stored
from tests.simulation.whole.bots import SentRequest

if TYPE_CHECKING:
    from tests.simulation.swarm.run import Run


def action(rate: float, *, blocks: bool = False) -> Callable[[Any], Any]:
    """Make a method `(self, turn)` a step of plans, about `rate` times in each that has its feature.

    It must be valid in any state. One that `blocks` can wait and run commands, and ends at a ClusterError.
    """

    def declare(method: Any) -> Any:
        method.rate = rate
        method.blocks = blocks
        return method

    return declare


@dataclass
class Turn:
    """The arguments of an action. `key` is unique in its run."""

    player: Player
    key: str
    dice: int

    def __post_init__(self) -> None:
        self._random = Random(self.dice)

    def pick(self, choices: Sequence[Any]) -> Any:
        return self._random.choice(choices)

    def send(self, msg: str, **fields: Any) -> SentRequest | None:
        """Call a method that stamps `key`. The feature `books` checks that it runs exactly once."""
        return self.player.ask(msg, key=self.key, dice=self.dice, **fields)


class Feature:
    """Actions, and the oracles for them. Every run has all features, but only some have steps.

    Except for `patches`, the methods below can wait and run commands. Oracles raise `Failure`.
    """

    def __init__(self, run: Run) -> None:
        self.run = run
        self.world = run.world
        self.has_steps = self.is_in(run.plan.steps)

    @property
    def admin(self) -> Admin:
        """A new client, because commands run concurrently, and each has its own stamp."""
        return self.run.admin

    @classmethod
    def rates(cls) -> dict[str, float]:
        actions = {name: method for name, method in vars(cls).items() if hasattr(method, "rate")}
        return {f"{cls.__name__.lower()}.{name}": method.rate for name, method in actions.items()}

    @classmethod
    def is_in(cls, steps: Sequence[Any]) -> bool:
        return not cls.rates().keys().isdisjoint(step.action for step in steps)

    def patches(self) -> list[Patch]:
        """Return fakes and shorter waits."""
        return []

    def inherit(self, former: Any) -> None:
        """Take over what outlasts a restore from this feature of the previous life. This cannot wait."""

    def prepare(self) -> None:
        """Act before the first step, if the feature has steps."""

    def end_faults(self) -> None:
        """Stop disturbing the cluster, after the last step."""

    def repair(self) -> None:
        """Do what an operator or a client would do after the faults. This is repeated, and may fail."""

    def check_settled(self, stored: Stored) -> None:
        """Check what must hold eventually. This is repeated until it passes."""

    def check(self, stored: Stored) -> None:
        """Check what must hold once all features have settled, and again after a restart."""
