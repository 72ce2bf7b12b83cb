"""The parts for accounts, contacts, boards and matches."""

from typing import Any

from connserver import Context, Result, parts, shared

from .ledger import Player, Vault, mint, plugin, stamp

MIDNIGHT = parts.Schedule("00:00")
RUDE_WORDS = ["blockhead"]

parts.Accounts(plugin, "account")
parts.Chat(plugin, "chat", blocked_words=RUDE_WORDS)
parts.Moderation(plugin, "moderation")
parts.Presence(plugin, "contacts")
blocks = parts.Blocks(plugin, "blocks")
profiles = parts.Profiles(plugin, "profile", blocked_words=RUDE_WORDS)
best = parts.Leaderboard(plugin, "best")
daily = parts.Streak(plugin, "daily", MIDNIGHT)
ranked = parts.Ranked(
    plugin, "ranked", blocks=blocks, rematches=1, match_by=lambda ctx, me: me.gold % 4, max_gap=3
)


@plugin.internal
def award(ctx: Context, me: Player, place: int, score: int) -> None:
    stamp(me, f"prize.{place}")
    mint(me, 10)


season = parts.Ranking(plugin, "season", keep="sum", season=MIDNIGHT, prize=award, winners=2)


@plugin.method("community.score")
def score(ctx: Context, me: Player, key: str, dice: int) -> None:
    stamp(me, key)
    season.submit(ctx, me.named, 1 + dice, profile=profiles.of(ctx, me))
    best.submit(ctx, me.named, 1 + dice, profile=profiles.of(ctx, me))


@plugin.method("community.claim")
def claim(ctx: Context, me: Player) -> None:
    if days := daily.claim(ctx, me):
        stamp(me, f"streak.{days}.{me.ref}")


@plugin.internal(create=True)
def record_draw(ctx: Context, me: Vault) -> None:
    stamp(me, "lottery")


def draw(ctx: Context) -> None:
    ctx.call(ctx.objects.named(Vault, "lottery"), record_draw)


parts.Recurring(plugin, "lottery", MIDNIGHT, draw)


@ranked.room("duel")
class Duel(parts.RankedMatch):
    def on_start(self, ctx: Context) -> None:
        self.finish(ctx, winner=0)


@plugin.room("party", members=(1, 3), wait_s=None)
class Party(parts.Rounds):
    table: str = shared("")

    def begin_round(self, ctx: Context) -> None:
        friends = [member.user for member in ctx.room().members()]
        ctx.room("table").join(*friends, mode="rush", then=self.seated)

    def seated(self, ctx: Context, result: Result) -> None:
        self.table = result["room"] if result.ok else ""
        self.end_round(ctx)


parts.Invitations(plugin, "parties", "party")


@plugin.on_export
def export_rank(ctx: Context, me: Player) -> dict[str, Any]:
    return {"is_rich": me.gold > 400}
