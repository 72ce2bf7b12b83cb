"""Every template's page, crossed with everything that interrupts play.

Each case has two new players. They play, are interrupted, must both see the right state, and play on.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import lru_cache
from typing import Any

import pytest

from connserver.devtools import scaffold
from tests.integration.client_gate import set_live
from tests.integration.pages.games import (
    Game,
    Gems,
    MatchGame,
    Plain,
    Shooter,
    Survival,
    Trade,
    World,
    wait_until_equal,
)
from tests.integration.pages.screen import Screen
from tests.integration.pages.server import Server, serve
from tests.support.browser import CHROMIUM
from tests.support.templates import edit_plugin

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

NUMBERS = itertools.count(100)


@contextmanager
def undone_by_restore(game: Game) -> Iterator[None]:
    backup = game.cluster.folder / "game.backup"
    game.cluster.ask("backup", str(backup))
    turns = list(game.turns)
    yield
    game.cluster.ask("restore", "--from", str(backup), "--yes")
    for screen in game.screens:
        screen.wait_until_online()
    game.turns = turns


# --- in every template ---


def reload(game: Game) -> None:
    game.bob.reload()


def offline(game: Game) -> None:
    with game.bob.offline():
        game.play(game.ann)


def expiry(game: Game) -> None:
    with game.ann.offline("endSession"), game.bob.offline("endSession"):
        pass
    if not isinstance(game, World):  # avatars outlast their sessions
        game.start_over()


def maintenance(game: Game) -> None:
    set_live(game.cluster, closed="Back soon.")
    try:
        for screen in game.screens:
            screen.sees("Back soon.")
    finally:
        set_live(game.cluster)
    for screen in game.screens:
        screen.wait_until_online()


def update(game: Game) -> None:
    new_field = f"added_{next(NUMBERS)}_{game.synced_field.splitlines()[0]}"
    edit_plugin(game.folder, f" {game.synced_field}", f" {new_field}\n    {game.synced_field}")
    game.cluster.ask("plugin", "reload", "game")


def restore(game: Game) -> None:
    with undone_by_restore(game):
        game.play(game.ann)
        game.check()


def restore_to_before_they_came(game: Game) -> None:
    """Neither their rooms nor their accounts are in the backup."""
    url = game.ann.run("location.href")
    for screen in game.screens:
        screen.quit()
    with undone_by_restore(game):
        game.turns.clear()
        for screen in game.screens:
            screen.visit(url, f"{screen.name}b")
        game.enter()
        game.play(game.ann)
    game.start_over()


# --- in the templates with matches ---


def offline_at_the_end(game: MatchGame) -> None:
    game.put_ahead(game.bob)
    game.check()
    with game.bob.offline():
        game.overtake(game.ann)
        game.end_match()
        game.ann.sees("You have won!")
    game.bob.sees(f"{game.ann.name} has won")
    game.check_result()
    game.start_match(game.again_button)


def draw(game: MatchGame) -> None:
    game.bob.reload()
    game.check()
    game.end_match()
    for screen in game.screens:
        screen.sees("It is a draw")
    game.check_result()
    game.start_match(game.again_button)


def chat_through_everything(game: MatchGame) -> None:
    for screen in game.screens:
        screen.look(width=1000, height=700)  # on a phone, `trade` has no chat at sea
    with game.bob.offline():
        game.say(game.ann, "Are you there?")
    game.check_chat()
    game.bob.reload()
    game.check_chat()
    with undone_by_restore(game):
        game.say(game.bob, "Forget this")
    game.chat.pop()
    game.check_chat()
    game.say(game.ann, "Welcome back")
    game.check_chat()


# --- in one template ---


def crash_after_a_missed_end(game: Gems) -> None:
    """The server cannot supply the final scores, so the page must not judge by those that it has."""
    with game.bob.offline("loseSignal"):
        game.play(game.ann)
        game.end_match()
        game.ann.sees("You have won!")
        game.cluster.kill_primary(0)
    game.bob.sees("its result is unknown")
    game.start_match(game.again_button)


def restore_of_the_leaderboard(game: Gems) -> None:
    with undone_by_restore(game):
        game.end_match()
        game.check_result()
    wait_until_equal(game.leaderboards, [[], []])


def typing_on_a_phone(game: Gems) -> None:
    game.say(game.ann, "Hello")
    assert game.ann.run("scrollY") > 0
    assert game.ann.run("document.querySelector('#scores .me').getBoundingClientRect().top") >= 0


def leave_after_a_reload(game: Trade) -> None:
    """The next match is a different one, in which nobody has spent gold."""
    game.bob.reload()
    game.bob.press("Leave")
    wait_until_equal(lambda: game.own_labels(game.ann), [game.ann.name])
    game.bob.press(game.start_button)
    game.bob.sees(f"{game.bob.name} is here")
    game.ann.press("Leave")
    game.ann.press(game.start_button)
    game.turns.clear()


def winner_leaves(game: Trade) -> None:
    game.put_ahead(game.ann)
    with game.bob.offline():
        game.end_match()
        game.ann.sees("You have won!")
        game.ann.press("Leave")
    game.bob.sees("The winner has left")
    game.bob.press("Leave")
    game.start_match(game.start_button)


def update_and_restore_in_the_harbour(game: Trade) -> None:
    for player in game.screens:
        player.press("Leave")
    with undone_by_restore(game):
        edit_plugin(game.folder, "price=500", "price=555")
        game.cluster.ask("plugin", "reload", "game")
        game.ann.sees("555 gold")
        game.rename(game.ann, "Mistake")
    game.ann.sees("500 gold")
    wait_until_equal(lambda: game.ann.rows("#me span"), [[game.ann.name]])
    game.start_match(game.start_button)


EVERYWHERE = (reload, offline, expiry, update, maintenance, restore, restore_to_before_they_came)
IN_MATCHES = (offline_at_the_end, draw, *EVERYWHERE, chat_through_everything)
TABLE: dict[type[Game], tuple[Callable[[Any], None], ...]] = {
    Gems: (*IN_MATCHES, typing_on_a_phone, crash_after_a_missed_end, restore_of_the_leaderboard),
    Plain: EVERYWHERE,
    Shooter: EVERYWHERE,
    Trade: (*IN_MATCHES, leave_after_a_reload, winner_leaves, update_and_restore_in_the_harbour),
    World: EVERYWHERE,
    Survival: EVERYWHERE,
}
IN_CI = {(Gems, offline_at_the_end), (Gems, reload), (Gems, maintenance)}
CASES = [
    pytest.param(
        kind,
        interruption,
        id=f"{kind.template}-{interruption.__name__}",
        marks=[pytest.mark.ci] if (kind, interruption) in IN_CI else [],
    )
    for kind, interruptions in TABLE.items()
    for interruption in interruptions
]


@pytest.fixture(scope="module")
def screens(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Screen]]:
    with (
        closing(Screen(tmp_path_factory.mktemp("ann"))) as ann,
        closing(Screen(tmp_path_factory.mktemp("bob"))) as bob,
    ):
        yield [ann, bob]


@pytest.fixture(scope="module")
def server_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[type[Game]], Server]]:
    """Keeps one cluster running, which the consecutive cases of a template share."""
    with ExitStack() as running:

        @lru_cache(maxsize=1)
        def switch_to(kind: type[Game]) -> Server:
            running.close()
            return running.enter_context(serve(kind, tmp_path_factory.mktemp(kind.template) / "game"))

        yield switch_to


@pytest.fixture
def game(
    kind: type[Game], server_of: Callable[[type[Game]], Server], screens: list[Screen]
) -> Iterator[Game]:
    server = server_of(kind)
    number = next(NUMBERS)
    for screen, name in zip(screens, ("Ann", "Bob"), strict=True):
        screen.visit(f"http://127.0.0.1:{server.cluster.ports[0]}/", f"{name}{number}")
    yield kind(server.cluster, server.folder, screens)
    for screen in screens:
        screen.quit()


@pytest.mark.parametrize(("kind", "interruption"), CASES)
def test_both_screens_are_right_afterwards(game: Game, interruption: Callable[[Game], None]) -> None:
    game.enter()
    game.play_both()
    interruption(game)
    game.check()
    game.play_both()
    for screen in game.screens:
        assert screen.run("device.warnings") == []
        assert screen.problems == []


@pytest.mark.ci
def test_the_table_has_every_template() -> None:
    assert {kind.template for kind in TABLE} == set(scaffold.GAMES)
