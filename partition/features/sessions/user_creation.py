"""Creates users who have not logged in: imported players, and buyers whom a restore has removed."""

from __future__ import annotations

from connserver.protocol.ids import named_id
from partition.features.core import Core
from partition.features.sessions.erasures import Erasures
from partition.kernel.handlers.effects import AddUser
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import CreateUser
from partition.objects.schema.kinds import USER


class UserCreation:
    """A call that is sent to a user after `request` finds that user."""

    def __init__(self, core: Core, erasures: Erasures) -> None:
        self._core = core
        self._erasures = erasures
        core.outcomes.handle(AddUser, lambda effect, caller, request: self.request(effect.name))
        core.router.handle(CreateUser, lambda operation: self.create(operation.name))

    def request(self, name: str) -> None:
        """Create a user of any group."""
        self._core.router.send_first(named_id(USER, name), CreateUser(name))

    def create(self, name: str) -> None:
        """Create a user of this group, unless that user exists or is being erased."""
        core = self._core
        user = named_id(USER, name)
        if user not in core.store and not self._erasures.is_erasing(user):
            core.outcomes.apply(core.dispatcher.open_user(user, name), SYSTEM_CALLER)
