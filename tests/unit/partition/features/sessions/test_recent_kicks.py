"""A client that was offline during a kick is told of it, and so does not log in again by itself."""

import pytest

from connserver import ClientError, Context, Object, Plugin
from connserver.testing import TestWorld

plugin = Plugin("game", "1")


@plugin.on_join
def end_other_sessions(ctx: Context, me: Object) -> None:
    ctx.kick(me, others=True)


@pytest.mark.parametrize(("offline_s", "is_final"), [(5, True), (200, False)])
def test_a_kick_is_reported_within_the_resume_window(offline_s, is_final):
    world = TestWorld([plugin])
    phone = world.login("ann")
    world.drop(phone)
    world.login("ann")
    world.advance(offline_s)
    with pytest.raises(ClientError):
        world.resume(phone)
    assert phone.resume_error["error"] == "session_expired"
    assert phone.resume_error.get("gate", False) == is_final
    assert "retry_after_ms" not in phone.resume_error
