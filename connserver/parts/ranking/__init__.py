"""`Ranking`: a leaderboard on which every player has a place, with seasons and prizes.

`ranking` is the public class, and keeps each player's scores and prizes. `boards` keeps one board for each
season, `order` sorts the rows of a board, and `seasons` computes when seasons begin and end.
"""

from connserver.parts.ranking.ranking import Ranking

__all__ = ["Ranking"]
