"""A pygame client for the game that `cs-cluster new gems` creates. Your pawn follows the mouse.

Usage: python gems.py NAME [ADDRESS ...]
"""

import sys

import pygame

from connserver.client import State, SyncClient, SyncRoom

SCALE = 6  # pixels per unit; the field is 100 units wide
COLOURS = ["#ff8a5c", "#ffd15c", "#7da7ff", "#cf8dff"]
SEND_INPUT = pygame.USEREVENT


def write(text: str, x: float, y: float) -> None:
    image = font.render(text, True, "#e8ecf5")
    screen.blit(image, image.get_rect(center=(x, y)))


def draw(match: SyncRoom) -> None:
    for gem in match.shared["gems"]:
        x, y = gem["x"] * SCALE, gem["y"] * SCALE
        pygame.draw.polygon(screen, "#5fe3c0", [(x, y - 15), (x + 11, y), (x, y + 15), (x - 11, y)])
    pawns = match.smooth("pawns")
    for (key, player), colour in zip(match.shared["players"].items(), COLOURS, strict=False):
        if key in pawns:
            x, y = pawns[key]["x"] * SCALE, pawns[key]["y"] * SCALE
            if key == match.key:
                pygame.draw.circle(screen, "white", (x, y), 21)
            pygame.draw.circle(screen, colour, (x, y), 17)
            write(f"{player['name']}: {player['gems']}", x, y - 33)


def status(match: SyncRoom | None) -> str:
    if game.turned_away:
        return game.turned_away.reason
    if places and places[-1]:
        return f"You are number {places[-1]} in line."
    if match and match.gone:
        return "The match is over. Click to play again."
    if not match or game.state is not State.READY:
        return "Connecting ..."
    ends = match.shared["ends"]
    return f"{max(0, ends - game.now()):.0f} s" if ends else "Waiting for other players ..."


name, *gateways = sys.argv[1:] or ["ann"]
gateways = gateways or ["127.0.0.1:9000", "127.0.0.1:9001", "127.0.0.1:9002"]
pygame.init()
screen = pygame.display.set_mode((100 * SCALE, 100 * SCALE))
font, clock = pygame.font.Font(None, 26), pygame.time.Clock()
pygame.time.set_timer(SEND_INPUT, 50)  # inputs can be lost, so even an unchanged goal is repeated
goal = pygame.Vector2(50, 50)
places: list[int] = []  # in the waiting line

with SyncClient(*gateways, user=name, game_loop=True, on_waiting=places.append) as game:
    joining = game.start_join("match")
    while pygame.QUIT not in (events := {event.type: event for event in pygame.event.get()}):
        game.update()
        if game.state is State.READY:
            places.clear()
        match = joining.result() if joining.done else None  # raises if the join has failed
        if pygame.MOUSEMOTION in events:
            goal = pygame.Vector2(events[pygame.MOUSEMOTION].pos) / SCALE
        screen.fill("#0d1321")
        if match:
            if SEND_INPUT in events:
                match.input("match.go", x=goal.x, y=goal.y)
            if match.gone and pygame.MOUSEBUTTONDOWN in events:
                joining = game.start_join("match")
            draw(match)
        write(status(match), 50 * SCALE, 20)
        pygame.display.flip()
        clock.tick(60)
