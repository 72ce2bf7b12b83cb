"""Ready-made game features, each added to a plugin with one line.

Most are subclasses of `Part`, which games can also use for their own features (see docs/parts.md).

* `Accounts`: persistent guest accounts, with optional login by password or `IdentityProvider`.
* `Chat`: moderated chat channels. `Moderation`: mutes, bans and reports for a custom chat.
* `Blocks`: lets players block each other. `WordFilter`: finds blocked words in what players write.
* `Profiles`: display names and avatars. `Presence`: friend lists with online status.
* `Leaderboard`: a global top list. `Ranking`: a rank for every player, with seasons and prizes.
* `Ranked`: skill ratings and matchmaking, for rooms that derive from `RankedMatch`.
* `Rounds`: lobbies with a host and a ready check. `RoomList`: a room browser. `Invitations`: private rooms
  with invitation codes.
* `Relay`: carries Godot's own multiplayer between a host and its clients.
* `Purchases`: in-app purchases.
* `Recurring`: scheduled jobs. `Streak`: daily or weekly rewards. `Schedule`: the times for both.
"""

from connserver.parts.accounts import Accounts
from connserver.parts.accounts.mail import Mail, Mailer, MailTexts
from connserver.parts.blocks import Blocks
from connserver.parts.chat import Chat
from connserver.parts.identity_providers import IdentityProvider, SignInProvider
from connserver.parts.invitations import Invitations
from connserver.parts.leaderboard import Leaderboard
from connserver.parts.moderation import Moderation
from connserver.parts.part import Part
from connserver.parts.presence import Presence
from connserver.parts.profiles import Profiles
from connserver.parts.purchases import Purchases
from connserver.parts.purchases.stores import Order, OrderingStore, Product, Refund, Store, Transaction
from connserver.parts.ranked import Ranked, RankedMatch
from connserver.parts.ranking import Ranking
from connserver.parts.recurring import Recurring
from connserver.parts.relay import Relay
from connserver.parts.room_list import RoomList
from connserver.parts.rounds import Rounds
from connserver.parts.schedules import Schedule
from connserver.parts.streak import Streak
from connserver.parts.word_filter import WordFilter
from connserver.plugin.providers import Provider, ProviderUnavailable

__all__ = [
    "Accounts",
    "Blocks",
    "Chat",
    "IdentityProvider",
    "Invitations",
    "Leaderboard",
    "Mail",
    "MailTexts",
    "Mailer",
    "Moderation",
    "Order",
    "OrderingStore",
    "Part",
    "Presence",
    "Product",
    "Profiles",
    "Provider",
    "ProviderUnavailable",
    "Purchases",
    "Ranked",
    "RankedMatch",
    "Ranking",
    "Recurring",
    "Refund",
    "Relay",
    "RoomList",
    "Rounds",
    "Schedule",
    "SignInProvider",
    "Store",
    "Streak",
    "Transaction",
    "WordFilter",
]
