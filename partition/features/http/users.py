"""The users who send HTTP requests with a token. They get an object as at a login, but no session.

Invariant: a request that fails leaves no new user behind. If something has happened to the new user
meanwhile, it stays, and the `on_http` hooks run so that plugins can let it expire.
"""

from __future__ import annotations

from dataclasses import dataclass

from connserver.cluster.messages import Image
from connserver.cluster.messages.streams import LoginRequest
from connserver.errors import ClientError
from connserver.limits import GUEST_ROLE
from connserver.protocol.ids import named_id
from connserver.protocol.model import Message
from connserver.protocol.records import replace
from partition.features.administration.objects import delete_object
from partition.features.core import Core
from partition.features.sessions.services import SessionServices
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.pending_requests import PendingRequest
from partition.objects.schema.kinds import USER


@dataclass(slots=True)
class _NewUser:
    """A user none of whose requests has succeeded yet: its initial object, and its requests in flight."""

    image: Image | None
    requests: int = 0


class HttpUsers:
    """Authenticates the senders of HTTP requests, and creates and deletes their objects."""

    def __init__(self, core: Core, sessions: SessionServices) -> None:
        self._core = core
        self._sessions = sessions
        self._new: dict[int, _NewUser] = {}

    def authenticate(self, login: LoginRequest) -> tuple[Caller, Message]:
        """A token's caller and claims; ClientError if the login would be refused. Creates no user."""
        name = login.user
        user = named_id(USER, login.user)
        grant, error = self._sessions.logins.authenticate(user, name, login)
        if error is not None and error.error == "bad_argument":  # such as a password in place of a token
            raise ClientError("unauthorized", error.reason)
        if error is not None:
            raise error
        roles = grant.roles | self._sessions.roles.of(user)
        if GUEST_ROLE in roles:
            raise ClientError("forbidden", "guests need a session: connect as a client")
        caller = Caller(user=user, session=0, name=name, roles=roles, http=True, build=login.build)
        return caller, grant.claims

    def open(self, caller: Caller) -> bool:
        """Create the caller's object if it is missing; ClientError if that is refused.

        Returns whether the user is new, for `PendingRequest.new_user`.
        """
        core = self._core
        created = core.dispatcher.open_user(caller.user, caller.name)
        core.outcomes.apply(created, SYSTEM_CALLER)
        if created.error is not None:
            raise created.error
        if created.images:
            core.newcomers.add(caller.user)
            self._new[caller.user] = _NewUser(core.store.image(caller.user))
        if (new := self._new.get(caller.user)) is not None:
            new.requests += 1
        return new is not None

    def succeeded(self, caller: Caller) -> None:
        """Handle a successful request: the user is now permanent."""
        self._new.pop(caller.user, None)
        self._run_hooks(caller)

    def failed(self, caller: Caller, request: PendingRequest, *, is_resumable: bool) -> None:
        """Handle a failed request. `is_resumable` means that a retry will need the user's object."""
        if not request.new_user:
            return
        core = self._core
        new = self._new.get(caller.user)
        if new is not None and new.requests > 1 and not is_resumable:
            new.requests -= 1  # a concurrent request still needs the object, and decides when it ends
            return
        self._new.pop(caller.user, None)
        is_untouched = new is not None and core.store.image(caller.user) == new.image
        is_needed = is_resumable or caller.user in core.store.lent or core.sessions.of_user(caller.user)
        if is_untouched and not is_needed:
            deleted = delete_object(core.dispatcher, caller.user, SYSTEM_CALLER, "logout")
            deleted.is_temporary_user = True
            core.outcomes.apply(deleted, SYSTEM_CALLER)
        else:
            self._run_hooks(caller)

    def _run_hooks(self, caller: Caller) -> None:
        core = self._core
        caller = replace(caller, action=b"", depth=0, payment=None)  # the hooks are not part of a payment
        for method in core.plugins.hooks.get("on_http", ()):
            if core.dispatcher.user_name(caller.user) is not None:  # the request may have deleted its user
                core.user_hooks.run(method, caller.user, caller)
