"""An undo treats the call of an object's method as one action of its caller."""

import pytest

from tests.support.clans import clans
from tests.support.undo import moment, operated

pytestmark = pytest.mark.integration


def test_an_undo_reverses_the_object_and_the_caller(postgres):
    with operated(postgres, [clans()]) as (world, undos):
        ann = world.login("ann", ["fan"])
        bob = world.login("bob", ["fan"], apart_from=ann)
        world.login("cy").call("clan.found", title="owls")
        before = world.all("clan"), world.all("player")
        for player in (ann, bob):
            since = moment(world)
            assert player.call("clan.cheer", to="clan:owls")["status"] == 0
            assert player.call("clan.donate", clan="clan:owls", gold=30)["result"] == 31
            assert player.call("clan.found", title="owls")["status"] == 0
            undos.execute(undos.plan(player.user, since))
            assert (world.all("clan"), world.all("player")) == before
