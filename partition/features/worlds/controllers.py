"""Looks up which session controls an avatar, at the avatar's home."""

from __future__ import annotations

from connserver.world.world import avatar_id
from partition.features.core import Core
from partition.features.sessions.session import Session, caller_of_session
from partition.features.worlds.records import (
    Claim,
    StoredTracking,
    claim_id,
    tracking_id,
)
from partition.messages.world_operations import Controller


class Controllers:
    """Derives a `Controller` from the sessions and from the records that `players` stores."""

    def __init__(self, core: Core) -> None:
        self._objects = core.objects
        self._sessions = core.sessions

    def member(self, world: str, user: int) -> Session | None:
        """Return the user's session that has joined a world."""
        return next((session for session in self._sessions.of_user(user) if world in session.rooms), None)

    def of(self, world: str, user: int) -> Controller | None:
        """Return the controller of a user's avatar, or None if no member session is connected."""
        session = self.member(world, user)
        if session is None or session.binding is None:
            return None
        roles = caller_of_session(session).roles
        wants_tiles = bool(self.claimed_chunks(session, world))
        tracked = self.tracked(world, user)
        return Controller(
            session=session.oid,
            join=session.rooms[world],
            binding=session.binding,
            name=session.name,
            roles=roles,
            wants_tiles=wants_tiles,
            tracked=tracked,
        )

    def tracked(self, world: str, user: int) -> tuple[int, ...]:
        """Return the entities that a user's avatar tracks."""
        stored = self._objects.get(tracking_id(world, user), StoredTracking)
        return stored.entities if stored is not None else ()

    def claim(self, session: Session, world: str) -> Claim | None:
        """Return the last claim on the avatar of a session's user."""
        return self._objects.get(claim_id(avatar_id(world, session.user)), Claim)

    def claimed_chunks(self, session: Session, world: str) -> bool | None:
        """Return `chunks` of the avatar's claim, or None if it has no claim."""
        claim = self.claim(session, world)
        return None if claim is None else claim.chunks
