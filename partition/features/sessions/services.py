"""Builds the objects that operate a group's sessions."""

from __future__ import annotations

from connserver.limits import Limits
from partition.features.background.jobs import Jobs
from partition.features.core import Core
from partition.features.http.answers import HttpAnswers
from partition.features.sessions.auth.gate import Gate
from partition.features.sessions.auth.logins import Logins, new_user_limit
from partition.features.sessions.auth.name_logins import NameLogins
from partition.features.sessions.auth.roles import UserRoles
from partition.features.sessions.auth.token_roles import TokenRoles
from partition.features.sessions.bots import Bots
from partition.features.sessions.capacity.player_limit import PlayerLimit
from partition.features.sessions.connections import Connections
from partition.features.sessions.direct_messages import DirectMessages
from partition.features.sessions.eras import Eras
from partition.features.sessions.erasures import Erasures
from partition.features.sessions.memberships import Memberships
from partition.features.sessions.missed_outputs import MissedOutputs
from partition.features.sessions.people import People
from partition.features.sessions.presence import Presence
from partition.features.sessions.profiles import Profiles
from partition.features.sessions.room_resumes import LeftReason
from partition.features.sessions.termination import SessionTerminator
from partition.features.sessions.user_creation import UserCreation
from partition.features.sync.state_sync import StateSync


class SessionServices:
    """Handles a session from login to logout: its connections, roles, room memberships and presence."""

    def __init__(
        self,
        core: Core,
        sync: StateSync,
        people: People,
        http_answers: HttpAnswers,
        jobs: Jobs,
        left_reason: LeftReason,
        limits: Limits,
        *,
        login_by_plugin: bool,
        dev_provider: str,
    ) -> None:
        sessions = core.sessions
        outcomes = core.outcomes
        router = core.router
        turn = core.turn
        self.missed_outputs = MissedOutputs(core.objects, core.first_partition)
        self.roles = UserRoles(core.objects, sessions)
        profiles = self.profiles = Profiles(core)
        memberships = self.memberships = Memberships(sessions, profiles, outcomes, router, left_reason)
        self.presence = Presence(
            sessions, memberships, outcomes, router, turn, core.user_hooks, core.host.stopwatch
        )
        self.eras = Eras(core, self.presence)
        self.gate = Gate(core, people, self.presence)
        self.terminator = SessionTerminator(
            sessions, memberships, self.presence, outcomes, self.roles, core.router, self.gate.keeps_out
        )
        self.player_limit = PlayerLimit(core, self.terminator)
        self.token_roles = TokenRoles(sessions, memberships, turn)
        self.erasures = Erasures(
            objects=core.objects,
            outcomes=outcomes,
            router=router,
            rooms=core.rooms,
            terminator=self.terminator,
            roles=self.roles,
            http_answers=http_answers,
            jobs=jobs,
            avatars=core.avatar_deletions,
            host=core.host,
            recording=core.recording,
            blanking=core.blanking,
        )
        self.user_creation = UserCreation(core, self.erasures)
        self.logins = Logins(
            sessions=sessions,
            outcomes=outcomes,
            presence=self.presence,
            terminator=self.terminator,
            user_states=sync.user_states,
            token_roles=self.token_roles,
            erasures=self.erasures,
            newcomers=core.newcomers,
            gate=self.gate,
            player_limit=self.player_limit,
            names=NameLogins(outcomes, self.roles, by_plugin=login_by_plugin, dev_provider=dev_provider),
            new_users=new_user_limit(limits, len(router.groups)),
        )
        self.connections = Connections(sessions, memberships, self.presence, sync.shared, router, self.gate)
        self.bots = Bots(sessions, memberships, outcomes, router)
        self.direct_messages = DirectMessages(sessions, self.terminator, outcomes, router)
