"""A client that was offline during a kick is told of it, and so does not log in again by itself."""

import pytest

from connserver import ClientError, Context, Object, Plugin
from connserver.testing import TestWorld

plugin = Plugin("game", "1")


@plugin.on_join
def end_other_sessions(ctx: Context, me: Object) -> None:
    ctx.kick(me, others=True)


@pytest.mark.parametrize(("offline_s", "reason"), [(5, "kicked"), (200, "session_expired")])
def test_a_kick_is_reported_within_the_resume_window(offline_s, reason):
    world = TestWorld([plugin])
    phone = world.login("ann")
    world.drop(phone)
    world.login("ann")
    world.advance(offline_s)
    with pytest.raises(ClientError):
        world.resume(phone)
    assert phone.closed == reason
