import pytest

from tests.unit.connserver.parts.purchases.game import Game


@pytest.fixture
def game():
    game = Game()
    yield game
    game.world.check()
